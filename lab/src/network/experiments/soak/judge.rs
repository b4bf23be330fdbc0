//! Judges the history of a soak. The code is pure.
//!
//! **Invariant:** Nothing passes without evidence. A client without an answer, a probe that was
//! never sent and a cluster that was not asked for its health all fail.

use super::history::{
    Attempts, Event, Harm, History, Needs, Outage, Process, Requests, Runs, Sample, Span,
    Transfers, clock_time,
};
use nearstate_text::{counted, grouped, span};
use serde::Serialize;

/// The shortest time of samples by which the growth of a process is judged.
pub(super) const GROWTH_MS_MIN: u64 = 180_000;
/// The same for its memory. Logs grow until their first snapshots, and buffers get their pages on
/// their first use. Under the soak's light traffic that takes up to 13 minutes.
const MEMORY_GROWTH_MS_MIN: u64 = 900_000;
/// The time by which a stall may begin before its outage, or outlast its last retransmission.
const STALL_SLACK_MS: u64 = 2_000;
/// The allowed growth of a process: of memory in bytes and as a share, and of the other figures.
const MEMORY_SLACK_BYTES: u64 = 16 << 20;
const MEMORY_SLACK_PERCENT: u64 = 10;
const DESCRIPTOR_SLACK: u64 = 8;
/// Most nodes gain four or five threads once in their life, and then stay at that count.
const THREAD_SLACK: u64 = 8;

/// One row of the report.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) group: &'static str,
    pub(super) name: String,
    pub(super) figures: String,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    Passed,
    Failed(String),
    NotJudged,
}

impl Verdict {
    fn new(group: &'static str, name: &str, figures: String, failure: Option<String>) -> Self {
        let outcome = failure.map_or(Outcome::Passed, Outcome::Failed);
        Self { group, name: name.to_owned(), figures, outcome }
    }
}

/// Returns a verdict on each part of the history.
pub(super) fn judge(history: &History) -> Vec<Verdict> {
    let outages = &history.outages;
    let mut all = Vec::new();
    all.extend(history.steps.iter().map(|(name, runs)| step(name, runs)));
    all.extend(history.connections.iter().map(|(name, it)| connections(name, it, outages)));
    all.extend(history.requests.iter().map(|(name, it)| requests(name, it, outages)));
    all.extend(history.probes.iter().map(|(name, attempts)| probe(name, attempts)));
    all.push(features(history));
    all.push(processes(&history.processes));
    all.extend(growth(&history.processes));
    all.push(health(history.problems.as_deref()));
    all
}

/// Describes the first of some events, and counts the others.
fn first_of(mut events: impl Iterator<Item = Event>) -> Option<String> {
    let first = events.next()?;
    let more = match events.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!("at {}: {}{more}", clock_time(first.at_ms), first.text))
}

fn unless(has_evidence: bool, missing: &str) -> Option<String> {
    (!has_evidence).then(|| missing.to_owned())
}

/// Whether an outage in this period may have stopped a client with these needs.
fn is_excused(needs: Needs, period: Span, outages: &[Outage]) -> bool {
    outages.iter().filter(|outage| outage.span.overlaps(period)).any(|outage| match outage.harm {
        Harm::Everything => true,
        Harm::Packets | Harm::NewFlows => needs == Needs::FirstAttempt,
        Harm::Backend => needs == Needs::Backend,
    })
}

/// Returns the latest end of a stall. TCP doubles its pauses, so a stall may last twice as long as
/// the outages that it meets.
fn excused_until(stall: Span, outages: &[Outage]) -> u64 {
    let stops_flows = |it: &&Outage| matches!(it.harm, Harm::Packets | Harm::Everything);
    let spans = outages.iter().filter(stops_flows).map(|it| it.span);
    let mut spans: Vec<_> = spans.filter(|span| span.to_ms >= stall.from_ms).collect();
    spans.sort_by_key(|span| span.from_ms);
    spans.iter().fold(stall.from_ms + STALL_SLACK_MS, |until_ms, span| {
        let doubled_ms = 2 * span.to_ms - stall.from_ms + STALL_SLACK_MS;
        if span.from_ms <= until_ms { until_ms.max(doubled_ms) } else { until_ms }
    })
}

fn step(name: &str, runs: &Runs) -> Verdict {
    let figures = counted(runs.count as usize, "time");
    let verdict = Verdict::new("step", name, figures, first_of(runs.failed.iter().cloned()));
    match runs.count {
        0 => Verdict { outcome: Outcome::NotJudged, ..verdict },
        _ => verdict,
    }
}

/// No fault may cost a connection. An outage only lets it wait.
fn connections(name: &str, all: &Transfers, outages: &[Outage]) -> Verdict {
    let stalls = all.stalls.iter().filter(|stall| stall.to_ms > excused_until(**stall, outages));
    let stalls = stalls.map(|stall| Event {
        at_ms: stall.from_ms,
        text: format!("it stalled for {}, which no outage explains", span(stall.length_ms())),
    });
    let failure = first_of(all.lost.iter().cloned().chain(stalls))
        .or_else(|| unless(all.verified_bytes > 0, "no byte has returned"))
        .or_else(|| unless(all.closed == all.opened, "a connection has not ended in good order"));
    let figures = format!(
        "{} opened, {} kB, longest wait {} ms",
        grouped(all.opened),
        grouped(all.verified_bytes / 1000),
        grouped(all.longest_wait_ms)
    );
    Verdict::new("connection", name, figures, failure)
}

/// Counts the failed requests that no outage explains.
pub(super) fn wrong_requests(history: &History) -> usize {
    history.requests.values().flat_map(|all| unexcused(all, &history.outages)).count()
}

fn unexcused(all: &Requests, outages: &[Outage]) -> impl Iterator<Item = Event> {
    let wrong =
        all.failed.iter().filter(|it| it.is_corrupted || !is_excused(all.needs, it.span, outages));
    wrong.map(|it| Event { at_ms: it.span.from_ms, text: it.said.clone() })
}

fn requests(name: &str, all: &Requests, outages: &[Outage]) -> Verdict {
    let failure = first_of(unexcused(all, outages))
        .or_else(|| unless(all.succeeded > 0, "no request has succeeded"));
    let figures = format!(
        "{} good, {} failed, longest {} ms",
        grouped(all.succeeded),
        all.failed.len(),
        grouped(all.longest_ms)
    );
    Verdict::new("request", name, figures, failure)
}

/// No fault excuses a denied packet that passes.
fn probe(name: &str, attempts: &Attempts) -> Verdict {
    let passed = |at_ms: &u64| Event { at_ms: *at_ms, text: "denied traffic passed".to_owned() };
    let figures = format!("{} sent, {} passed", grouped(attempts.sent), attempts.passed_ms.len());
    let failure = first_of(attempts.passed_ms.iter().map(passed))
        .or_else(|| unless(attempts.sent > 0, "the probe was never sent"));
    Verdict::new("denied", name, figures, failure)
}

fn features(history: &History) -> Verdict {
    let all = &history.features;
    let idle: Vec<_> = all.iter().filter(|(_, worked)| !**worked).map(|(name, _)| *name).collect();
    let figures = format!("{} of {} show in the metrics", all.len() - idle.len(), all.len());
    let failure = unless(idle.is_empty(), &format!("no node has counted: {}", idle.join(", ")));
    Verdict::new("cluster", "features at work", figures, failure)
}

fn processes(all: &[Process]) -> Verdict {
    let troubles = all.iter().flat_map(|process| process.troubles.iter().cloned());
    let figures = format!("{} started", all.len());
    Verdict::new("cluster", "no crash or panic", figures, first_of(troubles))
}

fn health(problems: Option<&[String]>) -> Verdict {
    let failure = match problems {
        None => Some("the cluster was not asked".to_owned()),
        Some(problems) => unless(problems.is_empty(), &problems.join("; ")),
    };
    let figures = counted(problems.unwrap_or_default().len(), "problem");
    Verdict::new("cluster", "health at the end", figures, failure)
}

fn sampled(process: &Process) -> Option<Span> {
    Some(Span { from_ms: process.samples.first()?.at_ms, to_ms: process.samples.last()?.at_ms })
}

/// A figure of a process that must not grow.
struct Resource {
    name: &'static str,
    unit: u64,
    /// The shortest life by which it is judged.
    life_ms_min: u64,
    read: fn(&Sample) -> u64,
    slack: fn(u64) -> u64,
}

const RESOURCES: [Resource; 3] = [
    Resource {
        name: "memory, MiB",
        unit: 1 << 20,
        life_ms_min: MEMORY_GROWTH_MS_MIN,
        read: |sample| sample.private_bytes,
        slack: |before| MEMORY_SLACK_BYTES + before * MEMORY_SLACK_PERCENT / 100,
    },
    Resource {
        name: "descriptors",
        unit: 1,
        life_ms_min: GROWTH_MS_MIN,
        read: |sample| sample.descriptors,
        slack: |_| DESCRIPTOR_SLACK,
    },
    Resource {
        name: "threads",
        unit: 1,
        life_ms_min: GROWTH_MS_MIN,
        read: |sample| sample.threads,
        slack: |_| THREAD_SLACK,
    },
];

fn growth(all: &[Process]) -> Vec<Verdict> {
    let mut lives: Vec<_> = all.iter().filter_map(|it| Some((it, sampled(it)?))).collect();
    lives.sort_by_key(|(_, life)| core::cmp::Reverse(life.length_ms()));
    RESOURCES.iter().flat_map(|resource| resource.judge_all(&lives)).collect()
}

impl Resource {
    /// Judges each process that has run long enough. Reports the longest one, and those that fail.
    fn judge_all(&self, lives: &[(&Process, Span)]) -> Vec<Verdict> {
        let long = lives.iter().filter(|(_, life)| life.length_ms() >= self.life_ms_min);
        let mut verdicts = long.map(|(process, life)| self.judge(process, *life));
        let longest = verdicts.next().unwrap_or_else(|| {
            let figures = format!("no process has run for {}", span(self.life_ms_min));
            let name = self.name.to_owned();
            Verdict { group: "growth", name, figures, outcome: Outcome::NotJudged }
        });
        [longest].into_iter().chain(verdicts.filter(|it| it.outcome != Outcome::Passed)).collect()
    }

    /// Compares the lowest values in the last two quarters of a life. Tables and logs fill in the
    /// first half, and the lowest value ignores the peaks of snapshots and backups.
    fn judge(&self, process: &Process, life: Span) -> Verdict {
        let [before, after] = [2, 3].map(|quarter| {
            let from_ms = life.from_ms + life.length_ms() * quarter / 4;
            let part = from_ms..=from_ms + life.length_ms().div_ceil(4);
            let samples = process.samples.iter().filter(|sample| part.contains(&sample.at_ms));
            samples.map(self.read).min().unwrap_or(0)
        });
        let most = before + (self.slack)(before);
        let unit = self.unit;
        let figures =
            format!("{}, then {}, in {}", before / unit, after / unit, span(life.length_ms()));
        let failure = unless(after <= most, &format!("it has grown beyond {}", most / unit));
        Verdict::new("growth", &format!("n{}: {}", process.node, self.name), figures, failure)
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::FailedRequest;
    use super::*;

    const FAILOVER: Span = Span { from_ms: 10_000, to_ms: 18_000 };
    const SLOW_DISK: Span = Span { from_ms: 80_000, to_ms: 85_000 };
    const DEAD_BACKEND: Span = Span { from_ms: 30_000, to_ms: 34_000 };
    const POWER_LOSS: Span = Span { from_ms: 50_000, to_ms: 70_000 };
    const CALM: Span = Span { from_ms: 18_001, to_ms: 29_999 };

    fn event() -> Event {
        Event { at_ms: 12_000, text: "it happened".to_owned() }
    }

    /// A process with a sample each second.
    fn process(seconds: u64) -> Process {
        let sample = |second| Sample {
            at_ms: second * 1000,
            private_bytes: 100 << 20,
            descriptors: 40,
            threads: 12,
        };
        Process { node: 1, samples: (0..=seconds).map(sample).collect(), ..Process::default() }
    }

    fn good() -> History {
        let outage = |span, harm| Outage { span, harm };
        let client = |needs| Requests { needs, succeeded: 9, ..Requests::default() };
        let transfers = Transfers { opened: 2, closed: 2, verified_bytes: 9, ..<_>::default() };
        History {
            outages: vec![
                outage(FAILOVER, Harm::Packets),
                outage(SLOW_DISK, Harm::NewFlows),
                outage(DEAD_BACKEND, Harm::Backend),
                outage(POWER_LOSS, Harm::Everything),
            ],
            steps: [("kill", Runs { count: 1, failed: Vec::new() })].into(),
            requests: [
                ("web", client(Needs::Flow)),
                ("shop", client(Needs::Backend)),
                ("dns", client(Needs::FirstAttempt)),
            ]
            .into(),
            connections: [("long", transfers)].into(),
            probes: [("port", Attempts { sent: 9, passed_ms: Vec::new() })].into(),
            features: [("nat", true)].into(),
            processes: vec![process(900), process(300)],
            problems: Some(Vec::new()),
            ..History::default()
        }
    }

    /// Returns the names of the failed rows after a change of the good history.
    fn failed(change: impl FnOnce(&mut History)) -> Vec<String> {
        let mut history = good();
        change(&mut history);
        let all = judge(&history).into_iter();
        all.filter(|it| matches!(it.outcome, Outcome::Failed(_))).map(|it| it.name).collect()
    }

    fn long(history: &mut History) -> &mut Transfers {
        history.connections.get_mut("long").unwrap()
    }

    fn failed_after_requests(span: Span, is_corrupted: bool) -> Vec<String> {
        let request = FailedRequest { span, is_corrupted, said: String::new() };
        failed(|it| it.requests.values_mut().for_each(|it| it.failed.push(request.clone())))
    }

    #[test]
    fn a_good_history_passes_in_every_row() {
        assert!(judge(&good()).iter().all(|verdict| verdict.outcome == Outcome::Passed));
    }

    #[test]
    fn an_outage_excuses_only_the_clients_that_it_may_harm() {
        assert_eq!(failed_after_requests(CALM, false), ["dns", "shop", "web"]);
        assert_eq!(failed_after_requests(FAILOVER, false), ["shop", "web"]);
        assert_eq!(failed_after_requests(SLOW_DISK, false), ["shop", "web"]);
        assert_eq!(failed_after_requests(DEAD_BACKEND, false), ["dns", "web"]);
        assert!(failed_after_requests(POWER_LOSS, false).is_empty());
        assert_eq!(failed_after_requests(POWER_LOSS, true), ["dns", "shop", "web"]);
    }

    #[test]
    fn a_connection_may_wait_only_in_an_outage_of_nodes() {
        assert!(failed(|it| long(it).stalls.extend([FAILOVER, POWER_LOSS])).is_empty());
        assert_eq!(failed(|it| long(it).stalls.push(CALM)), ["long"]);
        assert_eq!(failed(|it| long(it).stalls.push(DEAD_BACKEND)), ["long"]);
        assert_eq!(failed(|it| long(it).stalls.push(SLOW_DISK)), ["long"]);
        let stalled = |from_ms, to_ms| failed(|it| long(it).stalls.push(Span { from_ms, to_ms }));
        assert!(stalled(9_000, 27_000).is_empty(), "TCP waits as long again");
        assert_eq!(stalled(10_000, 40_000), ["long"], "it outlasts its outage");
        assert_eq!(stalled(40_000, 60_000), ["long"], "it begins long before its outage");
    }

    #[test]
    fn each_false_history_fails_in_its_own_row() {
        type Falsify = fn(&mut History);
        let cases: [(&str, Falsify); 11] = [
            ("long", |it| long(it).lost.push(event())),
            ("long", |it| long(it).closed = 1),
            ("long", |it| long(it).verified_bytes = 0),
            ("web", |it| it.requests.get_mut("web").unwrap().succeeded = 0),
            ("port", |it| it.probes.get_mut("port").unwrap().passed_ms.push(POWER_LOSS.from_ms)),
            ("port", |it| it.probes.get_mut("port").unwrap().sent = 0),
            ("kill", |it| it.steps.get_mut("kill").unwrap().failed.push(event())),
            ("features at work", |it| _ = it.features.insert("meter", false)),
            ("no crash or panic", |it| it.processes[1].troubles.push(event())),
            ("health at the end", |it| it.problems = Some(vec!["no owner".to_owned()])),
            ("health at the end", |it| it.problems = None),
        ];
        for (row, falsify) in cases {
            assert_eq!(failed(falsify), [row]);
        }
    }

    /// Changes each sample of a process, by its second.
    fn failed_after_growth(process: usize, grow: fn(&mut Sample, u64)) -> Vec<String> {
        failed(|it| it.processes[process].samples.iter_mut().zip(0..).for_each(|(a, s)| grow(a, s)))
    }

    #[test]
    fn steady_growth_fails_in_any_process() {
        let memory = failed_after_growth(0, |it, second| it.private_bytes += second * 200_000);
        assert_eq!(memory, ["n1: memory, MiB"]);
        let descriptors = failed_after_growth(1, |it, second| it.descriptors += second / 5);
        assert_eq!(descriptors, ["n1: descriptors"]);
        assert_eq!(failed_after_growth(0, |it, second| it.threads += second / 20), ["n1: threads"]);
    }

    #[test]
    fn warming_up_and_peaks_are_no_growth() {
        let warms_up = |it: &mut Sample, second: u64| it.private_bytes += second.min(300) << 20;
        assert!(failed_after_growth(0, warms_up).is_empty());
        let peaks = |it: &mut Sample, second: u64| it.private_bytes += (second / 850) << 30;
        assert!(failed_after_growth(0, peaks).is_empty());
    }

    #[test]
    fn short_lives_and_steps_that_never_ran_do_not_count_as_passed() {
        assert!(growth(&[process(179)]).iter().all(|it| it.outcome == Outcome::NotJudged));
        assert_eq!(growth(&[process(899)])[0].outcome, Outcome::NotJudged);
        assert_eq!(step("kill", &Runs::default()).outcome, Outcome::NotJudged);
    }
}

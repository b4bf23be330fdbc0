//! The policy against generated signals, with its decisions in real records.

use super::{Policy, Round, Step};
use crate::functions::balancer::verdicts::BackendId;
use crate::functions::feedback::book::{self, Book};
use crate::functions::feedback::decision::{Action, Decision, Subject};
use crate::functions::feedback::settings::Settings;
use crate::functions::feedback::signals::{
    BackendSignals, ClientKey, ClientSignals, Signals, Times,
};
use nearstate_placement::system::records::Records;
use nearstate_store::Address;
use nearstate_store::splitmix::splitmix64;

const ROUND_S: u64 = 5;
/// The typical time of a backend that answers nothing.
const DEAD: f64 = f64::INFINITY;

struct Site {
    policy: Policy,
    settings: Settings,
    backends: Vec<BackendId>,
    records: Records,
    now_s: u64,
    random: u64,
}

fn host(number: u8) -> ClientKey {
    ClientKey::of(Address::v4([198, 51, 100, number]))
}

/// A client with so many connections a second, of which so many complete.
fn flows(per_s: u64, complete_per_s: u64) -> ClientSignals {
    let [opened, proven] = [per_s, complete_per_s].map(|rate| rate * ROUND_S);
    ClientSignals { opened, accepted: proven, established: proven, proven, good: 0, bad: 0 }
}

impl Site {
    fn new(backends: usize) -> Self {
        let id = |number| format!("6/203.0.113.80:80/10.0.1.{number}:80").try_into().unwrap();
        Self {
            policy: Policy::default(),
            settings: Settings::default(),
            backends: (0..backends).map(id).collect(),
            records: Records::default(),
            now_s: 1_000_000,
            random: backends as u64,
        }
    }

    fn chance(&mut self) -> f64 {
        (splitmix64(&mut self.random) >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn decision(&self, subject: Subject) -> Option<Decision> {
        let mut all = book::read(&self.records, "a").into_iter();
        all.find(|it| it.subject == subject && it.lasts_at(self.now_s))
    }

    fn percents(&self) -> Vec<u8> {
        let percent = |id: &BackendId| match self.decision(Subject::Backend(*id)) {
            Some(Decision { action: Action::Weight { percent }, .. }) => percent,
            _ => 100,
        };
        self.backends.iter().map(percent).collect()
    }

    fn action_on(&self, number: u8) -> Option<Action> {
        self.decision(Subject::Client(host(number).prefix())).map(|it| it.action)
    }

    fn round(&mut self, signals: &Signals) {
        self.now_s += ROUND_S;
        let (decisions, now_s) = (&book::read(&self.records, "a"), self.now_s);
        let (settings, services) = (&self.settings, core::slice::from_ref(&self.backends));
        let round =
            Round { settings, services, signals, span_ms: ROUND_S * 1000, decisions, now_s };
        let mut book = Book::open(&self.records);
        for step in self.policy.decide(round) {
            match step {
                Step::Make(it) | Step::Renew(it) => book.put("a", &it, decisions, now_s).unwrap(),
                Step::Lift(it) => book.remove("a", &it),
            }
        }
        book.changes().iter().for_each(|change| assert!(self.records.apply(change).is_ok()));
    }

    /// Sends flows by the weights. Times spread widely around each backend's, and 2 % fail.
    fn serve(&mut self, flows: f64, typical_ms: &[f64]) {
        let percents = self.percents();
        let whole: f64 = percents.iter().map(|percent| f64::from(*percent)).sum();
        let mut signals = Signals::default();
        for (number, typical_ms) in typical_ms.iter().enumerate() {
            let opened = (flows * f64::from(percents[number]) / whole + self.chance()) as u64;
            let mut own = BackendSignals { opened, ..BackendSignals::default() };
            for _ in (0..opened).filter(|_| *typical_ms != DEAD) {
                let spread = (0..3).map(|_| 2.0 * self.chance() - 1.0).sum::<f64>().exp();
                own.accepted += u64::from(self.chance() > 0.02);
                own.answers.add(Times::one((typical_ms * spread * 1000.0) as u64));
            }
            signals.backends.insert(self.backends[number], own);
        }
        self.round(&signals);
    }

    /// Runs rounds in which client 1 does this, beside 50 flows a second of client 2.
    fn meet(&mut self, rounds: usize, first: ClientSignals) {
        let clients = [(host(1), first), (host(2), flows(50, 50))].into();
        let signals =
            Signals { clients, opened: first.opened + 50 * ROUND_S, ..Signals::default() };
        (0..rounds).for_each(|_| self.round(&signals));
    }
}

#[test]
fn a_slow_backend_is_halved_to_the_floor_and_returns_by_tenths() {
    let mut site = Site::new(4);
    let mut run = |rounds, first_ms| -> Vec<u8> {
        let round = |_| {
            site.serve(2000.0, &[first_ms, 20.0, 20.0, 20.0]);
            assert_eq!(site.percents()[1..], [100; 3]);
            site.percents()[0]
        };
        (0..rounds).map(round).collect()
    };
    assert_eq!(run(5, 220.0), [50, 25, 13, 10, 10]);
    assert_eq!(run(10, 10.0), [20, 30, 40, 50, 60, 70, 80, 90, 100, 100]);
    assert_eq!(book::read(&site.records, "a"), []);
}

#[test]
fn a_steady_hour_has_no_decision() {
    for flows in [10.0, 80.0, 120.0, 400.0] {
        let mut site = Site::new(4);
        (0..720).for_each(|_| site.serve(flows, &[100.0, 100.0, 110.0, 90.0]));
        assert_eq!(site.records.revision(), 0, "{flows} flows a round");
    }
    // One client has always had most flows, far beyond `client_flows_per_s`.
    let mut site = Site::new(0);
    for _ in 0..720 {
        let per_s = 800 + (400.0 * site.chance()) as u64;
        site.meet(1, flows(per_s, per_s));
    }
    assert_eq!(site.records.revision(), 0);
}

#[test]
fn no_weight_changes_if_all_backends_turn_slow_or_silent() {
    for (flows, later_ms) in [(30.0, 220.0), (2000.0, 220.0), (2000.0, DEAD)] {
        let mut site = Site::new(4);
        (0..10).for_each(|_| site.serve(flows, &[20.0; 4]));
        (0..30).for_each(|_| site.serve(flows, &[later_ms; 4]));
        assert_eq!(site.records.revision(), 0, "{flows} flows, {later_ms} ms");
    }
}

#[test]
fn a_dead_backend_stays_at_the_floor_with_few_writes_until_signals_end() {
    let mut site = Site::new(2);
    (0..120).for_each(|_| site.serve(200.0, &[DEAD, 20.0]));
    assert_eq!(site.percents(), [10, 100]);
    assert!(site.records.revision() <= 4 + 4, "{} writes", site.records.revision());
    let reason = &book::read(&site.records, "a")[0].reason;
    assert!(reason.starts_with("100 % of new flows get no answer"), "{reason}");
    (0..24 + 60).for_each(|_| site.round(&Signals::default()));
    assert_eq!(site.percents(), [100, 100]);
    // One of two is more than a third, so being slow is not enough.
    (0..10).for_each(|_| site.serve(200.0, &[900.0, 20.0]));
    assert_eq!(site.percents(), [100, 100]);
}

#[test]
fn fewer_than_twenty_samples_decide_nothing() {
    let mut site = Site::new(4);
    (0..19).for_each(|_| site.serve(4.0, &[DEAD, 20.0, 20.0, 20.0]));
    assert_eq!(site.records.revision(), 0);
    site.serve(4.0, &[DEAD, 20.0, 20.0, 20.0]);
    assert_eq!(site.percents(), [50, 100, 100, 100]);
}

#[test]
fn a_small_difference_needs_more_samples() {
    let mut site = Site::new(4);
    site.serve(100.0, &[220.0, 100.0, 100.0, 100.0]);
    assert_eq!(site.percents(), [100; 4]);
    (0..20).for_each(|_| site.serve(100.0, &[220.0, 100.0, 100.0, 100.0]));
    assert!(site.percents()[0] < 70, "{:?}", site.percents());
}

#[test]
fn random_signals_keep_all_guards() {
    for backends in 2..12 {
        let mut site = Site::new(backends);
        let (mut times, mut lowest) = (vec![20.0; backends], 100);
        for _ in 0..150 {
            let changed = (site.chance() * backends as f64) as usize;
            times[changed] = [20.0, 20.0, 20.0, 20.0, 300.0, DEAD][(site.chance() * 6.0) as usize];
            if site.chance() < 0.05 {
                site.policy = Policy::default();
            }
            let before = site.percents();
            site.serve(100.0 * backends as f64, &times);
            let after = site.percents();
            for (before, after) in before.into_iter().zip(&after) {
                assert!((before.div_ceil(2).max(10)..=before + 10).contains(after));
                lowest = lowest.min(*after);
            }
            assert!(after.iter().filter(|it| **it < 100).count() <= (backends / 3).max(1));
        }
        assert!(lowest < 50, "{backends} backends");
    }
}

#[test]
fn a_greedy_client_is_limited_and_then_blocked_for_longer_each_time() {
    let mut site = Site::new(0);
    site.meet(5, flows(10, 10));
    for block_s in [600, 1200, 2400] {
        site.meet(1, flows(1000, 1000));
        assert_eq!(site.action_on(1), None);
        site.meet(1, flows(1000, 1000));
        site.meet(5, flows(1000, 100));
        assert_eq!(site.action_on(1), Some(Action::Limit { flows_per_s: 100 }));
        site.meet(1, flows(1000, 100));
        // A new owner of the system shard finds the earlier blocks.
        site.policy = Policy::default();
        site.meet(block_s / 5 - 1, flows(1000, 0));
        assert_eq!([1, 2].map(|client| site.action_on(client)), [Some(Action::Block), None]);
        site.meet(1, flows(10, 10));
        assert_eq!(site.action_on(1), None);
    }
}

#[test]
fn forged_syns_cause_a_limit_but_never_a_block() {
    let mut site = Site::new(0);
    site.meet(5, flows(10, 10));
    site.meet(500, ClientSignals { accepted: 5000 * ROUND_S, ..flows(5000, 10) });
    assert_eq!(site.action_on(1), Some(Action::Limit { flows_per_s: 100 }));
    let decision = &book::read(&site.records, "a")[0];
    assert!(decision.reason.contains("half-open") && decision.blocks.is_none(), "{decision:?}");
    site.meet(60, flows(10, 10));
    assert_eq!(site.action_on(1), None);
}

#[test]
fn bad_reports_limit_and_then_block_any_client_but_the_listed_ones() {
    let reported = |good, bad| ClientSignals { good, bad, ..ClientSignals::default() };
    let mut site = Site::new(0);
    site.meet(20, reported(100, 30));
    assert_eq!(site.action_on(1), None);
    let mut site = Site::new(0);
    for expected in [None, Some(Action::Limit { flows_per_s: 10 })] {
        site.meet(1, reported(1, 15));
        assert_eq!(site.action_on(1), expected);
    }
    site.meet(2, reported(1, 15));
    assert_eq!(site.action_on(1), Some(Action::Block));

    let mut site = Site::new(0);
    site.settings.never_block = vec!["198.51.100.0/31".parse().unwrap()];
    site.meet(5, flows(10, 10));
    site.meet(50, ClientSignals { bad: 1000, ..flows(1000, 1000) });
    assert_eq!(site.records.revision(), 0);
}

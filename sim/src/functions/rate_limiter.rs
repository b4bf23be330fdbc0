//! Two hosts with a limit each. One sends far more than its rate, and the other one stays below.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::traffic::frame_view::{Ipv4Endpoint, UDP};
use crate::traffic::test_flows::packet;
use nearstate_placement::Side;
use nearstate_store::{Entry, Key, Time};

const RATE_PER_S: u64 = 40;
const BURST: u64 = 20;
/// Most pipes of a simulated cluster.
const PIPES: u64 = 16;
const ERROR: u64 = (PIPES + 1) * (BURST + 8) / 8;
/// The number of the modest host's packet in a talk. The greedy host sends those before it.
const MODEST: usize = 3;

#[derive(Default)]
pub(super) struct Limited {
    /// The packets of the greedy host that have left. Each has paid between its two times.
    passed: Vec<Verdict>,
    is_modest_waiting: bool,
    /// The first talk after the recovery.
    healthy_from: Option<usize>,
}

fn send(hosts: &mut Hosts, delay_ms: u64, step: Step) {
    let host = [10, 0, 0, 1 + u8::from(step.number == MODEST)];
    let from = Ipv4Endpoint(host, 4_000 + step.number as u16);
    let frame = packet(UDP, from, Ipv4Endpoint([203, 0, 113, 1], 443), 0, 0);
    hosts.send_after(delay_ms, step, Side::Inside, frame);
}

impl Script for Limited {
    fn documents(&self) -> Vec<String> {
        let document = |shared| {
            format!(
                "[chain]\nfunctions = ['rate-limiter', 'firewall']\n\
                 [[chain.rate_limiter.limit]]\nname = 'all'\nrate = '{shared} Mbit/s'\n\
                 [[chain.rate_limiter.limit]]\nname = 'host'\nper = 'inside-host'\n\
                 rate = '{RATE_PER_S} pps'\nburst_ms = {}",
                1_000 * BURST / RATE_PER_S
            )
        };
        vec![document(100), document(200)]
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        self.healthy_from = self.healthy_from.or(hosts.is_healthy.then_some(talk));
        (0..MODEST).for_each(|number| send(hosts, 0, Step { talk, number }));
        if !core::mem::replace(&mut self.is_modest_waiting, true) {
            send(hosts, 200, Step { talk, number: MODEST });
        }
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        self.is_modest_waiting &= verdict.step.number != MODEST;
        self.on_duplicate(hosts, verdict);
    }

    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        match (&verdict.fate, verdict.step.number == MODEST) {
            (Fate::Left(..), false) => self.passed.push(verdict.clone()),
            (Fate::Left(..), true) | (Fate::Dropped("rate-limited"), false) => {}
            // Copies that have waited through an outage pass together, and exceed the burst.
            (Fate::Dropped("rate-limited"), true) if verdict.copies > BURST => {}
            _ => hosts.report(verdict.to_string()),
        }
    }

    fn finish(&mut self, hosts: &mut Hosts, _: &[(Key, Entry)]) {
        self.passed.sort_by_key(|verdict| verdict.at);
        if let Some(text) = self.passed.iter().find_map(|first| self.excess_since(first.sent_at)) {
            hosts.report(text);
        }
        let late = self.passed.iter().filter(|it| Some(it.step.talk) >= self.healthy_from).count();
        if (late as u64) < RATE_PER_S / 4 {
            hosts.report(format!("only {late} packets passed in the second after the recovery"));
        }
    }
}

impl Limited {
    /// Describes the first interval from this time on with too many packets.
    fn excess_since(&self, begin: Time) -> Option<String> {
        let mut later = (1..).zip(self.passed.iter().filter(|verdict| verdict.sent_at >= begin));
        later.find_map(|(count, last)| {
            let span_ms = last.at.since_ns(begin) / 1_000_000;
            // The owner's clock may be 5 % fast, and a move of the slot renews the burst.
            let allowed = RATE_PER_S * span_ms / 950 + 2 * BURST + ERROR;
            (count > allowed).then(|| format!("{last}, as number {count} within {span_ms} ms"))
        })
    }
}

//! Hosts send through a meter and a NAT: in one class during the faults, in another one afterwards.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::traffic::frame_view::{Ipv4Endpoint, UDP};
use crate::traffic::test_flows::packet;
use nearstate_nf_node::MeterReading;
use nearstate_placement::Side;
use nearstate_store::{Entry, Key};

/// A packet's number is the index of its class, and its server's port follows from that.
const CLASSES: [&str; 2] = ["other", "healthy"];
const FIRST_PORT: u16 = 7_000;
const HOSTS: u64 = 8;

#[derive(Default)]
pub(super) struct Metered {
    /// The copies of packets that hosts have sent, and those that have left, by class.
    sent: [u64; 2],
    left: [u64; 2],
    has_recovered: bool,
}

fn send(hosts: &mut Hosts, delay_ms: u64, step: Step) {
    let from = Ipv4Endpoint([10, 0, 0, 1 + hosts.dice.below(HOSTS) as u8], 4_000);
    let to = Ipv4Endpoint([203, 0, 113, 1], FIRST_PORT + step.number as u16);
    hosts.send_after(delay_ms, step, Side::Inside, packet(UDP, from, to, 0, 0));
}

impl Script for Metered {
    fn documents(&self) -> Vec<String> {
        let document = |per| {
            format!(
                "[chain]\nfunctions = ['classifier', 'meter', 'firewall', 'nat']\n\
                 nat.addresses = ['198.19.0.0/28']\nmeter.per = '{per}'\n\
                 [[chain.classifier.class]]\nname = 'healthy'\nmatch = ['out udp port {}']",
                FIRST_PORT + 1
            )
        };
        ["class", "inside-host", "outside-host"].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        (0..2).for_each(|_| send(hosts, 0, Step { talk, number: 0 }));
        if hosts.is_healthy && !core::mem::replace(&mut self.has_recovered, true) {
            // No slot moves by then. A pipe holds back the count of a packet that follows closely.
            (4..10).for_each(|turn| send(hosts, 500 * turn, Step { talk, number: 1 }));
        }
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        self.sent[verdict.step.number] += verdict.copies;
        self.on_duplicate(hosts, verdict);
    }

    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        match verdict.fate {
            Fate::Left(..) => self.left[verdict.step.number] += 1,
            _ => hosts.report(verdict.to_string()),
        }
    }

    /// Owners report all counts within this time.
    fn rest_ms(&self) -> u64 {
        14_000
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        // An owner that fails may lose all counts of a short simulation.
        for ((class, least), most) in CLASSES.into_iter().zip([0, self.left[1]]).zip(self.sent) {
            let all = entries.iter().filter_map(|(key, entry)| MeterReading::of(key, &entry.value));
            let counted: u64 = all.filter(|it| it.class == class).map(|it| it.packets).sum();
            if !(least..=most).contains(&counted) {
                hosts.report(format!("class {class} has {counted} packets, not {least} to {most}"));
            }
        }
    }
}

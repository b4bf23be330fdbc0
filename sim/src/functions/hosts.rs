//! The hosts of a scenario: they repeat each packet until a chain has decided on it.

use super::{FunctionScenario, Script};
use crate::dice::Dice;
use crate::evidence::Violation;
use crate::traffic::alerts::WrittenAlert;
use crate::traffic::test_flows::{PacketOutcome, SCRIPTED, SentPacket, is_passing};
use crate::words;
use core::fmt;
use nearstate_nf_node::extension::Refused;
use nearstate_placement::Side;
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::{Entry, Key, Time};

/// A script's name for a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) talk: usize,
    pub(super) number: usize,
}

/// What a chain has done with a packet. Reasons have the names that operators see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Left(Side, Vec<u8>),
    Dropped(&'static str),
    Rejected(&'static str),
}

/// The decision on one copy of a packet. A drop for lack of the store is none.
#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub(super) step: Step,
    pub(super) fate: Fate,
    /// The index of the deciding pipe's settings in [`Script::documents`].
    pub(super) document: usize,
    /// Number of copies that the host has sent. Each may have changed state.
    pub(super) copies: u64,
    /// When the host sent the first copy.
    pub(super) sent_at: Time,
    pub(super) at: Time,
    packet: usize,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step: Step { talk, number }, document, copies, packet, .. } = self;
        write!(f, "packet {packet} (step {number} of talk {talk}, sent {copies} times) ")?;
        match &self.fate {
            Fate::Left(side, _) => write!(f, "left to {}", words::side(*side)),
            Fate::Dropped(reason) => write!(f, "was dropped as {reason}"),
            Fate::Rejected(reason) => write!(f, "was rejected as {reason}"),
        }?;
        write!(f, " at {} by document {document}", words::seconds(self.at))
    }
}

struct Packet {
    step: Step,
    sent: SentPacket,
    copies: u64,
    sent_at: Time,
    is_decided: bool,
}

/// A packet that the cluster has to schedule.
pub(crate) struct Sending {
    pub(crate) packet: usize,
    pub(crate) delay_ms: u64,
}

/// A script's means to send packets and to report.
pub(super) struct Hosts {
    pub(super) dice: Dice,
    /// Whether the cluster has recovered from its last fault.
    pub(super) is_healthy: bool,
    /// The alerts of all nodes. It is empty before [`Script::finish`].
    pub(super) alerts: Vec<WrittenAlert>,
    packets: Vec<Packet>,
    unscheduled: Vec<Sending>,
    broken: Vec<Violation>,
}

impl Hosts {
    /// Sends a frame to any node. Packets that are under way together may change their order.
    pub(super) fn send(&mut self, step: Step, side: Side, frame: Vec<u8>) {
        self.send_after(0, step, side, frame);
    }

    /// Does the same after a pause.
    pub(super) fn send_after(&mut self, delay_ms: u64, step: Step, side: Side, frame: Vec<u8>) {
        let packet = self.packets.len();
        let sent = SentPacket { tag: SCRIPTED.start + packet as u64, side, frame };
        self.packets.push(Packet { step, sent, copies: 0, sent_at: Time(0), is_decided: false });
        self.unscheduled.push(Sending { packet, delay_ms });
    }

    /// Reports that the function has broken its promise (F1).
    pub(super) fn report(&mut self, text: String) {
        self.broken.push(Violation { property: "F1", text });
    }
}

/// A scenario that runs.
pub(crate) struct Play {
    script: Box<dyn Script>,
    hosts: Hosts,
    talks: usize,
}

impl Play {
    pub(crate) fn new(scenario: FunctionScenario, dice: Dice) -> Self {
        let (alerts, packets, unscheduled, broken) = Default::default();
        let hosts = Hosts { dice, is_healthy: false, alerts, packets, unscheduled, broken };
        Self { script: (scenario.script)(), hosts, talks: 0 }
    }

    pub(crate) fn documents(&self) -> Vec<String> {
        self.script.documents()
    }

    pub(crate) fn change_records(&mut self, known: &Records) -> Option<RecordChange> {
        self.script.change_records(&mut self.hosts, known)
    }

    pub(crate) fn begin_talk(&mut self, is_healthy: bool) {
        self.hosts.is_healthy = is_healthy;
        self.script.begin(&mut self.hosts, self.talks);
        self.talks += 1;
    }

    pub(crate) fn take_unscheduled(&mut self) -> Vec<Sending> {
        core::mem::take(&mut self.hosts.unscheduled)
    }

    /// Returns the next copy of a packet, unless it has its verdict.
    pub(crate) fn copy_of(&mut self, now: Time, packet: usize) -> Option<SentPacket> {
        let packet = self.hosts.packets.get_mut(packet).filter(|it| !it.is_decided)?;
        if packet.copies == 0 {
            packet.sent_at = now;
        }
        packet.copies += 1;
        Some(packet.sent.clone())
    }

    /// Gives the script the outcome of a packet in a pipe with this document.
    pub(crate) fn on_outcome(&mut self, at: Time, tag: u64, document: usize, end: PacketOutcome) {
        let Some(fate) = fate_of(end) else { return };
        let packet = (tag - SCRIPTED.start) as usize;
        let Packet { step, copies, sent_at, is_decided, .. } = self.hosts.packets[packet];
        self.hosts.packets[packet].is_decided = true;
        let verdict = Verdict { step, fate, document, copies, sent_at, at, packet };
        if is_decided {
            self.script.on_duplicate(&mut self.hosts, &verdict);
        } else {
            self.script.on_verdict(&mut self.hosts, &verdict);
        }
    }

    /// Returns the number of packets with a verdict.
    pub(crate) fn decided(&self) -> usize {
        self.hosts.packets.iter().filter(|packet| packet.is_decided).count()
    }

    /// Whether the scenario is over, if no talk has begun since this time.
    pub(crate) fn is_over(&self, now: Time, since: Time) -> bool {
        now >= since.plus_ms(self.script.rest_ms()) && self.decided() == self.hosts.packets.len()
    }

    /// Returns all violations. `entries` is `None` if the simulation has ended early.
    pub(crate) fn finish(
        mut self,
        entries: Option<&[(Key, Entry)]>,
        alerts: Vec<WrittenAlert>,
    ) -> Vec<Violation> {
        self.hosts.alerts = alerts;
        if let Some(entries) = entries {
            self.script.finish(&mut self.hosts, entries);
        }
        self.hosts.broken
    }
}

fn fate_of(outcome: PacketOutcome) -> Option<Fate> {
    match outcome {
        PacketOutcome::Left(side, frame) => Some(Fate::Left(side, frame)),
        PacketOutcome::Dropped(class) => (!is_passing(class)).then(|| Fate::Dropped(class.name())),
        PacketOutcome::Refused(Refused { class, reason, tells_sender, .. }) => {
            let name = reason.map_or(class.name(), |term| term.name);
            let fate = if tells_sender { Fate::Rejected(name) } else { Fate::Dropped(name) };
            (!is_passing(class)).then_some(fate)
        }
    }
}

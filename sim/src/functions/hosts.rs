//! The hosts of a scenario: they repeat each packet until a chain has decided on it.

use super::together::Together;
use super::{Coverage, FunctionScenario, Script};
use crate::dice::Dice;
use crate::evidence::Violation;
use crate::traffic::alerts::WrittenAlert;
use crate::traffic::packet_settings::{PacketSettings, RoutedSettings};
use crate::traffic::reports::{Report, Running};
use crate::traffic::test_flows::{PacketOutcome, SCRIPTED, SentPacket, is_passing};
use crate::traffic::wires::{self, Attachment, Tenant, Wire, WireOutcome};
use crate::{log, words};
use core::fmt;
use core::net::SocketAddr;
use nearstate_nf_node::extension::Refused;
use nearstate_nf_node::packet::parse;
use nearstate_nf_node::service::typed::TypedQuestion;
use nearstate_placement::Side;
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::{Endpoint, Entry, Key, NodeId, Time};

/// The quota of a tenant that runs a function's scenario. `default` then needs no room.
const TENANT_ENTRIES: u32 = 12_000;
/// Most talks of that tenant. Talks go on in a long recovery, and could fill the quota of a slot.
const TENANT_TALKS_MAX: usize = 700;
/// Those of them that are left for the recovered cluster.
const TENANT_TALKS_HEALTHY: usize = 100;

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
    /// The wire by which the frame has left a node with a router.
    pub(super) wire: Option<Wire>,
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
    /// The tenant that must decide on it.
    tenant: Tenant,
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

/// A question that the operator repeats after each refusal.
pub(crate) struct Question {
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_answer: fn(&[u8]) -> bool,
}

impl Question {
    pub(super) fn of<Q: TypedQuestion>(question: &Q) -> Self {
        Self { bytes: question.to_bytes(), is_answer: |bytes| Q::read_answer(bytes).is_ok() }
    }
}

pub(super) fn socket_address(end: Endpoint) -> SocketAddr {
    SocketAddr::new(end.ip(), end.port)
}

/// A script's means to send packets and to report.
pub(super) struct Hosts {
    pub(super) dice: Dice,
    /// Whether the cluster has recovered from its last fault.
    pub(super) is_healthy: bool,
    /// Whether the nodes have a kernel path, which only long talks reach.
    pub(super) has_kernel_path: bool,
    /// The alerts of all nodes. It is empty before [`Script::finish`].
    pub(super) alerts: Vec<WrittenAlert>,
    /// The reports of a calm cluster on both tenants. It is empty before [`Script::finish`].
    pub(super) reports: Vec<Report>,
    /// The tenant of a function's scenario.
    tenant: Tenant,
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
        let wire = Wire { tenant: self.tenant, attachment: side.into() };
        self.send_on(delay_ms, step, self.tenant, wire, frame);
    }

    /// Returns the tenant of a function's scenario.
    pub(super) const fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// Sends a tenant's frame on a wire.
    pub(super) fn send_on(
        &mut self,
        delay_ms: u64,
        step: Step,
        tenant: Tenant,
        wire: Wire,
        frame: Vec<u8>,
    ) {
        let packet = self.packets.len();
        let tag = SCRIPTED.start + packet as u64;
        let sent = SentPacket { tag, side: wire.side(), frame: wire.tag(frame) };
        self.packets.push(Packet {
            step,
            tenant,
            sent,
            copies: 0,
            sent_at: Time(0),
            is_decided: false,
        });
        self.unscheduled.push(Sending { packet, delay_ms });
    }

    /// Reports that the function has broken its promise (F1).
    pub(super) fn report(&mut self, text: String) {
        self.report_as("F1", text);
    }

    /// Reports that another property is broken.
    pub(super) fn report_as(&mut self, property: &'static str, text: String) {
        self.broken.push(Violation { property, text });
    }
}

/// A scenario that runs.
pub(crate) struct Play {
    script: Box<dyn Script>,
    hosts: Hosts,
    talks: usize,
    is_calm: bool,
}

impl Play {
    /// Begins a function's scenario in the chain of a tenant.
    pub(crate) fn new(scenario: FunctionScenario, tenant: Tenant, dice: Dice) -> Self {
        Self::of((scenario.script)(), tenant, dice)
    }

    /// Begins the scenario with the functions that a seed draws.
    pub(crate) fn together(seed: u64, is_calm: bool, faulty_ns: u64) -> Self {
        let mut dice = Dice::new(!seed);
        let script = Box::new(Together::new(seed, is_calm, faulty_ns, &mut dice));
        Self { is_calm, ..Self::of(script, Tenant::Default, dice) }
    }

    fn of(script: Box<dyn Script>, tenant: Tenant, dice: Dice) -> Self {
        let (alerts, reports, packets, unscheduled, broken) = Default::default();
        let hosts = Hosts {
            dice,
            is_healthy: false,
            has_kernel_path: false,
            alerts,
            reports,
            tenant,
            packets,
            unscheduled,
            broken,
        };
        Self { script, hosts, talks: 0, is_calm: false }
    }

    /// Whether the scenario needs a cluster without faults.
    pub(crate) const fn is_calm(&self) -> bool {
        self.is_calm
    }

    /// Returns the settings of the cluster.
    pub(crate) fn settings(&self, steer_seed: u32) -> PacketSettings {
        if self.hosts.tenant == Tenant::Default {
            let routed = self.script.routed();
            for line in routed.iter().flat_map(|routed| routed.node_tables.lines()) {
                log::note_for(NodeId(0), format!("nodes have: {line}"));
            }
            return PacketSettings::scripted(&self.script.documents(), routed, steer_seed);
        }
        let own = "[chain]\nfunctions = ['firewall']\n".to_owned();
        let sides = [Attachment::Inside, Attachment::Outside];
        let file = |chain: String| wires::tenant_file(&sides, TENANT_ENTRIES, &chain);
        let routed = RoutedSettings {
            node_tables: own.clone() + &wires::router_tables(Tenant::Default, &sides),
            tenant_files: self.script.documents().into_iter().map(file).collect(),
            is_calm: false,
        };
        PacketSettings::scripted(&[own], Some(routed), steer_seed)
    }

    pub(crate) fn change_records(&mut self, known: &Records) -> Option<RecordChange> {
        self.script.change_records(&mut self.hosts, known)
    }

    pub(crate) fn required_flag(&self) -> Option<&'static str> {
        self.script.required_flag()
    }

    pub(crate) fn change_feeds(&mut self, known: &Pages) -> Option<PageChange> {
        self.script.change_feeds(&mut self.hosts, known)
    }

    pub(crate) fn begin_talk(&mut self, is_healthy: bool, has_kernel_path: bool) {
        self.hosts.has_kernel_path = has_kernel_path;
        self.hosts.is_healthy = is_healthy;
        let reserved = if is_healthy { 0 } else { TENANT_TALKS_HEALTHY };
        if self.hosts.tenant != Tenant::Default && self.talks + reserved >= TENANT_TALKS_MAX {
            return;
        }
        self.script.begin(&mut self.hosts, self.talks);
        self.talks += 1;
    }

    pub(crate) fn take_unscheduled(&mut self) -> Vec<Sending> {
        core::mem::take(&mut self.hosts.unscheduled)
    }

    pub(crate) fn questions_before(&self, packet: usize) -> Vec<Question> {
        let Step { talk, number } = self.hosts.packets[packet].step;
        if number == 0 { self.script.questions(self.hosts.tenant, talk) } else { Vec::new() }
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
        if let Some(fate) = fate_of(end) {
            self.judge(self.verdict(at, tag, document, fate));
        }
    }

    /// Returns the number of a packet's talk.
    pub(crate) fn talk_of(&self, tag: u64) -> usize {
        self.hosts.packets[(tag - SCRIPTED.start) as usize].step.talk
    }

    /// Returns the number of a packet's talk, if most packets of that talk go to one node.
    pub(crate) fn steady_talk_of(&self, tag: u64) -> Option<usize> {
        Some(self.talk_of(tag)).filter(|talk| self.script.keeps_node(*talk))
    }

    /// Whether a packet goes to an external address that only other documents have.
    pub(crate) fn lacks_destination(&self, tag: u64, document: usize) -> bool {
        let sent = &self.hosts.packets[(tag - SCRIPTED.start) as usize].sent;
        let (_, frame) = Wire::untag(sent.side, sent.frame.clone());
        let destination = parse(&frame).ok().and_then(|it| it.tuple.destination.ipv4());
        destination.is_some_and(|address| self.script.lacks_address(document, address))
    }

    /// Returns the tenant that must decide on a packet.
    pub(crate) fn tenant_of(&self, tag: u64) -> Tenant {
        self.hosts.packets[(tag - SCRIPTED.start) as usize].tenant
    }

    /// Does [`Play::on_outcome`] for a node with a router. No frame may take a foreign wire (I1).
    pub(crate) fn on_wire(&mut self, at: Time, tag: u64, document: usize, end: WireOutcome) {
        let (side, frame, is_answer) = match end {
            WireOutcome::Dropped { class, .. } if is_passing(class) => return,
            WireOutcome::Dropped { name, tells_sender, .. } => {
                let fate = if tells_sender { Fate::Rejected(name) } else { Fate::Dropped(name) };
                return self.judge(self.verdict(at, tag, document, fate));
            }
            WireOutcome::Sent { side, frame, is_answer } => (side, frame, is_answer),
        };
        let (wire, frame) = Wire::untag(side, frame);
        let verdict = Verdict { wire, ..self.verdict(at, tag, document, Fate::Left(side, frame)) };
        let tenant = self.tenant_of(tag);
        let is_shared = |wire: Wire| wire == Wire::SHARED && self.hosts.tenant == Tenant::Default;
        if !wire.is_some_and(|wire| wire.tenant == tenant || is_shared(wire)) {
            let wire = words::optional(wire);
            self.hosts
                .report_as("I1", format!("{verdict}: it is {tenant}'s, and its wire is {wire}"));
        }
        if is_answer {
            self.script.on_answer(&mut self.hosts, &verdict)
        } else {
            self.judge(verdict)
        }
    }

    fn verdict(&self, at: Time, tag: u64, document: usize, fate: Fate) -> Verdict {
        let packet = (tag - SCRIPTED.start) as usize;
        let Packet { step, copies, sent_at, .. } = self.hosts.packets[packet];
        Verdict { step, fate, wire: None, document, copies, sent_at, at, packet }
    }

    fn judge(&mut self, verdict: Verdict) {
        let is_decided =
            core::mem::replace(&mut self.hosts.packets[verdict.packet].is_decided, true);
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
        &mut self,
        entries: Option<&[(Key, Entry)]>,
        alerts: Vec<WrittenAlert>,
        reports: Vec<Report>,
    ) -> Vec<Violation> {
        self.hosts.alerts = alerts;
        self.hosts.reports = reports;
        if let Some(entries) = entries {
            self.script.finish(&mut self.hosts, entries);
        }
        core::mem::take(&mut self.hosts.broken)
    }

    /// Returns what has passed. The nodes have reported these functions, and the tenant has changed
    /// so often.
    pub(crate) fn coverage(&self, running: &Running, changes: u64) -> Coverage {
        self.script.coverage().with_functions(running, changes)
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

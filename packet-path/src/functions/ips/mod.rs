//! Intrusion prevention: runs the rules of [`nearstate_inspect`] over reassembled flows.
//!
//! **Invariant:** An alert is written before the bytes that raised it are committed. So the repeat
//! of a packet either raises it again, under the same id, or finds it written. Test:
//! `a_packet_waits_until_its_alert_is_written`.

mod recent;
pub mod settings;
#[cfg(test)]
mod tests;
mod thresholds;
mod xbits;

use super::reassembly::{
    Interest, Reading, Reassembler, Ruling, STATE_BYTES_MAX, STREAMS, StoredState, StreamReader,
};
use crate::extension::{
    Call, Counter, Definition, Halt, Loss, Phase, Reason, SettingsError, Setup, Term,
};
use crate::packet::headers::tcp::flags::{FIN, SYN};
use arrayvec::ArrayVec;
use nearstate_inspect::{
    Action, Alert, Application, Direction, Engine, FlowState, LIMIT_NAMES, Match, Notes, Packet,
    Scratch, ThresholdKind,
};
use nearstate_store::splitmix::mix;
use recent::{Progress, Recent};
use settings::{DepthEnds, Encrypted, Mode};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Most alerts of one frame. Its drop never depends on them.
const FINDINGS_MAX: usize = 64;
/// Most thresholds that one frame counts in the store. Further alerts are written without theirs.
const THRESHOLDS_MAX: usize = 8;
/// The names of these limits among those of the engine.
const OWN_LIMITS: [&str; 3] = ["frame_alerts", "frame_thresholds", "frame_xbits"];
/// From this level on, all nodes judge the repeat of a segment that is stored but was dropped.
const REREADING_LEVEL: u32 = 3;
/// From this level on, all nodes pass a direction that another has stopped following.
const DIRECTIONS_LEVEL: u32 = 3;
/// A connection is blocked when a segment and its repeats have been dropped so often.
const DROPS_MAX: u8 = 6;

const LIMITED: Term =
    Term::new("limits-reached", "Packets that met a limit of the inspection, by limit.");
const WITHHELD: Term = Term::new("alerts-withheld", "Alerts that a threshold has withheld.");
const SIGNATURE: Term =
    Term::new("signature", "A rule with the action drop or reject has matched.");

pub(super) static IPS: Definition = Definition::new(
    "ips",
    "Finds the signatures of rules in Suricata's syntax, also across nodes.",
    build,
)
.in_phase(Phase::Inspection)
.files(settings::FILE_KEYS)
.states(&[thresholds::THRESHOLD, xbits::XBIT])
.counters(&[LIMITED, WITHHELD])
.reasons(&[SIGNATURE])
.losses(&[
    Loss::of_node("its waiting packets; their repeats may raise an alert again, with its id"),
    Loss::of_majority("flows in the shard stop while they are inspected"),
]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let (settings, engine) = settings::load(setup)?;
    let names = OWN_LIMITS.into_iter().chain(LIMIT_NAMES.iter().copied());
    setup.note_skipped_verdicts(
        engine.skipped_verdicts() * usize::from(settings.mode == Mode::Inline),
    );
    let inspector = Inspector {
        engine,
        mode: settings.mode,
        level: setup.built().level(),
        depth_bytes: Some(settings.depth_bytes).filter(|it| *it > 0).unwrap_or(u64::MAX),
        depth_ends: settings.depth_ends,
        encrypted: settings.encrypted,
        log: settings.log,
        signature: setup.reason(&SIGNATURE),
        withheld: setup.counter(&WITHHELD, ""),
        limits: names.map(|name| (name, setup.counter(&LIMITED, name))).collect(),
    };
    Reassembler::add(setup, &STREAMS, inspector)
}

#[derive(Debug)]
struct Inspector {
    engine: Arc<Engine>,
    mode: Mode,
    level: Arc<AtomicU32>,
    depth_bytes: u64,
    depth_ends: DepthEnds,
    encrypted: Encrypted,
    log: Vec<Application>,
    signature: Reason,
    withheld: Counter,
    limits: Vec<(&'static str, Counter)>,
}

/// A match that needs an alert or a threshold.
struct Finding {
    alert: Alert,
    is_silent: bool,
    /// Whether equal packets are separate events. In a stream they are repeats.
    is_countable: bool,
    /// What happens to the packet if a detection filter lets the rule take effect.
    ruling: Ruling,
}

/// What one pipe has for the inspection.
struct Memory {
    scratch: Scratch,
    findings: Vec<Finding>,
    /// What the rules without a detection filter do to the frame.
    ruling: Ruling,
    /// A bit for each of [`Inspector::limits`] that the frame has reached.
    limits: u64,
    recent: Recent,
}

impl Memory {
    fn forget_findings(&mut self) {
        self.findings.clear();
        (self.ruling, self.limits) = (Ruling::Pass, 0);
    }

    /// Follows a frame in which a rule has dropped a single segment. `before` is the ruling of the
    /// frame's earlier segments.
    fn follow_drop(&mut self, state: &mut FlowState, sighting: Sighting<'_>, before: Ruling) {
        let Sighting { packet, is_of_stream, .. } = sighting;
        let flags = packet.header.tcp_flags;
        if is_of_stream && state.is_passed() && flags & SYN == 0 {
            // The repeat would pass, so the frame need not wait for it.
            self.findings.retain(|finding| finding.ruling != Ruling::Drop);
            self.ruling = Ruling::Pass;
        } else if is_of_stream {
            state.set_drops(1);
        } else if state.drops() > 0
            && before == Ruling::Pass
            && (flags & FIN != 0 || !packet.payload.is_empty())
        {
            state.set_drops(state.drops().saturating_add(1));
            self.ruling = if state.drops() < DROPS_MAX { Ruling::Drop } else { Ruling::Block };
        }
    }
}

const _: () = assert!(FlowState::BYTES_MAX <= STATE_BYTES_MAX);

impl StoredState for FlowState {
    fn encode(&self, into: &mut [u8; STATE_BYTES_MAX]) -> usize {
        let mut bytes = ArrayVec::new();
        Self::encode(self, &mut bytes);
        into[..bytes.len()].copy_from_slice(&bytes);
        bytes.len()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes)
    }
}

impl Inspector {
    fn depth_ends_flow(&self) -> bool {
        self.depth_ends == DepthEnds::Flow || self.level.load(Ordering::Relaxed) < DIRECTIONS_LEVEL
    }

    fn finding(&self, found: &Match, state: &FlowState, reading: &Sighting<'_>) -> Finding {
        let Sighting { packet, flow_id, is_of_stream } = *reading;
        let ruling = match (found.rule.action, found.is_of_flow) {
            _ if self.mode == Mode::AlertOnly => Ruling::Pass,
            (Action::Drop, false) => Ruling::Drop,
            (Action::Drop, true) => Ruling::Block,
            (Action::Reject, false) if !is_of_stream => Ruling::Reject,
            (Action::Reject, _) => Ruling::BlockAndReject,
            _ => Ruling::Pass,
        };
        let rule = u64::from(found.rule.gid) << 32 | u64::from(found.rule.sid);
        let id = mix(mix(mix(flow_id << 1 | packet.direction as u64) ^ rule) ^ found.offset);
        let mut alert = Alert::new(id, flow_id, found.rule.clone(), packet);
        alert.application = state.application();
        alert.logged = found.logged;
        alert.is_blocked = ruling != Ruling::Pass;
        alert.detail.clone_from(&found.detail);
        Finding { alert, is_silent: found.is_silent, is_countable: !is_of_stream, ruling }
    }

    /// Returns whether a finding takes effect, and offers its alert to the writer once.
    fn raise(
        &self,
        call: &mut Call<'_>,
        recent: &mut Recent,
        finding: &Finding,
        turn: Turn,
    ) -> Result<Progress, Halt> {
        let name = mix(finding.alert.id ^ u64::from(turn.attempt));
        let mut progress = recent.get(name);
        if progress == Progress::Unknown {
            let ticket = if finding.is_countable { name } else { finding.alert.id };
            let fires = !turn.has_threshold || thresholds::count(call, &finding.alert, ticket)?;
            progress = if fires { Progress::Due } else { Progress::Withheld };
        }
        if progress == Progress::Due && !finding.is_silent {
            let mut alert = finding.alert.clone();
            alert.tenant = call.tenant().0;
            let offered = call.alerts().and_then(|outbox| outbox.offer(alert));
            progress = offered.map_or(Progress::Due, Progress::Offered);
        }
        recent.put(name, progress);
        Ok(progress)
    }
}

/// A packet that the engine has read.
#[derive(Clone, Copy)]
struct Sighting<'a> {
    packet: &'a Packet<'a>,
    flow_id: u64,
    is_of_stream: bool,
}

/// The circumstances of one finding.
#[derive(Clone, Copy)]
struct Turn {
    attempt: u32,
    has_threshold: bool,
}

/// Adds to a counter, whether this pass commits or decides.
fn count(call: &mut Call<'_>, counter: Counter, amount: u64) {
    call.count(counter, amount);
    call.count_commit(counter, amount);
}

impl StreamReader for Inspector {
    type State = FlowState;
    type Memory = Memory;

    fn memory(&self) -> Memory {
        let mut scratch = self.engine.scratch();
        scratch.xbits().are_stored = true;
        scratch.set_logged(&self.log);
        Memory {
            scratch,
            findings: Vec::with_capacity(FINDINGS_MAX),
            ruling: Ruling::Pass,
            limits: 0,
            recent: Recent::new(),
        }
    }

    fn begin(&self, memory: &mut Memory) {
        memory.forget_findings();
        memory.scratch.xbits().uses.clear();
    }

    fn read(&self, memory: &mut Memory, state: &mut FlowState, reading: Reading<'_>) -> bool {
        let Reading { packet, stream, flow_id } = reading;
        let sighting = Sighting { packet, flow_id, is_of_stream: stream.is_some() };
        self.engine.inspect(&mut memory.scratch, state, packet, stream);
        for name in memory.scratch.limits_reached() {
            let at = self.limits.iter().position(|(known, _)| *known == name);
            memory.limits |= at.map_or(0, |at| 1 << at);
        }
        let before = memory.ruling;
        for found in memory.scratch.matches().iter().chain(memory.scratch.logged()) {
            let finding = self.finding(found, state, &sighting);
            let is_filtered =
                found.rule.threshold.is_some_and(|it| it.kind == ThresholdKind::DetectionFilter);
            let is_full = memory.findings.len() == FINDINGS_MAX;
            if !is_filtered || is_full {
                memory.ruling = memory.ruling.max(finding.ruling);
            }
            memory.limits |= u64::from(is_full);
            memory.findings.extend((!is_full).then_some(finding));
        }
        if memory.ruling == Ruling::Drop && self.keeps_dropped() {
            memory.follow_drop(state, sighting, before);
        }
        let xbits = memory.scratch.xbits();
        memory.limits |= u64::from(core::mem::take(&mut xbits.has_overflowed)) << 2;
        !memory.findings.is_empty() || memory.limits != 0 || !xbits.uses.is_empty()
    }

    fn fetch(&self, memory: &mut Memory, call: &mut Call<'_>, attempt: u32) -> Result<bool, Halt> {
        let has_news = xbits::read(call, memory.scratch.xbits(), &mut memory.recent, attempt)?;
        if has_news {
            memory.forget_findings();
            memory.scratch.xbits().uses.iter_mut().for_each(|bit| bit.change = None);
        }
        Ok(has_news)
    }

    fn settle(
        &self,
        memory: &mut Memory,
        call: &mut Call<'_>,
        attempt: u32,
    ) -> Result<Ruling, Halt> {
        let Memory { findings, ruling, limits, recent, scratch } = memory;
        let mut thresholds = 0;
        let mut withheld = 0;
        let mut must_wait = false;
        for finding in &*findings {
            thresholds += usize::from(finding.alert.rule.threshold.is_some());
            let has_threshold =
                finding.alert.rule.threshold.is_some() && thresholds <= THRESHOLDS_MAX;
            match self.raise(call, recent, finding, Turn { attempt, has_threshold })? {
                Progress::Withheld => {
                    withheld += 1;
                    continue;
                }
                Progress::Offered(ticket) => {
                    must_wait |= call.alerts().is_some_and(|outbox| !outbox.is_written(ticket));
                }
                _ => must_wait |= !finding.is_silent,
            }
            *ruling = finding.ruling.max(*ruling);
        }
        if must_wait {
            return Err(call.wait());
        }
        xbits::write(call, scratch.xbits(), recent, attempt)?;
        *limits |= u64::from(thresholds > THRESHOLDS_MAX) << 1;
        let reached = self.limits.iter().enumerate().filter(|(at, _)| *limits >> at & 1 == 1);
        reached.for_each(|(_, (_, counter))| count(call, *counter, 1));
        if withheld > 0 {
            count(call, self.withheld, withheld);
        }
        Ok(*ruling)
    }

    fn reason(&self) -> Option<Reason> {
        Some(self.signature)
    }

    fn keep_from(&self, state: &FlowState, direction: Direction) -> Option<u64> {
        state.keep_from(direction)
    }

    fn interest(&self, state: &FlowState, ordered: [u64; 2]) -> Interest {
        let is_deep = |bytes: &u64| self.depth_ends_flow() && *bytes >= self.depth_bytes;
        if state.is_passed() {
            Interest::Nothing
        } else if state.is_encrypted() && self.encrypted == Encrypted::Skip {
            Interest::Until(ordered)
        } else if ordered.iter().any(is_deep) {
            Interest::Until(ordered.map(|bytes| bytes.min(self.depth_bytes)))
        } else {
            Interest::More
        }
    }

    fn depth_bytes(&self, _: &FlowState, _: Direction) -> u64 {
        if self.depth_ends_flow() { u64::MAX } else { self.depth_bytes }
    }

    fn notes<'m>(&self, memory: &'m mut Memory) -> Option<&'m mut Notes> {
        Some(memory.scratch.notes())
    }

    fn keeps_dropped(&self) -> bool {
        !self.is_passive() && self.level.load(Ordering::Relaxed) >= REREADING_LEVEL
    }

    fn rereads(&self, state: &FlowState) -> bool {
        state.drops() > 0
    }

    fn blocking_rule(&self, memory: &Memory) -> u32 {
        let first = memory.findings.iter().rev().max_by_key(|finding| finding.ruling);
        first.map_or(0, |finding| finding.alert.rule.sid)
    }

    fn is_passive(&self) -> bool {
        self.mode == Mode::AlertOnly
    }
}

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

use super::reassembly::{
    Interest, Reading, Reassembler, Ruling, STATE_BYTES_MAX, STREAMS, StoredState, StreamReader,
};
use crate::extension::{
    Call, Counter, Definition, Halt, Loss, Phase, Reason, SettingsError, Setup, Term,
};
use arrayvec::ArrayVec;
use nearstate_inspect::{
    Action, Alert, Direction, Engine, FlowState, LIMIT_NAMES, Match, Packet, Scratch, ThresholdKind,
};
use nearstate_store::splitmix::mix;
use recent::{Progress, Recent};
use settings::{Encrypted, Mode};
use std::sync::Arc;

/// Most alerts of one frame. Its drop never depends on them.
const FINDINGS_MAX: usize = 64;
/// Most thresholds that one frame counts in the store. Further alerts are written without theirs.
const THRESHOLDS_MAX: usize = 8;
/// The names of these limits among those of the engine.
const OWN_LIMITS: [&str; 2] = ["frame_alerts", "frame_thresholds"];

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
.states(&[thresholds::THRESHOLD])
.counters(&[LIMITED, WITHHELD])
.reasons(&[SIGNATURE])
.losses(&[
    Loss::of_node("its waiting packets; their repeats may raise an alert again, with its id"),
    Loss::of_majority("flows in the shard stop while they are inspected"),
]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let (settings, engine) = settings::load(setup)?;
    let names = OWN_LIMITS.into_iter().chain(LIMIT_NAMES.iter().copied());
    let inspector = Inspector {
        engine,
        mode: settings.mode,
        depth_bytes: settings.depth_bytes,
        encrypted: settings.encrypted,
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
    depth_bytes: u64,
    encrypted: Encrypted,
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
    fn finding(&self, found: &Match, state: &FlowState, reading: &Sighting<'_>) -> Finding {
        let Sighting { packet, flow_id, is_of_stream } = *reading;
        let ruling = match (found.rule.action, found.is_of_flow) {
            _ if self.mode == Mode::AlertOnly => Ruling::Pass,
            (Action::Drop, false) => Ruling::Drop,
            (Action::Drop, true) => Ruling::Block,
            (Action::Reject, false) => Ruling::Reject,
            (Action::Reject, true) => Ruling::BlockAndReject,
            _ => Ruling::Pass,
        };
        let rule = u64::from(found.rule.gid) << 32 | u64::from(found.rule.sid);
        let id = mix(mix(mix(flow_id << 1 | packet.direction as u64) ^ rule) ^ found.offset);
        let mut alert = Alert::new(id, flow_id, found.rule.clone(), packet);
        alert.application = state.application();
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
        Memory {
            scratch: self.engine.scratch(),
            findings: Vec::with_capacity(FINDINGS_MAX),
            ruling: Ruling::Pass,
            limits: 0,
            recent: Recent::new(),
        }
    }

    fn begin(&self, memory: &mut Memory) {
        memory.findings.clear();
        (memory.ruling, memory.limits) = (Ruling::Pass, 0);
    }

    fn read(&self, memory: &mut Memory, state: &mut FlowState, reading: Reading<'_>) -> bool {
        let Reading { packet, stream, flow_id } = reading;
        let sighting = Sighting { packet, flow_id, is_of_stream: stream.is_some() };
        self.engine.inspect(&mut memory.scratch, state, packet, stream);
        for name in memory.scratch.limits_reached() {
            let at = self.limits.iter().position(|(known, _)| *known == name);
            memory.limits |= at.map_or(0, |at| 1 << at);
        }
        for found in memory.scratch.matches() {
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
        !memory.findings.is_empty() || memory.limits != 0
    }

    fn settle(
        &self,
        memory: &mut Memory,
        call: &mut Call<'_>,
        attempt: u32,
    ) -> Result<Ruling, Halt> {
        let Memory { findings, ruling, limits, recent, .. } = memory;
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
                Progress::Unknown | Progress::Due => must_wait |= !finding.is_silent,
            }
            *ruling = finding.ruling.max(*ruling);
        }
        if must_wait {
            return Err(call.wait());
        }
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
        let is_deep = |bytes: &u64| self.depth_bytes > 0 && *bytes >= self.depth_bytes;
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

    fn is_passive(&self) -> bool {
        self.mode == Mode::AlertOnly
    }
}

//! Lets a node that is not the owner ask only once for a new flow: it writes without reading.
//!
//! **Invariant:** No packet leaves or is dropped because of an assumed absence. Each one becomes a
//! condition of a transaction, or the packet passes again with real reads. Test:
//! `a_follower_writes_a_new_flow_without_reading_and_reads_before_a_drop`.

use super::{Progress, Stop};
use crate::nf::Changes;
use crate::nf::state_key::{KeyKind, SOURCE_OF_CLIENT, SOURCE_PORT};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::state_access::StateAccess;
use arrayvec::ArrayVec;
use nearstate_store::mutant::AnyMutant;
use nearstate_store::transaction::CONDITIONS_MAX;
use nearstate_store::{Condition, Key, SlotId, Time};

/// The kinds of entries without which no packet passes. So later functions never act on a guess.
const KINDS: [u8; 6] = [
    KeyKind::Firewall as u8,
    KeyKind::NatOut as u8,
    KeyKind::NatFilter as u8,
    KeyKind::Balance as u8,
    SOURCE_OF_CLIENT,
    SOURCE_PORT,
];

/// The keys that a pass has taken for absent. The settings need the remaining condition.
#[derive(Debug, Default)]
pub(in crate::pipe) struct AssumedAbsent(ArrayVec<(SlotId, Key), { CONDITIONS_MAX - 1 }>);

impl AssumedAbsent {
    /// Whether the pass goes on as if a key were absent, because a read would have to wait.
    #[inline(always)]
    pub(in crate::pipe) fn takes(
        &mut self,
        access: &impl StateAccess,
        now: Time,
        transport: Transport,
        slot: SlotId,
        key: &Key,
    ) -> bool {
        let is_syn = match transport {
            Transport::Tcp { flags } if Segment::of(flags) == Segment::Syn => true,
            Transport::Udp | Transport::Echo { request: true } => false,
            _ => return false,
        };
        access.probably_lacks(now, slot, key, is_syn)
            && KINDS.contains(&key.kind())
            && (self.0.contains(&(slot, *key)) || self.0.try_push((slot, *key)).is_ok())
    }

    /// Returns what the result of a pass in a slot is worth.
    #[inline(always)]
    pub(in crate::pipe) fn check(
        &self,
        progress: Progress,
        slot: SlotId,
        changes: &mut Changes,
    ) -> Progress {
        match progress {
            _ if self.0.is_empty() => progress,
            Progress::Stopped(_) => progress,
            Progress::Changes | Progress::Choice if self.become_conditions(slot, changes) => {
                Progress::IfAbsent { is_choice: matches!(progress, Progress::Choice) }
            }
            Progress::Decided { .. } if AnyMutant::DropsOnAssumedAbsence.is_present() => progress,
            _ => Progress::Stopped(Stop::Unchecked),
        }
    }

    #[inline(never)]
    fn become_conditions(&self, slot: SlotId, changes: &mut Changes) -> bool {
        let conditions = &mut changes.conditions;
        let mut needed = self.0.iter().map(|(_, key)| Condition::Absent(*key));
        self.0.iter().all(|(other, _)| *other == slot)
            && needed.all(|it| conditions.contains(&it) || conditions.try_push(it).is_ok())
            && !conditions.is_full()
    }
}

//! Makes sure that no packet of a flow is judged by old settings after another one was judged by
//! new ones.
//!
//! Nodes load a new version of the cluster's settings at slightly different times. So each slot has
//! an entry, its *marker*, with the newest version by which a packet was judged there. Every
//! transaction of a pipe requires that the marker is not newer than the pipe's own version. A pipe
//! with a newer version first moves the marker, also before it drops a packet because of the
//! settings. A pipe that finds a newer marker keeps the packet until it has loaded that version.
//!
//! Old settings can open a flow until the marker moves. So a pipe drops a packet only on reads that
//! began after it saw the marker. Test: `a_flow_that_opens_just_before_the_marker_moves_is_seen`.
//!
//! A slot has no marker as long as the cluster has its first settings. Markers cost nothing for
//! packets of known flows, because these need no transaction. If a full table has no room for a
//! marker, a packet that only changes entries of its open flow goes on without one.
//!
//! **Invariant:** Once a pipe has judged a packet of a slot by a version, no pipe allows a new flow
//! there by an older one. Test: `no_flow_is_judged_by_old_settings_after_new_ones`.

use crate::counters::Event;
use crate::nf::decisions::Decisions;
use crate::nf::{settings_marker, state_key};
use crate::pipe::fragments::Work;
use crate::pipe::walk::Progress;
use crate::pipe::{End, Pipe, Stages, SteeredChain};
use crate::state_access::StateAccess;
use crate::verdict::DropReason;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{Condition, Entry, Key, SlotId, TenantId, Time, Version, Write};

/// Number of the settings with which a cluster is formed.
const FIRST: u64 = 1;

/// What a pipe knows of a slot's marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Marker {
    Unknown,
    Absent,
    /// The marker has the pipe's own version of the settings, and this version as an entry.
    Own(Version),
}

/// Whether a packet needs a marker with the pipe's version in its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkerNeed {
    Required,
    /// The packet has requested the marker, but only changes entries that exist.
    Wanted,
    /// The table had no room for the wanted marker.
    Waived,
}

impl MarkerNeed {
    /// Notes that the table was full. Returns whether the packet can go on without the marker.
    pub(super) fn note_refusal(&mut self) -> bool {
        let is_wanted = *self == Self::Wanted;
        if is_wanted {
            *self = Self::Waived;
        }
        is_wanted
    }
}

/// The markers that a pipe knows, by slot.
#[derive(Debug, Default)]
pub(super) struct SettingsCheck {
    /// Number of the pipe's settings. 0 if there are no versions, as in a baseline.
    version: u64,
    /// From the slot `first` on.
    markers: Vec<Marker>,
    first: u16,
    /// The tenant in the keys of the markers. The cluster's own chain has 0 there.
    tenant: u16,
}

impl SettingsCheck {
    /// Prepares the check for a chain with this version of the settings.
    pub(super) fn new(version: u64, slots: u32) -> Self {
        let first = if version == FIRST { Marker::Absent } else { Marker::Unknown };
        let slots = if version == 0 { 0 } else { slots as usize };
        Self { version, markers: vec![first; slots], ..Self::default() }
    }

    /// Prepares the check for a tenant, which has markers of its own.
    pub(super) fn of_tenant(stages: &SteeredChain) -> Self {
        let chain = stages.chain();
        let first = chain.first_slot().0;
        let tenant = chain.tenant().0;
        Self { first, tenant, ..Self::new(stages.version(), chain.slots()) }
    }

    #[inline(always)]
    const fn index(&self, slot: SlotId) -> usize {
        slot.0.wrapping_sub(self.first) as usize
    }

    /// Forgets the marker of a slot after a transaction has failed, because it may have changed.
    pub(super) fn forget(&mut self, slot: SlotId) {
        let at = self.index(slot);
        if let Some(marker) = self.markers.get_mut(at) {
            *marker = Marker::Unknown;
        }
    }

    /// Whether a packet of this slot may be dropped for this reason without a look at the marker.
    #[inline]
    pub(super) fn allows_drop(&self, slot: SlotId, reason: DropReason) -> bool {
        !self.needs_marker(reason) || self.marked_version(slot) == self.version
    }

    #[inline]
    const fn needs_marker(&self, reason: DropReason) -> bool {
        self.version > FIRST && depends_on_settings(reason)
    }

    /// Returns the pipe's version if it has seen it in the slot's marker, and otherwise 0.
    #[inline]
    pub(super) fn marked_version(&self, slot: SlotId) -> u64 {
        match self.markers.get(self.index(slot)) {
            Some(Marker::Unknown) => 0,
            _ => self.version,
        }
    }
}

/// Whether other settings could allow a packet that is dropped for this reason.
const fn depends_on_settings(reason: DropReason) -> bool {
    matches!(
        reason,
        DropReason::RuleDenied
            | DropReason::NoState
            | DropReason::NoMapping
            | DropReason::Filtered
            | DropReason::NoBackend
            | DropReason::NotServed
    )
}

/// Result of a look at a slot's marker.
pub(super) enum Look {
    /// The pipe's settings are the newest ones there. A transaction needs this condition, if any.
    IsNewest(Option<Condition>),
    /// The packet stays parked, or has ended.
    Undecided(Option<End>),
}

/// Whether a parked packet may be dropped.
pub(super) enum DropCheck {
    Allowed,
    /// Its reads may be older than the marker. It must pass the chain again.
    ReadAgain,
    /// The packet stays parked, or has ended.
    Undecided(Option<End>),
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Looks whether a parked packet may be dropped for this reason.
    pub(super) fn check_drop(&mut self, now: Time, place: u32, reason: DropReason) -> DropCheck {
        let settings = &self.tenant_at(place).settings;
        let version = settings.version;
        if !settings.needs_marker(reason) {
            return DropCheck::Allowed;
        }
        if let Look::Undecided(end) = self.check_settings(now, place) {
            return DropCheck::Undecided(end);
        }
        let (parked, mut answers) = self.parking.both_mut(place);
        if parked.marked_version == version {
            return DropCheck::Allowed;
        }
        parked.marked_version = version;
        answers.clear();
        DropCheck::ReadAgain
    }

    /// Looks whether a parked packet may be judged by the pipe's settings. If the slot has older
    /// ones, requests a new marker instead; the packet is then processed again.
    #[inline(always)]
    pub(super) fn check_settings(&mut self, now: Time, place: u32) -> Look {
        let arrived = &self.parking.get_mut(place).arrived;
        let slot = arrived.slot;
        let is_record = arrived.work == Work::JoinRecord;
        let settings = &self.tenants.of(&arrived.frame).settings;
        let Some(known) = settings.markers.get(settings.index(slot)).copied() else {
            return Look::IsNewest(None);
        };
        if is_record || mutant::is(Mutant::KeepsOldSettings) {
            return Look::IsNewest(None);
        }
        let key = state_key::settings_of(TenantId(settings.tenant), slot);
        match known {
            Marker::Absent => Look::IsNewest(Some(Condition::Absent(key))),
            Marker::Own(version) => Look::IsNewest(Some(Condition::Version(key, version))),
            Marker::Unknown => self.read_marker(now, place, key),
        }
    }

    #[cold]
    fn read_marker(&mut self, now: Time, place: u32, key: Key) -> Look {
        match self.read_record(now, place, &key) {
            Ok((entry, _)) => self.judge_marker(now, place, key, entry),
            Err(stop) => Look::Undecided(self.wait_or_commit(now, place, Progress::Stopped(stop))),
        }
    }

    fn judge_marker(&mut self, now: Time, place: u32, key: Key, entry: Option<Entry>) -> Look {
        let slot = self.parking.get_mut(place).arrived.slot;
        let ours = self.tenant_at(place).settings.version;
        let found = entry.as_ref().map_or(FIRST, |entry| settings_marker::decode(&entry.value));
        if found > ours {
            self.counters.add(Event::WaitsForSettings, 1);
            self.parking.answers_mut(place).clear();
            return Look::Undecided(self.retry_later(now, place));
        }
        let condition = match &entry {
            None => Condition::Absent(key),
            Some(entry) => Condition::Version(key, entry.version),
        };
        if found == ours {
            let settings = &mut self.tenant_at_mut(place).settings;
            let at = settings.index(slot);
            settings.markers[at] = entry.map_or(Marker::Absent, |entry| Marker::Own(entry.version));
            return Look::IsNewest(Some(condition));
        }
        let is_of_entry = |condition: &Condition| matches!(condition, Condition::Version(..));
        let conditions = &self.changes.conditions;
        let is_update = !conditions.is_empty() && conditions.iter().all(is_of_entry);
        let need = &mut self.parking.get_mut(place).marker;
        match (*need, is_update) {
            (MarkerNeed::Waived, true) => return Look::IsNewest(Some(condition)),
            (_, true) => *need = MarkerNeed::Wanted,
            (_, false) => *need = MarkerNeed::Required,
        }
        // This commit opens no flow, so no rule may count it.
        self.parking.get_mut(place).arrived.decisions = Decisions::NONE;
        self.changes.clear();
        self.changes.conditions.push(condition);
        self.changes.writes.push(Write::put(key, settings_marker::encode(ours)));
        Look::Undecided(self.submit(now, place))
    }

    /// Whether a packet can go on without the entry for which the table had no room.
    #[cold]
    pub(super) fn needs_no_room(&mut self, place: u32) -> bool {
        let parked = self.parking.get_mut(place);
        if parked.arrived.work == Work::JoinRecord {
            self.keep_record_here(place);
            return true;
        }
        parked.marker.note_refusal()
    }

    /// Adds the condition to the changes of a packet.
    #[inline]
    pub(super) fn require_settings(&mut self, condition: Option<Condition>) {
        let conditions = &mut self.changes.conditions;
        if condition.is_some() && conditions.is_full() {
            // Only the first packet from a client inside to a service fills the list. Its first
            // condition, that of the firewall, can go: the entries that replace the client's source
            // also require that the flow is new.
            conditions.remove(0);
        }
        conditions.extend(condition);
    }
}

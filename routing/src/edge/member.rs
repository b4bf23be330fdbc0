//! The edge at one node: it follows the log, and speaks when it is told to and the log lets it.
//!
//! **Invariant:** A segment leaves only when the log has all that it tells the peer. Test:
//! `sessions_and_routes_survive_any_number_of_takeovers`.

use super::change::{EXCEPTIONS_LEVEL, Entry, PeerId, Unreadable, entries_of};
use super::forwarding::Forwarding;
use super::plan::Plan;
use super::report::{PathReport, SessionReport, TableReport};
use super::speaker::{Keys, Orders, Packet, Sealed, Speaker};
use super::state::{FIRST_ENTRY, State};
use crate::names::TableId;
use crate::neighbour::Neighbour;
use crate::random::Random;
use crate::report::{Event, RefusedRoute, RouteQuery};
use crate::time::Instant;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// The log may always have this many bytes of changes beside the state.
const LOG_BYTES_MIN: u64 = 8 << 20;
/// After this long without a poll or a commit, the speaker's timers say nothing about its peers.
const STALL_TIME: Duration = Duration::from_millis(1500);
/// The most packets that wait for the caller. TCP repeats those beyond.
const READY_MAX: usize = 4096;

/// An entry for the log. It may take effect only as this number, and may be proposed again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Proposal {
    /// The number that the entry must get.
    pub number: u64,
    /// The log may forget the entries before this one.
    pub keep_from: u64,
    /// The entry.
    pub bytes: Vec<u8>,
}

/// The time of a node as speaker, from its claim on.
struct Reign {
    number: u32,
    /// `None` until the log has the claim.
    speaker: Option<Box<Speaker>>,
    /// The entries of the last record that the log lacks.
    entries: VecDeque<Vec<u8>>,
    /// The segments that wait for that record.
    held: Vec<Packet>,
    ready: VecDeque<Packet>,
    /// When the log last had all entries, or has taken one.
    moved_at: Instant,
}

/// A node's part in a provider edge.
///
/// The driver passes the entries of the log and the packets of the sessions, calls `poll`, proposes
/// and sends what it gets, and sleeps until the next entry, packet or deadline.
pub struct Edge {
    state: State,
    orders: Orders,
    reign: Option<Reign>,
    random: Random,
    /// The tables that were dropped for a checkpoint have had this many revisions.
    earlier_revisions: u64,
    packets_invalid: u64,
    /// The revision of the plan when a poll last ended without further work.
    settled_revision: Option<u64>,
    owes_poll: bool,
}

impl Edge {
    /// Returns a follower of an empty log. The seed must be secret, and new at each start.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self {
            state: State::new(FIRST_ENTRY, random.next()),
            orders: Orders { log_bytes_min: LOG_BYTES_MIN, ..Orders::default() },
            reign: None,
            random,
            earlier_revisions: 0,
            packets_invalid: 0,
            settled_revision: None,
            owes_poll: false,
        }
    }

    /// Lets the speaker write checkpoints earlier, for tests.
    #[doc(hidden)]
    pub fn set_log_bytes_min(&mut self, bytes: u64) {
        self.orders.log_bytes_min = bytes;
    }

    /// Sets the level of the cluster. The speaker writes only changes that all nodes can read.
    #[doc(hidden)]
    pub fn set_level(&mut self, level: u32) {
        self.orders.level = level;
    }

    /// Tells the time of day, by which reports count the age of sessions over takeovers.
    pub fn set_clock(&mut self, now: Instant, seconds_since_1970: u64) {
        self.orders.epoch_s = seconds_since_1970.saturating_sub(now.since(Instant::PAST).as_secs());
    }

    /// Sets the plan that this node writes to the log while it speaks. `None` leaves the log's.
    pub fn set_plan(&mut self, mut plan: Option<Plan>) {
        if self.orders.level < EXCEPTIONS_LEVEL {
            for table in plan.iter_mut().flat_map(|plan| plan.tables.values_mut()) {
                table.dead_hops.clear();
                table.peers.iter_mut().for_each(|peer| peer.options = Default::default());
            }
        }
        self.orders.revision += u64::from(self.orders.plan != plan);
        self.orders.plan = plan;
    }

    /// Names the peers that an operator wants no session with. The link of each is its table.
    #[doc(hidden)]
    pub fn set_shut(&mut self, shut: BTreeSet<Neighbour>) {
        self.orders.shut = shut;
    }

    /// Ends a session, so that a new one begins. Returns whether this node speaks with that peer.
    #[doc(hidden)]
    pub fn clear(&mut self, now: Instant, table: TableId, address: IpAddr) -> bool {
        let speaker = self.reign.as_mut().and_then(|reign| reign.speaker.as_mut());
        speaker.is_some_and(|it| it.clear(now, PeerId { table, address }))
    }

    /// Returns the routes of a table's peers that this node has refused as the speaker.
    #[doc(hidden)]
    pub fn refused(&self, table: TableId, query: &RouteQuery) -> Vec<RefusedRoute> {
        self.speaker().map_or_else(Vec::new, |speaker| speaker.refused(table, query))
    }

    /// Sets the keys of the peers.
    pub fn set_keys(&mut self, keys: Keys) {
        self.orders.revision += u64::from(self.orders.keys != keys);
        self.orders.keys = keys;
    }

    /// Returns the plan in the log.
    pub fn plan(&self) -> &Plan {
        &self.state.tables.plan
    }

    /// Returns the number of the next entry of the log.
    pub fn position(&self) -> u64 {
        self.state.position
    }

    /// Tells whether `poll` must go on with the last entry before the next one can come.
    pub fn is_busy(&self) -> bool {
        self.state.is_busy()
    }

    /// Forgets all, since the log no longer has the next entry. It now begins with this number.
    pub fn begin_anew(&mut self, first: u64) {
        self.earlier_revisions += self.state.tables.revision + 1;
        (self.state, self.reign) = (State::new(first, self.random.next()), None);
    }

    /// Takes the entry at [`Self::position`].
    ///
    /// # Panics
    /// While the edge is busy.
    pub fn apply(&mut self, now: Instant, bytes: &[u8]) -> Result<(), Unreadable> {
        let entry = Entry::parse(bytes)?;
        self.state.take(&entry)?;
        let Some(reign) = &mut self.reign else { return Ok(()) };
        if entry.reign == reign.number && reign.entries.pop_front().is_some() {
            reign.moved_at = now;
            reign.release();
        } else {
            self.claim(now);
        }
        Ok(())
    }

    /// Sets whether this node should speak. The log lets only one node do so at a time.
    pub fn set_speaking(&mut self, now: Instant, should_speak: bool) {
        match (should_speak, &self.reign) {
            (true, None) => self.claim(now),
            (false, Some(_)) => self.reign = None,
            _ => {}
        }
    }

    /// Proposes an empty record. If the log takes it, this node has read all entries before.
    fn claim(&mut self, now: Instant) {
        let number = self.random.next() as u32;
        let entries = entries_of(number, &[]).into();
        let (held, ready) = Default::default();
        self.reign = Some(Reign { number, speaker: None, entries, held, ready, moved_at: now });
    }

    fn speaker(&self) -> Option<&Speaker> {
        self.reign.as_ref()?.speaker.as_deref()
    }

    /// Tells whether this node has the sessions.
    pub fn is_speaker(&self) -> bool {
        self.speaker().is_some()
    }

    /// Takes an IP packet of BGP or BFD for a shared address. The caller verifies its checksums.
    pub fn on_packet(&mut self, now: Instant, table: TableId, ip_packet: &[u8]) {
        if let Some(speaker) = self.reign.as_mut().and_then(|reign| reign.speaker.as_mut()) {
            self.packets_invalid += u64::from(!speaker.on_packet(now, table, ip_packet));
        }
    }

    /// Runs the timers, and some milliseconds of the work that waits.
    pub fn poll(&mut self, now: Instant) {
        let revision = self.state.tables.revision;
        let was_settled = self.settled_revision == Some(revision);
        self.state.step();
        // The driver gets a turn to read the keys of a new plan.
        let is_settled = !self.is_busy() && was_settled && self.state.tables.revision == revision;
        self.settled_revision =
            (!self.is_busy()).then_some(self.state.tables.revision).or(self.settled_revision);
        self.owes_poll = !is_settled;
        let is_stalled = |it: &Reign| it.speaker.is_some() && now.since(it.moved_at) > STALL_TIME;
        if self.reign.as_ref().is_some_and(is_stalled) {
            return self.claim(now);
        }
        let Self { state, orders, reign: Some(reign), random, .. } = self else { return };
        let is_level = reign.entries.is_empty();
        if is_level {
            reign.moved_at = now;
        }
        if is_level && is_settled {
            let begin = || Box::new(Speaker::new(now, state, orders, random.next()));
            reign.speaker.get_or_insert_with(begin).follow_plan(now, state, orders);
        }
        let Some(speaker) = &mut reign.speaker else { return };
        speaker.poll(now, state, orders);
        if is_level && is_settled && speaker.seals_at() <= now {
            let Sealed { changes, packets } = speaker.seal(now, state, orders);
            if !changes.is_empty() {
                reign.entries = entries_of(reign.number, &changes).into();
            }
            reign.held = packets;
            reign.release();
        }
    }

    /// Returns the number and the reign of [`Self::proposal`], which tell it from any other.
    pub fn proposal_id(&self) -> Option<(u64, u32)> {
        let reign = self.reign.as_ref().filter(|reign| !reign.entries.is_empty())?;
        Some((self.state.position, reign.number))
    }

    /// Returns the entry that this node waits for. [`Self::apply`] tells whether the log took it.
    pub fn proposal(&self) -> Option<Proposal> {
        let State { position, checkpoint, exported, .. } = self.state;
        let keep_from = if exported > checkpoint.last { checkpoint.first } else { 0 };
        let bytes = self.reign.as_ref()?.entries.front()?.clone();
        Some(Proposal { number: position, keep_from, bytes })
    }

    /// Replaces the content of `buffer` by the next IP packet, and returns the table that it takes.
    pub fn poll_packet(&mut self, buffer: &mut Vec<u8>) -> Option<TableId> {
        let Reign { speaker, ready, .. } = self.reign.as_mut()?;
        speaker.as_mut()?.poll_bfd_packet(&self.state, buffer).or_else(|| {
            let Packet { table, bytes } = ready.pop_front()?;
            buffer.clone_from(&bytes);
            Some(table)
        })
    }

    /// A deliberate bug for the simulator: segments do not wait for the log.
    #[doc(hidden)]
    pub fn release_early(&mut self) {
        if let Some(reign) = self.reign.as_mut().filter(|_| cfg!(debug_assertions)) {
            reign.ready.extend(reign.held.drain(..));
        }
    }

    /// Returns when `poll` has work. The time is in the past while work waits.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.is_busy() || self.owes_poll {
            return Some(Instant::PAST);
        }
        let Reign { speaker, entries, moved_at, .. } = self.reign.as_ref()?;
        let Some(speaker) = speaker else { return entries.is_empty().then_some(Instant::PAST) };
        let stalls_at = *moved_at + STALL_TIME + Duration::from_millis(1);
        let due = if entries.is_empty() { speaker.seals_at() } else { stalls_at };
        Some(due.min(speaker.next_deadline()))
    }

    /// Returns the next event for the log of the node. The link of its peer is a table.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.reign.as_mut()?.speaker.as_mut()?.poll_event()
    }

    /// Returns a number that changes when packet threads need a new [`Self::forwarding`]. There is
    /// none while the tables are incomplete.
    pub fn revision(&self) -> Option<u64> {
        let is_ready = self.state.is_whole && !self.is_busy();
        is_ready.then_some(self.earlier_revisions + self.state.tables.revision)
    }

    /// Tells whether the tables have the whole state. A node that began within the log lacks some.
    pub fn is_whole(&self) -> bool {
        self.state.is_whole
    }

    /// Returns the tables for packet threads.
    pub fn forwarding(&self) -> Forwarding {
        self.state.tables.forwarding()
    }

    /// Returns the number of packets that were no segment, and that BFD has refused.
    pub fn packets_invalid(&self) -> u64 {
        self.packets_invalid
    }

    /// Returns the sessions, if this node speaks.
    pub fn sessions(&self, now: Instant) -> Vec<SessionReport> {
        self.speaker().map_or_else(Vec::new, |speaker| speaker.reports(now, &self.state))
    }

    /// Returns the tables, in the order of their numbers.
    pub fn tables(&self) -> Vec<TableReport> {
        self.state.tables.reports()
    }

    /// Returns paths in the order of their prefixes, and the best of each prefix first.
    pub fn paths(&self, table: TableId, query: &RouteQuery) -> Vec<PathReport> {
        let live =
            self.state.sessions.values().filter_map(|it| Some(it.standing.established?.source));
        self.state.tables.path_reports(table, query, &live.collect())
    }
}

impl Reign {
    /// Lets the held segments leave, if the log has their record.
    fn release(&mut self) {
        if self.entries.is_empty() {
            self.ready.extend(self.held.drain(..));
            self.ready.truncate(READY_MAX);
        }
    }
}

impl fmt::Debug for Edge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Edge").field("position", &self.position()).finish_non_exhaustive()
    }
}

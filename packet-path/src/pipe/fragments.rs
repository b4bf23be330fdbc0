//! Fragments in a pipe: the second step of first fragments, and all steps of later ones.
//!
//! A burst never forwards a fragment; it parks it. The first fragment of a datagram runs through
//! the chain like any packet, and keeps its claims. Then it *joins* the record of its datagram
//! ([`crate::nf::fragments`]), in the record's own slot and under its own leases. It leaves when
//! that is committed. A later fragment only joins the record. If the first fragment has not passed
//! any node yet, a later one waits. It then holds no claim and checks the record again: often at
//! first, then rarely. A first fragment that passes this pipe wakes it. Fragments of a datagram
//! that are parked together share one transaction (`joint`). All fragments keep their place in the
//! order of their flow (`order`).
//!
//! If the table has no room for a record, the pipe keeps the record itself. So open flows keep
//! their fragments with a full table, as far as those of a datagram arrive at one pipe.
//!
//! **Invariant:** A later fragment never creates state. Test:
//! `a_fragment_without_its_first_one_is_dropped_and_leaves_no_state`.
//!
//! **Invariant:** Fragments that wait for a first fragment take at most a quarter of the parking
//! places. All fragments together take at most half. Test:
//! `r4787_14a_a_flood_of_fragments_takes_only_its_share`.
//!
//! **Invariant:** The holder of a record's claim waits only for the store. So a first fragment may
//! wait for that claim while it holds claims of its flow. Test:
//! `random_fragmented_datagrams_arrive_complete_despite_failures`.

mod joint;
mod order;
mod recent;

use crate::counters::Event;
use crate::frame::Frame;
use crate::nf::fragments::{
    self, DatagramName, Decision, Departs, Joining, List, Opening, Record, Reuse,
};
use crate::packet::fragment::{Datagram, Fragment, Piece};
use crate::packet::parse_fragment;
use crate::packet::parsed::Parsed;
use crate::packet::rewrite;
use crate::packet::translation;
use crate::pipe::parking::{Answer, Arrived, Parked, Phase};
use crate::pipe::walk::{Progress, Stop};
use crate::pipe::{COMMIT_GIVE_UP_NS, End, Output, Pipe, Stages};
use crate::state_access::{ReadAnswer, StateAccess};
use crate::verdict::DropReason;
use joint::{Gathering, Promise};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Entry, Fill, Key, KeyHash, Time, Value, Write};
use recent::RecentDatagrams;
use std::collections::VecDeque;

/// Fragments that wait for a first fragment take at most one quarter of the parking places.
pub const EARLY_SHARE: usize = 4;
/// Fragments take at most one half of the parking places. Each of them waits for commits that whole
/// packets of a known flow do not need (RFC 4787 REQ-14a).
pub const FRAGMENT_SHARE: usize = 2;
/// Delay before a quick check of the record.
const QUICK_CHECK_NS: u64 = 2_000_000;
/// Number of quick checks.
const QUICK_CHECKS: u16 = 10;
/// Delay before a slow check of the record.
const SLOW_CHECK_NS: u64 = 50_000_000;
/// Checks before a later fragment is dropped. Together they take 4 s, which is longer than the
/// first fragment may wait for the store. Checks that the store does not answer are not counted.
pub const EARLY_CHECKS_MAX: u16 = QUICK_CHECKS + SLOW_CHECKS;
const SLOW_CHECKS: u16 = 80;
const _: () = assert!(SLOW_CHECKS as u64 * SLOW_CHECK_NS > COMMIT_GIVE_UP_NS);
/// Transactions of one fragment to join its record before it is dropped as contended. The limit is
/// high, because the fragments of a datagram arrive together and each changes the record.
const JOIN_TRANSACTIONS_MAX: u8 = 64;
/// After this many transactions, a fragment no longer changes the first list of its slot. Many
/// fragments change that list at the same time, and each change makes the others retry.
const FIRST_LIST_TRIES: u8 = 1;

/// The remaining work for a parked packet. Details of fragments are in `Pipe::parked_fragments`,
/// because most parked packets are whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Run through the chain, then leave.
    Packet,
    /// Run through the chain, then join the record of the datagram.
    FirstFragment,
    /// Join the record of the datagram, then leave.
    JoinRecord,
    /// Answer a request for a port mapping ([`super::pcp_requests`]).
    PcpRequest,
}

impl Work {
    /// Returns the most transactions that may be sent for this work.
    pub(super) const fn transactions_max(self, is_extended: bool) -> u8 {
        match self {
            Self::JoinRecord => JOIN_TRANSACTIONS_MAX,
            Self::Packet | Self::FirstFragment if is_extended => crate::extension::COMMITS_MAX,
            Self::Packet | Self::FirstFragment | Self::PcpRequest => super::TRANSACTIONS_MAX,
        }
    }
}

/// A received fragment.
#[derive(Clone, Copy, Debug)]
pub(super) struct FragmentInfo {
    /// The side that it came in on.
    side: Side,
    name: DatagramName,
    datagram: Datagram,
    piece: Piece,
    /// Source and destination port, if this is the first fragment.
    ports: (u16, u16),
}

/// A parked fragment and its progress in joining the record.
#[derive(Clone, Copy, Debug)]
pub(super) struct ParkedFragment {
    pub(super) info: FragmentInfo,
    /// The translation that the record gets from a first fragment.
    opening: Option<Opening>,
    /// The form in which the fragment leaves if the pending transaction takes effect.
    promise: Option<Promise>,
    /// The form in which the fragment leaves, once it is part of the record.
    joined: Option<Departs>,
    /// The form in which the fragment leaves according to the last read.
    departure: Option<Departs>,
    /// Checks of the record that found no first fragment. If this is not 0, `EarlyFragments` counts
    /// the fragment.
    checks: u16,
    /// The key that orders the packets of the fragment's flow, if it is known.
    flow: Option<Key>,
    /// Whether the table had no room for the record.
    is_refused: bool,
}

impl ParkedFragment {
    /// Returns when the pipe forgets what it notes of the datagram now.
    fn remembered_until(&self, now: Time) -> Time {
        now.plus_ms(u64::from(fragments::record_s(&self.info.datagram)) * 1000)
    }

    const fn new(info: FragmentInfo) -> Self {
        Self {
            info,
            opening: None,
            promise: None,
            joined: None,
            departure: None,
            checks: 0,
            flow: None,
            is_refused: false,
        }
    }
}

/// All parked fragments, indexed by place.
#[derive(Debug)]
pub(super) struct ParkedFragments {
    fragments: Box<[Option<ParkedFragment>]>,
    count: usize,
    count_max: usize,
    gathering: Gathering,
    /// The keys that order the flows of recent first fragments.
    flows: RecentDatagrams<Key>,
    /// Records for which the table had no room.
    records: RecentDatagrams<Value>,
}

impl ParkedFragments {
    pub(super) fn new(places: usize) -> Self {
        let fragments = vec![None; places].into_boxed_slice();
        let count_max = places.div_ceil(FRAGMENT_SHARE);
        Self {
            fragments,
            count: 0,
            count_max,
            gathering: Gathering::new(count_max),
            flows: RecentDatagrams::new(),
            records: RecentDatagrams::new(),
        }
    }

    const fn is_full(&self) -> bool {
        self.count == self.count_max
    }

    fn put(&mut self, place: u32, fragment: ParkedFragment) {
        let before = self.fragments[place as usize].replace(fragment);
        assert!(before.is_none(), "a place has at most one fragment");
        self.count += 1;
    }

    pub(super) fn take(&mut self, place: u32) -> Option<ParkedFragment> {
        let taken = self.fragments[place as usize].take();
        self.count -= usize::from(taken.is_some());
        taken
    }

    #[inline]
    fn get_mut(&mut self, place: u32) -> &mut ParkedFragment {
        match &mut self.fragments[place as usize] {
            Some(fragment) => fragment,
            None => unreachable!("every parked fragment has a record at its place"),
        }
    }
}

/// Later fragments that wait for their first fragment, in the order of their next check.
#[derive(Debug)]
pub(super) struct EarlyFragments {
    /// The queues for quick and slow checks, with time, place and datagram name. Each is sorted by
    /// time, because its delay is constant.
    checks: [VecDeque<(Time, u32, u64)>; 2],
    count: usize,
    count_max: usize,
}

impl EarlyFragments {
    pub(super) fn new(places: usize) -> Self {
        let count_max = places.div_ceil(EARLY_SHARE);
        let queue = || VecDeque::with_capacity(count_max);
        Self { checks: [queue(), queue()], count: 0, count_max }
    }

    /// Returns the time of the next check.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.checks.iter().filter_map(|queue| queue.front().map(|(at, ..)| *at)).min()
    }

    /// Returns the place of a fragment with a due check.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<u32> {
        let mut queues = self.checks.iter_mut();
        queues
            .find_map(|queue| queue.pop_front_if(|(at, ..)| *at <= now))
            .map(|(_, place, _)| place)
    }

    /// Returns the places of all fragments of a datagram, in the order in which they are woken.
    fn of_datagram(&self, name: u64) -> impl Iterator<Item = u32> + use<'_> {
        let all = self.checks.iter().flatten();
        all.filter(move |(.., waited_name)| *waited_name == name).map(|(_, place, _)| *place)
    }

    /// Passes all fragments of a datagram to `woken`.
    fn wake(&mut self, name: u64, mut woken: impl FnMut(u32)) {
        for queue in &mut self.checks {
            queue.retain(|(_, place, waited_name)| {
                let wakes = *waited_name == name;
                if wakes {
                    woken(*place);
                }
                !wakes
            });
        }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Parks and processes a fragment of a burst.
    #[cold]
    pub(super) fn park_burst_fragment(&mut self, now: Time, frame: Frame, out: &mut impl Output) {
        self.counters.add(Event::Fragments, 1);
        let Fragment { parsed, datagram, piece } = match parse_fragment(frame.as_slice()) {
            Ok(fragment) => fragment,
            Err(reason) => return self.send_or_drop(frame, Err(reason), out),
        };
        let side = frame.side;
        let chain = &self.tenants.of(&frame).chain;
        if let Some(reason) = chain.refuses_source(side, frame.as_slice(), &parsed) {
            return self.send_or_drop(frame, Err(reason), out);
        }
        if chain.ends_fragment(side, frame.as_slice(), &parsed) {
            let reason = translation::refuses_piece(frame.as_slice(), &parsed);
            return self.send_or_drop(frame, Err(reason.unwrap_or(DropReason::Fragment)), out);
        }
        let name = chain.fragment_names().name(chain.tenant(), side, &datagram);
        let ports = (parsed.tuple.source.port, parsed.tuple.destination.port);
        let info = FragmentInfo { side, name, datagram, piece, ports };
        let work = if piece.is_first() { Work::FirstFragment } else { Work::JoinRecord };
        let slot = chain.slot(side, &parsed.tuple);
        let arrived = Arrived::new(frame, parsed, slot, work);
        let Some(place) = self.park_fragment(now, arrived, info, out) else { return };
        if work == Work::JoinRecord && self.queues_in_flow(now, place, name.name) {
            return;
        }
        let token = self.parking.token_of(place);
        self.parked_fragments.gathering.is_open = true;
        self.resume(now, place, out);
        // A first fragment may have to wait in the chain while its later ones arrive.
        let parked = self.parking.find(token).map(|place| self.parking.get_mut(place));
        let waiting = parked.filter(|parked| parked.arrived.work == Work::FirstFragment);
        if let Some(key) = waiting.and_then(|parked| parked.first_key) {
            self.note_flow(now, place, key);
        }
    }

    /// Parks a fragment and returns its place. Drops the fragment and returns `None` if there is no
    /// room.
    pub(super) fn park_fragment(
        &mut self,
        now: Time,
        arrived: Arrived,
        info: FragmentInfo,
        out: &mut impl Output,
    ) -> Option<u32> {
        if self.parked_fragments.is_full() {
            self.send_or_drop(arrived.frame, Err(DropReason::FragmentsWaiting), out);
            return None;
        }
        let place = self.park(now, arrived, out)?;
        self.parked_fragments.put(place, ParkedFragment::new(info));
        Some(place)
    }

    /// Prepares a first fragment that has passed the chain to join its record. Returns `false` if
    /// the packet has no record to join.
    #[inline(always)]
    pub(super) fn begin_join(&mut self, now: Time, place: u32) -> bool {
        self.parking.get(place).arrived.work == Work::FirstFragment && self.join_first(now, place)
    }

    #[inline(never)]
    fn join_first(&mut self, now: Time, place: u32) -> bool {
        let arrived = &self.parking.get(place).arrived;
        let side = arrived.frame.side;
        let tuple = self.translated.unwrap_or(arrived.parsed.tuple);
        // A hairpin first runs through the chain again, as if from outside.
        if self.tenant_at(place).chain.turns_round(side, &tuple) {
            return false;
        }
        let fragment = self.fragment_mut(place);
        let info = fragment.info;
        let departs = Departs { tuple, is_turned: side != info.side };
        fragment.opening = Some(Opening { ports: info.ports, departs });
        let slot = self.tenant_at(place).chain.slot(info.side, &info.datagram.tuple);
        let parked = self.parking.get_mut(place);
        (parked.arrived.work, parked.arrived.slot) = (Work::JoinRecord, slot);
        parked.transactions = 0;
        // The claim keeps later packets of the flow behind this fragment.
        if let Some(key) = parked.first_key.take() {
            self.flow_order.claim(&key, place);
            self.note_flow(now, place, key);
        }
        self.parking.answers_mut(place).clear();
        true
    }

    /// Processes a fragment on the record of its datagram. Returns its progress and translated
    /// flow.
    pub(super) fn join_record(&mut self, now: Time, place: u32) -> (Progress, FlowTuple) {
        let fragment = *self.fragment_mut(place);
        let tuple = self.parking.get_mut(place).arrived.parsed.tuple;
        let FragmentInfo { name, datagram, piece, .. } = &fragment.info;
        let key = fragments::record_key(self.tenant_at(place).chain.tenant(), name.name);
        if self.gathers(place, &key) {
            return (Progress::Stopped(Stop::BurstNotOver), tuple);
        }
        let (entry, valid_until) = match self.read_record(now, place, &key) {
            Ok(read) => read,
            Err(stop) => return (Progress::Stopped(stop), tuple),
        };
        let opening = fragment.opening.as_ref();
        let joined = fragment.joined.as_ref();
        let prefix = self.tenant_at(place).chain.prefix();
        let joining = Joining { datagram, piece, opening, joined, prefix };
        // An incomplete record of this pipe is newer than any in the table.
        let own = self.parked_fragments.records.get(now, name.name);
        let is_own = own.is_some_and(|value| !Record::decode(&value).is_complete());
        let own = own.map(|value| Entry { value, ..Entry::BLANK });
        let record = if is_own { own } else { entry.or(own) };
        let (value, joins) = match fragments::decide(&joining, record.as_ref()) {
            Decision::Leave(departs) => {
                self.fragment_mut(place).departure = Some(departs);
                return (Progress::Decided { verdict: Ok(()), valid_until }, departs.tuple);
            }
            Decision::Drop(reason) => {
                return (Progress::Decided { verdict: Err(reason), valid_until }, tuple);
            }
            Decision::Early => return (Progress::Stopped(Stop::FirstFragmentMissing), tuple),
            Decision::Put { value, joins } => (value, joins),
        };
        if is_own || fragment.is_refused {
            self.parked_fragments.records.put(name.name, value, fragment.remembered_until(now));
            let fragment = self.fragment_mut(place);
            (fragment.joined, fragment.departure) = (joins, joins);
            let verdict = joins.map(drop).ok_or(DropReason::FragmentOverlap);
            return (
                Progress::Decided { verdict, valid_until },
                joins.map_or(tuple, |to| to.tuple),
            );
        }
        let value = self.join_together(place, &key, value, joins);
        self.changes.clear();
        // A record that is kept alive exists for longer than its list, so the list needs an update
        // too.
        match self.add_to_list(now, place, name.name, Record::decode(&value).is_complete()) {
            Ok(true) => {}
            Ok(false) => {
                let verdict = Err(DropReason::FragmentsFull);
                return (Progress::Decided { verdict, valid_until }, tuple);
            }
            Err(stop) => return (Progress::Stopped(stop), tuple),
        }
        self.put_if_unchanged(key, entry.as_ref(), value, fragments::record_s(datagram));
        (Progress::Changes, tuple)
    }

    /// Lets a fragment go on without the table, which had no room for its record.
    pub(super) fn keep_record_here(&mut self, place: u32) {
        self.fragment_mut(place).is_refused = true;
    }

    /// Requests a place for a datagram in one of its slot's lists, or marks the datagram there as
    /// complete. Returns `false` if all places are taken.
    fn add_to_list(
        &mut self,
        now: Time,
        place: u32,
        name: u64,
        is_over: bool,
    ) -> Result<bool, Stop> {
        let tenant = self.tenant_at(place).chain.tenant();
        let parked = self.parking.get_mut(place);
        let slot = parked.arrived.slot;
        let is_contended = parked.transactions >= FIRST_LIST_TRIES;
        let keys = [
            (fragments::list_key(tenant, slot, name), Reuse::IfFull),
            (fragments::second_list_key(tenant, slot, name), Reuse::First),
        ];
        let mut lists = [(None, List::default()); 2];
        for ((key, _), read) in keys.iter().zip(&mut lists) {
            let (entry, _) = self.read_record(now, place, key)?;
            let list = entry.map_or_else(List::default, |entry| List::decode(&entry.value));
            if let Some(noted) = list.noting(name, is_over) {
                // Under contention the mark is optional: a datagram that needs the place reads the
                // record itself.
                if noted != list && !(is_over && is_contended) {
                    self.put_if_unchanged(*key, entry.as_ref(), noted.encode(), fragments::LIST_S);
                }
                return Ok(true);
            }
            *read = (entry, list);
        }
        let tried = keys.into_iter().zip(lists).skip(usize::from(is_contended));
        for ((key, reuse), (entry, list)) in tried {
            let list = self.with_room(now, place, list)?;
            let Some((list, before)) = list.and_then(|list| list.with(name, reuse)) else {
                continue;
            };
            let list = list.noting(name, is_over).unwrap_or(list);
            self.put_if_unchanged(key, entry.as_ref(), list.encode(), fragments::LIST_S);
            let before = before.map(|name| Write::Delete(fragments::record_key(tenant, name)));
            self.changes.writes.extend(before);
            return Ok(true);
        }
        Ok(false)
    }

    /// Frees a place in a full list if the oldest datagram is complete or expired. Returns `None`
    /// if the list stays full.
    fn with_room(&mut self, now: Time, place: u32, list: List) -> Result<Option<List>, Stop> {
        let Some(oldest) = list.oldest_if_full() else { return Ok(Some(list)) };
        // A list is not updated when a record expires.
        let key = fragments::record_key(self.tenant_at(place).chain.tenant(), oldest);
        let (record, _) = self.read_record(now, place, &key)?;
        let is_over = |entry: &Entry| Record::decode(&entry.value).is_complete();
        if record.as_ref().is_some_and(|entry| !is_over(entry)) {
            return Ok(None);
        }
        self.changes.conditions.push(unchanged(key, record.as_ref()));
        Ok(list.noting(oldest, true))
    }

    fn put_if_unchanged(&mut self, key: Key, entry: Option<&Entry>, value: Value, ttl_s: u32) {
        self.changes.conditions.push(unchanged(key, entry));
        self.changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s });
    }

    fn fragment_mut(&mut self, place: u32) -> &mut ParkedFragment {
        self.parked_fragments.get_mut(place)
    }

    /// Reads an entry for a parked fragment or a port mapping request.
    pub(super) fn read_record(
        &mut self,
        now: Time,
        place: u32,
        key: &Key,
    ) -> Result<(Option<Entry>, Time), Stop> {
        let token = self.parking.token_of(place);
        let parked_total = self.parking.parked_total();
        let (parked, mut answers) = self.parking.both_mut(place);
        let Parked { arrived, first_key, parked_before, .. } = parked;
        if first_key.is_none() {
            *first_key = Some(*key);
            if self.flow_order.is_claimed(key) {
                // The holder is about to change what earlier answers say.
                answers.clear();
                return Err(Stop::KeyClaimed(*key));
            }
        }
        if let Some(answer) = Answer::find(&answers, now, key) {
            return Ok((answer.entry, answer.valid_until));
        }
        let mut into = Entry::BLANK;
        match self.access.read(now, (token, arrived.slot), (key, KeyHash::UNKNOWN), &mut into) {
            ReadAnswer::Here { found, access, valid_until } => {
                self.counters.add_accesses(access, 1);
                Ok((found.then_some(into), valid_until))
            }
            ReadAnswer::Later => {
                *parked_before = parked_total;
                Err(Stop::ReadPending(*key))
            }
            ReadAnswer::Unavailable => Err(Stop::Unavailable),
        }
    }

    /// Lets a later fragment wait for its first one. Returns `None` if it stays parked.
    pub(super) fn wait_for_first(&mut self, now: Time, place: u32) -> Option<End> {
        let own = self.places_beside_others(place);
        let Self { parking, flow_order, ready, early, counters, parked_fragments, .. } = self;
        // Packets that waited for this fragment continue without it. They take over the answers
        // that were requested after they arrived.
        flow_order.release(place, |next| {
            parking.inherit_answers(next, place);
            ready.push_back(next);
        });
        parking.answers_mut(place).clear();
        let parked = parking.get_mut(place);
        let fragment = parked_fragments.get_mut(place);
        if fragment.checks >= EARLY_CHECKS_MAX {
            return Some(End::Drop(DropReason::FragmentNoFirst));
        }
        if fragment.checks == 0 {
            // A tenant leaves the others as many places as it has.
            if early.count + own >= early.count_max {
                return Some(End::Drop(DropReason::FragmentsWaiting));
            }
            early.count += 1;
            counters.add(Event::FragmentsEarly, 1);
        }
        let is_slow = fragment.checks >= QUICK_CHECKS;
        let wait = if is_slow { SLOW_CHECK_NS } else { QUICK_CHECK_NS };
        fragment.checks += 1;
        let name = fragment.info.name.name;
        fragment.flow = None;
        parked.phase = Phase::Early;
        parked.first_key = None;
        // The store has answered, so its timeout starts again.
        (parked.since, parked.tries) = (now, 0);
        early.checks[usize::from(is_slow)].push_back((now.plus_ns(wait), place, name));
        None
    }
}

/// Returns the condition that a key still has this entry, or none.
fn unchanged(key: Key, entry: Option<&Entry>) -> Condition {
    match entry {
        Some(entry) => Condition::Version(key, entry.version),
        None => Condition::Absent(key),
    }
}

/// Completes a translated fragment with changes that whole packets do not need.
pub(super) fn finish_frame(frame: &mut Frame, parsed: &Parsed, fragment: &ParkedFragment) {
    let Some(Departs { tuple, is_turned }) = fragment.departure else { return };
    let FragmentInfo { name, datagram, .. } = &fragment.info;
    // Behind a NAT64 prefix, each IPv4 host has its own source address.
    let is_apart = datagram.tuple.source.ipv4().is_some() && tuple.source.ipv4().is_none();
    if tuple.source.address != datagram.tuple.source.address && !is_apart {
        rewrite::mask_ident(frame.as_mut_slice(), parsed.ip.into(), name.mask);
    }
    // Only later fragments: a first fragment changed sides when it was a hairpin.
    if is_turned && fragment.opening.is_none() {
        frame.side = frame.side.opposite();
    }
}

//! Open requests for the Ethernet addresses of neighbours, and the packets that wait for them.
//!
//! All requests follow one schedule. So a list for each step is sorted by time, and no operation
//! depends on the number of requests.
//!
//! A scan from outside can fill all places. A new request then replaces the oldest one, after that
//! has had [`TURN_MS`] (RFC 6583). Replacements have a limited rate, because each causes a
//! broadcast.
//!
//! **Invariant:** No scan keeps the router from resolving a gateway. Test:
//! `a_scan_neither_replaces_nor_blocks_the_request_for_a_gateway`.

use crate::frame::Frame;
use crate::router::lists::{List, Lists, Place};
use crate::router::neighbours::{ATTEMPTS_MAX, RETRY_MS, Room, Station, TURN_MS, WAITING_EACH_MAX};
use hashbrown::HashTable;
use nearstate_store::Time;

/// Time after which an unanswered first request is sent in its other form.
pub(in crate::router) const OTHER_FORM_MS: u64 = 20;
/// Time from the first request until a silent address counts as unreachable.
pub(in crate::router) const RESOLUTION_MS: u64 = ATTEMPTS_MAX as u64 * RETRY_MS;
/// Requests that newer ones may replace within [`TURN_MS`].
const REPLACED_MAX: u64 = 64;

/// The occasion for sending a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    /// The first request got no quick answer.
    OtherForm,
    Retry,
}

/// One step of a request: what the router sends, and how long it then waits.
struct Step {
    attempt: Attempt,
    wait_ms: u64,
}

const SCHEDULE: [Step; ATTEMPTS_MAX as usize + 1] = [
    Step { attempt: Attempt::First, wait_ms: OTHER_FORM_MS },
    Step { attempt: Attempt::OtherForm, wait_ms: RETRY_MS - OTHER_FORM_MS },
    Step { attempt: Attempt::Retry, wait_ms: RETRY_MS },
    Step { attempt: Attempt::Retry, wait_ms: RETRY_MS },
];

/// An address to resolve.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(in crate::router) station: Station,
    pub(super) is_gateway: bool,
}

#[derive(Debug)]
struct Request {
    target: Target,
    started_at: Time,
    /// Number of steps that are done, and the time of the next one.
    step: usize,
    due_at: Time,
    packets: List,
}

/// A packet that waits for the address of its next hop.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(in crate::router) frame: Frame,
    /// Time until which the packet may leave.
    pub(in crate::router) valid_until: Time,
}

/// The open requests of a router.
#[derive(Debug)]
pub(in crate::router) struct Requests {
    places: HashTable<Place>,
    /// Random key of the hash function.
    key: u64,
    requests: Lists<Request>,
    /// The requests by their number of steps done. Those of the last list fail when they are due.
    steps: [List; SCHEDULE.len() + 1],
    packets: Lists<Waiting>,
    /// Time until which earlier replacements have used up their rate.
    replaced_until: Time,
    room: Room,
}

impl Requests {
    #[cfg(test)]
    fn new(key: u64) -> Self {
        Self::with_room(key, Room::OF_NODE)
    }

    pub(in crate::router) fn frames_mut(&mut self) -> impl Iterator<Item = &mut Frame> {
        self.packets.values_mut().map(|packet| &mut packet.frame)
    }

    /// Returns the number of waiting packets.
    pub(in crate::router) const fn waiting(&self) -> usize {
        self.packets.len()
    }

    /// Allocates all memory.
    pub(in crate::router) fn with_room(key: u64, room: Room) -> Self {
        // The gateways have their own places.
        let places = room.requests + room.gateways;
        Self {
            // A table that is at most half full clears its removed entries without an allocation.
            places: HashTable::with_capacity(2 * places),
            key,
            requests: Lists::with_capacity(places),
            steps: Default::default(),
            packets: Lists::with_capacity(room.waiting),
            room,
            replaced_until: Time(0),
        }
    }

    fn find(&self, station: Station) -> Option<Place> {
        let is_it = |place: &Place| self.requests[*place].target.station == station;
        self.places.find(station.hash(self.key), is_it).copied()
    }

    pub(in crate::router) fn is_open(&self, station: Station) -> bool {
        self.find(station).is_some()
    }

    pub(super) fn has_packets(&self, station: Station) -> bool {
        self.find(station).is_some_and(|place| self.requests[place].packets.len() > 0)
    }

    /// Opens a request, unless it is open or all places are in use.
    pub(super) fn open(&mut self, now: Time, target: Target) -> Option<Place> {
        let known = self.find(target.station);
        if known.is_some() || self.requests.len() >= self.room.requests && !target.is_gateway {
            return known;
        }
        let Self { places, key, requests, steps, .. } = self;
        let packets = List::default();
        let request = Request { target, started_at: now, step: 0, due_at: now, packets };
        let place = requests.push(&mut steps[0], request);
        let hash = |place: &Place| requests[*place].target.station.hash(*key);
        places.insert_unique(hash(&place), place, hash);
        Some(place)
    }

    /// Queues a packet, and opens its request. `lose` gets older packets that make room.
    ///
    /// # Errors
    /// Returns the packet if there is no room.
    pub(super) fn queue(
        &mut self,
        now: Time,
        target: Target,
        packet: Waiting,
        mut lose: impl FnMut(Waiting),
    ) -> Result<(), Waiting> {
        loop {
            let has_room = self.packets.len() < self.room.waiting;
            if has_room && let Some(place) = self.open(now, target) {
                let list = &mut self.requests[place].packets;
                if list.len() == WAITING_EACH_MAX {
                    // The newest packets stay (RFC 1122 section 2.3.2.2, RFC 4861 section 7.2.2).
                    self.packets.pop(list).into_iter().for_each(&mut lose);
                }
                self.packets.push(list, packet);
                return Ok(());
            }
            match self.oldest() {
                Some(oldest) if target.is_gateway || self.may_replace(now, oldest) => {
                    self.give_up(oldest, &mut lose);
                }
                _ => return Err(packet),
            }
        }
    }

    /// Whether a request has had its time, and the rate allows a replacement. Counts it if so.
    fn may_replace(&mut self, now: Time, place: Place) -> bool {
        let is_allowed = now >= self.requests[place].started_at.plus_ms(TURN_MS)
            && self.replaced_until < now.plus_ms(TURN_MS);
        if is_allowed {
            let share_ns = TURN_MS * 1_000_000 / REPLACED_MAX;
            self.replaced_until = self.replaced_until.max(now).plus_ns(share_ns);
        }
        is_allowed
    }

    /// Returns the oldest request that has anything to give up.
    fn oldest(&self) -> Option<Place> {
        let mut all = self.steps.iter().rev().flat_map(|list| self.requests.places(list));
        all.find(|place| {
            let Request { target, packets, .. } = &self.requests[*place];
            !target.is_gateway || packets.len() > 0
        })
    }

    /// Gives up the packets of a request, and the request unless it is for a gateway.
    fn give_up(&mut self, place: Place, mut lose: impl FnMut(Waiting)) {
        while let Some(packet) = self.packets.pop(&mut self.requests[place].packets) {
            lose(packet);
        }
        if !self.requests[place].target.is_gateway {
            self.remove(place);
        }
    }

    /// Gives up this number of packets, those of the oldest requests first. The requests stay open,
    /// because a free place would let a scan cause a broadcast beyond the rate.
    pub(super) fn give_up_packets(&mut self, count: usize, mut lose: impl FnMut(Waiting)) {
        let Self { requests, steps, packets, .. } = self;
        let kept = packets.len().saturating_sub(count);
        for list in steps.iter().rev() {
            let mut next = list.first();
            while packets.len() > kept
                && let Some(place) = next
            {
                match packets.pop(&mut requests[place].packets) {
                    Some(packet) => lose(packet),
                    None => next = requests.after(place),
                }
            }
        }
    }

    fn remove(&mut self, place: Place) {
        let Request { target, step, .. } = self.requests[place];
        let hash = target.station.hash(self.key);
        if let Ok(entry) = self.places.find_entry(hash, |other| *other == place) {
            entry.remove();
        }
        self.requests.remove(&mut self.steps[step], place);
    }

    /// Returns the oldest packet that waits for a neighbour. If none is left, closes the request.
    pub(super) fn drain(&mut self, station: Station) -> Option<Waiting> {
        let place = self.find(station)?;
        let packet = self.packets.pop(&mut self.requests[place].packets);
        if packet.is_none() {
            self.remove(place);
        }
        packet
    }

    /// Returns the first packet of a request for which `select` returns a value. The search begins
    /// at `from`, or else at the first packet.
    pub(super) fn find_packet<T>(
        &self,
        station: Station,
        from: Option<Place>,
        select: impl Fn(&Frame) -> Option<T>,
    ) -> Option<(Place, T)> {
        let first = from.or(self.requests[self.find(station)?].packets.first());
        let mut places = core::iter::successors(first, |place| self.packets.after(*place));
        places.find_map(|place| Some((place, select(&self.packets[place].frame)?)))
    }

    /// Removes a packet from a request. Returns it with the place of the next one.
    pub(super) fn take_packet(
        &mut self,
        station: Station,
        place: Place,
    ) -> Option<(Waiting, Option<Place>)> {
        let request = self.find(station)?;
        let next = self.packets.after(place);
        Some((self.packets.remove(&mut self.requests[request].packets, place)?, next))
    }

    /// Returns when a request is to be sent or fails.
    #[inline]
    pub(in crate::router) fn next_deadline(&self) -> Option<Time> {
        if self.places.is_empty() {
            return None;
        }
        self.steps.iter().filter_map(|list| Some(self.requests[list.first()?].due_at)).min()
    }

    fn due_in(&self, now: Time, step: usize) -> Option<Place> {
        self.steps[step].first().filter(|place| self.requests[*place].due_at <= now)
    }

    /// Returns a request that the caller must send now. New requests come first.
    pub(super) fn next_to_send(&mut self, now: Time) -> Option<(Station, Attempt)> {
        let place = (0..SCHEDULE.len()).find_map(|step| self.due_in(now, step))?;
        let request = &mut self.requests[place];
        let station = request.target.station;
        let done = request.step;
        let Step { attempt, wait_ms } = SCHEDULE[done];
        (request.step, request.due_at) = (done + 1, now.plus_ms(wait_ms));
        self.requests.unlink(&mut self.steps[done], place);
        self.requests.link(&mut self.steps[done + 1], place);
        Some((station, attempt))
    }

    /// Returns a neighbour that has not answered. The caller must drain its request.
    pub(super) fn next_failed(&self, now: Time) -> Option<Station> {
        Some(self.requests[self.due_in(now, SCHEDULE.len())?].target.station)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::neighbours::{REQUESTS_MAX, WAITING_MAX};
    use nearstate_placement::Side;
    use nearstate_store::Address;

    fn host(number: usize) -> Target {
        let address = Address::v4((0x0a00_0000 + number as u32).to_be_bytes());
        Target { station: Station::new(Side::Inside, address), is_gateway: false }
    }

    /// Queues a packet with a tag. Returns the tags of the lost packets, or `None` without room.
    fn queue(requests: &mut Requests, ms: u64, target: Target, tag: usize) -> Option<Vec<usize>> {
        let frame = Frame { tag: tag as u64, ..Frame::new() };
        let packet = Waiting { frame, valid_until: Time(0) };
        let mut lost = Vec::new();
        let lose = |packet: Waiting| lost.push(packet.frame.tag as usize);
        requests.queue(Time::from_ms(ms), target, packet, lose).ok().map(|()| lost)
    }

    fn scanned() -> Requests {
        let mut requests = Requests::new(5);
        for number in 0..REQUESTS_MAX {
            assert_eq!(queue(&mut requests, 0, host(number), number), Some(vec![]));
        }
        requests
    }

    #[test]
    fn the_newest_packets_for_a_neighbour_wait_in_their_order() {
        let mut requests = Requests::new(5);
        let lost = (0..WAITING_EACH_MAX + 2).map(|tag| queue(&mut requests, 0, host(7), tag));
        assert_eq!(lost.flat_map(Option::unwrap).collect::<Vec<_>>(), [0, 1]);
        let left = core::iter::from_fn(|| requests.drain(host(7).station));
        assert!(left.map(|packet| packet.frame.tag as usize).eq(2..WAITING_EACH_MAX + 2));
        assert_eq!(requests.next_deadline(), None);
    }

    #[test]
    fn a_request_follows_the_schedule_and_then_fails() {
        let mut requests = Requests::new(5);
        let station = host(7).station;
        requests.open(Time(0), host(7));
        for (ms, attempt) in [
            (0, Attempt::First),
            (OTHER_FORM_MS, Attempt::OtherForm),
            (1000, Attempt::Retry),
            (2000, Attempt::Retry),
        ] {
            let now = Time::from_ms(ms);
            assert_eq!(requests.next_deadline(), Some(now));
            assert_eq!(requests.next_to_send(now), Some((station, attempt)));
            assert_eq!(requests.next_to_send(now), None);
        }
        assert_eq!(requests.next_failed(Time::from_ms(RESOLUTION_MS - 1)), None);
        assert_eq!(requests.next_failed(Time::from_ms(RESOLUTION_MS)), Some(station));
    }

    #[test]
    fn a_scan_delays_other_packets_only_briefly_and_causes_few_requests() {
        let mut requests = scanned();
        let room = requests.places.allocation_size();
        assert_eq!(queue(&mut requests, TURN_MS - 1, host(9000), 0), None);
        assert_eq!(queue(&mut requests, TURN_MS, host(9000), 0), Some(vec![0]));
        let mut number = 9000;
        for turn in 2..300 {
            let accepted = (0..100).filter_map(|_| {
                number += 1;
                queue(&mut requests, turn * TURN_MS, host(number), 0)
            });
            assert_eq!(accepted.count() as u64, REPLACED_MAX);
        }
        assert_eq!(
            (requests.places.len(), requests.places.allocation_size()),
            (REQUESTS_MAX, room)
        );
    }

    #[test]
    fn a_packet_that_replaces_its_own_request_causes_a_new_one() {
        let mut requests = scanned();
        assert_eq!(queue(&mut requests, TURN_MS, host(0), 77), Some(vec![0]));
        assert_eq!(requests.drain(host(0).station).unwrap().frame.tag, 77);
    }

    #[test]
    fn a_scan_neither_replaces_nor_blocks_the_request_for_a_gateway() {
        let mut requests = scanned();
        let gateway = Target { is_gateway: true, ..host(9000) };
        assert_eq!(queue(&mut requests, 0, gateway, 9000), Some(vec![0]));
        while let Some(oldest) = requests.oldest() {
            requests.give_up(oldest, drop);
        }
        assert!(requests.is_open(gateway.station));
        assert_eq!((requests.requests.len(), requests.packets.len()), (1, 0));
    }

    #[test]
    fn freeing_buffers_drops_the_oldest_packets_and_admits_no_new_request() {
        let mut requests = scanned();
        let mut lost = Vec::new();
        for count in [40, 0, 24] {
            requests.give_up_packets(count, |packet| lost.push(packet.frame.tag));
        }
        assert!(lost.into_iter().eq(0..64_u64));
        assert_eq!(queue(&mut requests, 0, host(9000), 0), None);
        requests.give_up_packets(WAITING_MAX, drop);
        assert_eq!((requests.requests.len(), requests.packets.len()), (REQUESTS_MAX, 0));
    }
}

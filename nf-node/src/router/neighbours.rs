//! The neighbour table: Ethernet addresses of neighbours, and the packets that wait for one.
//!
//! **Invariant:** Neighbours are derived state. Each node has its own table, and nothing of it is
//! replicated.
//!
//! A starting node resolves its gateways before a packet needs them, because many packets may
//! arrive at once. Most hosts are known before a packet needs them: their request for the gateway
//! reaches all nodes.
//!
//! An entry is valid for [`REACHABLE_MS`]. If it is still in use then, the node requests the
//! address again, and removes the entry if no answer comes. The number of open requests is limited.
//! A scan from outside fills them, but delays the requests of other packets by at most [`TURN_MS`]
//! (RFC 6583).

use crate::frame::Frame;
use crate::packet::headers::ethernet::MacAddress;
use hashbrown::HashTable;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};
use std::collections::VecDeque;

/// Capacity of the table, for both sides together.
pub const NEIGHBOURS_MAX: usize = 1 << 14;
/// Time for which an entry is valid.
pub const REACHABLE_MS: u64 = 30_000;
/// Interval between two requests for the same address.
pub const RETRY_MS: u64 = 1000;
/// Requests after which a silent address counts as unreachable.
pub const ATTEMPTS_MAX: u8 = 3;
/// Addresses that are being resolved at one time.
pub const REQUESTS_MAX: usize = 64;
/// Time after which a newer request may replace an open one, if there are too many.
pub const TURN_MS: u64 = 20;
/// Packets that wait for a next hop.
pub const WAITING_MAX: usize = 64;
/// Packets that wait for the same next hop.
pub const WAITING_EACH_MAX: usize = 32;
/// Time without requests for an address after a host has probed for it. A request could make the
/// host give up the address, and taking it may need 9 s (RFC 5227 section 1.1). The time ends early
/// when a host announces the address.
pub const PROBED_MS: u64 = 10_000;
/// Probed addresses that are remembered.
const PROBED_MAX: usize = 64;
/// Entries that are compared to find an old one to evict.
const EVICTION_SAMPLES: usize = 16;

// Names of earlier releases.
#[doc(hidden)]
pub use self::{
    ATTEMPTS_MAX as QUESTIONS_MAX, REACHABLE_MS as FRESH_MS, REQUESTS_MAX as ASKED_MAX,
    RETRY_MS as ASK_AGAIN_MS,
};

/// Side and IP address of a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Station {
    pub(super) side: Side,
    pub(super) address: Address,
}

#[derive(Debug)]
struct Neighbour {
    station: Station,
    mac: MacAddress,
    /// Time of the last answer or announcement.
    learned_at: Time,
    /// Time of the last request since then, and the number of requests.
    requested_at: Time,
    attempts: u8,
}

/// An address that is being resolved.
#[derive(Clone, Copy, Debug)]
struct Request {
    station: Station,
    started_at: Time,
    retry_at: Time,
    attempts: u8,
}

/// A packet that waits for the address of its next hop.
#[derive(Debug)]
pub(super) struct Waiting {
    station: Station,
    pub(super) frame: Frame,
    /// Time until which the packet may leave.
    pub(super) valid_until: Time,
}

/// Result of a lookup in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// A valid Ethernet address.
    Found(MacAddress),
    /// An old Ethernet address. The caller uses it and sends a request.
    Stale(MacAddress),
    /// No Ethernet address.
    Unknown,
}

/// An action that is due.
#[derive(Debug)]
pub(super) enum Due {
    /// Send a request for this address.
    Request(Station),
    /// Drop this packet and send an ICMP error: its next hop is unreachable.
    Unreachable(Waiting),
}

/// The neighbour table of a node.
#[derive(Debug)]
pub(super) struct Neighbours {
    table: HashTable<Neighbour>,
    /// Random key of the hash function, so that no outsider can choose addresses that collide.
    key: u64,
    requests: VecDeque<Request>,
    waiting: VecDeque<Waiting>,
    /// Packets with an unreachable next hop.
    undeliverable: VecDeque<Waiting>,
    /// Addresses that a host has probed for, with the host and the end of the pause.
    probed: VecDeque<(Station, MacAddress, Time)>,
}

impl Neighbours {
    /// Creates an empty table, and allocates all its memory.
    pub(super) fn new(key: u64) -> Self {
        Self {
            table: HashTable::with_capacity(NEIGHBOURS_MAX),
            key,
            requests: VecDeque::with_capacity(REQUESTS_MAX),
            waiting: VecDeque::with_capacity(WAITING_MAX),
            undeliverable: VecDeque::with_capacity(WAITING_MAX),
            probed: VecDeque::with_capacity(PROBED_MAX),
        }
    }

    /// Records that a host has probed for this address.
    pub(super) fn record_probe(&mut self, now: Time, station: Station, by: MacAddress) {
        self.probed.retain(|(probed, _, until)| *probed != station && *until > now);
        if self.probed.len() == PROBED_MAX {
            self.probed.pop_front();
        }
        self.probed.push_back((station, by, now.plus_ms(PROBED_MS)));
    }

    /// Whether a host that has probed for this address would receive a request for it. The request
    /// goes to all hosts or to `to`.
    pub(super) fn is_probed(&self, now: Time, station: Station, to: Option<MacAddress>) -> bool {
        self.probed.iter().any(|(probed, by, until)| {
            *probed == station && *until > now && to.is_none_or(|to| to == *by)
        })
    }

    /// Starts to resolve an address before a packet needs it, such as a gateway's.
    pub(super) fn start_resolution(&mut self, station: Station) {
        let is_requested = self.requests.iter().any(|request| request.station == station);
        if !is_requested && self.requests.len() < REQUESTS_MAX {
            let started_at = Time(0);
            let retry_at = Time(0);
            self.requests.push_back(Request { station, started_at, retry_at, attempts: 0 });
        }
    }

    #[inline]
    pub(super) fn look_up(&mut self, now: Time, station: Station) -> Lookup {
        let hash = hash(self.key, station);
        let Some(found) = self.table.find_mut(hash, |one| one.station == station) else {
            return Lookup::Unknown;
        };
        if now < found.learned_at.plus_ms(REACHABLE_MS)
            || now < found.requested_at.plus_ms(RETRY_MS)
        {
            return Lookup::Found(found.mac);
        }
        if found.attempts < ATTEMPTS_MAX {
            (found.requested_at, found.attempts) = (now, found.attempts + 1);
            return Lookup::Stale(found.mac);
        }
        if let Ok(silent) = self.table.find_entry(hash, |one| one.station == station) {
            silent.remove();
        }
        Lookup::Unknown
    }

    /// Stores the Ethernet address of a neighbour. An unknown neighbour is added only if its
    /// address was requested, or if `may_add` is set because it has contacted the router.
    pub(super) fn learn(&mut self, now: Time, station: Station, mac: MacAddress, may_add: bool) {
        self.probed.retain(|(probed, ..)| *probed != station);
        let requested = self.requests.iter().position(|request| request.station == station);
        let key = self.key;
        let hash = hash(key, station);
        let learned =
            Neighbour { station, mac, learned_at: now, requested_at: Time(0), attempts: 0 };
        if let Some(known) = self.table.find_mut(hash, |one| one.station == station) {
            *known = learned;
        } else if may_add || requested.is_some() {
            if self.table.len() >= NEIGHBOURS_MAX {
                self.evict_one();
            }
            self.table.insert_unique(hash, learned, |one| self::hash(key, one.station));
        }
        if let Some(at) = requested {
            self.requests.remove(at);
        }
    }

    /// Evicts the oldest of a few entries. An evicted neighbour is requested again when a packet
    /// needs it. So a flood of fake neighbours costs one request for each real one.
    fn evict_one(&mut self) {
        let some = self.table.iter().take(EVICTION_SAMPLES);
        let Some(oldest) = some.min_by_key(|one| one.learned_at).map(|one| one.station) else {
            return;
        };
        let found = self.table.find_entry(hash(self.key, oldest), |one| one.station == oldest);
        if let Ok(found) = found {
            found.remove();
        }
    }

    /// Queues a packet until its next hop is resolved. Returns whether the caller must send a
    /// request.
    ///
    /// # Errors
    /// Returns the packet if too many are waiting.
    pub(super) fn queue(
        &mut self,
        now: Time,
        station: Station,
        frame: Frame,
        valid_until: Time,
    ) -> Result<bool, Frame> {
        let is_same = |one: &&Waiting| one.station == station;
        if self.waiting.iter().filter(is_same).count() >= WAITING_EACH_MAX {
            return Err(frame);
        }
        let is_requested = loop {
            // Checked in each round, because the replaced request may be the one for this address.
            let is_requested = self.requests.iter().any(|request| request.station == station);
            let is_room = is_requested || self.requests.len() < REQUESTS_MAX;
            if is_room && self.waiting.len() < WAITING_MAX {
                break is_requested;
            }
            if !self.give_up_oldest(now) {
                return Err(frame);
            }
        };
        if !is_requested {
            let retry_at = now.plus_ms(RETRY_MS);
            self.requests.push_back(Request { station, started_at: now, retry_at, attempts: 1 });
        }
        self.waiting.push_back(Waiting { station, frame, valid_until });
        Ok(!is_requested)
    }

    /// Gives up the oldest request if it has had its time. Returns whether it did.
    fn give_up_oldest(&mut self, now: Time) -> bool {
        let is_over = |oldest: &mut Request| now >= oldest.started_at.plus_ms(TURN_MS);
        let oldest = self.requests.pop_front_if(is_over);
        if let Some(request) = oldest {
            self.give_up(request.station);
        }
        oldest.is_some()
    }

    fn give_up(&mut self, station: Station) {
        while let Some(packet) = self.take_waiting(station) {
            self.undeliverable.push_back(packet);
        }
    }

    /// Removes and returns the next packet that waits for a neighbour.
    pub(super) fn take_waiting(&mut self, station: Station) -> Option<Waiting> {
        if self.waiting.is_empty() {
            return None;
        }
        let at = self.waiting.iter().position(|packet| packet.station == station)?;
        self.waiting.remove(at)
    }

    /// Returns when to call [`Neighbours::next_due`].
    pub(super) fn next_deadline(&self) -> Option<Time> {
        if !self.undeliverable.is_empty() {
            return Some(Time(0));
        }
        self.requests.iter().map(|request| request.retry_at).min()
    }

    /// Returns one due action.
    pub(super) fn next_due(&mut self, now: Time) -> Option<Due> {
        loop {
            if let Some(packet) = self.undeliverable.pop_front() {
                return Some(Due::Unreachable(packet));
            }
            let at = self.requests.iter().position(|request| request.retry_at <= now)?;
            let request = &mut self.requests[at];
            if request.attempts < ATTEMPTS_MAX {
                request.attempts += 1;
                request.retry_at = now.plus_ms(RETRY_MS);
                return Some(Due::Request(request.station));
            }
            let station = request.station;
            self.requests.remove(at);
            self.give_up(station);
        }
    }
}

/// Multiplies two keyed words. This is enough for a hash that only selects a place in this table.
#[inline]
fn hash(key: u64, Station { side, address }: Station) -> u64 {
    let bits = address.bits();
    let high = (bits >> 64) as u64 ^ key;
    let low = bits as u64 ^ key.rotate_left(32) ^ side as u64;
    let product = u128::from(high | 1) * u128::from(low | 1 << 63);
    (product >> 64) as u64 ^ product as u64 ^ high
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Time = Time(u64::MAX);
    const MAC: MacAddress = MacAddress([2, 0, 0, 0, 0, 7]);

    fn station(number: u32) -> Station {
        let [.., c, d] = number.to_be_bytes();
        Station { side: Side::Inside, address: Address::v4([10, 0, c, d]) }
    }

    fn packet(tag: u64) -> Frame {
        Frame { tag, ..Frame::new() }
    }

    fn at_ms(ms: u64) -> Time {
        Time(0).plus_ms(1_000_000 + ms)
    }

    #[test]
    fn waiting_packets_keep_their_order_and_their_number_is_limited() {
        let mut neighbours = Neighbours::new(5);
        assert_eq!(neighbours.look_up(at_ms(0), station(7)), Lookup::Unknown);
        for tag in 0..WAITING_EACH_MAX as u64 {
            let asks = neighbours.queue(at_ms(0), station(7), packet(tag), LONG).unwrap();
            assert_eq!(asks, tag == 0, "one request is enough");
        }
        assert!(neighbours.queue(at_ms(0), station(7), packet(99), LONG).is_err());
        neighbours.learn(at_ms(1), station(7), MAC, false);
        assert_eq!(neighbours.look_up(at_ms(1), station(7)), Lookup::Found(MAC));
        let left = core::iter::from_fn(|| neighbours.take_waiting(station(7)));
        let tags: Vec<u64> = left.map(|packet| packet.frame.tag).collect();
        assert_eq!(tags, Vec::from_iter(0..WAITING_EACH_MAX as u64));
        assert_eq!(neighbours.next_deadline(), None);
    }

    #[test]
    fn a_silent_neighbour_is_unreachable_after_three_requests() {
        let mut neighbours = Neighbours::new(5);
        neighbours.queue(at_ms(0), station(7), packet(1), LONG).unwrap();
        assert!(neighbours.next_due(at_ms(999)).is_none());
        for second in [1000, 2000] {
            assert_eq!(neighbours.next_deadline(), Some(at_ms(second)));
            let due = neighbours.next_due(at_ms(second));
            assert!(matches!(due, Some(Due::Request(asked)) if asked == station(7)));
            assert!(neighbours.next_due(at_ms(second)).is_none());
        }
        let due = neighbours.next_due(at_ms(3000));
        assert!(matches!(due, Some(Due::Unreachable(packet)) if packet.frame.tag == 1));
        assert!(neighbours.next_due(at_ms(9000)).is_none());
        neighbours.learn(at_ms(9000), station(7), MAC, false);
        assert_eq!(
            neighbours.look_up(at_ms(9000), station(7)),
            Lookup::Unknown,
            "no packet needs it"
        );
    }

    #[test]
    fn an_old_entry_is_requested_again_and_removed_if_no_answer_comes() {
        let mut neighbours = Neighbours::new(5);
        neighbours.learn(at_ms(0), station(7), MAC, true);
        let old = REACHABLE_MS;
        for (ms, known) in [
            (old - 1, Lookup::Found(MAC)),
            (old, Lookup::Stale(MAC)),
            (old + 1, Lookup::Found(MAC)),
            (old + 1000, Lookup::Stale(MAC)),
            (old + 2000, Lookup::Stale(MAC)),
            (old + 2999, Lookup::Found(MAC)),
            (old + 3000, Lookup::Unknown),
        ] {
            assert_eq!(neighbours.look_up(at_ms(ms), station(7)), known, "after {ms} ms");
        }
        neighbours.learn(at_ms(0), station(7), MAC, true);
        neighbours.look_up(at_ms(old), station(7));
        neighbours.learn(at_ms(old + 5), station(7), MAC, false);
        assert_eq!(neighbours.look_up(at_ms(old + 2000), station(7)), Lookup::Found(MAC));
    }

    #[test]
    fn a_network_scan_delays_other_packets_only_briefly() {
        let mut neighbours = Neighbours::new(5);
        for number in 0..REQUESTS_MAX as u32 {
            neighbours.queue(at_ms(0), station(number), packet(1), LONG).unwrap();
        }
        assert!(
            neighbours.queue(at_ms(0), station(900), packet(2), LONG).is_err(),
            "all requests are in use"
        );
        assert!(neighbours.queue(at_ms(TURN_MS), station(900), packet(2), LONG).is_ok());
        let due = neighbours.next_due(at_ms(TURN_MS));
        assert!(matches!(due, Some(Due::Unreachable(packet)) if packet.station == station(0)));
        assert_eq!(neighbours.requests.len(), REQUESTS_MAX);
    }

    #[test]
    fn a_packet_that_replaces_its_own_request_causes_a_new_one() {
        let mut neighbours = Neighbours::new(5);
        for number in 0..REQUESTS_MAX as u32 {
            neighbours.queue(at_ms(0), station(number), packet(1), LONG).unwrap();
        }
        for number in 0..REQUESTS_MAX as u32 {
            assert!(neighbours.queue(at_ms(TURN_MS), station(number), packet(2), LONG).unwrap());
        }
        assert_eq!(neighbours.requests.len(), REQUESTS_MAX);
        // All requests fail in the end, which frees their places.
        for second in 1..=ATTEMPTS_MAX.into() {
            while neighbours.next_due(at_ms(TURN_MS + 1000 * second)).is_some() {}
        }
        assert!(neighbours.waiting.is_empty() && neighbours.next_deadline().is_none());
    }

    #[test]
    fn a_full_table_evicts_old_entries() {
        let mut neighbours = Neighbours::new(5);
        let room = neighbours.table.capacity();
        for number in 0..NEIGHBOURS_MAX as u32 + 10 {
            neighbours.learn(at_ms(0), station(number), MAC, true);
            assert_eq!(
                neighbours.look_up(at_ms(1), station(number)),
                Lookup::Found(MAC),
                "{number}"
            );
        }
        assert_eq!((neighbours.table.len(), neighbours.table.capacity()), (NEIGHBOURS_MAX, room));
    }
}

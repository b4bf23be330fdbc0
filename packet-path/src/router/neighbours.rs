//! The neighbour table: Ethernet addresses of neighbours. Also the limits of their resolution.
//!
//! **Invariant:** Neighbours are derived state. Each node has its own table, and nothing of it is
//! replicated.
//!
//! Most hosts are known before a packet needs them: their request for the gateway reaches all
//! nodes.
//!
//! An entry is valid for [`REACHABLE_MS`]. If it is still in use then, the node requests the
//! address again, and removes the entry if no answer comes. Static entries never change.

use super::layout::Layout;
use crate::config::router::GATEWAYS_MAX;
use crate::frame::{AttachmentId, Mark};
use crate::packet::headers::ethernet::MacAddress;
use arrayvec::ArrayVec;
use hashbrown::HashTable;
use nearstate_store::{Address, TenantId, Time};
use std::collections::VecDeque;

/// Capacity of the table, for all attachments together.
pub const NEIGHBOURS_MAX: usize = 1 << 14;
/// Time for which an entry is valid.
pub const REACHABLE_MS: u64 = 30_000;
/// Interval between two requests for the same address.
pub const RETRY_MS: u64 = 1000;
/// Requests after which a silent address counts as unreachable.
pub const ATTEMPTS_MAX: u8 = 3;
/// Addresses that are being resolved at one time.
pub const REQUESTS_MAX: usize = 4096;
/// Time after which a newer request may replace an open one, if there are too many.
pub const TURN_MS: u64 = 20;
/// Packets that wait for a next hop.
pub const WAITING_MAX: usize = 4096;
/// Packets that wait for the same next hop. The fragments of several longest datagrams fit.
pub const WAITING_EACH_MAX: usize = 256;
/// Time without probes for an address after a host has probed for it. A probe could make the
/// host give up the address, and taking it may need 9 s (RFC 5227 section 1.1). The time ends early
/// when a host announces the address.
pub const PROBED_MS: u64 = 10_000;
/// Probed addresses that are remembered.
const PROBED_MAX: usize = 64;
/// Entries that are compared to find an old one to evict.
const EVICTION_SAMPLES: usize = 16;
/// Time for which an old entry stays in use before the next request for it. A request fails sooner.
const REFRESH_MS: u64 = (ATTEMPTS_MAX as u64 + 1) * RETRY_MS;
/// Changed neighbours that are named one by one.
const CHANGED_MAX: usize = 16;

/// Capacity of a tenant's table for the hosts of its networks. Small networks get less.
const TENANT_NEIGHBOURS_MAX: usize = 2048;
/// Addresses that are being resolved for a tenant, and packets that wait for them.
const TENANT_REQUESTS_MAX: usize = 128;
const TENANT_WAITING_MAX: usize = 128;

/// The capacities of a router.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) neighbours: usize,
    pub(super) requests: usize,
    pub(super) gateways: usize,
    pub(super) waiting: usize,
}

impl Room {
    pub(super) const OF_NODE: Self = Self {
        neighbours: NEIGHBOURS_MAX,
        requests: REQUESTS_MAX,
        gateways: GATEWAYS_MAX,
        waiting: WAITING_MAX,
    };

    pub(super) fn of(tenant: TenantId, layout: &Layout) -> Self {
        if tenant == Mark::CLUSTER {
            return Self::OF_NODE;
        }
        Self {
            neighbours: layout.hosts(TENANT_NEIGHBOURS_MAX) + EVICTION_SAMPLES,
            requests: TENANT_REQUESTS_MAX,
            gateways: layout.gateways.len(),
            waiting: TENANT_WAITING_MAX,
        }
    }
}

// Names of earlier releases.
#[doc(hidden)]
pub use self::{
    ATTEMPTS_MAX as QUESTIONS_MAX, REACHABLE_MS as FRESH_MS, REQUESTS_MAX as ASKED_MAX,
    RETRY_MS as ASK_AGAIN_MS,
};

/// Attachment and IP address of a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct Station {
    pub attachment: AttachmentId,
    pub address: Address,
}

impl Station {
    #[inline]
    pub fn new(attachment: impl Into<AttachmentId>, address: Address) -> Self {
        Self { attachment: attachment.into(), address }
    }

    /// Whether this stands for the next hop of a route that discards its packets.
    #[inline]
    pub fn is_blackhole(self) -> bool {
        self.address == Address::v4([0; 4])
    }

    /// Multiplies two keyed words. This is enough for a hash that only selects a place in a table.
    #[inline]
    pub(crate) fn hash(self, key: u64) -> u64 {
        let bits = self.address.bits();
        let high = (bits >> 64) as u64 ^ key;
        let low = bits as u64 ^ key.rotate_left(32) ^ u64::from(self.attachment.0) << 40;
        let product = u128::from(high | 1) * u128::from(low | 1 << 63);
        (product >> 64) as u64 ^ product as u64 ^ high
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The configuration names the neighbour.
    Static,
    Learned,
    /// The entry is old, and the router has requested the address again.
    Old,
}

#[derive(Clone, Copy, Debug)]
struct Neighbour {
    station: Station,
    mac: MacAddress,
    kind: Kind,
    /// Time from which a use of the entry causes a request.
    refresh_at: Time,
}

/// What the table has about a station, for reports.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct KnownNeighbour {
    pub station: Station,
    pub mac: Option<MacAddress>,
    /// `static`, `reachable`, `stale` or `unresolved`.
    pub kind: &'static str,
    pub age_s: Option<u64>,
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

/// Neighbours that have another Ethernet address than before, or none.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the packet path does not allocate")]
pub(crate) enum ChangedNeighbours {
    Few(ArrayVec<Station, CHANGED_MAX>),
    Many,
}

/// The neighbour table of a node.
#[derive(Debug)]
pub(super) struct Neighbours {
    table: HashTable<Neighbour>,
    capacity: usize,
    /// Random key of the hash function, so that no outsider can choose addresses that collide.
    key: u64,
    /// Addresses that a host has probed for, with the host and the end of the pause.
    probed: VecDeque<(Station, MacAddress, Time)>,
    changed: Option<ChangedNeighbours>,
}

impl Neighbours {
    #[cfg(test)]
    pub(super) fn new(key: u64) -> Self {
        Self::with_room(key, Room::OF_NODE)
    }

    /// Lets the table hold the hosts of larger networks.
    pub(super) fn grow(&mut self, room: Room) {
        let key = self.key;
        let more = room.neighbours.saturating_sub(self.table.len());
        if room.neighbours > self.capacity {
            self.capacity = room.neighbours;
            self.table.reserve(more, |one| one.station.hash(key));
        }
    }

    /// Returns a secret seed for the VRF of a tenant.
    pub(super) const fn seed_for(&self, tenant: TenantId) -> u64 {
        nearstate_store::splitmix::mix(self.key ^ tenant.0 as u64)
    }

    /// Creates an empty table, and allocates all its memory.
    pub(super) fn with_room(key: u64, room: Room) -> Self {
        Self {
            table: HashTable::with_capacity(room.neighbours),
            capacity: room.neighbours,
            key,
            probed: VecDeque::with_capacity(PROBED_MAX),
            changed: None,
        }
    }

    /// Removes the static entries, and all entries of attachments that do not stay.
    pub(super) fn keep_learned(&mut self, stays: impl Fn(AttachmentId) -> bool) {
        let before = self.table.len();
        self.table.retain(|one| one.kind != Kind::Static && stays(one.station.attachment));
        if self.table.len() < before {
            self.changed = Some(ChangedNeighbours::Many);
        }
    }

    /// Adds an entry that never changes, in the place of a learned one.
    pub(super) fn add_static(&mut self, station: Station, mac: MacAddress) {
        self.remove_if(station, |_| true);
        self.insert(Neighbour { station, mac, kind: Kind::Static, refresh_at: Time(u64::MAX) });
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

    #[inline]
    pub(super) fn look_up(&mut self, now: Time, station: Station) -> Lookup {
        let hash = station.hash(self.key);
        let Some(found) = self.table.find_mut(hash, |one| one.station == station) else {
            return Lookup::Unknown;
        };
        if now < found.refresh_at {
            return Lookup::Found(found.mac);
        }
        (found.kind, found.refresh_at) = (Kind::Old, now.plus_ms(REFRESH_MS));
        Lookup::Stale(found.mac)
    }

    /// Returns the Ethernet address of a neighbour, however old its entry is.
    pub(super) fn last_mac(&self, station: Station) -> Option<MacAddress> {
        self.table.find(station.hash(self.key), |one| one.station == station).map(|one| one.mac)
    }

    /// Returns the time from which a use of a neighbour's entry causes a request.
    pub(super) fn refresh_at(&self, station: Station) -> Option<Time> {
        let found = self.table.find(station.hash(self.key), |one| one.station == station);
        found.map(|one| one.refresh_at)
    }

    pub(super) fn stations(&self) -> impl Iterator<Item = Station> {
        self.table.iter().map(|one| one.station)
    }

    pub(super) fn known(&self, now: Time, station: Station) -> KnownNeighbour {
        let found = self.table.find(station.hash(self.key), |one| one.station == station);
        let kind = match found {
            None => "unresolved",
            Some(one) if one.kind == Kind::Static => "static",
            Some(one) if one.kind == Kind::Learned && now < one.refresh_at => "reachable",
            Some(_) => "stale",
        };
        // A request or a doubt overwrites the time that tells the age.
        let dated = found.filter(|one| one.kind == Kind::Learned && one.refresh_at != Time(0));
        let age_ns = dated.map(|one| now.plus_ms(REACHABLE_MS).since_ns(one.refresh_at));
        let age_s = age_ns.map(|ns| ns / 1_000_000_000);
        KnownNeighbour { station, mac: found.map(|one| one.mac), kind, age_s }
    }

    /// Stores the Ethernet address of a neighbour. An unknown neighbour is added only if `may_add`.
    pub(super) fn learn(&mut self, now: Time, station: Station, mac: MacAddress, may_add: bool) {
        self.probed.retain(|(probed, ..)| *probed != station);
        let refresh_at = now.plus_ms(REACHABLE_MS);
        let learned = Neighbour { station, mac, kind: Kind::Learned, refresh_at };
        match self.table.find_mut(station.hash(self.key), |one| one.station == station) {
            Some(known) if known.kind != Kind::Static => {
                let before = core::mem::replace(known, learned);
                if before.mac != mac {
                    self.note_change(station);
                }
            }
            None if may_add => self.insert(learned),
            _ => {}
        }
    }

    fn note_change(&mut self, station: Station) {
        let changed = self.changed.get_or_insert(ChangedNeighbours::Few(ArrayVec::new()));
        if let ChangedNeighbours::Few(stations) = changed
            && stations.try_push(station).is_err()
        {
            *changed = ChangedNeighbours::Many;
        }
    }

    /// Notes that the ways to all neighbours may be others.
    pub(super) fn change_all(&mut self) {
        self.changed = Some(ChangedNeighbours::Many);
    }

    /// Returns the neighbours that have changed or lost their address since the last call.
    #[inline]
    pub(super) fn take_changed(&mut self) -> Option<ChangedNeighbours> {
        self.changed.take()
    }

    fn insert(&mut self, neighbour: Neighbour) {
        if self.table.len() >= self.capacity {
            self.evict_one();
        }
        let key = self.key;
        self.table
            .insert_unique(neighbour.station.hash(key), neighbour, |one| one.station.hash(key));
    }

    /// Evicts the oldest of a few entries. An evicted neighbour is requested again when a packet
    /// needs it. So a flood of fake neighbours costs one request for each real one.
    fn evict_one(&mut self) {
        let some = self.table.iter().filter(|one| one.kind != Kind::Static).take(EVICTION_SAMPLES);
        if let Some(oldest) = some.min_by_key(|one| one.refresh_at).map(|one| one.station) {
            self.remove_if(oldest, |_| true);
        }
    }

    /// Lets the next use of each learned entry cause a request.
    pub(super) fn doubt_all(&mut self) {
        let learned = self.table.iter_mut().filter(|one| one.kind != Kind::Static);
        learned.for_each(|one| one.refresh_at = Time(0));
    }

    /// Does the same for one entry, if the neighbour's last message is older than `age_ms`.
    pub(super) fn doubt_after(&mut self, now: Time, station: Station, age_ms: u64) {
        let found = self.table.find_mut(station.hash(self.key), |one| one.station == station);
        let is_old = |one: &Neighbour| one.refresh_at <= now.plus_ms(REACHABLE_MS - age_ms);
        if let Some(one) = found.filter(|one| one.kind == Kind::Learned && is_old(one)) {
            one.refresh_at = Time(0);
        }
    }

    /// Removes the entry of a neighbour that did not answer, unless the entry is still valid.
    pub(super) fn forget_if_old(&mut self, station: Station) {
        self.remove_if(station, |one| one.kind == Kind::Old);
    }

    fn remove_if(&mut self, station: Station, applies: impl Fn(&Neighbour) -> bool) {
        let is_it = |one: &Neighbour| one.station == station && applies(one);
        if let Ok(found) = self.table.find_entry(station.hash(self.key), is_it) {
            found.remove();
            self.note_change(station);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::Side;

    const MAC: MacAddress = MacAddress([2, 0, 0, 0, 0, 7]);

    fn station(number: u32) -> Station {
        let [.., c, d] = number.to_be_bytes();
        Station::new(Side::Inside, Address::v4([10, 0, c, d]))
    }

    fn at_ms(ms: u64) -> Time {
        Time(0).plus_ms(1_000_000 + ms)
    }

    #[test]
    fn an_old_entry_is_requested_again_and_removed_if_no_answer_comes() {
        let mut neighbours = Neighbours::new(5);
        neighbours.learn(at_ms(0), station(7), MAC, false);
        assert_eq!(neighbours.look_up(at_ms(0), station(7)), Lookup::Unknown, "it is not needed");
        neighbours.learn(at_ms(0), station(7), MAC, true);
        neighbours.forget_if_old(station(7));
        let old = REACHABLE_MS;
        for (ms, known) in [
            (old - 1, Lookup::Found(MAC)),
            (old, Lookup::Stale(MAC)),
            (old + 1, Lookup::Found(MAC)),
            (old + REFRESH_MS, Lookup::Stale(MAC)),
        ] {
            assert_eq!(neighbours.look_up(at_ms(ms), station(7)), known, "after {ms} ms");
        }
        neighbours.forget_if_old(station(7));
        assert_eq!(neighbours.last_mac(station(7)), None);
    }

    #[test]
    fn a_full_table_evicts_old_entries_but_no_static_ones() {
        let mut neighbours = Neighbours::new(5);
        let room = neighbours.table.capacity();
        let fixed = 60_000..61_000;
        fixed.clone().for_each(|number| neighbours.add_static(station(number), MAC));
        for number in 0..NEIGHBOURS_MAX as u32 + 10 {
            neighbours.learn(at_ms(0), station(number), MAC, true);
            assert_eq!(neighbours.last_mac(station(number)), Some(MAC), "{number}");
        }
        assert_eq!(neighbours.table.len(), NEIGHBOURS_MAX);
        assert!(neighbours.table.capacity() <= room);
        assert!(fixed.map(station).all(|one| neighbours.last_mac(one).is_some()));
    }
}

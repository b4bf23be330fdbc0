//! What the routers of a node tell its other threads: the state of links and gateways, and faults.

use crate::frame::{LINKS_MAX, LinkNumber};
use crate::packet::headers::ethernet::MacAddress;
use crate::port::LinkStatus;
use crate::router::election::ElectionBoard;
use crate::router::neighbours::Station;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use crossbeam::queue::ArrayQueue;
use nearstate_routing::bfd;
use nearstate_store::{Address, TenantId};
use std::sync::{Mutex, PoisonError};

/// Faults of one kind that wait for the log. Further ones are only counted.
const WAITING_FAULTS_MAX: usize = 16;
/// Possible peers that wait for the speaker. Each repeats its advertisement.
const WAITING_ROUTERS_MAX: usize = 256;

/// The state of a BFD session, as routes and BGP need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BfdStanding {
    /// The session is not up yet, or has failed.
    Down,
    Up,
    /// One end has switched the session off. That says nothing about the path (RFC 5882).
    Off,
}

impl BfdStanding {
    pub(in crate::router) fn of(session: &bfd::Session) -> Self {
        match session.state() {
            bfd::State::Up => Self::Up,
            bfd::State::AdminDown => Self::Off,
            _ if session.is_peer_admin_down() => Self::Off,
            _ => Self::Down,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Up => "up",
            Self::Off => "admin-down",
        }
    }
}

/// What the first router knows about a gateway. It outlasts a reload.
#[derive(Debug, Default)]
pub struct GatewayStatus {
    is_silent: AtomicBool,
    bfd: AtomicU8,
    bfd_failures: AtomicU64,
    discriminators: AtomicU64,
}

impl GatewayStatus {
    /// Whether the gateway did not answer address requests at the last report.
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    /// Returns whether this is news.
    pub(in crate::router) fn report_silence(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Relaxed) != is_silent
    }

    pub fn bfd(&self) -> BfdStanding {
        match self.bfd.load(Relaxed) {
            0 => BfdStanding::Down,
            1 => BfdStanding::Up,
            _ => BfdStanding::Off,
        }
    }

    /// Returns the discriminators of the BFD session while it is up.
    pub(crate) fn discriminators(&self) -> Option<bfd::Discriminators> {
        bfd::Discriminators::from_bits(self.discriminators.load(Relaxed))
    }

    pub(in crate::router) fn report_discriminators(&self, both: Option<bfd::Discriminators>) {
        self.discriminators.store(both.map_or(0, bfd::Discriminators::to_bits), Relaxed);
    }

    /// Returns how often the BFD session has gone from up to down.
    pub fn bfd_failures(&self) -> u64 {
        self.bfd_failures.load(Relaxed)
    }

    /// Returns whether this is news.
    pub(in crate::router) fn report_bfd(&self, standing: BfdStanding) -> bool {
        let before = self.bfd();
        if before == standing {
            return false;
        }
        self.bfd.store(standing as u8, Relaxed);
        if (before, standing) == (BfdStanding::Up, BfdStanding::Down) {
            self.bfd_failures.fetch_add(1, Relaxed);
        }
        true
    }
}

/// A frame has arrived in a VLAN that no attachment has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnknownVlan {
    pub link: LinkNumber,
    pub vlan: u16,
}

/// Another station claims an address that only this node should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub address: Address,
    pub by: MacAddress,
}

/// A next hop that does not answer address requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SilentHop {
    pub tenant: TenantId,
    pub station: Station,
}

#[derive(Debug, Default)]
struct LinkCell {
    /// 0 until a port has told it.
    mtu: AtomicUsize,
    is_down: AtomicBool,
}

/// The facts about a node's links. All layouts of a node share them.
#[derive(Debug)]
pub struct Board {
    links: [LinkCell; LINKS_MAX],
    pub unknown_vlans: ArrayQueue<UnknownVlan>,
    pub conflicts: ArrayQueue<Conflict>,
    pub election: ElectionBoard,
    /// Routers that may be unnumbered BGP peers.
    pub routers: ArrayQueue<Station>,
    silent_hops: Mutex<Vec<SilentHop>>,
    conflict_count: AtomicU64,
    is_outdone: AtomicBool,
    invalid_bfd_packets: AtomicU64,
    /// Changes of next hops after which a table had as many as the router watches, or more.
    pub full_next_hop_lists: AtomicU64,
}

impl Default for Board {
    fn default() -> Self {
        Self {
            links: Default::default(),
            unknown_vlans: ArrayQueue::new(WAITING_FAULTS_MAX),
            conflicts: ArrayQueue::new(WAITING_FAULTS_MAX),
            election: ElectionBoard::default(),
            routers: ArrayQueue::new(WAITING_ROUTERS_MAX),
            silent_hops: Mutex::default(),
            conflict_count: AtomicU64::new(0),
            is_outdone: AtomicBool::new(false),
            invalid_bfd_packets: AtomicU64::new(0),
            full_next_hop_lists: AtomicU64::new(0),
        }
    }
}

impl Board {
    /// Returns the state of an interface, as a port has last told it.
    pub fn link(&self, number: LinkNumber) -> LinkStatus {
        let cell = &self.links[usize::from(number.0)];
        let mtu = Some(cell.mtu.load(Relaxed)).filter(|mtu| *mtu > 0);
        LinkStatus { mtu, is_down: cell.is_down.load(Relaxed) }
    }

    pub fn set_link(&self, number: LinkNumber, status: LinkStatus) {
        let cell = &self.links[usize::from(number.0)];
        cell.mtu.store(status.mtu.unwrap_or(0), Relaxed);
        cell.is_down.store(status.is_down, Relaxed);
    }

    /// Returns the silent next hops of all tenants, as they were at most a second ago.
    pub fn silent_hops(&self) -> Vec<SilentHop> {
        self.silent_hops.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Does nothing while another thread reads the list, so a packet thread never waits.
    pub(in crate::router) fn set_silent_hops(&self, all: impl Iterator<Item = SilentHop>) {
        if let Ok(mut known) = self.silent_hops.try_lock() {
            known.clear();
            known.extend(all);
        }
    }

    /// Whether another member has an attachment that is down at this node, and lacks no other one.
    pub fn is_outdone(&self) -> bool {
        self.is_outdone.load(Relaxed)
    }

    pub fn set_outdone(&self, is_outdone: bool) {
        self.is_outdone.store(is_outdone, Relaxed);
    }

    pub(in crate::router) fn note_conflict(&self, conflict: Conflict) {
        self.conflict_count.fetch_add(1, Relaxed);
        let _ = self.conflicts.push(conflict);
    }

    /// Returns the number of messages in which another station claimed an address of this node.
    pub fn conflict_count(&self) -> u64 {
        self.conflict_count.load(Relaxed)
    }

    pub(in crate::router) fn note_invalid_bfd_packet(&self) {
        self.invalid_bfd_packets.fetch_add(1, Relaxed);
    }

    pub fn invalid_bfd_packets(&self) -> u64 {
        self.invalid_bfd_packets.load(Relaxed)
    }
}

//! The BFD sessions of a node. Its first packet thread runs them, so they prove that packets move.

use crate::packet::ends::Ends;
use crate::router::layout::{BfdStanding, GatewayStatus, Layout};
use crate::router::neighbours::Station;
use nearstate_routing::{Instant, bfd};
use nearstate_store::Address;
use std::sync::Arc;

/// Packets that tell a peer of the end of its session.
const LAST_PACKETS: u8 = 3;

#[derive(Debug)]
struct Session {
    peer: Station,
    source: Address,
    state: bfd::Session,
    status: Arc<GatewayStatus>,
    /// The packets that a session still sends after its removal, so that its peer sees no failure.
    last_packets: Option<u8>,
}

impl Session {
    /// Returns whether other threads got news.
    fn report(&self) -> bool {
        self.status.report_discriminators(self.state.discriminators());
        self.status.report_bfd(BfdStanding::of(&self.state))
    }
}

/// A packet that a session sends now.
#[derive(Debug)]
pub(super) struct Due {
    pub(super) to: Station,
    pub(super) ends: Ends<Address>,
    pub(super) source_port: u16,
    pub(super) payload: [u8; bfd::PACKET_BYTES],
}

/// All sessions of a router.
#[derive(Debug, Default)]
pub(in crate::router) struct Sessions {
    /// Sorted by peer.
    all: Vec<Session>,
    /// No session is due earlier.
    due_at: Option<Instant>,
    has_news: bool,
    seed: u64,
}

impl Sessions {
    pub(in crate::router) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Starts and ends sessions as a layout asks. The others go on with its timing.
    pub(in crate::router) fn adopt(&mut self, layout: &Layout) {
        let mut before = core::mem::take(&mut self.all);
        for gateway in layout.gateways.iter().filter(|gateway| gateway.has_bfd) {
            let peer = gateway.station;
            let Some(source) = layout.node_address_towards(peer) else { continue };
            let known = before.iter().position(|it| it.peer == peer && it.source == source);
            let mut state = known.map(|at| before.swap_remove(at).state).unwrap_or_else(|| {
                self.seed = self.seed.wrapping_add(1);
                bfd::Session::new(layout.bfd_timing, peer.hash(self.seed))
            });
            state.set_timing(layout.bfd_timing);
            state.set_admin_down(false);
            let status = gateway.status.clone();
            self.all.push(Session { peer, source, state, status, last_packets: None });
        }
        for mut removed in before {
            removed.state.set_admin_down(true);
            removed.last_packets.get_or_insert(LAST_PACKETS);
            removed.report();
            if self.all.iter().all(|session| session.peer != removed.peer) {
                self.all.push(removed);
            }
        }
        self.all.sort_by_key(|session| session.peer);
        self.due_at = self.all.first().map(|_| Instant(0));
    }

    /// Returns `false` if the packet is invalid.
    pub(super) fn on_packet(&mut self, now: Instant, from: Station, payload: &[u8]) -> bool {
        let Ok(at) = self.all.binary_search_by_key(&from, |session| session.peer) else {
            return true;
        };
        let session = &mut self.all[at];
        let is_valid = session.state.on_packet(now, payload).is_ok();
        self.has_news |= session.report();
        self.due_at = self.due_at.min(Some(session.state.next_deadline()));
        is_valid
    }

    /// Runs the timers, and returns the next packet to send.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Due> {
        self.due_at.filter(|at| *at <= now)?;
        self.all.retain(|session| session.last_packets != Some(0));
        for session in self.all.iter_mut().filter(|session| session.state.next_deadline() <= now) {
            let payload = session.state.poll(now);
            self.has_news |= session.report();
            if let Some(payload) = payload {
                session.last_packets = session.last_packets.map(|left| left - 1);
                let ends = Ends { source: session.source, destination: session.peer.address };
                let source_port = session.state.source_port();
                return Some(Due { to: session.peer, ends, source_port, payload });
            }
        }
        self.due_at = self.all.iter().map(|session| session.state.next_deadline()).min();
        None
    }

    #[inline]
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.due_at
    }

    /// Whether a session has changed its standing since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        core::mem::take(&mut self.has_news)
    }

    pub(super) fn end(&mut self) {
        self.all.iter_mut().for_each(|session| session.state.set_admin_down(true));
        self.due_at = self.all.first().map(|_| Instant(0));
    }
}

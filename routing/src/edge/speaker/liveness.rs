//! BFD for the sessions of an edge. The log has the discriminators, so another node can go on.

use crate::bfd::{self, MULTIHOP_PORT, PACKET_BYTES, PORT, Timing};
use crate::edge::change::{Change, PeerId};
use crate::edge::plan::Plan;
use crate::ip::{Packet, checksum, pseudo_header, write_ip_header};
use crate::names::TableId;
use crate::random::Random;
use crate::time::Instant;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const UDP: u8 = 17;
const UDP_BYTES: usize = 8;
/// Packets that tell a peer of the end of its session.
const LAST_PACKETS: u8 = 3;
/// A removed session goes on for this long, so that BGP's notification reaches the peer first. BIRD
/// would take the end of BFD for a failure, and keep the routes for a graceful restart.
const LINGER_TIME: Duration = Duration::from_millis(500);

type Saved = BTreeMap<PeerId, bfd::Standing>;

struct Link {
    session: bfd::Session,
    local: IpAddr,
    port: u16,
    removed_at: Option<Instant>,
    /// The packets that a session still sends after its removal, so that its peer sees no failure.
    last_packets: Option<u8>,
    was_up: bool,
    /// Whether it is up only since the log has said so.
    is_inherited: bool,
    /// A packet that waits until the log has the session's state.
    held: Option<[u8; PACKET_BYTES]>,
}

impl Link {
    fn write(&self, to: IpAddr, payload: &[u8], packet: &mut Vec<u8>) {
        let length = UDP_BYTES + payload.len();
        write_ip_header(UDP, self.local, to, length, packet);
        let head =
            |sum| [self.session.source_port(), self.port, length as u16, sum].map(u16::to_be_bytes);
        let pseudo = pseudo_header(UDP, self.local, to, length);
        let sum = u16::from_be_bytes(checksum(&[&pseudo, head(0).as_flattened(), payload]));
        packet.extend(head(if sum == 0 { u16::MAX } else { sum }).as_flattened());
        packet.extend(payload);
    }
}

/// What has happened to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Up,
    Failed,
    /// It has failed for the first time since a takeover, and perhaps long before that.
    FoundFailed,
}

#[derive(Default)]
pub(super) struct Liveness {
    links: BTreeMap<PeerId, Link>,
}

impl Liveness {
    /// Starts and ends sessions as a plan asks. A new one goes on from the log, if it is there.
    pub(super) fn adopt(&mut self, now: Instant, plan: &Plan, saved: &Saved, random: &mut Random) {
        let mut before = std::mem::take(&mut self.links);
        for (&table, of_table) in &plan.tables {
            for (peer, bfd) in of_table.peers.iter().filter_map(|peer| Some((peer, peer.bfd?))) {
                let id = PeerId { table, address: peer.address };
                let interval = Duration::from_millis(bfd.interval_ms.into());
                let timing = Timing { interval, multiplier: bfd.multiplier };
                let is_near = of_table.networks.iter().any(|it| it.contains(&peer.address));
                let is_direct = is_near && of_table.addresses.contains(&peer.local);
                let port = if is_direct { PORT } else { MULTIHOP_PORT };
                let mut link = before.remove(&id).unwrap_or_else(|| {
                    let mut session = bfd::Session::new(timing, random.next());
                    saved.get(&id).into_iter().for_each(|standing| session.resume(now, *standing));
                    Link {
                        local: peer.local,
                        port,
                        removed_at: None,
                        last_packets: None,
                        was_up: false,
                        is_inherited: session.state() == bfd::State::Up,
                        held: None,
                        session,
                    }
                });
                link.session.set_timing(timing);
                link.session.set_admin_down(false);
                (link.removed_at, link.last_packets) = (None, None);
                self.links.insert(id, Link { local: peer.local, port, ..link });
            }
        }
        for (id, mut removed) in before {
            removed.removed_at.get_or_insert(now);
            self.links.insert(id, removed);
        }
    }

    /// Takes a packet, if it is a valid one of a session.
    pub(super) fn on_packet(
        &mut self,
        now: Instant,
        table: TableId,
        ip_packet: &[u8],
    ) -> Option<()> {
        let Packet { source, ttl, payload, .. } = Packet::parse(ip_packet, UDP)?;
        let (head, payload) = payload.split_first_chunk::<UDP_BYTES>()?;
        let link = self.links.get_mut(&PeerId { table, address: source })?;
        let is_near = ttl == u8::MAX || link.port == MULTIHOP_PORT;
        let is_valid = is_near && head[2..4] == link.port.to_be_bytes();
        is_valid.then(|| link.session.on_packet(now, payload).ok())?
    }

    /// Runs the timers, and tells `report` of each session that has come up or has failed.
    pub(super) fn poll(&mut self, now: Instant, mut report: impl FnMut(PeerId, Turn)) {
        self.links.retain(|_, link| link.last_packets != Some(0));
        for (id, link) in &mut self.links {
            if link.removed_at.is_some_and(|at| now.since(at) >= LINGER_TIME) {
                link.session.set_admin_down(true);
                link.last_packets.get_or_insert(LAST_PACKETS);
            }
            if link.session.next_deadline() <= now {
                link.held = link.session.poll(now).or(link.held);
            }
            let is_up = link.session.state() == bfd::State::Up;
            let is_wish = link.removed_at.is_some() || link.session.is_peer_admin_down();
            match (std::mem::replace(&mut link.was_up, is_up), is_up) {
                (false, true) => report(*id, Turn::Up),
                (true, false) if is_wish => {}
                (true, false) if link.is_inherited => report(*id, Turn::FoundFailed),
                (true, false) => report(*id, Turn::Failed),
                _ => {}
            }
            link.is_inherited &= is_up;
        }
    }

    pub(super) fn poll_packet(&mut self, saved: &Saved, packet: &mut Vec<u8>) -> Option<TableId> {
        self.links.iter_mut().find_map(|(id, link)| {
            let is_saved = || link.session.standing().is_none_or(|it| saved.get(id) == Some(&it));
            let payload = link.held.filter(|_| is_saved())?;
            (link.held, link.last_packets) =
                (None, link.last_packets.map(|left| left.saturating_sub(1)));
            link.write(id.address, &payload, packet);
            Some(id.table)
        })
    }

    /// Returns what the log lacks.
    pub(super) fn changes<'a>(&'a self, saved: &'a Saved) -> impl Iterator<Item = Change> + 'a {
        let gone = saved.keys().filter(|id| !self.links.contains_key(id)).map(|id| (*id, None));
        let present = self.links.iter().map(|(id, link)| (*id, link.session.standing()));
        let changed = present.filter(|(id, standing)| saved.get(id) != standing.as_ref());
        gone.chain(changed).map(|(id, standing)| Change::Bfd(id, standing))
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.links
            .values()
            .map(|link| link.session.next_deadline())
            .fold(Instant::NEVER, Instant::min)
    }

    pub(super) fn state(&self, id: PeerId) -> Option<&'static str> {
        self.links.get(&id).filter(|it| it.removed_at.is_none()).map(|it| it.session.state().name())
    }
}

//! The sessions of an edge, at the one node that speaks for it.
//!
//! The speaker runs ahead of the log. From time to time it *seals* a record: it writes updates,
//! saves what has changed, and takes the segments that its connections would send now. These leave
//! when the log has the record.

mod checkpoint;
mod export;
mod import;
mod liveness;
mod purge;
mod saving;
mod settings;
mod stale;
mod updates;

pub use settings::Keys;

use super::change::{Change, PeerId, SourceId, Walk};
use super::plan::Plan;
use super::report::SessionReport;
use super::state::State;
use super::tables::Counted;
use crate::config::Md5Key;
use crate::names::TableId;
use crate::neighbour::{LinkId, Neighbour};
use crate::random::Random;
use crate::report::{Event, PeerReport, RefusedRoute, RouteQuery};
use crate::speaker::{Peer, Peers, Stage};
use crate::tcp::Segment;
use crate::time::Instant;
use checkpoint::Restatement;
use export::Exporter;
use import::{Draft, EdgeExchange};
use liveness::{Liveness, Turn};
use settings::Hashes;
use stale::Stale;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use updates::Backlog;

/// The shortest time between two small records. So a steady stream of updates shares records.
const RECORD_GAP: Duration = Duration::from_millis(25);
/// From this many bytes of updates on, a record does not wait for that gap.
const URGENT_BYTES: usize = 4096;
/// The longest time between two looks at the sessions.
const IDLE_GAP: Duration = Duration::from_secs(1);
/// The bytes of updates that a session may have outside the log. No honest peer sends so many.
const DRAFTED_BYTES_MAX: usize = 512 << 10;
/// After a takeover, a session that lasts this long has survived it.
const CONFIRM_TIME: Duration = Duration::from_secs(5);

/// An IP packet with the table that it leaves by.
pub(super) struct Packet {
    pub(super) table: TableId,
    pub(super) bytes: Vec<u8>,
}

/// What the speaker should have, beside the log.
#[derive(Default)]
pub(super) struct Orders {
    /// `None` leaves the plan in the log as it is.
    pub(super) plan: Option<Plan>,
    pub(super) keys: Keys,
    /// Rises with each change of these two.
    pub(super) revision: u64,
    /// The seconds since 1970 at [`Instant`] zero.
    pub(super) epoch_s: u64,
    /// The log may always have this many bytes of changes.
    pub(super) log_bytes_min: u64,
    /// The level of the cluster. It tells which changes all nodes can read.
    pub(super) level: u32,
    /// The peers that an operator wants no session with.
    pub(super) shut: BTreeSet<Neighbour>,
}

pub(super) struct Sealed {
    pub(super) changes: Vec<Change>,
    pub(super) packets: Vec<Packet>,
}

pub(super) struct Speaker {
    peers: Peers<EdgeExchange>,
    liveness: Liveness,
    stale: Stale,
    hashes: BTreeMap<PeerId, Hashes>,
    restatement: Option<Restatement>,
    no_key: Md5Key,
    /// The revisions of the tables and of the orders that the peers follow.
    followed: Option<[u64; 2]>,
    /// The revision of the orders that the log has got.
    obeyed: Option<u64>,
    began_at: Instant,
    sealed_at: Instant,
    /// Whether something has happened that the next record may need.
    is_stirred: bool,
    backlog: Backlog,
    /// The peer that writes its updates first.
    turn: usize,
}

impl Speaker {
    /// Goes on with the sessions in the log.
    pub(super) fn new(now: Instant, state: &State, orders: &Orders, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let no_key = [random.next(), random.next()].map(u64::to_le_bytes);
        let draft = Draft {
            changes: Vec::new(),
            bytes: 0,
            last_source: state.tables.sources.keys().copied().max().unwrap_or(SourceId(0)),
            ended: Vec::new(),
            met_since_empty: (state.tables.plan == Plan::default()).then(Default::default),
            level: orders.level,
            imported: Default::default(),
            import_hashes: BTreeMap::new(),
            address: Ipv4Addr::UNSPECIFIED,
            restart_time_s: 0,
            now_s: 0,
        };
        let mut speaker = Self {
            peers: Peers::new(draft, random),
            liveness: Liveness::default(),
            stale: Stale::default(),
            hashes: BTreeMap::new(),
            restatement: None,
            no_key: Md5Key::new(no_key.as_flattened()).expect("16 bytes are a key"),
            followed: None,
            obeyed: None,
            began_at: now,
            sealed_at: Instant::PAST,
            is_stirred: true,
            backlog: Backlog::default(),
            turn: 0,
        };
        speaker.follow_plan(now, state, orders);
        speaker.resume_sessions(now, state);
        speaker
    }

    /// Lets the peers follow the plan in the log, and the keys.
    pub(super) fn follow_plan(&mut self, now: Instant, state: &State, orders: &Orders) {
        let plan = &state.tables.plan;
        let revisions = [state.tables.revision, orders.revision];
        if self.followed.replace(revisions) == Some(revisions) {
            return;
        }
        let before = std::mem::replace(&mut self.hashes, settings::hashes(plan));
        let draft = &mut self.peers.shared.routes;
        draft.imported = state.tables.importers.keys().copied().collect();
        draft.import_hashes = self.hashes.iter().map(|(id, it)| (*id, it.import)).collect();
        draft.address = plan.core.as_ref().map_or(Ipv4Addr::UNSPECIFIED, |core| core.address);
        draft.restart_time_s = plan.core.as_ref().map_or(0, |core| core.restart_time_s);
        self.peers.reconfigure(now, settings::config(plan, &orders.keys, &self.no_key));
        for peer in &mut self.peers.all {
            let id = PeerId::from(peer.config.neighbour);
            let identity = |all: &BTreeMap<PeerId, Hashes>| all.get(&id).map(|it| it.identity);
            if identity(&before).is_some_and(|old| Some(old) != identity(&self.hashes)) {
                peer.end_all(now, &crate::speaker::Ending::Reconfigured, &mut self.peers.shared);
            }
        }
        self.liveness.adopt(now, plan, &state.bfd, &mut self.peers.shared.random);
        self.is_stirred = true;
    }

    /// Returns false if the packet is neither a segment nor a valid one of BFD.
    pub(super) fn on_packet(&mut self, now: Instant, table: TableId, ip_packet: &[u8]) -> bool {
        let Some(segment) = Segment::parse(ip_packet) else {
            return self.liveness.on_packet(now, table, ip_packet).is_some();
        };
        let sender = Neighbour { link: LinkId(table.0), address: segment.ends.remote.ip() };
        let exchange = self.peers.places.get(&sender).and_then(|at| self.peers.all[*at].exchange());
        if exchange.is_none_or(|it| it.drafted_bytes < DRAFTED_BYTES_MAX) {
            self.peers.on_segment(now, sender.link, &segment);
            self.is_stirred = true;
        }
        true
    }

    /// Runs the timers.
    pub(super) fn poll(&mut self, now: Instant, state: &State, orders: &Orders) {
        self.peers.shared.routes.now_s = orders.epoch_s + now.since(Instant::PAST).as_secs();
        self.peers.shared.routes.level = orders.level;
        self.is_stirred |= self.peers.set_shut(now, &orders.shut);
        let is_new = now.since(self.began_at) < CONFIRM_TIME;
        self.liveness.poll(now, |id, turn| {
            // A peer that has given up during an outage may have a new session before BFD tells.
            let peer = self.peers.places.get(&id.into()).map(|at| &self.peers.all[*at]);
            let is_resumed = peer.and_then(Peer::exchange).is_some_and(|it| !it.is_confirmed);
            if !(turn == Turn::FoundFailed && is_new && !is_resumed) {
                self.peers.on_bfd(now, id.into(), turn == Turn::Up);
            }
        });
        self.peers.poll(now);
        self.is_stirred |= self.liveness.changes(&state.bfd).next().is_some();
    }

    /// Ends a peer's session, so that a new one begins. Returns whether the peer exists.
    pub(super) fn clear(&mut self, now: Instant, peer: PeerId) -> bool {
        self.is_stirred = true;
        self.peers.clear(now, peer.into())
    }

    pub(super) fn refused(&self, table: TableId, query: &RouteQuery) -> Vec<RefusedRoute> {
        self.peers.refused(Some(LinkId(table.0)), query)
    }

    /// Returns when [`Self::seal`] is due.
    pub(super) fn seals_at(&self) -> Instant {
        let is_urgent = self.peers.shared.routes.bytes >= URGENT_BYTES;
        if is_urgent || self.backlog.has_work || self.restatement.is_some() {
            return Instant::PAST;
        }
        let due = if self.is_stirred { Instant::PAST } else { self.peers.next_deadline() };
        let due =
            due.min(self.stale.due_at.unwrap_or(Instant::NEVER)).min(self.sealed_at + IDLE_GAP);
        // A peer that has waited for room should not also wait for the gap.
        let is_waiting = self.backlog.entry.is_some() || self.peers.all.iter().any(is_walking);
        if is_waiting { due } else { due.max(self.sealed_at + RECORD_GAP) }
    }

    /// Returns when BFD is due. The timers of BGP are due with the next record.
    pub(super) fn next_deadline(&self) -> Instant {
        self.liveness.next_deadline()
    }

    /// Returns the next record. The state must have all earlier ones.
    pub(super) fn seal(&mut self, now: Instant, state: &State, orders: &Orders) -> Sealed {
        let mut changes = Vec::new();
        if self.restatement.is_none() && Restatement::is_due(state, orders.log_bytes_min) {
            self.restatement = Some(Restatement::begin(state, &mut changes));
        }
        self.restatement.take_if(|it| !it.add_piece(state, &mut changes));
        self.stale.purge(&state.tables, &mut changes);
        self.confirm_sessions(now);
        self.backlog = self.write_updates(now, &state.tables);
        let draft = &mut self.peers.shared.routes;
        changes.append(&mut draft.changes);
        draft.bytes = 0;
        self.stale.review(now, &state.tables, &mut self.peers, &mut changes);
        self.save_sessions(state, &mut changes);
        changes.extend(self.liveness.changes(&state.bfd));
        if self.obeyed.replace(orders.revision) != Some(orders.revision) {
            orders
                .plan
                .iter()
                .for_each(|plan| plan_changes(&state.tables.plan, plan, &mut changes));
        }
        let exported = self.backlog.entry.unwrap_or(state.position);
        // The second entry after a checkpoint is the first that lets the log forget.
        let is_needed = || {
            state.tables.has_news_before(exported) || state.checkpoint.last + 1 >= state.exported
        };
        if exported > state.exported && (!changes.is_empty() || is_needed()) {
            changes.push(Change::Exported(exported));
        }
        let mut packets = Vec::new();
        let mut bytes = Vec::new();
        while let Some(to) = self.peers.poll_packet(now, &mut bytes) {
            packets.push(Packet { table: TableId(to.link.0), bytes: bytes.clone() });
        }
        // The tables will have news for the sessions.
        (self.sealed_at, self.is_stirred) = (now, changes.iter().any(Change::moves_routes));
        Sealed { changes, packets }
    }

    fn confirm_sessions(&mut self, now: Instant) {
        let sessions = self.peers.all.iter_mut().flat_map(|peer| &mut peer.sessions);
        for session in sessions.filter(|_| now.since(self.began_at) >= CONFIRM_TIME) {
            if let Stage::Established(exchange) = &mut session.stage {
                exchange.is_confirmed = true;
            }
        }
    }

    pub(super) fn poll_bfd_packet(
        &mut self,
        state: &State,
        buffer: &mut Vec<u8>,
    ) -> Option<TableId> {
        self.liveness.poll_packet(&state.bfd, buffer)
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.peers.shared.events.pop_front()
    }

    pub(super) fn reports(&self, now: Instant, state: &State) -> Vec<SessionReport> {
        let tables = &state.tables;
        let mut paths = BTreeMap::<PeerId, u64>::new();
        for Counted { source, accepted, .. } in tables.sources.values() {
            *paths.entry(source.peer).or_default() += accepted;
        }
        let report = |peer: &Peer<EdgeExchange>| {
            let id = PeerId::from(peer.config.neighbour);
            let exchange = peer.exchange();
            let counted = exchange.and_then(|it| tables.sources.get(&it.established.source));
            let accepted = counted.map_or(0, |it| it.accepted);
            let base = peer.report(now, &self.peers.shared);
            let age_s = |it: &EdgeExchange| {
                self.peers.shared.routes.now_s.saturating_sub(it.established.began_s)
            };
            let is_level = |it: &EdgeExchange| {
                let unread = Exporter::new(tables, &peer.config, it).zip(it.places);
                unread.is_some_and(|(exporter, places)| exporter.unread_entry(places).is_none())
            };
            SessionReport {
                table: tables
                    .plan
                    .tables
                    .get(&id.table)
                    .map_or_else(String::new, |it| it.name.clone()),
                peer: PeerReport {
                    accepted,
                    since_s: exchange.map_or(base.since_s, age_s),
                    ..base
                },
                bfd: self.liveness.state(id).map(str::to_owned),
                stale: paths.get(&id).map_or(0, |all| all - accepted),
                takeovers: exchange.map_or(0, |it| it.established.takeovers.into()),
                is_up_to_date: exchange.is_some_and(is_level)
                    && !is_walking(peer)
                    && peer.is_flushed(),
            }
        };
        self.peers.all.iter().map(report).collect()
    }
}

fn is_walking(peer: &Peer<EdgeExchange>) -> bool {
    peer.exchange().is_some_and(|exchange| exchange.debts.walk != Walk::Done)
}

impl Change {
    fn moves_routes(&self) -> bool {
        matches!(
            self,
            Self::Core(_)
                | Self::Table(..)
                | Self::TableWithOptions(..)
                | Self::Source(..)
                | Self::Announce(_)
                | Self::Withdraw(..)
        )
    }
}

/// Removals come first, since another table may get their distinguishers and labels.
fn plan_changes(old: &Plan, new: &Plan, changes: &mut Vec<Change>) {
    let gone = old.tables.keys().filter(|id| !new.tables.contains_key(id));
    changes.extend(gone.map(|id| Change::Table(*id, None)));
    changes.extend((old.core != new.core).then(|| Change::Core(new.core.clone())));
    let changed = new.tables.iter().filter(|(id, plan)| old.tables.get(id) != Some(plan));
    changes.extend(changed.map(|(id, plan)| Change::of_table(*id, plan)));
}

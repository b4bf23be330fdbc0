//! The thread of the edge. A table of a million routes must not delay packets or heartbeats, so it
//! shares its thread with neither.

use super::keys::KeyRing;
use super::{EdgeCounts, EdgeStatus, EdgeThread, Notices, Order};
use crate::router::edge::SessionLanes;
use crate::service::messages::routing_log::{Entries, SessionPacket};
use crate::service::messages::routing_state::sessions::SessionChoice;
use core::time::Duration;
use crossbeam::channel::{self, Receiver, TryRecvError};
use nearstate_placement::system::routing_log::RoutingLog;
use nearstate_routing::edge::{Edge, Plan, TableId, Unreadable};
use nearstate_routing::{Instant, guarded};
use nearstate_routing::{LinkId, Neighbour};
use nearstate_store::consensus::Role;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::host::world::{self, Next};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::server::driver::Store;
use nearstate_store::{Doorbell, ShardId, Time};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, watch};

/// Interval at which the thread publishes its state.
const LOOK_NS: u64 = 200_000_000;
/// Interval at which it reads the files of keys again.
const KEYS_NS: u64 = 5_000_000_000;
/// A leader that has had no lease for this long gives the sessions up.
const LAPSE_MS: u64 = 1_000;
/// Interval at which a leader without a lease looks for it.
const LEASE_POLL: Duration = Duration::from_millis(4);
/// Packets or orders that the thread takes before it does its other work.
const AT_ONCE: usize = 64;
/// The log of a simulated cluster has checkpoints after this many bytes.
const SIMULATED_LOG_BYTES: u64 = 16 << 10;

/// The connections of the thread to the rest of the node.
pub(crate) struct Wiring {
    pub(crate) store: Weak<Store>,
    pub(crate) log: watch::Receiver<RoutingLog>,
    pub(crate) notices: Notices,
    pub(crate) entries: mpsc::Receiver<Entries>,
    /// Takes the packets for the speaker while this node is not the one.
    pub(crate) relay: mpsc::Sender<SessionPacket>,
    /// Takes the speaker's packets that another node must send.
    pub(crate) stranded: mpsc::Sender<SessionPacket>,
}

/// The edge with all that its thread knows.
pub(crate) struct EdgeWorker {
    pub(crate) edge: Edge,
    /// Wakes the packet thread that sends the packets of the sessions.
    pub(crate) first_pipe: Option<Arc<Doorbell>>,
    wiring: Wiring,
    lanes: Arc<SessionLanes>,
    keys: KeyRing,
    /// The entries that have come, and are not applied yet.
    waiting: VecDeque<Arc<[u8]>>,
    unreadable: Option<Unreadable>,
    counts: EdgeCounts,
    /// What the node's other parts have got of the edge.
    revision: Option<u64>,
    proposal: Option<(u64, u32)>,
    lease_until: Time,
    look_at: Instant,
    keys_at: Instant,
}

fn now() -> Instant {
    Instant(boot_now().0)
}

impl EdgeThread {
    /// Starts a follower of an empty log.
    pub(crate) fn start(wiring: Wiring) -> io::Result<Self> {
        let bell = Arc::new(Doorbell::new().map_err(io::Error::other)?);
        let lanes = Arc::new(SessionLanes::new(bell.clone()));
        let (orders, inbox) = channel::unbounded();
        let mut worker = EdgeWorker::new(wiring, lanes.clone(), world::random()?);
        let own_bell = bell.clone();
        let turn = move || {
            let seen = own_bell.count();
            let Some(sleep) = worker.turn(&inbox) else { return Next::End };
            match sleep {
                _ if sleep.is_zero() || !inbox.is_empty() => Next::Turn,
                _ if world::is_simulated() => Next::Wait(Some(sleep)),
                _ => {
                    own_bell.wait(seen, sleep);
                    Next::Turn
                }
            }
        };
        Ok(Self { lanes, orders, bell, waker: world::repeat("edge".to_owned(), Box::new(turn))? })
    }
}

impl EdgeWorker {
    fn new(wiring: Wiring, lanes: Arc<SessionLanes>, seed: u64) -> Self {
        let mut edge = Edge::new(seed);
        if world::is_simulated() {
            edge.set_log_bytes_min(SIMULATED_LOG_BYTES);
        }
        Self {
            edge,
            first_pipe: None,
            wiring,
            lanes,
            keys: KeyRing::default(),
            waiting: VecDeque::new(),
            unreadable: None,
            counts: EdgeCounts::default(),
            revision: None,
            proposal: None,
            lease_until: Time(0),
            look_at: Instant(0),
            keys_at: Instant(0),
        }
    }

    /// Sets the plan, unless it was made before the present reign. It may then be too old.
    pub(crate) fn set_plan(
        &mut self,
        reign: u64,
        mut plan: Plan,
        is_kept: impl Fn(TableId) -> bool,
    ) {
        if *self.wiring.notices.reign.borrow() == Some(reign) && !is_kept(TableId::OWN) {
            let kept = self.edge.plan().tables.iter().filter(|(id, _)| is_kept(**id));
            plan.tables.extend(kept.map(|(id, table)| (*id, table.clone())));
            self.edge.set_plan(Some(plan));
        }
    }

    fn peer_of(&self, choice: &SessionChoice) -> Option<Neighbour> {
        let address = choice.peer.parse().ok().filter(|_| choice.node.is_none())?;
        let (id, table) =
            self.edge.plan().tables.iter().find(|(_, it)| it.name == choice.tenant)?;
        table
            .peers
            .iter()
            .any(|it| it.address == address)
            .then_some(Neighbour { link: LinkId(id.0), address })
    }

    /// Returns whether this node runs the chosen session, and ends it if it `clears`.
    pub(crate) fn find(&mut self, choice: &SessionChoice, clears: bool) -> bool {
        let peer = self.peer_of(choice).filter(|_| self.edge.is_speaker());
        peer.is_some_and(|it| !clears || self.edge.clear(now(), TableId(it.link.0), it.address))
    }

    /// Takes packets that another node has received.
    pub(crate) fn on_packets(&mut self, packets: &[SessionPacket]) {
        packets.iter().for_each(|it| self.edge.on_packet(now(), it.table, &it.bytes));
    }

    /// Sends packets for the speaker. TCP and BFD repeat those that find no room.
    pub(crate) fn send_for_speaker(&self, packets: &[SessionPacket]) {
        for SessionPacket { table, bytes } in packets {
            self.lanes.send(|packet| {
                packet.extend(bytes);
                Some(*table)
            });
        }
        self.first_pipe.iter().for_each(|bell| bell.ring());
    }

    /// Returns the time until the next turn, or `None` when the thread must end.
    fn turn(&mut self, inbox: &Receiver<Order>) -> Option<Duration> {
        let mut work = || self.take_orders(inbox).map(|()| self.round());
        // The simulator must see each fault.
        let done = if world::is_simulated() { Some(work()) } else { guarded(work) };
        done.unwrap_or_else(|| {
            self.wiring.notices.give_up();
            None
        })
    }

    /// Returns `None` when the node has ended.
    fn take_orders(&mut self, inbox: &Receiver<Order>) -> Option<()> {
        for _ in 0..AT_ONCE {
            match inbox.try_recv() {
                Ok(order) => order(self),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return None,
            }
        }
        Some(())
    }

    /// Does a bounded piece of work. Returns the time until the next one.
    fn round(&mut self) -> Duration {
        let now = now();
        let is_leader = self.follow_ownership(now);
        let has_packets = self.receive(now);
        self.apply_entry(now);
        self.edge.poll(now);
        self.follow_settings(now);
        if AnyMutant::AcknowledgesBeforeCommit.is_present() {
            self.edge.release_early();
        }
        let has_lease = self.send();
        let has_news = self.announce() | self.log_events();
        if has_news || now >= self.look_at {
            self.look(now);
        }
        let due = self.edge.next_deadline().map_or(self.look_at, |due| due.min(self.look_at));
        match due.since(now) {
            _ if has_packets || self.has_entries() => Duration::ZERO,
            sleep if is_leader && !has_lease => sleep.min(LEASE_POLL),
            sleep => sleep,
        }
    }

    /// Lets the edge speak while this node owns the system shard. Returns whether it leads that.
    fn follow_ownership(&mut self, now: Instant) -> bool {
        let status = self.wiring.store.upgrade().and_then(|store| store.status(ShardId::SYSTEM));
        let lease_until = status.filter(|it| it.role == Role::Leader).map(|it| it.lease_until);
        self.lease_until = lease_until.unwrap_or(Time(0));
        let has_had_lease =
            self.lease_until > Time(0) && now.0 < self.lease_until.plus_ms(LAPSE_MS).0;
        self.edge.set_speaking(now, has_had_lease && self.unreadable.is_none());
        lease_until.is_some()
    }

    /// Returns whether more packets may wait.
    fn receive(&mut self, now: Instant) -> bool {
        let Self { edge, lanes, wiring, counts, .. } = self;
        let mut pass_on = |table, packet: &[u8]| {
            let packet = edge.is_speaker().then(|| SessionPacket { table, bytes: packet.to_vec() });
            counts.packets_relayed +=
                u64::from(packet.is_some_and(|it| wiring.stranded.try_send(it).is_ok()));
        };
        while lanes.take_stranded(&mut pass_on) {}
        let mut receive = || {
            if edge.is_speaker() {
                return lanes.receive(|table, packet| edge.on_packet(now, table, packet));
            }
            // Without room they stay in the lanes, which are fair to all tables.
            wiring.relay.try_reserve().is_ok_and(|place| {
                lanes.receive(|table, packet| {
                    place.send(SessionPacket { table, bytes: packet.to_vec() });
                    counts.packets_relayed += 1;
                })
            })
        };
        (0..AT_ONCE).take_while(|_| receive()).count() == AT_ONCE
    }

    fn has_entries(&self) -> bool {
        self.unreadable.is_none() && !(self.waiting.is_empty() && self.wiring.entries.is_empty())
    }

    fn apply_entry(&mut self, now: Instant) {
        if self.edge.is_busy() || !self.has_entries() {
            return;
        }
        if self.waiting.is_empty()
            && let Ok(Entries { first, begins_anew, entries, .. }) = self.wiring.entries.try_recv()
        {
            if begins_anew {
                self.edge.begin_anew(first);
            }
            self.waiting = entries.into();
        }
        if let Some(Err(error)) = self.waiting.pop_front().map(|it| self.edge.apply(now, &it)) {
            tracing::error!("this node keeps its last routes, and cannot be the speaker: {error}");
            self.unreadable = Some(error);
        }
    }

    /// Reads the keys and publishes the tables, before the speaker follows a new plan.
    fn follow_settings(&mut self, now: Instant) {
        let revision = self.edge.revision().filter(|it| Some(*it) != self.revision);
        if revision.is_some() || now >= self.keys_at {
            let keys = self.keys.read(self.edge.plan());
            self.edge.set_keys(keys);
            self.keys_at = Instant(now.0 + KEYS_NS);
        }
        if revision.is_some() {
            self.revision = revision;
            self.wiring.notices.forwarding.send_replace(Some(Arc::new(self.edge.forwarding())));
            self.look_at = now;
        }
    }

    /// Passes packets to the first packet thread. Returns whether the lease allows that.
    fn send(&mut self) -> bool {
        let has_lease = boot_now() < self.lease_until;
        let mut has_sent = false;
        while has_lease && self.lanes.send(|packet| self.edge.poll_packet(packet)) {
            has_sent = true;
        }
        self.first_pipe.iter().filter(|_| has_sent).for_each(|bell| bell.ring());
        has_lease
    }

    /// Publishes the proposal and the role. Returns whether the role has changed.
    fn announce(&mut self) -> bool {
        let Notices { proposal, reign, .. } = &self.wiring.notices;
        if core::mem::replace(&mut self.proposal, self.edge.proposal_id()) != self.proposal {
            let next = self.edge.proposal();
            self.counts.bytes_proposed += next.as_ref().map_or(0, |it| it.bytes.len() as u64);
            proposal.send_replace(next.map(Arc::new));
        }
        let is_speaker = self.edge.is_speaker();
        if reign.borrow().is_some() == is_speaker {
            return false;
        }
        self.counts.takeovers += u64::from(is_speaker);
        reign.send_replace(is_speaker.then_some(self.counts.takeovers));
        self.edge.set_plan(None);
        match is_speaker {
            true => tracing::info!("this node has taken over the sessions of the edge"),
            false => tracing::info!("this node no longer has the sessions of the edge"),
        }
        true
    }

    /// Returns whether there were events.
    fn log_events(&mut self) -> bool {
        let mut has_any = false;
        while let Some(event) = self.edge.poll_event() {
            let table = self.edge.plan().tables.get(&TableId(event.peer.link.0));
            let tenant = table.map_or("(removed)", |table| &table.name);
            match event.is_fault {
                true => tracing::warn!(tenant, "{event}"),
                false => tracing::info!(tenant, "{event}"),
            }
            has_any = true;
        }
        has_any
    }

    fn look(&mut self, now: Instant) {
        self.look_at = Instant(now.0 + LOOK_NS);
        let shut =
            self.wiring.notices.shut.borrow().iter().filter_map(|it| self.peer_of(it)).collect();
        self.edge.set_shut(shut);
        self.edge.set_clock(now, wall_ms() / 1000);
        let unreadable = self.unreadable.map(|error| error.to_string());
        let packets_lost = self.lanes.lost();
        let packets_invalid = self.edge.packets_invalid();
        let log_bytes = self.wiring.log.borrow().bytes() as u64;
        self.wiring.notices.status.send_replace(Arc::new(EdgeStatus {
            is_speaker: self.edge.is_speaker(),
            is_whole: self.edge.is_whole(),
            is_stuck: self.unreadable.is_some(),
            position: self.edge.position() - u64::from(self.edge.is_busy()),
            log_bytes,
            sessions: self.edge.sessions(now),
            tables: self.edge.tables(),
            counts: EdgeCounts { packets_lost, packets_invalid, ..self.counts },
            problems: unreadable.into_iter().chain(self.keys.faults().cloned()).collect(),
        }));
    }
}

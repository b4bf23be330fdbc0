//! The thread of the BGP speaker. A table of a million routes must not delay packets or heartbeats,
//! so the speaker shares its thread with neither, and yields to both.

use super::offer::{Obstacle, Stock};
use super::served::{AllUnserved, Reachability};
use super::settings::SpeakerSettings;
use crate::pipe::driver::Announcer;
use crate::router::layout::{BfdStanding, Layout};
use crate::router::neighbours::Station;
use crate::router::peers::Exchange;
use core::net::Ipv4Addr;
use core::time::Duration;
use crossbeam::channel::{self, Receiver, Sender, TryRecvError};
use nearstate_placement::Side;
use nearstate_routing::fib::HOPS_MAX;
use nearstate_routing::{
    Fib, FibWriter, Instant, IpNet, LinkId, Neighbour, Offer, PeerReport, RouteQuery, Speaker,
};
use nearstate_store::Doorbell;
use nearstate_store::host::clock::boot_now;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{io, thread};
use tokio::sync::watch;

/// Interval at which the thread looks at the node's state, and publishes its own.
const LOOK_NS: u64 = 100_000_000;
/// Segments that the thread reads before it answers them and runs its timers.
const SEGMENTS_AT_ONCE: usize = 16;
const NICENESS: i32 = 5;

type Order = Box<dyn FnOnce(&mut SpeakerWorker) + Send>;

/// The state of BGP on this node, at most a tenth of a second old.
#[derive(Clone, Debug, Default)]
pub(crate) struct BgpStatus {
    pub(crate) asn: u32,
    /// `None` while the configuration has no peers.
    pub(crate) router_id: Option<Ipv4Addr>,
    /// Why the node announces nothing.
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) unserved: AllUnserved,
    /// The link of a peer is the number of its attachment.
    pub(crate) peers: Vec<PeerReport>,
    /// The number of learned routes.
    pub(crate) routes: u64,
    /// Segments that found no room in the speaker's queue.
    pub(crate) segments_lost: u64,
    pub(super) is_flushed: bool,
    pub(super) is_closed: bool,
}

/// The connections of the thread to the rest of the node.
pub(super) struct Wiring {
    pub(super) first_pipe: Arc<Doorbell>,
    pub(super) announcer: Announcer,
    pub(super) stock: watch::Receiver<Arc<Stock>>,
    /// The peers that an operator wants no session with.
    pub(super) shut: watch::Receiver<Vec<String>>,
    pub(super) layout: Arc<Layout>,
}

/// The handle of the thread. The thread ends with it.
pub(super) struct SpeakerThread {
    pub(super) exchange: Arc<Exchange>,
    pub(super) status: watch::Receiver<Arc<BgpStatus>>,
    orders: Sender<Order>,
}

impl SpeakerThread {
    /// Starts a speaker without peers.
    pub(super) fn start(wiring: Wiring, seed: u64) -> io::Result<Self> {
        let fib = FibWriter::new();
        let bell = Arc::new(Doorbell::new().map_err(io::Error::other)?);
        let exchange = Arc::new(Exchange::new(fib.reader(), bell));
        let (publisher, status) = watch::channel(Arc::default());
        let (orders, inbox) = channel::unbounded();
        let settings = SpeakerSettings::default();
        let worker = SpeakerWorker {
            table: fib.reader(),
            once_learned: BTreeMap::new(),
            speaker: Speaker::new(settings.speaker.clone(), fib, seed, now()),
            settings,
            wiring,
            exchange: exchange.clone(),
            publisher,
            bfd: BTreeMap::new(),

            is_leaving: false,
            look_at: Instant(0),
        };
        thread::Builder::new().name("bgp".to_owned()).spawn(move || worker.run(&inbox))?;
        Ok(Self { exchange, status, orders })
    }

    pub(super) fn order(&self, order: impl FnOnce(&mut SpeakerWorker) + Send + 'static) {
        // A thread that has panicked has logged it, and its asker gets no answer.
        let _ = self.orders.send(Box::new(order));
        self.exchange.lanes.bell.ring();
    }
}

fn now() -> Instant {
    Instant(boot_now().0)
}

/// What the speaker knows of a BFD session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SeenBfd {
    is_up: bool,
    failures: u64,
}

/// The speaker with all that its thread knows.
pub(crate) struct SpeakerWorker {
    pub(crate) speaker: Speaker,
    settings: SpeakerSettings,
    wiring: Wiring,
    exchange: Arc<Exchange>,
    publisher: watch::Sender<Arc<BgpStatus>>,
    bfd: BTreeMap<Station, SeenBfd>,
    table: Arc<Fib>,
    once_learned: BTreeMap<IpNet, Side>,
    is_leaving: bool,
    look_at: Instant,
}

impl SpeakerWorker {
    /// Returns whether a peer has another key than before.
    pub(super) fn reconfigure(&mut self, layout: Arc<Layout>, settings: SpeakerSettings) -> bool {
        let has_new_key = settings.speaker.peers.iter().any(|new| {
            let mut old = self.settings.speaker.peers.iter();
            old.any(|old| old.neighbour == new.neighbour && old.key != new.key)
        });
        self.speaker.reconfigure(now(), settings.speaker.clone());
        self.bfd.retain(|peer, _| layout.gateway(*peer).is_some());
        (self.wiring.layout, self.settings) = (layout, settings);
        self.look(now());
        has_new_key
    }

    /// Withdraws all routes for good. If it had announced any, returns how long packets may come.
    pub(super) fn leave(&mut self) -> Option<Duration> {
        let has_announced = self.speaker.peers(now()).iter().any(|it| !it.announced.is_empty());
        self.is_leaving = true;
        self.look(now());
        has_announced.then_some(self.settings.drain)
    }

    pub(super) fn shut_down(&mut self) {
        self.is_leaving = true;
        self.speaker.shut_down(now());
        self.look(now());
    }

    fn run(mut self, inbox: &Receiver<Order>) {
        // If this fails, the thread keeps its priority and still works.
        let _ = rustix::process::nice(NICENESS);
        let bell = self.exchange.lanes.bell.clone();
        loop {
            let seen = bell.count();
            match inbox.try_recv() {
                Ok(order) => order(&mut self),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return,
            }
            let sleep = self.round();
            if !sleep.is_zero() && inbox.is_empty() {
                bell.wait(seen, sleep);
            }
        }
    }

    /// Does a bounded piece of work. Returns the time until the next one.
    fn round(&mut self) -> Duration {
        let now = now();
        let Self { speaker, exchange, .. } = self;
        let mut receive =
            || exchange.lanes.receive(|it| speaker.on_packet(now, it.party.link, &it.packet));
        let received = (0..SEGMENTS_AT_ONCE).take_while(|_| receive()).count();
        self.follow_bfd(now);
        self.speaker.poll(now);
        let has_news = self.log_events() || self.wiring.stock.has_changed().unwrap_or(false);
        if has_news || now >= self.look_at || self.is_leaving {
            self.look(now);
        }
        let Self { speaker, exchange, wiring, .. } = self;
        let mut has_sent = false;
        while exchange.lanes.send(|packet| speaker.poll_packet(now, packet)) {
            has_sent = true;
        }
        if has_sent {
            wiring.first_pipe.ring();
        }
        // While the packet thread takes no segments, the speaker stays due. The thread then rings.
        let due = speaker.next_deadline().filter(|_| exchange.lanes.has_room());
        let next = due.map_or(self.look_at, |due| due.min(self.look_at));
        Duration::from_nanos(if received > 0 { 0 } else { next.0.saturating_sub(now.0) })
    }

    /// Tells the speaker of each failure, also of one that is already over.
    fn follow_bfd(&mut self, now: Instant) {
        for gateway in self.wiring.layout.gateways.iter().filter(|it| it.is_peer && it.has_bfd) {
            let peer = gateway.station;
            let failures = gateway.status.bfd_failures();
            let seen = self.bfd.entry(peer).or_insert(SeenBfd { is_up: false, failures });
            if seen.failures != failures {
                self.speaker.on_bfd(now, peer.into(), true);
                self.speaker.on_bfd(now, peer.into(), false);
                *seen = SeenBfd { is_up: false, failures };
            }
            if !seen.is_up && gateway.status.bfd() == BfdStanding::Up {
                self.speaker.on_bfd(now, peer.into(), true);
                seen.is_up = true;
            }
        }
    }

    /// Returns whether there were events.
    fn log_events(&mut self) -> bool {
        let mut has_any = false;
        while let Some(event) = self.speaker.poll_event() {
            let attachment = self.wiring.layout.name_of(Station::from(event.peer).attachment);
            if event.is_fault {
                tracing::warn!(%attachment, "{event}");
            } else {
                tracing::info!(%attachment, "{event}");
            }
            has_any = true;
        }
        has_any
    }

    /// Follows the links and the cluster, decides on the offer, and publishes the state.
    fn look(&mut self, now: Instant) {
        self.look_at = Instant(now.0 + LOOK_NS);
        let layout = &self.wiring.layout;
        for peer in self.settings.speaker.peers.iter().filter(|it| !it.neighbour.link.is_far()) {
            let attachment = layout.attachment(Station::from(peer.neighbour).attachment);
            let is_up = attachment.is_some_and(|it| !layout.board.link(it.link).is_down);
            self.speaker.on_link(now, peer.neighbour.link, is_up);
        }
        let shut = self.wiring.shut.borrow().iter().flat_map(|it| self.peers_named(it)).collect();
        self.speaker.set_shut(now, &shut);
        self.wiring.stock.mark_unchanged();
        let Decision { obstacle, offer, unserved, once_learned } = self.decide();
        self.once_learned = once_learned;
        let withheld = unserved.iter().map(|(peer, all)| (*peer, all.keys().copied().collect()));
        self.speaker.set_offer_without(offer, withheld.collect());
        log_unserved(&self.publisher.borrow().unserved, &unserved);
        let config = &self.settings.speaker;
        let status = BgpStatus {
            asn: config.asn,
            router_id: config.peers.first().map(|_| config.router_id),
            obstacle,
            unserved,
            peers: self.speaker.peers(now),
            routes: self.speaker.route_count(),
            segments_lost: self.exchange.lanes.lost(),
            is_flushed: self.speaker.is_flushed(),
            is_closed: self.speaker.is_closed(),
        };
        let before = self.publisher.send_replace(Arc::new(status));
        if !config.peers.is_empty() && (before.obstacle != obstacle || before.router_id.is_none()) {
            log_obstacle(obstacle, before.router_id.is_some() && before.obstacle.is_none());
        }
    }

    /// Decides what the node announces, and what it holds back from single peers.
    fn decide(&self) -> Decision {
        let Wiring { announcer, stock, layout, .. } = &self.wiring;
        // A held borrow would stop the thread that sends heartbeats, when it sets the next stock.
        let stock = &Arc::clone(&stock.borrow());
        let settings = &self.settings;
        let supply = &self.speaker.supply();
        let silent = &layout.board.silent_hops();
        let ways = Reachability {
            layout,
            stock,
            settings,
            supply,
            silent,
            learned: &|prefix| self.hops_within(prefix, true),
            learned_within: &|prefix| self.hops_within(prefix, false),
            table: &self.table,
            once_learned: &self.once_learned,
        };
        let wish = self.is_leaving.then_some(Obstacle::Leaving).or(layout
            .board
            .election
            .is_drained()
            .then_some(Obstacle::Drained));
        let own = wish.or(announcer.trouble().map(Obstacle::Cluster)).or_else(|| ways.obstacle());
        let obstacle = own.or(layout.board.is_outdone().then_some(Obstacle::Outdone));
        let services =
            if settings.withdraws_dead_services { &stock.live_services } else { &stock.services };
        let on_link = |(name, pools): &(String, Vec<_>)| {
            Some((LinkId(layout.named(name)?.id.0), pools.clone()))
        };
        let offer = Offer {
            can_forward: obstacle.is_none(),
            pools: stock.pools.clone(),
            pools_by_link: stock.pools_by_uplink.iter().filter_map(on_link).collect(),
            services: services.clone(),
        };
        Decision {
            obstacle,
            unserved: ways.unserved(&offer),
            offer,
            once_learned: ways.learned_by_now(),
        }
    }

    /// Returns the next hops of the learned routes within a prefix, or to exactly that one.
    fn hops_within(&self, prefix: IpNet, is_exact: bool) -> Vec<Station> {
        let mut query = RouteQuery::new(HOPS_MAX);
        query.within = Some(prefix);
        query.is_exact = is_exact;
        let taken = self.speaker.routes(&query).into_iter();
        taken.map(|it| Neighbour { link: LinkId(it.link), address: it.via }.into()).collect()
    }

    /// Returns the peers with an address, or on the attachment with a name.
    fn peers_named(&self, name: &str) -> Vec<Neighbour> {
        let is_it = |it: &Neighbour| {
            name.parse() == Ok(it.address)
                || self.wiring.layout.name_of(Station::from(*it).attachment) == name
        };
        self.settings.speaker.peers.iter().map(|it| it.neighbour).filter(is_it).collect()
    }

    /// Returns the number of these peers, and ends their sessions if it `clears`.
    pub(crate) fn find(&mut self, name: &str, clears: bool) -> usize {
        let peers = self.peers_named(name);
        peers.iter().filter(|_| clears).for_each(|peer| self.speaker.clear(now(), *peer));
        peers.len()
    }
}

struct Decision {
    obstacle: Option<Obstacle>,
    offer: Offer,
    unserved: AllUnserved,
    once_learned: BTreeMap<IpNet, Side>,
}

/// Logs one example for each new reason of each peer.
fn log_unserved(before: &AllUnserved, now: &AllUnserved) {
    for (peer, all) in now.iter().filter(|(peer, all)| before.get(peer) != Some(all)) {
        let mut told = BTreeSet::from_iter(before.get(peer).into_iter().flat_map(BTreeMap::values));
        for (prefix, why) in all.iter().filter(|(_, why)| told.insert(why)) {
            tracing::info!("BGP peer {}: {prefix} is not announced: {why}", peer.address);
        }
    }
}

fn log_obstacle(obstacle: Option<Obstacle>, has_announced: bool) {
    match obstacle {
        None => tracing::info!("this node can forward, and announces its routes by BGP"),
        Some(why) if has_announced && ![Obstacle::Leaving, Obstacle::Drained].contains(&why) => {
            tracing::warn!("this node withdraws its routes from BGP, because {why}");
        }
        Some(why) => tracing::info!("this node announces no routes by BGP, because {why}"),
    }
}

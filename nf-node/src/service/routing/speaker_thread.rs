//! The thread of the BGP speaker. A table of a million routes must not delay packets or heartbeats,
//! so the speaker shares its thread with neither, and yields to both.

use super::offer::{self, Obstacle, Stock};
use super::settings::SpeakerSettings;
use crate::pipe::driver::Announcer;
use crate::router::layout::{BfdStanding, Layout};
use crate::router::neighbours::Station;
use crate::router::peers::Exchange;
use core::net::Ipv4Addr;
use core::time::Duration;
use crossbeam::channel::{self, Receiver, Sender, TryRecvError};
use nearstate_routing::{FibWriter, Instant, LinkId, Offer, PeerReport, Speaker};
use nearstate_store::Doorbell;
use nearstate_store::host::clock::boot_now;
use std::collections::BTreeMap;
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
    pub(super) stock: watch::Receiver<Stock>,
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
            speaker: Speaker::new(settings.speaker.clone(), fib, seed, now()),
            settings,
            wiring,
            exchange: exchange.clone(),
            publisher,
            bfd: BTreeMap::new(),
            offer: Offer::default(),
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
    offer: Offer,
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
        let mut receive = || {
            exchange
                .lanes
                .receive(|it| speaker.on_packet(now, LinkId(it.party.attachment.0), &it.packet))
        };
        let received = (0..SEGMENTS_AT_ONCE).take_while(|_| receive()).count();
        self.follow_bfd(now);
        self.speaker.poll(now);
        let has_news = self.log_events() || self.wiring.stock.has_changed().unwrap_or(false);
        if has_news || now >= self.look_at || self.is_leaving {
            self.look(now);
        }
        let Self { speaker, exchange, wiring, .. } = self;
        let mut has_sent = false;
        while exchange.lanes.send(|packet| speaker.poll_packet(now, packet).map(Station::from)) {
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
        for peer in &self.settings.speaker.peers {
            let attachment = layout.attachment(Station::from(peer.neighbour).attachment);
            let is_up = attachment.is_some_and(|it| !layout.board.link(it.link).is_down);
            self.speaker.on_link(now, peer.neighbour.link, is_up);
        }
        let peers = self.speaker.peers(now);
        let obstacle = self.obstacle(&peers);
        self.make_offer(now, obstacle);
        let config = &self.settings.speaker;
        let status = BgpStatus {
            asn: config.asn,
            router_id: config.peers.first().map(|_| config.router_id),
            obstacle,
            peers,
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

    fn obstacle(&self, peers: &[PeerReport]) -> Option<Obstacle> {
        let has_routes = |peer: Station| {
            let is_it =
                |it: &&PeerReport| it.link == peer.attachment.0 && it.address == peer.address.ip();
            peers.iter().find(is_it).is_some_and(|it| it.state == "established" && it.accepted > 0)
        };
        let Wiring { announcer, stock, layout, .. } = &self.wiring;
        let on_links = || {
            offer::obstacle_on_links(
                layout,
                &stock.borrow().topology,
                &self.settings.needed,
                has_routes,
            )
        };
        let leaving = self.is_leaving.then_some(Obstacle::Leaving);
        let own = leaving.or_else(|| announcer.trouble().map(Obstacle::Cluster)).or_else(on_links);
        own.or(layout.board.is_outdone().then_some(Obstacle::Outdone))
    }

    fn make_offer(&mut self, now: Instant, obstacle: Option<Obstacle>) {
        let stock = self.wiring.stock.borrow_and_update();
        let services = match self.settings.withdraws_dead_services {
            true => &stock.live_services,
            false => &stock.services,
        };
        let on_link = |(name, pools): &(String, Vec<_>)| {
            Some((LinkId(self.wiring.layout.named(name)?.id.0), pools.clone()))
        };
        let offer = Offer {
            can_forward: obstacle.is_none(),
            pools: stock.pools.clone(),
            pools_by_link: stock.pools_by_uplink.iter().filter_map(on_link).collect(),
            services: services.clone(),
        };
        if offer != self.offer {
            self.offer = offer;
            self.speaker.set_offer(now, self.offer.clone());
        }
    }
}

fn log_obstacle(obstacle: Option<Obstacle>, has_announced: bool) {
    match obstacle {
        None => tracing::info!("this node can forward, and announces its routes by BGP"),
        Some(why) if has_announced && why != Obstacle::Leaving => {
            tracing::warn!("this node withdraws its routes from BGP, because {why}");
        }
        Some(why) => tracing::info!("this node announces no routes by BGP, because {why}"),
    }
}

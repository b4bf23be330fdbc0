//! The routing beside the packet threads: new layouts for their routers, and the BGP speaker.
//!
//! The start and each reload take the same way, so a node starts its sessions only when its packet
//! threads run.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for threads and for routers")]

mod faults;
mod interfaces;
pub(crate) mod offer;
mod second_probes;
mod served;
mod settings;
mod speaker_thread;
mod unnumbered;

pub(crate) use faults::{FaultLog, misfits};
pub(crate) use interfaces::Opener;
pub(crate) use settings::{check_keys, read_key};
pub(crate) use speaker_thread::{BgpStatus, SpeakerWorker};

use crate::config::edge::DeadHops;
use crate::config::node::{NodeConfig, NodeConfigError};
use crate::config::router::RouterConfig;
use crate::frame::LinkNumber;
use crate::kernel_path::Off;
use crate::pipe::driver::Announcer;
use crate::pipe::driver::errands::{Edge, Errands};
use crate::port::link::LinkError;
use crate::router::edge::SessionLanes;
use crate::router::ended::{EndedConnection, PROVOKED_MAX};
use crate::router::layout::{Layout, LayoutParts};
use crate::router::peers::BfdEnds;
use core::sync::atomic::AtomicBool;
use core::time::Duration;
use futures::future::join_all;
use interfaces::LinkChanges;
use nearstate_routing::edge::Forwarding;
use nearstate_store::{Address, Doorbell};
use offer::Stock;
use second_probes::SecondProbes;
use settings::SpeakerSettings;
use speaker_thread::{SpeakerThread, Wiring};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use thiserror::Error;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use unnumbered::FoundRouters;

/// Longest wait for a packet thread or the speaker's thread. Both answer within a tenth of it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait until the peers have acknowledged the withdrawals of a node that leaves.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait until they have acknowledged the end of their sessions.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a node that leaves looks whether a backup has taken over.
const HANDOVER_POLLS: usize = 6;

/// Why a node cannot use the `[router]` of a configuration.
#[derive(Debug, Error)]
pub(crate) enum RoutingError {
    #[error(transparent)]
    Config(#[from] NodeConfigError),
    #[error(
        "a packet thread has stalled, and cannot take the new [router]: reload again, or \
         restart the node"
    )]
    Stalled,
    #[error("a thread for the routing does not start: {0}")]
    Thread(std::io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(
        "the interface `{name}` has fewer receive queues than the node's {pipes} packet threads: \
         `ethtool -L {name} combined {pipes}`, or restart the node"
    )]
    FewQueues { name: String, pipes: usize },
    #[error("the kernel path cannot use the interface `{name}`. {off}")]
    KernelPath { name: String, off: Off },
}

/// Returns the layout of a node's router.
pub(crate) fn layout_of(config: &NodeConfig, router: &RouterConfig) -> Layout {
    Layout::new(parts(config, router))
}

fn parts<'a>(config: &'a NodeConfig, router: &'a RouterConfig) -> LayoutParts<'a> {
    let NodeConfig { cluster, name: node, .. } = config;
    let port = config.port_names();
    LayoutParts { config: router, cluster, node, port, before: None, exchange: None }
}

/// What no member reaches.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    pub(crate) attachments: BTreeSet<String>,
    pub(crate) hops: DeadHops,
}

/// What the layout in use follows from.
#[derive(Default)]
struct Applied {
    /// The configuration with its keys, if it has unnumbered peers.
    unnumbered: Option<(NodeConfig, settings::Keys)>,
    routers: FoundRouters,
}

/// The routing of a node with a router.
pub(crate) struct Routing {
    /// The layout in use.
    layout: watch::Sender<Arc<Layout>>,
    pipes: Vec<Arc<Errands>>,
    opener: Opener,
    announcer: Announcer,
    /// The bells of the packet threads, in the same order.
    bells: Vec<Arc<Doorbell>>,
    /// Starts with the first configuration that has BGP, and runs until the node ends.
    speaker: OnceLock<SpeakerThread>,
    stock: watch::Sender<Arc<Stock>>,
    shut: watch::Sender<Vec<String>>,
    /// Renewed once a second.
    pub(crate) outages: watch::Sender<Outages>,
    /// Whether the node keeps taking the shared Ethernet address over. Renewed once a second.
    pub(crate) is_flapping: AtomicBool,
    applied: tokio::sync::Mutex<Applied>,
    second_probes: SecondProbes,
    socket_lanes: OnceLock<Arc<SessionLanes>>,
    seed: u64,
}

impl Routing {
    /// `pipes` and `bells` lead to the packet threads, which all have this layout.
    pub(crate) fn new(
        layout: Arc<Layout>,
        pipes: Vec<Arc<Errands>>,
        bells: Vec<Arc<Doorbell>>,
        announcer: Announcer,
        opener: Opener,
        seed: u64,
    ) -> Self {
        let layout = watch::Sender::new(layout);
        let stock = watch::Sender::default();
        let (speaker, socket_lanes, shut, outages, applied) = Default::default();
        let second_probes = SecondProbes::new();
        Self {
            layout,
            pipes,
            opener,
            announcer,
            bells,
            speaker,
            stock,
            shut,
            outages,
            is_flapping: AtomicBool::new(false),
            applied,
            second_probes,
            socket_lanes,
            seed,
        }
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.layout.borrow().clone()
    }

    /// Returns a receiver that is notified of new layouts.
    pub(crate) fn follow_layout(&self) -> watch::Receiver<Arc<Layout>> {
        self.layout.subscribe()
    }

    /// Returns the state of BGP, if the node has or had a speaker.
    pub(crate) fn bgp(&self) -> Option<Arc<BgpStatus>> {
        self.speaker.get().map(|speaker| speaker.status.borrow().clone())
    }

    /// Whether the node can follow a configuration without a restart.
    pub(crate) fn can_apply(&self, config: &NodeConfig) -> bool {
        let before = self.layout();
        let port = before.port_names();
        config.router.as_ref().is_some_and(|router| {
            // The file may name the port's interfaces by their networks.
            let parts = LayoutParts { port, before: Some(&before), ..parts(config, router) };
            router.check_attachments(port).is_ok()
                && self.opener.can_change(&before, &Layout::new(parts))
        })
    }

    /// Returns the further interfaces that were removed from the host, and created again.
    pub(crate) async fn returned_links(&self) -> Vec<LinkNumber> {
        let layout = self.layout();
        let is_down = |number: &LinkNumber| layout.board.link(*number).is_down;
        let further = layout.link_numbers().filter(|number| number.side().is_none());
        let name = |number: &LinkNumber| layout.link(*number)?.name.as_deref();
        let exists = |number: &LinkNumber| name(number).is_some_and(|it| self.opener.can_find(it));
        let mut down: Vec<_> = further.filter(is_down).filter(exists).collect();
        if down.is_empty() {
            return down;
        }
        let question = move |edge: &mut Edge<'_>| {
            down.retain(|number| edge.port.is_link_gone(*number));
            down
        };
        self.ask_pipe(question).await.unwrap_or_default()
    }

    /// Gives all packet threads a layout with its interfaces. After an error nothing has changed.
    async fn adopt(&self, layout: &Arc<Layout>) -> Result<(), RoutingError> {
        let before = self.layout();
        let mut wanted = self.returned_links().await;
        wanted.retain(|number| layout.link(*number).is_some());
        let has_return = !wanted.is_empty();
        wanted.extend(layout.links_beyond(&before));
        let unwanted: Vec<_> = before.links_beyond(layout).collect();
        let opener = self.opener.clone();
        let new = layout.clone();
        let old = unwanted.clone();
        let opened = spawn_blocking(move || opener.open(&new, &wanted, &old)).await;
        let changes = opened.map_err(|error| RoutingError::Thread(error.into()))??;
        self.layout.send_replace(layout.clone());
        let adopt = |(pipe, changes): (_, LinkChanges)| {
            let layout = layout.clone();
            run_errand(pipe, move |edge| {
                edge.router.own.adopt(layout);
                if has_return {
                    edge.router.on_link_return();
                }
                changes.apply(edge.port)
            })
        };
        let unused = join_all(self.pipes.iter().map(Arc::as_ref).zip(changes).map(adopt)).await;
        let opener = self.opener.clone();
        let close = move || {
            opener.release(&unwanted);
            drop(unused);
        };
        // A thread that panicked has logged it.
        let _ = spawn_blocking(close).await;
        Ok(())
    }

    /// Lets routers and speaker follow a configuration. After an error nothing has changed.
    /// `external` are the chain's addresses. Returns whether a peer has another key than before.
    pub(crate) async fn apply(
        &self,
        config: &NodeConfig,
        external: &[Address],
    ) -> Result<bool, RoutingError> {
        let Some(router) = &config.router else { return Ok(false) };
        let keys = settings::read_keys(router)?;
        let mut applied = self.applied.lock().await;
        let has_new_key =
            self.install(config, &applied.routers.fill(router), keys.clone(), external).await?;
        applied.unnumbered =
            router.peers().iter().any(|it| it.is_unnumbered()).then(|| (config.clone(), keys));
        Ok(has_new_key)
    }

    /// Gives unnumbered peers the addresses of the routers that the packet threads have heard.
    pub(crate) async fn learn_unnumbered_peers(&self) {
        let Applied { unnumbered: Some((config, keys)), routers } = &mut *self.applied.lock().await
        else {
            return;
        };
        let Some((router, status)) = config.router.as_ref().zip(self.bgp()) else { return };
        let layout = self.layout();
        let heard = &layout.board.routers;
        let mut has_news = false;
        for station in (0..heard.len()).filter_map(|_| heard.pop()) {
            let is_in_session = |address| {
                status.peers.iter().any(|it| {
                    (it.link, it.address) == (station.attachment.0, address)
                        && it.state == "established"
                })
            };
            has_news |= routers.note(
                router,
                layout.name_of(station.attachment),
                station.address.ip(),
                is_in_session,
            );
        }
        if has_news
            && let Err(error) = self.install(config, &routers.fill(router), keys.clone(), &[]).await
        {
            tracing::warn!(%error, "the node cannot use the address of a BGP peer: reload it");
        }
    }

    async fn install(
        &self,
        config: &NodeConfig,
        router: &RouterConfig,
        keys: settings::Keys,
        external: &[Address],
    ) -> Result<bool, RoutingError> {
        if router.bgp.is_some() && self.speaker.get().is_none() {
            let wiring = Wiring {
                first_pipe: self.first_bell(),
                announcer: self.announcer.clone(),
                stock: self.stock.subscribe(),
                shut: self.shut.subscribe(),
                layout: self.layout(),
            };
            let started = SpeakerThread::start(wiring, self.seed).map_err(RoutingError::Thread)?;
            self.speaker.get_or_init(|| started);
        }
        let before = self.layout();
        let exchange = self.speaker.get().map(|speaker| &speaker.exchange);
        let parts = LayoutParts {
            before: Some(&before),
            port: before.port_names(),
            exchange,
            ..parts(config, router)
        };
        let layout = Arc::new(Layout::new(parts));
        layout.check_external(external).map_err(NodeConfigError::from)?;
        // The routers come first, because they must know each attachment that a route names.
        self.adopt(&layout).await?;
        let settings = SpeakerSettings::new(config, router, &layout, keys);
        Ok(self
            .ask_speaker(move |worker| worker.reconfigure(layout, settings))
            .await
            .unwrap_or(false))
    }

    /// Gives all packet threads the tables of the edge. Returns whether all have taken them.
    pub(crate) async fn set_edge(
        &self,
        forwarding: &Arc<Forwarding>,
        lanes: &Arc<SessionLanes>,
    ) -> bool {
        let forwarding = forwarding.clone();
        let lanes = lanes.clone();
        self.tell_all(move |edge| edge.router.set_edge(forwarding, lanes)).await
    }

    /// Checks that all packet threads run. A stalled one would miss a new layout, or get it late.
    pub(crate) async fn check_pipes(&self) -> Result<(), RoutingError> {
        self.tell_all(|_| {}).await.then_some(()).ok_or(RoutingError::Stalled)
    }

    /// Tells all packet threads of ended connections.
    pub(crate) async fn note_ended(&self, connections: &[EndedConnection]) {
        let connections = Arc::<[_]>::from(connections);
        self.tell_all(move |edge| edge.router.note_ended(edge.now, &connections)).await;
    }

    /// Makes the hosts of ended connections send segments, which then cause the resets. Returns
    /// whether a second probe follows.
    pub(crate) async fn provoke(&self, connections: Vec<EndedConnection>) -> bool {
        self.probe(&connections).await;
        self.second_probes.add(connections)
    }

    /// Repeats each probe once. Never ends.
    pub(crate) async fn repeat_probes(&self) {
        loop {
            self.probe(&self.second_probes.next().await).await;
        }
    }

    async fn probe(&self, connections: &[EndedConnection]) {
        for some in connections.chunks(PROVOKED_MAX).map(<[_]>::to_vec) {
            let send = move |edge: &mut Edge<'_>| edge.router.provoke(edge.now, &some, edge.pool);
            if self.tell_first(send).await.is_none() {
                return;
            }
        }
    }

    /// Runs an errand in each packet thread at once. Returns whether all have done it.
    async fn tell_all<T: Send + 'static>(
        &self,
        errand: impl FnOnce(&mut Edge<'_>) -> T + Clone + Send + 'static,
    ) -> bool {
        let told = join_all(self.pipes.iter().map(|pipe| {
            let errand = errand.clone();
            async move { pipe.has_room() && run_errand(pipe, errand).await.is_some() }
        }));
        let ring = async { self.bells.iter().for_each(|bell| bell.ring()) };
        // The errands must wait before the bells wake the threads.
        tokio::join!(biased; told, ring).0.into_iter().all(|it| it)
    }

    /// Does [`Self::ask_pipe`], and wakes the thread.
    async fn tell_first<T: Send + 'static>(
        &self,
        errand: impl FnOnce(&mut Edge<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        tokio::join!(biased; self.ask_pipe(errand), async { self.bells[0].ring() }).0
    }

    /// Returns the queues for the sockets of tenants. The first call allocates them.
    pub(crate) fn socket_lanes(&self) -> Option<&Arc<SessionLanes>> {
        if self.socket_lanes.get().is_none() {
            let bell = Doorbell::new().inspect_err(|error| {
                tracing::error!(%error, "this node cannot open connections for tenants");
            });
            let lanes = SessionLanes::new(Arc::new(bell.ok()?));
            self.socket_lanes.get_or_init(|| Arc::new(lanes));
        }
        self.socket_lanes.get()
    }

    pub(crate) fn first_bell(&self) -> Arc<Doorbell> {
        self.bells[0].clone()
    }

    /// Announces the shared addresses. Neighbours may remember another gateway for new ones.
    pub(crate) fn announce(&self) {
        self.announcer.announce();
    }

    /// Tells the peers of these sessions that their node has died. Returns how many it could tell.
    pub(crate) async fn report_dead(&self, sessions: Vec<BfdEnds>) -> usize {
        let tell = move |edge: &mut Edge<'_>| {
            sessions
                .iter()
                .filter(|it| edge.router.own.report_dead(edge.now, it, edge.pool))
                .count()
        };
        self.tell_first(tell).await.unwrap_or(0)
    }

    /// Names the peers that get no session, by address or attachment.
    pub(crate) fn set_shut(&self, peers: Vec<String>) {
        self.shut.send_replace(peers);
    }

    /// Returns the next hops that do not answer this node.
    pub(crate) fn silent_hops(&self) -> DeadHops {
        let mut all = DeadHops::new();
        for hop in self.layout().board.silent_hops() {
            all.entry(hop.tenant.0).or_default().insert(hop.station.address.ip());
        }
        all
    }

    /// Sets what the chain has to offer.
    pub(crate) fn set_stock(&self, stock: Stock) {
        self.stock.send_replace(Arc::new(stock));
        self.speaker.get().iter().for_each(|speaker| speaker.exchange.lanes.bell.ring());
    }

    /// Has the first packet thread answer a question. Returns `None` if the thread is stalled.
    pub(crate) async fn ask_pipe<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut Edge<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        run_errand(self.pipes.first().filter(|pipe| pipe.has_room())?, question).await
    }

    /// Has the speaker's thread answer a question. Returns `None` if there is none, or it is busy.
    pub(crate) async fn ask_speaker<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut SpeakerWorker) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.speaker.get()?.order(move |worker| drop(sender.send(question(worker))));
        timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }

    /// Resolves when switches and routers should have stopped sending packets to this node.
    pub(crate) async fn withdraw(&self) {
        tokio::join!(self.leave_election(), self.withdraw_routes());
    }

    async fn leave_election(&self) {
        let layout = self.layout();
        layout.board.election.leave();
        self.announcer.ring_all();
        // A packet thread wakes no task. The last pause lets the other VLANs follow.
        let mut was_followed = false;
        for _ in 0..HANDOVER_POLLS {
            let is_followed = layout.board.election.is_followed();
            if !core::mem::replace(&mut was_followed, is_followed) && !is_followed {
                return;
            }
            sleep(Duration::from_millis(2 * layout.poll_ms)).await;
        }
    }

    async fn withdraw_routes(&self) {
        let Some(drain) = self.ask_speaker(SpeakerWorker::leave).await.flatten() else { return };
        if !self.wait_for(WITHDRAWAL_TIMEOUT, |status| status.is_flushed).await {
            tracing::warn!("not all BGP peers have acknowledged that this node leaves");
        }
        sleep(drain).await;
    }

    /// Ends the sessions of BGP and BFD. The packet threads must still run.
    pub(crate) async fn close(&self) {
        if self.ask_speaker(SpeakerWorker::shut_down).await.is_some() {
            self.wait_for(CLOSE_TIMEOUT, |status| status.is_closed).await;
        }
        if self.layout().gateways.iter().any(|gateway| gateway.has_bfd) {
            self.ask_pipe(|edge| edge.router.own.end_sessions()).await;
        }
    }

    /// Returns whether the speaker has reached a state in time.
    async fn wait_for(&self, limit: Duration, is_reached: impl Fn(&BgpStatus) -> bool) -> bool {
        let Some(mut status) = self.speaker.get().map(|it| it.status.clone()) else { return true };
        let reached = async { status.wait_for(|status| is_reached(status)).await.is_ok() };
        timeout(limit, reached).await.unwrap_or(false)
    }
}

/// A stalled thread runs the errand when it goes on.
async fn run_errand<T: Send + 'static>(
    pipe: &Errands,
    errand: impl FnOnce(&mut Edge<'_>) -> T + Send + 'static,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    pipe.add(move |edge| drop(sender.send(errand(edge)))).then_some(())?;
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

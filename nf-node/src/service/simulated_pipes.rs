//! The packet half of a simulated node with a router. The simulator runs its drivers and its tasks.
//!
//! Settings and tenants reach the pipes and the shards by the tasks of a real node.
#![doc(hidden)]

use super::changes::cluster_level::tell_chains;
use super::join::identify::Identity;
use super::packet_parts::make_router;
use super::routing::{Opener, Routing};
use super::state::feed_state::FeedState;
use super::state::kernel::KernelView;
use super::state::node_state::PipeViews;
use super::store_half::StoreHalf;
use super::tenants::live_settings::{LiveSettings, first_stages};
use super::tenants::{self, InstalledPipe, Installer, LiveRoster, Meter};
use super::{NodeError, features};
use crate::chain::Chain;
use crate::config::node::NodeConfig;
use crate::config::tenant::Roster;
use crate::kernel_path::{OffReason, StandIn};
use crate::pipe::driver::{SteppedDriver, Wires};
use crate::pipe::siblings::Sibling;
use crate::pipe::{Pipe, PipeSettings, Stages as _};
use crate::port::Port;
use crate::router::Router;
use crate::state::cluster::ClusterAccess;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join};
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_store::Doorbell;
use std::sync::{Arc, Weak};

/// What the simulator provides for one pipe.
pub struct SimulatedPipe {
    /// The way to the state.
    pub access: ClusterAccess,
    /// The client number and the sizes.
    pub settings: PipeSettings,
    /// The source and the sink of its frames.
    pub port: Box<dyn Port>,
    /// The bell that the store rings.
    pub bell: Arc<Doorbell>,
}

/// What the simulator must run.
pub struct SimulatedPipes {
    /// One for each pipe.
    pub drivers: Vec<SteppedDriver>,
    /// The tasks that serve the pipes. They never end.
    pub tasks: Vec<BoxFuture<'static, ()>>,
}

#[doc(hidden)]
impl StoreHalf {
    /// Creates pipes with routers. `first` is the chain with which the cluster was formed.
    ///
    /// # Errors
    /// If the node cannot use the settings or its `[router]`.
    ///
    /// # Panics
    /// Without a pipe, or without `[router]`.
    pub fn simulate_pipes(
        self: &Arc<Self>,
        config: &NodeConfig,
        identity: &Identity,
        first: Arc<Chain>,
        pipes: Vec<SimulatedPipe>,
        kernel: Option<&StandIn>,
    ) -> Result<SimulatedPipes, NodeError> {
        let (stages, chain) = first_stages(self.state(), first, &config.chain, config.steer_seed)?;
        let seed = pipes[0].settings.seed;
        let router = make_router(config, Some(stages.chain()), &*pipes[0].port, seed)?;
        let mut router = router.expect("the configuration has [router]");
        router.set_chain_addresses(stages.router_addresses());
        router.set_topology(stages.topology());
        let copy = router.fresh();
        let bells: Vec<_> = pipes.iter().map(|pipe| pipe.bell.clone()).collect();
        let further: Vec<_> = pipes[1..].iter().map(|it| router.beside(it.settings.seed)).collect();
        let routers = core::iter::once(router).chain(further);
        let mut drivers = Vec::new();
        let mut ways = Vec::new();
        for ((parts, router), sibling) in pipes.into_iter().zip(routers).zip(Sibling::group(&bells))
        {
            let SimulatedPipe { access, settings, port, bell } = parts;
            let mut pipe = Pipe::new(stages.clone(), access, settings);
            if let Some(kernel) = kernel {
                pipe.use_stand_in(kernel, drivers.len() as u8);
            }
            let updates = pipe.updates();
            let wires = Wires { port, router: Some(router), forwarding: None };
            let driver = SteppedDriver::new(pipe, wires, sibling);
            ways.push(InstalledPipe { errands: driver.errands(), bell, updates });
            drivers.push(driver);
        }
        let off = KernelView::Off(OffReason::Port);
        let kernel = kernel.map_or(off, |kernel| KernelView::Started(kernel.attach_to(&copy)));
        self.state()
            .pipes
            .get_or_init(|| PipeViews { kernel, ..views(config, &drivers, copy, bells, seed) });
        let meter = Meter::new(self.state(), seed, identity.disk.clone());
        let installer = Installer::new(ways, None);
        let settings = LiveSettings::with_installer(installer.clone(), chain, identity);
        let tasks =
            self.tasks_of_pipes(settings, LiveRoster::default().with_installer(installer), meter);
        Ok(SimulatedPipes { drivers, tasks })
    }

    fn tasks_of_pipes(
        self: &Arc<Self>,
        mut settings: LiveSettings,
        mut roster: LiveRoster,
        meter: Meter,
    ) -> Vec<BoxFuture<'static, ()>> {
        let [first, second, third] = [(); 3].map(|()| self.clone());
        vec![
            async move { settings.follow(&first).await }.boxed(),
            async move { tenants::run(second.state(), &mut roster, &meter).await }.boxed(),
            async move {
                join(features::run(third.state()), tell_chains(third.state())).await;
            }
            .boxed(),
        ]
    }

    /// Returns the feeds that this node knows.
    #[doc(hidden)]
    pub fn feeds(&self) -> Option<Arc<Pages>> {
        self.state().feeds.known()
    }

    /// Changes them in the place of the feeding node. The change may be lost.
    #[doc(hidden)]
    pub async fn change_feeds(&self, change: &PageChange) {
        let _ = FeedState::change(&self.state().cluster, change).await;
    }

    /// Returns the newest tenants that this node knows.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        self.state().tenants.roster()
    }
}

fn views(
    config: &NodeConfig,
    drivers: &[SteppedDriver],
    router: Router,
    bells: Vec<Arc<Doorbell>>,
    seed: u64,
) -> PipeViews {
    let errands = drivers.iter().map(SteppedDriver::errands).collect();
    let opener = Opener::new(&config.port, &[], Weak::new());
    let layout = router.layout().clone();
    PipeViews {
        counters: drivers.iter().map(|driver| driver.counters().clone()).collect(),
        drops: drivers.iter().map(|driver| driver.drops().clone()).collect(),
        router: Some(router),
        routing: Some(Routing::new(layout, errands, bells, drivers[0].announcer(), opener, seed)),
        kernel: KernelView::Off(OffReason::Port),
        detours: None,
        detour_report: Default::default(),
        reads_replicas: config.remote.replica_reads,
    }
}

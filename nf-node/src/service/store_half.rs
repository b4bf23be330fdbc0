//! Runs the store half of a node: its replicas, the map that it follows, the loops that make its
//! groups match the map, and its answers to others.
//!
//! It handles no packets and no files, and uses the clocks and connections of the store, so
//! simulated nodes run the same code. The node has its id before.

use super::NodeError;
pub use super::answers::Answers;
use super::answers::dispatcher::Dispatcher;
use super::changes::{address_keeper, cluster_level};
use super::join::form;
use super::join::identify::Identity;
use super::members::moved_members::MovedMembers;
use super::members::outdated_files::{FileCheck, Witnesses};
use super::members::{leaderless_shards, leaving};
use super::state::control::Control;
use super::state::fetch;
use super::state::fetch::maps::MapFeed;
use super::state::node_state::NodeState;
pub use super::state::replicas::{replica_of_system, system_replica, system_setup};
pub use super::state::system_view::SystemView;
use super::tenants::live_settings;
pub use super::tenants::live_settings::LiveSettings;
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::node::{NodeConfig, Start};
use crate::pipe::SteeredChain;
use nearstate_placement::planning::service::{self, ServiceConfig};
use nearstate_placement::system::SystemCommand;
use nearstate_placement::system::settings::LEVEL;
use nearstate_placement::{Map, Member};
use nearstate_store::consensus::{Role, Timing};
use nearstate_store::disk::Durability;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world::Bound;
use nearstate_store::server::client::Wanted;
use nearstate_store::server::driver::{
    AppHandler, ShardSetup, StartError, Store, StoreConfig, StoreStart,
};
use nearstate_store::{NodeId, ShardId, SlotMap};
use std::sync::Arc;

/// How long a durable node may be silent before it is declared dead. It is expected to return.
const DURABLE_DEAD_AFTER_MS: u64 = 30_000;

/// The store half of a node.
pub struct StoreHalf {
    /// The store with its shards and connections.
    pub store: Arc<Store>,
    /// The shard of each slot, as far as the node knows.
    pub slots: SlotMap,
    pub(super) answers: Arc<Answers>,
    wanted: Wanted,
    service: ServiceConfig,
}

impl StoreHalf {
    /// Starts the replicas. From then on the node answers others, but has no addresses of peers.
    ///
    /// # Errors
    /// If a replica does not start.
    pub async fn start(
        start: impl Into<StoreStart>,
        listener: impl Bound + 'static,
        setups: Vec<ShardSetup>,
        (mut answers, slots): (Answers, SlotMap),
    ) -> Result<Self, StartError> {
        let start = start.into();
        let StoreConfig { cluster, lineage, key, durability, timing, .. } = start.config.clone();
        let mut service = ServiceConfig::default();
        let mut comes_back = false;
        // With longer election times, nodes may be silent for longer.
        let slower = (timing.election_max_ms / Timing::default().election_max_ms).max(1);
        service.thresholds.suspect_after_ms *= slower;
        service.thresholds.dead_after_ms *= slower;
        if let Durability::Disk(logs) = durability {
            service.thresholds.dead_after_ms = DURABLE_DEAD_AFTER_MS * slower;
            service.keeps_memory = true;
            answers.witnesses = Some(Witnesses::open(logs.directory)?);
            comes_back = logs.must_exist;
        }
        let answers = Arc::new(answers);
        let handler = Arc::new(Dispatcher(answers.clone()));
        let store = if comes_back {
            Store::start_on_probation(start, listener, setups, handler).await?
        } else {
            Store::start(start, listener, setups, handler).await?
        };
        answers.state.cluster.attach(&store);
        store.follow_slots(slots.clone());
        let wanted = Wanted { cluster, lineage, key };
        Ok(Self { store, slots, answers, wanted, service })
    }

    /// Returns the newest map that the node knows.
    #[must_use]
    pub fn view(&self) -> &SystemView {
        &self.state().cluster.view
    }

    pub(super) fn state(&self) -> &NodeState {
        &self.answers.state
    }

    /// Returns the silence after which a member is suspected.
    pub(super) const fn suspect_after_ms(&self) -> u64 {
        self.service.thresholds.suspect_after_ms
    }

    fn me(&self) -> NodeId {
        self.state().cluster.me
    }

    /// Tells the store the addresses of the other members in the map.
    pub fn meet_members(&self) {
        tell_peers(&self.store, &self.view().map(), self.me());
    }

    /// Forms a cluster with this node as its only member.
    ///
    /// # Errors
    /// If a group cannot be made, or the system shard refuses.
    pub async fn form(&self, shards: u16, shape: &SystemCommand) -> Result<(), NodeError> {
        self.begin_cluster(shards, LEVEL).await?;
        form::write_first_map(&self.store, shape).await
    }

    /// Creates the groups and the first settings. No node can join before the first map follows.
    async fn begin_cluster(&self, shards: u16, level: u32) -> Result<(), NodeError> {
        // A founder that was killed while it formed the cluster has no other node to ask.
        (0..=shards).for_each(|shard| self.store.end_probation(ShardId(shard)));
        form::begin_groups(&self.store, self.me(), shards).await?;
        if let Err(error) = cluster_level::raise_level(self.state(), level).await {
            tracing::warn!(
                "the cluster has no settings until `nearstate upgrade confirm` succeeds: {error}"
            );
        }
        Ok(())
    }

    /// Answers a message of a client or of another node.
    pub async fn answer(&self, request: Vec<u8>) -> Vec<u8> {
        Dispatcher(self.answers.clone()).handle(None, request).await
    }

    /// Hands over the node's shards and leaves the cluster while the node still runs, so that the
    /// others need not detect its silence.
    pub async fn leave(&self) {
        let handed_over = leaving::hand_over(&self.control()).await;
        leaving::report_departure(&self.store, self.view(), self.me(), handed_over).await;
    }

    pub(super) fn control(&self) -> Control {
        Control { me: self.me(), store: self.store.clone(), view: self.view().clone() }
    }

    /// Asks the others whether this node's files are the newest that it had. `starts` is the number
    /// of processes that have used them. Returns `false` if they are an older copy. The other nodes
    /// then own all shards without this one. If too few nodes answer in time, the check continues
    /// while the node [runs](Self::run).
    ///
    /// # Errors
    /// If the cluster has declared the node dead, or if the answer comes after the node has begun
    /// to take part.
    pub async fn has_newest_files(&self, starts: u32) -> Result<bool, NodeError> {
        let Some(witnesses) = &self.answers.witnesses else { return Ok(true) };
        witnesses.set_starts(starts).map_err(NodeError::Random)?;
        if starts <= 1 {
            return Ok(true);
        }
        let control = self.control();
        let Control { me, ref store, ref view } = control;
        let feed = MapFeed { me, wanted: self.wanted.clone(), store, view };
        tokio::select! {
            biased;
            files = witnesses.check_files(&control) => match files {
                FileCheck::Newest => Ok(true),
                FileCheck::Outdated => Ok(false),
                FileCheck::OutdatedMember => Err(NodeError::Outdated),
            },
            () = follow_map(view, store, &self.slots, me, |_| {}) => Err(NodeError::GivenUp),
            () = witnesses.decision_timeout() => Ok(true),
            () = feed.run() => Ok(true),
            () = self.find_moved_members() => Ok(true),
        }
    }

    /// Keeps a durable node and the other members in reach of each other. Never ends.
    async fn find_moved_members(&self) {
        let Answers { state, own, seeds, witnesses, .. } = &*self.answers;
        if witnesses.is_some() {
            MovedMembers { cluster: &state.cluster, wanted: &self.wanted, seeds, own }.run().await;
        }
        core::future::pending().await
    }

    /// Reports this node's files to others while it runs. Ends if one of them knows of newer ones.
    async fn report_files(&self, control: &Control) {
        let Some(witnesses) = &self.answers.witnesses else { return core::future::pending().await };
        if witnesses.check_files(control).await == FileCheck::Newest {
            let witness = witnesses.report_files(control).await;
            let witness = control.view.map().label(witness);
            tracing::error!(%witness, "another node knows that this one had acknowledged more");
        }
    }

    /// Reports this node's files to others for the last time.
    pub(super) async fn finish_reports(&self) {
        if let Some(witnesses) = &self.answers.witnesses {
            witnesses.finish(&self.control()).await;
        }
    }

    /// Runs the node as a member until the view is told to stop. Calls `keep` with each new map.
    ///
    /// # Errors
    /// If the cluster has declared the node dead, a replica has stopped, or the node's files are an
    /// older copy.
    pub async fn run(&self, keep: &mut (dyn FnMut(&Map) + Send)) -> Result<(), NodeError> {
        let control = self.control();
        let Control { me, ref store, ref view } = control;
        let feed = MapFeed { me, wanted: self.wanted.clone(), store, view };
        tokio::select! {
            () = follow_map(view, store, &self.slots, me, keep) => Err(NodeError::GivenUp),
            shard = follow_groups(view, store) => Err(NodeError::ReplicaStopped(shard)),
            _ = futures::future::join(feed.run(), self.find_moved_members()) => Ok(()),
            () = fetch::settings::run(me, store, view) => Ok(()),
            () = address_keeper::run(self.state()) => Ok(()),
            () = service::run(&control, self.service) => Ok(()),
            () = leaderless_shards::watch(store, view, me) => Ok(()),
            () = self.answers.copies.watch() => Ok(()),
            () = self.report_files(&control) => Err(NodeError::Outdated),
        }
    }
}

/// The steps of a start that need the running store.
impl Identity {
    /// Sets the node's files aside if they are an older copy, once the other nodes own all shards,
    /// and stops the store. Returns whether it did so. The node must then start again.
    ///
    /// # Errors
    /// If the files cannot be set aside, or the cluster has declared the node dead.
    pub async fn set_aside_old_files(&self, half: &StoreHalf) -> Result<bool, NodeError> {
        let Some(disk) = &self.disk else { return Ok(false) };
        if half.has_newest_files(self.life.starts).await? {
            return Ok(false);
        }
        half.store.shutdown().await;
        disk.set_aside_damaged().map(|_| true)
    }

    /// Forms the cluster if this node is its founder. A founder that was killed while it did so
    /// continues.
    ///
    /// # Errors
    /// If a group cannot be created, or the identity cannot be saved.
    pub async fn form_if_first(
        &mut self,
        config: &NodeConfig,
        half: &StoreHalf,
    ) -> Result<(), NodeError> {
        self.form_after(config, half, LEVEL, async {}).await
    }

    /// Does the same at this level, and runs `prepare` before other nodes can join.
    pub(super) async fn form_after(
        &mut self,
        config: &NodeConfig,
        half: &StoreHalf,
        level: u32,
        prepare: impl Future<Output = ()>,
    ) -> Result<(), NodeError> {
        let Start::Form { slots, shards, replicas, .. } = config.start else { return Ok(()) };
        if !self.life.forming {
            return Ok(());
        }
        let members = vec![self.member(config)];
        let lineage = self.life.lineage;
        self.mark_as_founder(config)?;
        let shape = SystemCommand::Form { members, slots, shards, replicas, lineage };
        half.begin_cluster(shards, level).await?;
        prepare.await;
        form::write_first_map(&half.store, &shape).await?;
        self.life.forming = false;
        self.save()
    }
}

impl LiveSettings {
    /// Gives the pipes each new version of the settings. Never ends.
    pub async fn follow(&mut self, half: &StoreHalf) {
        self.follow_in(half.state()).await;
    }
}

/// Returns the chain with which a pipe starts, and its configuration: that of the newest settings
/// that the node knows. `first` is the chain with which the cluster was formed.
///
/// # Errors
/// If this node cannot use the settings.
pub fn first_stages(
    (first, config): (Arc<Chain>, &ChainConfig),
    steer_seed: u32,
    half: &StoreHalf,
) -> Result<(SteeredChain, ChainConfig), NodeError> {
    live_settings::first_stages(half.state(), first, config, steer_seed)
}

pub(super) fn tell_peers(store: &Store, map: &Map, me: NodeId) {
    let is_peer = |member: &&Member| member.id != me && member.state.is_live();
    let peers: Vec<_> = map.members.iter().filter(is_peer).map(|m| (m.id, m.address)).collect();
    store.set_node_names(map.members.iter().map(|it| (it.id, it.name.clone())).collect());
    store.set_peers(&peers);
}

/// Updates the peers' addresses and the slot table with each new map and each member that is found.
/// Ends when the map has this node as gone: its id is invalid then, and it needs a new one (P6).
pub(super) async fn follow_map(
    view: &SystemView,
    store: &Arc<Store>,
    slots: &SlotMap,
    me: NodeId,
    mut keep: impl FnMut(&Map),
) {
    let mut maps = view.follow();
    let mut found = view.follow_found_addresses();
    loop {
        let map = maps.borrow_and_update().clone();
        if map.is_formed() {
            keep(&map);
            if !map.state_of(me).is_live() {
                return;
            }
            let located = found.borrow_and_update().apply_to(&map);
            tell_peers(store, &located, me);
            for placement in &map.shards {
                let shard = placement.shard;
                let is_wanted = placement.replicas.contains(&me);
                let votes = || store.status(shard).is_some_and(|it| it.voters.contains(&me));
                // The group may need this replica while it votes: see
                // `ClusterControl::leave_group`.
                if is_wanted || !votes() {
                    store.set_part(shard, is_wanted);
                }
            }
            slots.load(&map.slot_to_shard);
            view.notify_loops();
        }
        let changed = tokio::select! {
            biased;
            changed = maps.changed() => changed,
            changed = found.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Wakes the placement loops when a group has another leader, owner or members, so that a new owner
/// is reported at once and steerers follow it. Ends when a replica has stopped because of an error:
/// a node that seems alive but does not serve a shard would never be replaced.
pub(super) async fn follow_groups(view: &SystemView, store: &Store) -> ShardId {
    let shards = (0..).map(ShardId).map_while(|shard| store.watch(shard));
    let follow = shards.map(|mut statuses| async move {
        let mut seen = None;
        loop {
            let status = statuses.borrow_and_update().clone();
            if status.role == Role::Stopped {
                return status.shard;
            }
            let owns = status.owns(boot_now());
            let now = Some((status.leader, status.term, owns, status.voters, status.learners));
            if seen != now {
                seen = now;
                view.notify_loops();
            }
            if statuses.changed().await.is_err() {
                return status.shard;
            }
        }
    });
    let (stopped, _, _) = futures::future::select_all(follow.map(Box::pin)).await;
    stopped
}

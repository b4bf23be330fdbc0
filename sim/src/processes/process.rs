//! One process of a node on a simulated host, with its own store and its clients.

use crate::client::{CLUSTER, Client, Place, Replica, key_at};
use crate::dice::{Dice, mix};
use crate::evidence::follower_checks::Witness;
use crate::evidence::{KeyNumber, SHARDS, SLOTS, shard_of};
use crate::log::{self, Here, Member};
use crate::processes::checked_access::CheckedAccess;
use crate::processes::kernel_path::Interface;
use crate::processes::packet_half::PacketHalf;
use crate::processes::routed_half::{PipeParts, RoutedHalf};
use crate::processes::shared_settings::{CAPACITY, Common};
use crate::processes::simulation::HostState;
use crate::processes::startup::{ExitReason, Origin, ProcessState, Startup, local_shards};
use crate::replica::held;
use crate::traffic::packet_settings::PacketSettings;
use crate::traffic::test_flows::SentPacket;
use crate::traffic::wires::Tenant;
use crate::world::faults::HoldUps;
use crate::world::host::{BackgroundTask, Host};
use crate::world::network::Port;
use futures::future::BoxFuture;
use nearstate_nf_node::SteeredChain;
use nearstate_nf_node::config::port_tables::PortTables;
use nearstate_nf_node::kernel_path::StandIn;
use nearstate_nf_node::service::join::identify::Identity;
use nearstate_nf_node::service::join::identity_file::Life as NodeLife;
use nearstate_nf_node::service::store_half::{LiveSettings, StoreHalf, SystemView, first_stages};
use nearstate_nf_node::state::cluster::ClusterAccess;
use nearstate_placement::Map;
use nearstate_placement::messages::api::Request;
use nearstate_placement::messages::questions::Question;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::records::Records;
use nearstate_store::consensus::ShardStatus;
use nearstate_store::link::PipeLink;
use nearstate_store::link::owner_reads::OwnerReads;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::server::driver::Store;
use nearstate_store::{
    Doorbell, Entry, Key, LogIndex, NodeId, Outcome, ShardId, SlotId, SlotMap, TableScan, Time,
};
use std::cell::Cell;
use std::sync::Arc;

/// Most pipes of a node.
const PIPES_MAX: usize = 2;
/// Shortest gap between two runs of a process that counts as a pause. Only paused or held-up
/// processes stand still that long.
const STOOD_NS: u64 = 5_000_000;
/// Longest time until clients begin to read replicas. So first leases begin amid changes.
const FIRST_REPLICA_READ_NS: u64 = 1_000_000_000;

/// A client and the doorbell that wakes it.
struct ClientTask {
    client: Client,
    bell: Arc<Doorbell>,
    /// Count of the doorbell at the last check.
    seen: u32,
    /// Next time the client runs without a doorbell, by the host's clock.
    due: Time,
}

/// A simulated process; see the module documentation.
pub(crate) struct Process {
    /// Number of this process among all processes of the simulation.
    pub(crate) number: u64,
    /// Whether its program is release 0.1.0.
    pub(crate) is_old: bool,
    /// The newest map that the process knows.
    pub(crate) view: SystemView,
    state: ProcessState,
    slots: SlotMap,
    host: Host,
    replicas: Arc<[Replica]>,
    clients: Vec<ClientTask>,
    /// The packet pipe, once it runs.
    pub(crate) packet_halves: Vec<PacketHalf>,
    /// Takes the place of `packet_halves` in a node with a router.
    pub(crate) routed: Option<RoutedHalf>,
    kernel: Option<StandIn>,
    witness: Option<Witness>,
    common: Common,
    dice: Dice,
    /// Clock of the host when the process last ran.
    stood_since: Time,
    /// Number of leases that expired while the process was paused.
    pub(crate) straddled: u64,
    /// Whether the process was asked to shut down.
    pub(crate) is_leaving: Cell<bool>,
    /// Whether clients start no new operations.
    ends: bool,
    /// The shard of the final write.
    last_write: Option<ShardId>,
}

impl Process {
    /// Starts a process on a host; `number` is unique in the simulation.
    pub(crate) fn begin(
        number: u64,
        on: &HostState,
        origin: Origin,
        common: Common,
        mut dice: Dice,
    ) -> Self {
        let host = on.id;
        let hardware = &on.hardware;
        let process = Host::begin(host, hardware, dice.word(), common.network.clone());
        let view =
            log::as_member(NodeId(0), || process.inside(|| SystemView::new(Map::unformed())));
        let kernel = (common.has_kernel_path() && !hardware.is_old).then(|| {
            StandIn::new(SHARDS, CAPACITY, PIPES_MAX, mix(number)).expect("a flow map is small")
        });
        let witness = common.followers.as_ref().map(|it| it.witness(number, hardware.rate));
        let (setups, replicas) =
            common.replicas(number, hardware.is_old, &view, kernel.as_ref(), witness.as_ref());
        let slots = SlotMap::new((0..SLOTS as u16).map(|slot| shard_of(SlotId(slot)).0));
        let others = common.hosts.iter().filter(|other| **other != host);
        let startup = Startup {
            name: (format!("n{}", host.0), dice.word()),
            origin,
            seeds: others.map(|other| common.network.address_of(*other)).collect(),
            is_durable: common.is_durable,
            is_old: hardware.is_old,
            packets: common.packets.clone(),
            key: hardware.key.clone(),
            store: common.config(),
            port: Port { network: common.network.clone(), host },
            setups,
            replicas: replicas.clone(),
            view: view.clone(),
            slots: slots.clone(),
        };
        let state = ProcessState::default();
        let running = startup.run(state.clone());
        log::as_member(NodeId(0), || process.inside(|| drop(tokio::spawn(running))));
        let mut begun = Self {
            number,
            is_old: hardware.is_old,
            view,
            state,
            slots,
            host: process,
            replicas,
            clients: Vec::new(),
            packet_halves: Vec::new(),
            routed: None,
            kernel,
            witness,
            common,
            dice,
            stood_since: Time(0),
            straddled: 0,
            is_leaving: Cell::new(false),
            ends: false,
            last_write: None,
        };
        begun.hold_up(begun.common.hold_ups);
        begun
    }

    /// Returns the node's id; 0 until it has one.
    pub(crate) fn node(&self) -> NodeId {
        self.state.identity.get().map_or(NodeId(0), |identity| identity.life.node)
    }

    /// Returns the node's id and its cluster.
    pub(crate) fn member(&self) -> Member {
        let member = |identity: &Identity| {
            let NodeLife { node, lineage, .. } = identity.life;
            Member { cluster: log::cluster_of(lineage), node }
        };
        self.state.identity.get().map_or(NodeId(0).into(), member)
    }

    /// Runs a closure as this process with its store, if the store runs.
    pub(crate) fn with_store<T>(&self, work: impl FnOnce(Arc<Store>) -> T) -> Option<T> {
        let store = self.state.half.get()?.store.clone();
        Some(log::as_member(self.member(), || self.host.inside(|| work(store))))
    }

    /// Sends a request to this node and ignores the answer.
    pub(crate) fn ask(&self, request: &Request) {
        self.send(request.encode());
    }

    /// Sends a request in text form to this node and ignores the answer.
    pub(crate) fn question(&self, question: &Question) {
        self.send(question.encode());
    }

    /// Returns the records that this node knows, once it has started.
    pub(crate) fn records(&self) -> Option<Arc<Records>> {
        Some(self.state.half.get()?.view().records())
    }

    /// Whether ports of earlier forwards are reserved, although no member is silent.
    pub(crate) fn keeps_ports(&self) -> bool {
        let Some(view) = self.state.half.get().map(|half| half.view()) else { return false };
        let map = view.map();
        let live = map.members.iter().filter(|member| member.state.is_live()).count();
        let tables = PortTables::from_text(&view.settings().address_plan);
        live == map.alive().count() && tables.expect("the cluster has written it").kept().len() > 0
    }

    pub(crate) fn feeds(&self) -> Option<Arc<Pages>> {
        self.state.half.get()?.feeds()
    }

    /// Sends an encoded message to this node and ignores the answer.
    pub(crate) fn send(&self, request: Vec<u8>) {
        let Some(half) = self.state.half.get().cloned() else { return };
        let asking = async move { drop(half.answer(request).await) };
        log::as_member(self.member(), || self.host.inside(|| drop(tokio::spawn(asking))));
    }

    /// Runs an operator's task with the store half of this node, once that has started.
    pub(crate) fn run_task(&self, task: impl FnOnce(Arc<StoreHalf>) -> BoxFuture<'static, ()>) {
        let Some(running) = self.state.half.get().cloned().map(task) else { return };
        log::as_member(self.member(), || self.host.inside(|| drop(tokio::spawn(running))));
    }

    /// Returns the store half, once it has started.
    pub(crate) fn half(&self) -> Option<&StoreHalf> {
        self.state.half.get().map(|half| &**half)
    }

    /// Lets this node follow the tenants and the routing log.
    pub(crate) fn run_edge(&self) {
        let Some(half) = self.state.half.get().cloned() else { return };
        let running = async move { half.run_edge().await };
        log::as_member(self.member(), || self.host.inside(|| drop(tokio::spawn(running))));
    }

    /// Asks the process to shut down gracefully.
    pub(crate) fn leave(&self) {
        self.is_leaving.set(true);
        let ProcessState { half, exit_reason, .. } = self.state.clone();
        let leaving = async move {
            if let Some(half) = half.get() {
                half.leave().await;
            }
            let _ = exit_reason.set(ExitReason::Left);
        };
        log::as_member(self.member(), || self.host.inside(|| drop(tokio::spawn(leaving))));
    }

    /// Returns whether the process holds a lease at this moment of true time.
    pub(crate) fn serves(&self, now: Time) -> bool {
        self.host.shown_at(now) < self.last_lease_end()
    }

    /// Returns whether the process holds a replica lease at this moment of true time.
    pub(crate) fn is_holder(&self, shard: ShardId, now: Time) -> bool {
        self.host.shown_at(now) < self.replicas[usize::from(shard.0) - 1].reader.replica_lease_end()
    }

    /// Returns the end of the last lease, as an owner or as a follower.
    fn last_lease_end(&self) -> Time {
        let end = |it: &Replica| it.lease.until().max(it.reader.replica_lease_end());
        self.replicas.iter().map(end).fold(Time(0), Time::max)
    }

    /// Returns whether the node may vote in a shard's group. It may not while others check whether
    /// its files are an older copy.
    pub(crate) fn takes_part(&self, shard: ShardId) -> bool {
        self.state.half.get().is_some_and(|half| !half.store.is_on_probation(shard))
    }

    /// Returns the node's view of a shard's group.
    pub(crate) fn status(&self, shard: ShardId) -> Option<ShardStatus> {
        self.state.half.get()?.store.status(shard)
    }

    /// Creates a link for a client. Returns the client's number, the link and its doorbell.
    pub(crate) fn link(&self, number: u64) -> (u64, PipeLink, Arc<Doorbell>) {
        let bell = Arc::new(Doorbell::new().expect("there is memory for a bell"));
        // The number includes the process's, so a restarted node uses new client numbers.
        let number = self.node().0 << 16 | self.number << 3 | number;
        let link = self.with_store(|store| store.pipe_link(number, bell.clone()));
        (number, link.expect("clients start after the store"), bell)
    }

    fn add_client(&mut self, number: u64, only_reads: bool) {
        let (number, link, bell) = self.link(number);
        let place = Place {
            replicas: self.replicas.clone(),
            slots: self.slots.clone(),
            recorder: Arc::new(Here),
            origin: Time(0),
            habits: self.common.habits,
        };
        let client = Client::new(place, (number, self.dice.word()), link);
        let mut client = if only_reads { client.that_only_reads() } else { client };
        if let Some(witness) = self.witness.clone().filter(|_| !self.is_old) {
            let from = log::now().plus_ns(mix(self.number) % FIRST_REPLICA_READ_NS);
            client = client.that_reads_replicas_from(from, witness);
        }
        self.clients.push(ClientTask { client, bell, seen: 0, due: Time(0) });
    }

    /// Starts the clients or the packet pipe.
    pub(crate) fn load(&mut self) {
        if let Some(settings) = self.common.packets.clone() {
            return self.carry_packets(&settings);
        }
        for number in 1..=self.common.clients {
            self.add_client(number, number == self.common.clients);
        }
    }

    /// Starts one or two packet pipes with the newest settings that the node knows. The pipes then
    /// get each newer version.
    fn carry_packets(&mut self, settings: &PacketSettings) {
        self.use_card();
        let seed = self.dice.word();
        if settings.routed.is_some() {
            return self.route_packets(settings, seed);
        }
        let PacketSettings { first, config, steer_seed, alerts, .. } = settings;
        let (Some(half), Some(identity)) = (self.state.half.get(), self.state.identity.get())
        else {
            return;
        };
        let (stages, config) = if self.is_old {
            (SteeredChain::new(first.clone(), *steer_seed), config.clone())
        } else {
            let stages = first_stages((first.clone(), config), *steer_seed, half);
            stages.expect("all nodes can use the prepared documents")
        };
        // Release 0.1.0 has one pipe.
        let pipes = if self.is_old { 1 } else { 1 + (seed >> 32) % PIPES_MAX as u64 };
        let packet_halves: Vec<PacketHalf> = (0..pipes)
            .map(|pipe| {
                let client = if mutant::is(Mutant::SharesClient) { 0 } else { pipe };
                let (client, link, bell) = self.link(1 + client);
                let access = self.access(link, &bell, seed.is_multiple_of(2));
                let seed = seed.wrapping_add(pipe);
                let mut half =
                    PacketHalf::new(stages.clone(), access, client, seed, bell, alerts.clone());
                self.kernel.iter().for_each(|kernel| half.use_kernel(kernel, pipe as u8));
                half
            })
            .collect();
        if !self.is_old {
            let half = half.clone();
            let updates = packet_halves.iter().map(PacketHalf::updates).collect();
            let mut live = LiveSettings::new(updates, config, identity);
            let following = async move { live.follow(&half).await };
            log::as_member(self.member(), || self.host.inside(|| drop(tokio::spawn(following))));
        }
        self.packet_halves = packet_halves;
    }

    /// Starts one or two pipes with routers, and the tasks that give them settings and tenants.
    fn route_packets(&mut self, settings: &PacketSettings, seed: u64) {
        let parts = |pipe| {
            let (client, link, bell) = self.link(1 + pipe);
            let access = self.access(link, &bell, seed.is_multiple_of(2)).inner;
            PipeParts { access, client, bell }
        };
        let pipes = (0..=(seed >> 32) % PIPES_MAX as u64).map(parts).collect();
        let kernel = self.kernel.as_ref();
        let start =
            || self.host.inside(|| RoutedHalf::start(&self.state, settings, pipes, kernel, seed));
        let routed = log::as_member(self.member(), start);
        routed.hold_up(self.common.hold_ups);
        self.routed = Some(routed);
    }

    /// Queues a packet for a pipe. Equal choices select the same pipe.
    pub(crate) fn put(&mut self, choice: usize, sent: SentPacket) {
        let pipes = self.packet_halves.len();
        match &mut self.routed {
            Some(routed) => routed.put(choice, sent),
            None => self.packet_halves[choice % pipes].put(sent),
        }
    }

    /// Returns the version of the cluster's own settings in each pipe.
    pub(crate) fn settings_versions(&self) -> impl Iterator<Item = u64> {
        let routed = self.routed.iter().flat_map(|it| it.versions_of(Tenant::Default)).flatten();
        self.packet_halves.iter().map(PacketHalf::settings_version).chain(routed)
    }

    /// Returns the node's interface, once its pipes run.
    pub(crate) fn interface(&self) -> Option<Interface> {
        let version = self.settings_versions().min()?;
        Some(Interface {
            member: self.member(),
            process: self.number,
            version,
            tenant_version: self
                .routed
                .as_ref()
                .and_then(|it| it.versions_of(Tenant::Other).min()?),
            lease_end: self.last_lease_end(),
            owned_until: self.leases(),
            kernel: self.kernel.clone(),
            witness: self.witness.clone(),
        })
    }

    /// Returns a pipe's access to the state. `maps` tells whether it may map other nodes' tables.
    fn access(&self, link: PipeLink, bell: &Arc<Doorbell>, maps: bool) -> CheckedAccess {
        let reads = self.with_store(|store| {
            let cards = store.card_reads(bell.clone()).filter(|_| !self.is_old);
            (store.read_link(bell.clone()), cards)
        });
        let (reads, cards) = reads.expect("packets arrive after the store has started");
        let local = local_shards(&self.replicas);
        let remote = OwnerReads::new(CLUSTER, local.len(), reads, maps).with_cards(cards);
        let inner = ClusterAccess::new(self.slots.clone(), local, link, remote)
            .with_replica_reads(self.witness.is_some() && !self.is_old);
        let leases = self.replicas.iter().map(|replica| replica.lease.clone()).collect();
        CheckedAccess { inner, leases, witness: self.witness.clone() }
    }

    /// Gives the node a network card, if the hosts have some. Release 0.1.0 uses none.
    fn use_card(&mut self) {
        let Some(network) = self.common.cards.as_ref().filter(|_| !self.is_old) else { return };
        let card = Arc::new(network.add_host(self.dice.word()));
        let tables = (1..).map(ShardId).zip(self.replicas.iter());
        let tables = tables.map(|(shard, replica)| (shard, replica.reader.clone())).collect();
        self.with_store(|store| store.use_cards(card, tables));
    }

    /// Runs the process until it has nothing left to do. Returns the time until which it was busy.
    pub(crate) fn run(&mut self, now: Time) -> Time {
        let member = self.member();
        let leases = self.leases();
        log::begin_turn(now);
        let busy = log::as_member(member, || {
            let mut busy = self.host.run(now);
            while self.turn() {
                busy = self.host.run(busy);
            }
            busy
        });
        self.witness.iter().for_each(|it| it.after_turn(self.member(), &self.replicas, busy));
        let since = self.stood_since;
        let until = self.host.shown();
        if until.since_ns(since) >= STOOD_NS {
            let ended = leases.into_iter().zip(self.leases());
            let ended = ended.filter(|(old, new)| *old > since && *old.max(new) <= until);
            self.straddled += ended.count() as u64;
        }
        self.stood_since = until;
        busy
    }

    /// Returns the entries in the slots that the node's replica of a flow shard holds.
    pub(crate) fn entries(&self, shard: ShardId) -> Vec<(Key, Entry)> {
        let reader = &self.replicas[usize::from(shard.0) - 1].reader;
        let scan = TableScan { from: 0, entries_max: usize::MAX, cells_max: u32::MAX, slot: None };
        let all = scan.run(reader).0.into_iter();
        all.filter(|it| reader.holds(it.entry.slot)).map(|it| (it.key, it.entry)).collect()
    }

    /// Returns the end of the lease of each shard.
    fn leases(&self) -> [Time; SHARDS as usize] {
        core::array::from_fn(|at| self.replicas[at].lease.until())
    }

    /// Runs clients and the pipe where events are pending. Returns whether there were any.
    fn turn(&mut self) -> bool {
        let shown = self.host.shown();
        let ends = self.ends;
        let mut any = false;
        for packet_half in &mut self.packet_halves {
            any |= self.host.inside(|| packet_half.turn());
        }
        if let Some(routed) = &mut self.routed {
            any |= self.host.inside(|| routed.turn(shown));
        }
        for ClientTask { client, bell, seen, due } in &mut self.clients {
            let count = bell.count();
            if count != *seen || *due <= shown {
                *seen = count;
                let next = self.host.inside(|| client.turn(ends));
                *due = next.unwrap_or(Time(u64::MAX));
                any = true;
            }
        }
        any
    }

    /// Takes the new background tasks of the process.
    pub(crate) fn take_background_tasks(&self) -> Vec<BackgroundTask> {
        self.host.take_background_tasks()
    }

    /// Polls a background task. Returns whether it is done.
    pub(crate) fn compute(&self, work: &mut BackgroundTask) -> bool {
        log::as_member(self.member(), || self.host.inside(|| work.go_on()))
    }

    /// Returns the slot of a client that waits for an answer, if any.
    pub(crate) fn awaits(&self) -> Option<SlotId> {
        self.clients.iter().find_map(|task| task.client.awaits()).map(KeyNumber::slot)
    }

    /// Lets clients complete their operations. Returns whether all have.
    pub(crate) fn rest(&mut self) -> bool {
        self.ends = true;
        self.clients.iter().all(|task| task.due == Time(u64::MAX))
    }

    /// Starts the final write to a shard, after all other clients have stopped.
    pub(crate) fn write_last(&mut self, shard: ShardId) {
        let number = self.common.clients + u64::from(shard.0);
        // The first keys are no longer in use.
        let is_there = |key: &KeyNumber| self.slots.shard_of(key.slot()) == shard;
        let Some(key) = (0..1000).map(key_at).find(is_there) else { return };
        self.add_client(number, false);
        self.last_write = Some(shard);
        let member = self.member();
        let host = &self.host;
        if let Some(task) = self.clients.last_mut() {
            log::as_member(member, || host.inside(|| task.client.say(key)));
        }
    }

    /// Returns the log index of the final write, once it is answered.
    pub(crate) fn last_write(&self, shard: ShardId) -> Option<Result<LogIndex, Option<Outcome>>> {
        let asked = self.last_write.filter(|asked| *asked == shard).and(self.clients.last())?;
        let (_, outcome) = asked.client.last_word()?;
        Some(match outcome {
            Some(Outcome::Committed(index)) => Ok(index),
            other => Err(other),
        })
    }

    /// Returns the node's identity, once it has one.
    pub(crate) fn identity(&self) -> Option<Identity> {
        let Identity { life, .. } = self.state.identity.get()?;
        Some(Identity::in_memory(life.clone(), Map::clone(&self.view.map())))
    }

    /// Returns why the process ended, if it has.
    pub(crate) fn exit_reason(&self) -> Option<ExitReason> {
        self.state.exit_reason.get().copied()
    }

    /// Returns whether the node is a member and its store runs.
    pub(crate) fn has_started(&self) -> bool {
        self.state.half.get().is_some()
    }

    /// Returns whether the process is under load.
    pub(crate) fn is_used(&self) -> bool {
        !self.packet_halves.is_empty() || self.routed.is_some() || !self.clients.is_empty()
    }

    /// Sets how the process is held up from now on.
    pub(crate) fn hold_up(&mut self, hold_ups: HoldUps) {
        self.host.hold_up(hold_ups, self.dice.word());
        if let Some(routed) = &self.routed {
            routed.hold_up(hold_ups);
        }
    }

    /// Records the table contents of a shard.
    pub(crate) fn dump(&self, shard: ShardId, applied: LogIndex) {
        let reader = &self.replicas[usize::from(shard.0) - 1].reader;
        let held = held((shard, applied), reader);
        let records = held.unwrap_or_else(|error| panic!("{}: {error}", self.node()));
        log::as_member(self.member(), || crate::evidence::Scribe::write(&Here, &records));
    }

    /// Ends the process at once, without a shutdown.
    ///
    /// # Panics
    /// Panics if a reference to the process's memory leaks: leaks would add up over many
    /// simulations.
    pub(crate) fn end(self) {
        let member = self.member();
        self.witness.iter().for_each(Witness::end);
        let Self { host, state, view, clients, packet_halves, routed, replicas, .. } = self;
        log::as_member(member, || {
            host.end(move || {
                drop((clients, packet_halves, routed));
                drop((state, view));
            });
        });
        for Replica { lease, .. } in &*replicas {
            assert_eq!(Arc::strong_count(lease), 1, "memory of {member} outlives its process");
        }
    }
}

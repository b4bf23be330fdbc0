//! The settings that all processes of a simulation share, and the replicas that follow from them.

use crate::client::{CLUSTER, Habits, Replica};
use crate::evidence::follower_checks::{FollowerChecks, Witness};
use crate::evidence::{Contents, Recorder, SHARDS};
use crate::log::Here;
use crate::processes::maps::Maps;
use crate::processes::old_release::check_as_old_release;
use crate::processes::settings_log::SettingsLog;
use crate::replica::{Memory, exported_replica};
use crate::traffic::packet_settings::PacketSettings;
use crate::world::faults::HoldUps;
use crate::world::network::{HostId, Network};
use nearstate_nf_node::kernel_path::StandIn;
use nearstate_nf_node::service::store_half::{SystemView, replica_of_system};
use nearstate_placement::Map;
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::settings::Settings;
use nearstate_store::consensus::{Compaction, Timing};
use nearstate_store::link::rdma::soft_network::SoftNetwork;
use nearstate_store::server::driver::{ShardSetup, StoreConfig};
use nearstate_store::{NodeId, ShardId};
use std::path::PathBuf;
use std::sync::Arc;

/// Table capacity. It covers every key ever used, up to three entries per flow and one for each
/// fragmented datagram.
pub(super) const CAPACITY: u32 = 1 << 13;
/// Entries between two snapshots: few enough that new replicas get a snapshot instead of the log.
const SNAPSHOT_EVERY: u64 = 400;

/// Settings that all processes of a simulation share.
#[derive(Clone)]
pub(crate) struct Common {
    pub(crate) network: Network,
    /// Connects the network cards of the hosts, if they have some.
    pub(crate) cards: Option<SoftNetwork>,
    /// Directory of the tables that other processes may map.
    pub(crate) regions: PathBuf,
    pub(crate) timing: Timing,
    pub(crate) habits: Habits,
    /// Number of clients in each process.
    pub(crate) clients: u64,
    /// Contents of the tables.
    pub(crate) contents: Contents,
    /// The settings for packets; `None` if clients are the workload.
    pub(crate) packets: Option<PacketSettings>,
    pub(crate) hold_ups: HoldUps,
    /// Whether nodes keep their logs on disk and use them after a restart.
    pub(crate) is_durable: bool,
    /// Hosts on which nodes may run.
    pub(crate) hosts: Vec<HostId>,
    pub(crate) maps: Maps,
    pub(crate) settings_log: SettingsLog,
    /// Longest delay of background tasks.
    pub(crate) background_delay_ns: u64,
    /// The checks of reads at followers; `None` if no node makes such reads.
    pub(crate) followers: Option<FollowerChecks>,
}

impl Common {
    /// Returns whether the nodes of the present release have the kernel path.
    pub(crate) fn has_kernel_path(&self) -> bool {
        self.packets.as_ref().is_some_and(|packets| packets.has_kernel_path)
    }

    /// Creates the replicas of one process.
    pub(super) fn replicas(
        &self,
        number: u64,
        is_old: bool,
        view: &SystemView,
        kernel: Option<&StandIn>,
        witness: Option<&Witness>,
    ) -> (Vec<ShardSetup>, Arc<[Replica]>) {
        let recorder: Recorder = Arc::new(Here);
        let maps = self.maps.clone();
        let publish = view.publisher();
        let publish_map = Arc::new(move |map: Arc<Map>| {
            maps.note(number, &map);
            publish(map);
        });
        let settings_log = self.settings_log.clone();
        let publish_settings = view.settings_publisher();
        let publish_settings = Arc::new(move |settings: Arc<Settings>| {
            settings_log.note(number, &settings);
            publish_settings(settings);
        });
        let machine = SystemMachine::new(publish_map).with_settings(publish_settings);
        let machine = machine.with_records(view.records_publisher()).with_pages(view.pages());
        let mut system = replica_of_system(machine.with_routing_log(view.routing_log()));
        if is_old {
            system.check = check_as_old_release;
        }
        let replicas = (1..=SHARDS).map(|shard| {
            let path = self.regions.join(format!("{number:05}-{shard}"));
            let memory = Memory { path, capacity: CAPACITY };
            let export = kernel.and_then(|kernel| kernel.export(ShardId(shard)));
            // Each process uses its own hash key for its tables.
            let place = (ShardId(shard), NodeId(number));
            let contents = &self.contents;
            let witness = witness.cloned();
            let replica = exported_replica(place, memory, contents, &recorder, export, witness);
            replica.expect("there is memory for a small table")
        });
        let (setups, replicas): (Vec<_>, Vec<_>) = replicas.unzip();
        (core::iter::once(system).chain(setups).collect(), replicas.into())
    }

    /// Returns the store settings that do not depend on the node's identity.
    pub(super) fn config(&self) -> StoreConfig {
        let compaction = Compaction::after(SNAPSHOT_EVERY);
        let timing = self.timing;
        StoreConfig { compaction, timing, ..StoreConfig::new(CLUSTER, NodeId(0), 0) }
    }
}

//! Defines the metrics that belong to no feature.

use crate::service::scrape::families;

families! {
    /// Packets that the node has received (in) and sent (out).
    Packets: Counter "nearstate_packets_total" ["direction"],
    /// Bytes that the node has received (in) and sent (out).
    Bytes: Counter "nearstate_bytes_total" ["direction"],
    /// Packets that the node has dropped, by reason.
    DroppedPackets: Counter "nearstate_dropped_packets_total" ["reason"],
    /// Counters of the chain's functions. `nearstate nf show` explains them.
    FunctionEvents: Counter "nearstate_function_events_total" ["function", "counter", "label"],
    /// Packets that functions have dropped for reasons of their own. Each also counts in
    /// `nearstate_dropped_packets_total`, under a fixed reason.
    FunctionDrops: Counter "nearstate_function_dropped_packets_total"
        ["function", "reason", "label"],
    /// Log lines of functions beyond the node's rate (line), and counts beyond the limit for one
    /// packet (count).
    FunctionOutputsLost: Counter "nearstate_function_outputs_lost_total" ["output"],
    /// Packets that each packet thread has received (in), sent (out), dropped, and lost at its
    /// port, if there are several.
    PipePackets: Counter "nearstate_pipe_packets_total" ["pipe", "outcome"],
    /// Share of the last 2 s in which the packet thread had work, from 0 to 1. Polling and sleeping
    /// do not count, nor do packets of the kernel path.
    PipeBusy: Gauge "nearstate_pipe_busy_ratio" ["pipe"],
    /// Reads of flow state, by the way they were answered. Local reads are those of an owner and
    /// those of a follower, which also count as the event `replica_reads`.
    StateReads: Counter "nearstate_state_reads_total" ["way"],
    /// Times that reads from another node began to go over TCP although this node uses RDMA, by
    /// reason.
    RdmaFallbacks: Counter "nearstate_rdma_fallbacks_total" ["reason"],
    /// Other events that the node counts, as in `nearstate status`. `shortcuts` are packets on the
    /// fast path, and `questions` are PCP requests.
    Events: Counter "nearstate_events_total" ["event"],
    /// Interfaces that are down, packet threads without a queue or a processor, the most packets
    /// ever parked, and other present states of the node.
    Conditions: Gauge "nearstate_conditions" ["condition"],
    /// Whether the gateway of a route does not answer ARP or neighbour discovery. The label `side`
    /// has the name of its attachment.
    NextHopSilent: Gauge "nearstate_next_hop_silent" ["side", "address"],
    /// Whether the kernel path is off for this reason. All values are 0 while it is on.
    KernelPathOff: Gauge "nearstate_kernel_path_off" ["reason"],
    /// Time from a packet's request for a change of state to its outcome.
    CommitDuration: Histogram "nearstate_commit_duration_seconds" [],
    /// Whether this node owns the shard.
    ShardOwned: Gauge "nearstate_shard_owned" ["shard"],
    /// Whether this node owns the shard, or hears its leader and a majority of its voters.
    ShardHasLeader: Gauge "nearstate_shard_has_leader" ["shard"],
    /// Voting replicas of the shard that this node hears, with its own.
    ShardVoters: Gauge "nearstate_shard_voters" ["shard"],
    /// Voting replicas of the shard, also the silent ones.
    ShardVotersConfigured: Gauge "nearstate_shard_voters_configured" ["shard"],
    /// Entries in the shard's table.
    ShardEntries: Gauge "nearstate_shard_entries" ["shard"],
    /// Largest number of entries in the shard's table.
    ShardCapacity: Gauge "nearstate_shard_capacity_entries" ["shard"],
    /// Bytes of the shard's large values, such as TCP streams, as its quotas count them.
    ShardLargeBytes: Gauge "nearstate_shard_large_value_bytes" ["shard"],
    /// Log entries that a replica of a shard led by this node has not confirmed. Absent until the
    /// replica has answered this leader.
    ReplicaLag: Gauge "nearstate_replica_lag_entries" ["shard", "node"],
    /// Whether this node reads its replica of the shard under a replica lease.
    ReplicaLeaseHeld: Gauge "nearstate_replica_lease_held" ["shard"],
    /// Whether the owner refuses this node a replica lease: the node has delayed writes, or the
    /// owner's release is older.
    ReplicaLeaseRefused: Gauge "nearstate_replica_lease_refused" ["shard"],
    /// Followers that hold a replica lease from this node.
    ReplicaLeaseHolders: Gauge "nearstate_replica_lease_holders" ["shard"],
    /// Changes at this owner that waited for a holder for an eighth of a lease or more.
    ReplicaLeaseLongWaits: Counter "nearstate_replica_lease_long_waits_total" ["shard"],
    /// Times that this owner has refused a follower for such waits.
    ReplicaLeaseRefusals: Counter "nearstate_replica_lease_refusals_total" ["shard"],
    /// Times that this follower has paused its reads, because it had too many changes to apply.
    ReplicaBacklogPauses: Counter "nearstate_replica_backlog_pauses_total" ["shard"],
    /// Members of the cluster, by state: alive, suspected or leaving. A member that this node does
    /// not hear counts as suspected.
    Members: Gauge "nearstate_members" ["state"],
    /// Replicas that each shard should have.
    ReplicasWanted: Gauge "nearstate_replicas_wanted" [],
    /// Version of the cluster's map that this node knows.
    MapVersion: Gauge "nearstate_map_version" [],
    /// Level of the cluster, which rises when an upgrade is confirmed.
    Level: Gauge "nearstate_level" [],
    /// Version of the cluster's settings: the newest one that this node knows (newest), and the one
    /// that decides on its packets (used).
    SettingsVersion: Gauge "nearstate_settings_version" ["which"],
    /// Whether the node has failed to save the cluster's newest settings.
    SettingsUnsaved: Gauge "nearstate_settings_unsaved" [],
    /// Whether the node cannot use the cluster's newest settings.
    SettingsUnusable: Gauge "nearstate_settings_unusable" [],
    /// Whether the host forwards the node's packets itself, past the firewall.
    HostForwards: Gauge "nearstate_host_forwards" [],
    /// Whether another cluster with the same name runs.
    OtherCluster: Gauge "nearstate_other_cluster" [],
    /// Time since the process started.
    Uptime: Gauge "nearstate_uptime_seconds" [],
    /// Problems that `nearstate status` lists. The owner of the system shard reports them, as
    /// they were at the scrape before.
    Problems: Gauge "nearstate_problems" ["severity", "subject"],
    /// Packets of a tenant that have left this node, to the outside (out) or the inside (in).
    TenantPackets: Counter "nearstate_tenant_packets_total" ["tenant", "direction"],
    /// The bytes of their IP packets.
    TenantBytes: Counter "nearstate_tenant_bytes_total" ["tenant", "direction"],
    /// New flows of a tenant at this node.
    TenantFlows: Counter "nearstate_tenant_flows_total" ["tenant"],
    /// Dropped packets of a tenant. A reason gets its series with its first packet.
    TenantDrops: Counter "nearstate_tenant_dropped_packets_total" ["tenant", "reason"],
    /// Alerts of a tenant. The series begins with the first one.
    TenantAlerts: Counter "nearstate_tenant_alerts_total" ["tenant"],
    /// What a tenant has in the shards that this node owns: entries, ports or stream-bytes.
    TenantUsed: Gauge "nearstate_tenant_used" ["tenant", "resource"],
    /// The quota of a tenant in the whole cluster: entries, ports, stream-bytes, packets-per-s or
    /// new-flows-per-s. A resource without a limit has no series.
    TenantQuota: Gauge "nearstate_tenant_quota" ["tenant", "resource"],
    /// Whether this node cannot serve the newest version of a tenant, or not all of it.
    TenantUnserved: Gauge "nearstate_tenant_unserved" ["tenant"],
    /// Blocks of external ports in the shards that this node owns.
    PortBlocks: Gauge "nearstate_port_blocks" ["pool", "shard"],
    /// Blocks of external ports that hosts have, in the shards that this node owns.
    PortBlocksUsed: Gauge "nearstate_port_blocks_used" ["pool", "shard"],
    /// External ports in use, by protocol: tcp, udp or icmp.
    PortsUsed: Gauge "nearstate_ports_used" ["pool", "shard", "protocol"],
}

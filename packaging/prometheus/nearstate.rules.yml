# Alert rules for Prometheus. They expect that one job scrapes all nodes of a cluster.
groups:
  - name: nearstate
    rules:
      - alert: NearstateShardWithoutLeader
        expr: max by (shard) (nearstate_shard_has_leader) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader: its packets wait"
          description: "A majority of its replicas is missing. Start the missing nodes again; see docs/failures.md."
      - alert: NearstateOtherCluster
        expr: nearstate_other_cluster == 1
        labels: {severity: critical}
        annotations:
          summary: "Another cluster has the same name as that of {{ $labels.instance }}"
          description: "End all nodes of the smaller one, and start them again."
      - alert: NearstateReplicaMissing
        expr: max by (shard) (nearstate_shard_voters) < on () group_left () max(nearstate_replicas_wanted)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} has too few replicas: another loss may be one too many"
      - alert: NearstateReplicaLagging
        expr: nearstate_replica_lag_entries > 1000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} does not catch up with shard {{ $labels.shard }}"
      - alert: NearstateTableNearlyFull
        expr: max by (shard) (nearstate_shard_entries / (nearstate_shard_capacity_entries > 0)) > 0.85
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The table of shard {{ $labels.shard }} is nearly full: new flows will be refused"
      - alert: NearstatePortsNearlyUsed
        expr: sum by (pool) (nearstate_port_blocks_used) / sum by (pool) (nearstate_port_blocks) > 0.85
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} has few free port blocks: give the NAT more addresses"
      - alert: NearstateInterfaceDown
        expr: nearstate_conditions{condition="interfaces_down"} > 0
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: "An interface of {{ $labels.instance }} is down"

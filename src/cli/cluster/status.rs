//! `nearstate status`: shows the cluster map of one node, and the status of every member.

use super::slots::moves_json;
use super::status_table::{as_tables, screen_width};
use crate::cli::CommandResult;
use crate::node_request::{
    AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask, ask_each, presence_at,
};
use clap::Args;
use nearstate_placement::api::{
    MemberAge, Request, Response, ShardRole, ShardStatus, StatusReport,
};
use nearstate_placement::planner::PlanPolicy;
use nearstate_placement::presence::{Neighbour, Presence};
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::{Epoch, NodeId, ShardId};
use serde_json::json;
use std::net::SocketAddr;
use std::process::ExitCode;

/// Time for which a lost member without a replacement is shown.
pub(in crate::cli) const GONE_SHOWN_MS: u64 = 600_000;

/// The options of `nearstate status`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit code 0 if every current member answers and takes part, every shard has an \
    owner, and no other cluster uses the same name; otherwise 1. Replicas that are behind do not \
    change the exit code. A node that restarts under its name replaces its old entry. A node that \
    is gone is shown for 10 min: `left` shut down in order, `dead` was given up, `retired` was \
    given up and has been replaced in every shard.

Packets and commits are counted since the node started. `local reads` is the share of accesses to \
    flow state in the node's own memory. `log entries` is the log index that the owner has \
    applied; `table entries` are flow entries, and the entries for which the table has room."
)]
pub(in crate::cli) struct StatusArgs {
    /// Address of a running node; the command finds the others through it
    #[arg(long, value_name = NODE_ADDRESS)]
    node: NodeAddress,
    #[command(flatten)]
    cluster: ClusterName,
    /// Show all members that the cluster remembers, also replaced ones
    #[arg(long)]
    all: bool,
    /// Print JSON instead of tables, with all members that the cluster remembers
    #[arg(long)]
    json: bool,
}

/// A member, with its own status report.
pub(in crate::cli) struct MemberStatus {
    pub(in crate::cli) member: Member,
    /// Milliseconds since the member's state began, and whether a node saw the beginning.
    pub(in crate::cli) state_for: Option<(u64, bool)>,
    /// The member's report or error; `None` if the member is gone and was not asked.
    pub(in crate::cli) answer: Option<Result<StatusReport, String>>,
}

/// The status of a cluster.
pub(in crate::cli) struct ClusterStatus {
    pub(in crate::cli) map: Map,
    pub(in crate::cli) members: Vec<MemberStatus>,
    /// Another cluster with the same name, if the asked node has met one.
    pub(in crate::cli) other_cluster: Option<Presence>,
}

impl ClusterStatus {
    /// Reads the map of one node, and asks every member in it.
    pub(in crate::cli) fn ask(cluster: &ClusterName, node: &NodeAddress) -> Result<Self, AskError> {
        let request = Request::GetMap { newer_than: Epoch(0), wait_ms: 0 };
        match ask(cluster, node, &request)? {
            (address, Response::Map(map)) => {
                let other_cluster =
                    presence_at(cluster, address)?.filter(|node| node.rival.is_some());
                let live = map.members.iter().filter(|member| member.state.is_live());
                let live: Vec<SocketAddr> = live.map(|member| member.address).collect();
                let answers = ask_each(cluster, &live, &Request::Status);
                let reports = live.iter().zip(answers).map(|(at, answer)| report_of(*at, answer));
                Ok(Self { other_cluster, ..combine(map, reports.collect()) })
            }
            (address, other) => Err(AskError::unexpected(address, &other)),
        }
    }

    /// Whether a member answers.
    pub(in crate::cli) fn answers(&self, node: NodeId) -> bool {
        self.reports().any(|(id, _)| id == node)
    }

    /// Whether a member answers and takes part in its shards.
    fn takes_part(&self, node: NodeId) -> bool {
        self.reports().any(|(id, report)| id == node && !has_outdated_files(report))
    }

    /// The status of each replica of a shard, as its node reports it.
    pub(in crate::cli) fn replicas(
        &self,
        shard: ShardId,
    ) -> impl Iterator<Item = (NodeId, &ShardStatus)> {
        self.reports().filter_map(move |(id, report)| {
            let status = report.shards.iter().find(|status| status.shard == shard)?;
            Some((id, status))
        })
    }

    /// The owner of a shard, and the status that it reports.
    pub(in crate::cli) fn owned(&self, shard: ShardId) -> Option<(NodeId, &ShardStatus)> {
        self.reports().find_map(|(node, report)| {
            let mut shards = report.shards.iter();
            let status = shards.find(|s| s.shard == shard && s.role == ShardRole::Owner)?;
            Some((node, status))
        })
    }

    /// Shards without an answer from a majority of their voters.
    pub(in crate::cli) fn without_majority(&self) -> Vec<ShardId> {
        let is_lost = |shard: &ShardId| {
            let voters = self.voters(*shard);
            let answers = voters.iter().filter(|node| self.takes_part(**node)).count();
            self.owned(*shard).is_none() && answers * 2 <= voters.len()
        };
        self.map.shards.iter().map(|placement| placement.shard).filter(is_lost).collect()
    }

    /// Number of answering voters of a shard.
    pub(in crate::cli) fn live_voters(&self, shard: ShardId) -> usize {
        self.voters(shard).iter().filter(|id| self.takes_part(**id)).count()
    }

    /// Number of answering voters of the shard that has the fewest.
    pub(in crate::cli) fn replicas_present(&self) -> usize {
        let shards = self.map.shards.iter();
        shards.map(|placement| self.live_voters(placement.shard)).min().unwrap_or(0)
    }

    /// Shards with fewer answering voters than the wanted number of replicas.
    fn short_of_replicas(&self) -> Vec<ShardId> {
        let wanted = usize::from(self.map.replicas_wanted);
        let shards = self.map.shards.iter().map(|placement| placement.shard);
        shards.filter(|shard| self.live_voters(*shard) < wanted).collect()
    }

    /// Replicas that are too far behind to own their shard, with the number of missing entries if
    /// the owner knows it.
    pub(in crate::cli) fn behind(&self) -> Vec<(ShardId, NodeId, Option<u64>)> {
        let lag_max = PlanPolicy::default().owner_lag_max;
        let shards = self.map.shards.iter().filter_map(|placement| self.owned(placement.shard));
        let late = shards.flat_map(|(_, owned)| {
            let late = owned.lag.iter().filter(|(_, lag)| *lag > lag_max);
            late.map(|(node, lag)| (owned.shard, *node, entries_behind(*lag)))
        });
        late.collect()
    }

    /// Whether the exit code is 0: all current members take part, all shards have an owner, and no
    /// other cluster has the same name.
    fn is_healthy(&self) -> bool {
        let is_there =
            |seen: &MemberStatus| seen.answer.is_none() || self.takes_part(seen.member.id);
        self.members.iter().all(is_there)
            && self.other_cluster.is_none()
            && self.map.shards.iter().all(|placement| self.owned(placement.shard).is_some())
    }

    /// The voters of a shard, from the report with the latest term. Without a report, the replicas
    /// in the map.
    pub(in crate::cli) fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        let told = self.replicas(shard).map(|(_, status)| status);
        let told = told.filter(|status| !status.voters.is_empty());
        match told.max_by_key(|status| status.term) {
            Some(status) => status.voters.clone(),
            None => self.map.shard(shard).map(|s| s.replicas.clone()).unwrap_or_default(),
        }
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &StatusReport)> {
        let answered = self.members.iter();
        answered.filter_map(|seen| Some((seen.member.id, seen.answer.as_ref()?.as_ref().ok()?)))
    }
}

/// Runs the command.
pub(in crate::cli) fn run(args: &StatusArgs) -> CommandResult {
    let mut seen = ClusterStatus::ask(&args.cluster, &args.node)?;
    if !args.all && !args.json {
        seen.members.retain(|member| is_shown(&seen.map, member));
    }
    if args.json {
        println!("{:#}", as_json(&seen));
    } else {
        print!("{}", as_tables(&seen, screen_width()));
    }
    Ok(if seen.is_healthy() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn report_of(
    address: SocketAddr,
    answer: Result<Response, AskError>,
) -> Result<StatusReport, String> {
    match answer {
        Ok(Response::Status(report)) => Ok(*report),
        Ok(other) => Err(AskError::unexpected(address, &other).to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Combines the map with the reports of its live members, which are in the map's order.
fn combine(map: Map, reports: Vec<Result<StatusReport, String>>) -> ClusterStatus {
    let mut reports = reports.into_iter();
    let answer = |member: &Member| {
        member.state.is_live().then(|| reports.next().expect("each live member was asked"))
    };
    let answers: Vec<_> = map.members.iter().map(answer).collect();
    let ages: Vec<MemberAge> = answers
        .iter()
        .filter_map(|answer| answer.as_ref()?.as_ref().ok())
        .flat_map(|report| report.members.iter().copied())
        .collect();
    let members = map.members.iter().zip(answers).map(|(member, answer)| {
        let state_for = state_for(member, &ages);
        MemberStatus { member: member.clone(), state_for, answer }
    });
    let members = members.collect();
    ClusterStatus { map, members, other_cluster: None }
}

/// Whether a node waits because its files are an older copy of its state.
pub(in crate::cli) fn has_outdated_files(report: &StatusReport) -> bool {
    report.counters.iter().any(|(name, count)| name == "files_outdated" && *count > 0)
}

/// Number of entries that a replica is behind, if its leader knows.
fn entries_behind(lag: u64) -> Option<u64> {
    (lag < u64::MAX).then_some(lag)
}

/// The name of a member's state. `Departed` is shown as `left`.
pub(in crate::cli) const fn state_word(state: MemberState) -> &'static str {
    match state {
        MemberState::Departed => MemberState::Left.name(),
        other => other.name(),
    }
}

/// Time since a member's state began, from the node that has observed it the longest.
fn state_for(member: &Member, ages: &[MemberAge]) -> Option<(u64, bool)> {
    let of = |age: &&MemberAge| age.node == member.id && age.state == member.state;
    ages.iter().filter(of).map(|age| (age.for_ms, age.is_exact)).max()
}

/// Whether the default output shows a member: it is live, or the latest node of its name and
/// recently gone.
fn is_shown(map: &Map, seen: &MemberStatus) -> bool {
    let Member { id, name, state, .. } = &seen.member;
    let is_replaced = || map.members.iter().any(|other| other.name == *name && other.id > *id);
    let is_recent = || seen.state_for.is_none_or(|(for_ms, _)| for_ms < GONE_SHOWN_MS);
    state.is_live() || (!is_replaced() && is_recent())
}

fn as_json(seen: &ClusterStatus) -> serde_json::Value {
    let nodes: Vec<_> = seen.members.iter().map(member_json).collect();
    let numbers = |shards: Vec<ShardId>| shards.iter().map(|id| id.0).collect::<Vec<_>>();
    json!({
        "epoch": seen.map.epoch.0,
        "slots": seen.map.slots,
        "replicas_wanted": seen.map.replicas_wanted,
        "replicas_present": seen.replicas_present(),
        "moves": moves_json(&seen.map),
        "shards_without_majority": numbers(seen.without_majority()),
        "shards_short_of_replicas": numbers(seen.short_of_replicas()),
        "replicas_behind": seen.behind().iter().map(behind_json).collect::<Vec<_>>(),
        "nodes": nodes,
        "other_cluster": seen.other_cluster.as_ref().and_then(other_json),
    })
}

/// Another cluster with the same name, and whether that cluster serves instead of this one.
fn other_json(other_cluster: &Presence) -> Option<serde_json::Value> {
    let rival = other_cluster.rival.as_ref()?;
    let member = |it: &Neighbour| json!({ "name": it.name, "address": it.address.to_string() });
    Some(json!({
        "lineage": format!("{:016x}", rival.lineage),
        "members": rival.members.iter().map(member).collect::<Vec<_>>(),
        "serves": other_cluster.gives_way(),
    }))
}

fn behind_json((shard, node, entries): &(ShardId, NodeId, Option<u64>)) -> serde_json::Value {
    json!({ "shard": shard.0, "node": node.0, "entries": entries })
}

fn member_json(seen: &MemberStatus) -> serde_json::Value {
    let member = &seen.member;
    let mut node = json!({
        "id": member.id.0,
        "name": member.name,
        "state": state_word(member.state),
        "state_for_ms": seen.state_for.map(|(for_ms, _)| for_ms),
        "state_for_is_exact": seen.state_for.map(|(_, is_exact)| is_exact),
        "gone": !matches!(
            member.state,
            MemberState::Alive | MemberState::Suspected | MemberState::Leaving
        ),
        "address": member.address.to_string(),
        "ports": member.ports,
    });
    match &seen.answer {
        Some(Ok(report)) => {
            node["incarnation"] = report.incarnation.into();
            node["uptime_ms"] = report.uptime_ms.into();
            node["map_epoch"] = report.map_epoch.0.into();
            node["counters"] = report.counters.iter().cloned().collect();
            node["shards"] = report.shards.iter().map(shard_json).collect();
        }
        Some(Err(error)) => node["error"] = error.as_str().into(),
        None => {}
    }
    node
}

fn shard_json(seen: &ShardStatus) -> serde_json::Value {
    let lag = seen.lag.iter();
    let lag = lag.map(|(id, lag)| json!({ "node": id.0, "entries": entries_behind(*lag) }));
    json!({
        "shard": seen.shard.0,
        "role": seen.role.name(),
        "term": seen.term.0,
        "leader": seen.leader.map(|id| id.0),
        "applied": seen.applied.0,
        "lease_left_ms": seen.lease_left_ms,
        "entries": seen.entries,
        "capacity": seen.capacity,
        "voters": seen.voters.iter().map(|id| id.0).collect::<Vec<_>>(),
        "lag": lag.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::map::ShardPlacement;
    use nearstate_placement::presence::Rival;
    use nearstate_store::{LogIndex, Term};

    fn map(states: &[(&str, MemberState)]) -> Map {
        let member = |(at, (name, state)): (usize, &(&str, MemberState))| Member {
            id: NodeId(at as u64 + 1),
            name: (*name).to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 4001 + at as u16)),
            ports: Vec::new(),
            state: *state,
        };
        let shard = |number: u16| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![NodeId(1), NodeId(2)],
            preferred: NodeId(1),
            owner: None,
        };
        Map {
            epoch: Epoch(4),
            lineage: 1,
            slots: 4,
            replicas_wanted: 2,
            slot_to_shard: vec![1, 2, 1, 1],
            moves: vec![],
            shards: vec![shard(0), shard(1), shard(2)],
            members: states.iter().enumerate().map(member).collect(),
        }
    }

    fn report() -> StatusReport {
        let shard = ShardStatus {
            shard: ShardId(1),
            role: ShardRole::Owner,
            term: Term(7),
            leader: Some(NodeId(1)),
            applied: LogIndex(5_500),
            last_log: LogIndex(5_500),
            lease_left_ms: 100,
            entries: 9,
            capacity: 65_536,
            voters: vec![NodeId(1), NodeId(2)],
            changing: false,
            lag: Vec::new(),
        };
        let age = |node: u64, state, for_ms| MemberAge {
            node: NodeId(node),
            state,
            for_ms,
            is_exact: node != 4,
        };
        StatusReport {
            node: NodeId(1),
            name: "n1".into(),
            incarnation: 1,
            uptime_ms: 5,
            map_epoch: Epoch(4),
            shards: vec![shard],
            counters: vec![("packets_in".into(), 12_345), ("access:local".into(), 3)],
            members: vec![
                age(3, MemberState::Left, 12_000),
                age(4, MemberState::Dead, 130_000),
                age(5, MemberState::Retired, GONE_SHOWN_MS),
            ],
        }
    }

    fn example() -> ClusterStatus {
        use MemberState::{Alive, Dead, Left, Retired, Suspected};
        let map =
            map(&[("n1", Alive), ("n2", Suspected), ("n3", Left), ("n4", Dead), ("n5", Retired)]);
        combine(map, vec![Ok(report()), Err("gone away".into())])
    }

    fn shown() -> ClusterStatus {
        let mut seen = example();
        seen.members.retain(|member| is_shown(&seen.map, member));
        seen
    }

    #[test]
    fn only_the_latest_node_of_each_name_is_shown() {
        use MemberState::{Alive, Dead, Departed, Left, Retired};
        let states = [("n1", Alive), ("n2", Retired), ("n2", Dead), ("n2", Departed), ("n3", Left)];
        let mut seen = combine(map(&states), vec![Ok(report())]);
        assert_eq!(seen.members.len(), states.len(), "all are known");
        seen.members.retain(|member| is_shown(&seen.map, member));
        let ids: Vec<u64> = seen.members.iter().map(|seen| seen.member.id.0).collect();
        assert_eq!(ids, [1, 4, 5]);
        let text = as_tables(&seen, 100);
        let line = text.lines().find(|line| line.starts_with("n2 (id 4)")).unwrap();
        assert!(line.contains("  left"), "it left in order: {text}");
    }

    #[test]
    fn the_packets_of_several_threads_are_listed_and_slow_ones_named() {
        let mut told = report();
        let shown = |told: &StatusReport| {
            let text = as_tables(
                &combine(map(&[("n1", MemberState::Alive)]), vec![Ok(told.clone())]),
                200,
            );
            text.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert!(!shown(&told).contains("by thread"));
        for (thread, packets, lost) in [(0, 12_000, 0), (1, 345, 0), (2, 1, 7_000)] {
            let count = |name: &str, count| (format!("pipe:{thread}:{name}"), count);
            told.counters.extend([count("packets_in", packets), count("port_losses", lost)]);
        }
        told.counters.push(("pipe:0:seconds_saturated".into(), 12));
        let text = shown(&told);
        let words = "packets by thread: 12,000, 345, 1; thread 2 was too slow for 7,000; thread 0 \
                     was saturated for 12 s";
        assert!(text.contains(words), "{text}");
    }

    #[test]
    fn the_loss_of_a_majority_is_explained() {
        let states = ["n1", "n2", "n3"].map(|name| (name, MemberState::Alive));
        let answers = |answering: &[u16], role| {
            let mut map = map(&states);
            for shard in &mut map.shards {
                shard.replicas = [1, 2, 3].map(NodeId).to_vec();
            }
            let mut told = report();
            told.shards[0].role = role;
            told.shards[0].voters = [1, 2, 3].map(NodeId).to_vec();
            let answer = |node| {
                let answers = answering.contains(&node);
                if answers { Ok(told.clone()) } else { Err("no node answers".into()) }
            };
            let seen = combine(map, [1, 2, 3].map(answer).into());
            let text = as_tables(&seen, 100);
            (seen.without_majority().len(), text)
        };
        let (lost, text) = answers(&[1], ShardRole::Follower);
        assert_eq!(lost, 3);
        assert!(text.contains("No majority of shard-0, shard-1, shard-2 answers:"), "{text}");
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("member states are the last known"), "{text}");
        let silent = text.lines().find(|line| line.starts_with("n2 (id 2)")).unwrap();
        assert!(silent.contains("alive, silent"), "{text}");
        let (lost, text) = answers(&[1, 3], ShardRole::Follower);
        assert_eq!(lost, 0, "{text}");
        assert!(!text.contains("No majority"), "{text}");
    }

    #[test]
    fn the_tables_show_owners_silent_nodes_and_lost_nodes() {
        let text = as_tables(&shown(), 100);
        let cells = |start: &str| -> Vec<String> {
            let line = text.lines().find(|line| line.starts_with(start)).expect("a line");
            line.split("  ").map(str::trim).filter(|s| !s.is_empty()).map(str::to_owned).collect()
        };
        let first = ["n1 (id 1)", "alive", "127.0.0.1:4001", "12,345", "0", "0", "100.0 %"];
        assert_eq!(cells("n1 (id 1)"), first);
        assert_eq!(cells("n2 (id 2)"), ["n2 (id 2)", "suspected", "127.0.0.1:4002"]);
        assert!(text.contains("\n    gone away\n"), "{text}");
        assert_eq!(cells("n3 (id 3)"), ["n3 (id 3)", "left 12 s ago", "127.0.0.1:4003"]);
        assert_eq!(cells("n4 (id 4)")[1], "dead over 2 min ago");
        assert!(!text.contains("n5"), "it has been gone for too long: {text}");
        assert!(text.contains("until a node with the same name joins, or for 10 min"), "{text}");
        let voters = "n1 (id 1), n2 (id 2)";
        let shard = ["shard-1", "3", "n1 (id 1)", "7", voters, "5,500", "9 of 65,536"];
        assert_eq!(cells("shard-1"), shard);
        assert_eq!(cells("shard-2"), ["shard-2", "1", "none"]);
        assert!(text.contains(&format!("    replicas: {voters}\n")), "{text}");
        assert!(!text.contains("node-"), "nodes are named by name and id: {text}");
    }

    #[test]
    fn replicas_behind_and_nodes_with_outdated_files_are_named() {
        let mut map = map(&[("n1", MemberState::Alive), ("n2", MemberState::Alive)]);
        map.shards.truncate(2);
        let mut told = report();
        told.shards.push(ShardStatus { shard: ShardId(0), ..told.shards[0].clone() });
        let answer = |told: &StatusReport| {
            let first = StatusReport { counters: Vec::new(), ..told.clone() };
            combine(map.clone(), vec![Ok(first), Ok(told.clone())])
        };
        told.shards[0].lag = vec![(NodeId(2), 64)];
        let seen = answer(&told);
        assert!(seen.is_healthy() && as_json(&seen)["replicas_behind"] == json!([]));
        told.shards[0].lag = vec![(NodeId(2), 5_000)];
        told.shards[1].lag = vec![(NodeId(2), u64::MAX)];
        let seen = answer(&told);
        let behind = json!([
            { "shard": 0, "node": 2, "entries": null },
            { "shard": 1, "node": 2, "entries": 5_000 },
        ]);
        assert!(seen.is_healthy() && as_json(&seen)["replicas_behind"] == behind);
        let text = as_tables(&seen, 100);
        assert!(text.contains("n2 (id 2) in shard-1 by 5,000 entries"), "{text}");

        told.counters.push(("files_outdated".into(), 1));
        let seen = answer(&told);
        let text = as_tables(&seen, 100);
        assert!(!seen.is_healthy() && text.contains("are an older copy"), "{text}");
    }

    #[test]
    fn lines_fit_the_screen_and_a_share_of_zero_accesses_is_a_dash() {
        let mut seen = shown();
        for width in [60, 80, 100] {
            let text = as_tables(&seen, width);
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}: {text}");
        }
        let Some(Ok(report)) = &mut seen.members[0].answer else { panic!("it answered") };
        report.counters.clear();
        let text = as_tables(&seen, 100);
        let line = text.lines().find(|line| line.starts_with("n1 (id 1)")).unwrap();
        assert!(line.ends_with("  -"), "{text}");
    }

    #[test]
    fn the_json_has_every_member() {
        let json = as_json(&example());
        let nodes = json["nodes"].as_array().unwrap();
        assert_eq!(nodes.len(), 5);
        assert_eq!(json["shards_without_majority"], json!([0, 2]));
        assert_eq!(json["shards_short_of_replicas"], json!([0, 1, 2]), "n2 is silent");
        let mut seen = example();
        seen.map.replicas_wanted = 1;
        assert_eq!(seen.short_of_replicas(), []);
        assert!(!seen.is_healthy());
        assert_eq!(nodes[0]["counters"]["packets_in"], 12_345);
        assert_eq!(nodes[0]["shards"][0]["role"], "owner");
        assert_eq!(nodes[1]["error"], "gone away");
        assert_eq!(
            (&nodes[2]["state"], &nodes[2]["state_for_ms"]),
            (&"left".into(), &12_000.into())
        );
        assert_eq!((&nodes[0]["gone"], &nodes[3]["gone"]), (&false.into(), &true.into()));
    }

    #[test]
    fn another_cluster_with_the_same_name_is_reported_as_a_fault() {
        let member = |name: &str| Neighbour {
            name: name.to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 4001)),
        };
        let other = Presence {
            lineage: 9,
            members: vec![member("n2"), member("n3")],
            heard: 2,
            ..Presence::default()
        };
        let ours = Presence { lineage: 1, members: vec![member("n1")], heard: 1, ..other.clone() };
        for (one, two, words) in [(&ours, &other, "stopped"), (&other, &ours, "only this one")] {
            let other_cluster = Presence { rival: Some(Rival::of(two)), ..one.clone() };
            let seen = ClusterStatus { other_cluster: Some(other_cluster), ..example() };
            // The lines are wrapped at the width of the terminal.
            let text = as_tables(&seen, 100).replace('\n', " ");
            assert!(
                text.contains("Another cluster of this name") && text.contains(words),
                "{text}"
            );
            assert!(!seen.is_healthy());
            let json = as_json(&seen);
            assert_eq!(json["other_cluster"]["serves"], words == "stopped");
            assert_eq!(json["other_cluster"]["members"][0]["name"], two.members[0].name);
        }
        assert!(as_json(&example())["other_cluster"].is_null());
    }
}

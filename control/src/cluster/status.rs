//! The status of a cluster: the map of one node, and the report of every member.

use super::slots::PendingMove;
use crate::client::{ClusterClient, Reply, RequestError, To};
use crate::finding::Finding;
use crate::{numbers, schemas};
use futures::future::{join_all, join3};
use nearstate_placement::messages::api::{
    MemberAge, Request, Response, ShardRole, ShardStatus, StatusReport,
};
use nearstate_placement::messages::questions::{Neighbour, Presence, Question};
use nearstate_placement::planning::planner::PlanPolicy;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::{Map, Member, MemberState, ShardPlacement};
use nearstate_store::{NodeId, ShardId};
use serde::{Serialize, Serializer};
use std::net::{IpAddr, SocketAddr};
use utoipa::ToSchema;

/// The status of a cluster. Its serialized form also has the faults that the methods find.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The map of the node that was asked first.
    pub map: Map,
    /// All members that the map remembers.
    pub members: Vec<MemberStatus>,
    /// Another cluster with the same name, if the asked node has met one.
    pub other_cluster: Option<OtherCluster>,
    pub(crate) preferences: Preferences,
    pub(crate) shortages: Vec<Finding>,
}

/// A member, with its own report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member in the map.
    pub member: Member,
    /// The failure domain of the member's name, if it has one.
    pub domain: Option<String>,
    /// Whether the member's name is drained.
    pub is_drained: bool,
    /// How long the member has been in its state, from the node that has observed it the longest.
    pub age: Option<MemberAge>,
    /// The member's report, or why there is none. `None` if the member is gone and was not asked.
    pub answer: Option<Result<StatusReport, String>>,
}

/// A replica that is too far behind to own its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct LaggingReplica {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub shard: ShardId,
    /// The replica's node.
    #[serde(serialize_with = "numbers::node")]
    #[schema(value_type = u64)]
    pub node: NodeId,
    /// Number of missing log entries, if the owner knows it.
    pub entries: Option<u64>,
}

/// The gateway of a route that does not answer a node's ARP requests or neighbour solicitations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SilentNextHop {
    /// The name of the gateway's attachment, such as `inside` or `outside`.
    pub side: String,
    /// The gateway's address.
    #[schema(value_type = String)]
    pub address: IpAddr,
}

impl SilentNextHop {
    /// The silent next hops in the report of a node.
    #[must_use]
    pub fn all_in(report: &StatusReport) -> Vec<Self> {
        let read = |name: &str| {
            let (side, address) = name.strip_prefix("next_hop_silent:")?.split_once(':')?;
            Some(Self { side: side.to_owned(), address: address.parse().ok()? })
        };
        report.counters.iter().filter_map(|(name, _)| read(name)).collect()
    }
}

/// Returns `on`, or the name of the reason why a node has no kernel path. Nodes of earlier releases
/// tell neither.
#[must_use]
pub fn kernel_path_state(report: &StatusReport) -> Option<&str> {
    report.counters.iter().find_map(|(name, _)| match name.as_str() {
        "kernel_path" => Some("on"),
        name => name.strip_prefix("kernel_path_off:"),
    })
}

/// Another cluster with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct OtherCluster {
    /// The random number of the other cluster's formation.
    #[serde(serialize_with = "hexadecimal")]
    #[schema(value_type = String)]
    pub lineage: u64,
    /// Its members.
    #[schema(value_type = Vec<schemas::Neighbour>)]
    pub members: Vec<Neighbour>,
    /// Whether the other cluster serves instead of this one.
    pub serves: bool,
}

fn hexadecimal<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&format_args!("{number:016x}"))
}

impl OtherCluster {
    /// The other cluster that a member has met, if there is one.
    #[must_use]
    pub fn met_by(member: &Presence) -> Option<Self> {
        let rival = member.rival.as_ref()?;
        Some(Self {
            lineage: rival.lineage,
            members: rival.members.clone(),
            serves: member.gives_way(),
        })
    }
}

impl ClusterClient {
    /// Reads the map of one node, and asks all live members in it in parallel.
    ///
    /// # Errors
    /// If no node answers. Members that are silent are part of the status.
    pub async fn status(&self) -> Result<ClusterStatus, RequestError> {
        let map = self.map().await?;
        let live = map.members.iter().filter(|member| member.state.is_live());
        let members: Vec<To> = live.map(To::member).collect();
        let reports = join_all(members.into_iter().map(|member| self.status_of(member)));
        let (reports, other_cluster, preferences) =
            join3(reports, self.other_cluster(), self.preferences()).await;
        let reports = reports.into_iter().map(|report| report.map_err(|error| error.to_string()));
        Ok(ClusterStatus {
            other_cluster: other_cluster?,
            ..ClusterStatus::with_preferences(map, reports.collect(), preferences?)
        })
    }

    /// Does [`Self::status`]. A patient client asks again while all members answer, and a shard
    /// changes its owner or its voters.
    ///
    /// # Errors
    /// If no node answers.
    #[doc(hidden)]
    pub async fn settled_status(&self) -> Result<ClusterStatus, RequestError> {
        let is_settled = |status: &ClusterStatus| {
            let is_owned = |it: &ShardPlacement| status.owned(it.shard).is_some();
            status.members.iter().any(|it| matches!(it.answer, Some(Err(_))))
                || !status.without_majority().is_empty()
                || status.map.shards.iter().all(is_owned) && !status.has_risky_change()
        };
        self.until_settled(|| self.status(), is_settled).await
    }

    /// Returns the counters and replicas of the node at an address.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn node_status(&self, address: SocketAddr) -> Result<StatusReport, RequestError> {
        // The caller may not have the address from the last map.
        report_in(self.connect_named(&address.into()).await?.send(&Request::Status).await?)
    }

    /// Returns the counters and replicas of a node of the last map.
    pub(crate) async fn status_of(&self, node: To) -> Result<StatusReport, RequestError> {
        report_in(self.send(node, &Request::Status).await?)
    }

    /// Whether the node that answers knows that another cluster serves instead of its own.
    pub(crate) async fn is_stopped(&self) -> bool {
        matches!(self.other_cluster().await, Ok(Some(other)) if other.serves)
    }

    async fn other_cluster(&self) -> Result<Option<OtherCluster>, RequestError> {
        match self.send(To::Any, &Question::Presence { from: None }).await {
            // A release that does not know the question does not look for other clusters either.
            Err(RequestError::TooOld(_)) => Ok(None),
            reply => Ok(OtherCluster::met_by(&reply?.expected()?)),
        }
    }
}

fn report_in(reply: Reply<Response>) -> Result<StatusReport, RequestError> {
    match reply.answer {
        Response::Status(report) => Ok(*report),
        _ => Err(RequestError::Unexpected(reply.node)),
    }
}

impl MemberStatus {
    /// The member's report, if it answered.
    #[must_use]
    pub fn report(&self) -> Option<&StatusReport> {
        self.answer.as_ref()?.as_ref().ok()
    }

    /// The name of the member's state. `Departed` is called `left` too.
    #[must_use]
    pub const fn state_name(&self) -> &'static str {
        match self.member.state {
            MemberState::Departed => MemberState::Left.name(),
            other => other.name(),
        }
    }

    /// Whether the node waits because its files are an older copy of its state.
    #[must_use]
    pub fn has_outdated_files(&self) -> bool {
        let mut counters = self.report().into_iter().flat_map(|report| &report.counters);
        counters.any(|(name, count)| name == "files_outdated" && *count > 0)
    }

    /// Whether a packet thread of the node has stopped running.
    #[must_use]
    pub fn has_stalled_pipes(&self) -> bool {
        let mut counters = self.report().into_iter().flat_map(|report| &report.counters);
        counters.any(|(name, count)| name == "pipes_stalled" && *count > 0)
    }

    /// Whether the node has failed to save the cluster's newest settings.
    #[must_use]
    pub fn has_unsaved_settings(&self) -> bool {
        self.report().is_some_and(has_unsaved_settings)
    }
}

pub(super) fn has_unsaved_settings(report: &StatusReport) -> bool {
    report.counters.iter().any(|(name, count)| name == "settings_unsaved" && *count > 0)
}

impl ClusterStatus {
    /// Combines a map with the answers of its live members, which are in the map's order.
    #[must_use]
    pub fn new(map: Map, answers: Vec<Result<StatusReport, String>>) -> Self {
        Self::with_preferences(map, answers, Preferences::default())
    }

    fn with_preferences(
        map: Map,
        answers: Vec<Result<StatusReport, String>>,
        preferences: Preferences,
    ) -> Self {
        let ages: Vec<MemberAge> =
            answers.iter().flatten().flat_map(|report| report.members.clone()).collect();
        let mut answers = answers.into_iter();
        let status = |member: &Member| {
            let ages = ages.iter().filter(|age| age.node == member.id && age.state == member.state);
            MemberStatus {
                member: member.clone(),
                domain: preferences.domains.get(&member.name).cloned(),
                is_drained: preferences.drained.contains(&member.name),
                age: ages.max_by_key(|age| (age.for_ms, age.is_exact)).copied(),
                answer: if member.state.is_live() { answers.next() } else { None },
            }
        };
        let members = map.members.iter().map(status).collect();
        Self { map, members, other_cluster: None, preferences, shortages: Vec::new() }
    }

    /// The slot moves that are not finished, in their order.
    #[must_use]
    pub fn moves(&self) -> Vec<PendingMove> {
        PendingMove::all_in(&self.map)
    }

    /// Whether a member answers.
    #[must_use]
    pub fn answers(&self, node: NodeId) -> bool {
        self.reports().any(|(id, _)| id == node)
    }

    /// Whether a member answers and takes part in its shards.
    fn takes_part(&self, node: NodeId) -> bool {
        let takes_part = |it: &MemberStatus| it.report().is_some() && !it.has_outdated_files();
        self.members.iter().any(|status| status.member.id == node && takes_part(status))
    }

    /// The status of each replica of a shard, as its node reports it.
    pub fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ShardStatus)> {
        self.reports().filter_map(move |(id, report)| {
            let status = report.shards.iter().find(|status| status.shard == shard)?;
            Some((id, status))
        })
    }

    /// The owner of a shard, and the status that it reports.
    #[must_use]
    pub fn owned(&self, shard: ShardId) -> Option<(NodeId, &ShardStatus)> {
        self.reports().find_map(|(node, report)| {
            let mut shards = report.shards.iter();
            let status = shards.find(|s| s.shard == shard && s.role == ShardRole::Owner)?;
            Some((node, status))
        })
    }

    /// Shards without an answer from a majority of their voters.
    #[must_use]
    pub fn without_majority(&self) -> Vec<ShardId> {
        let is_lost = |shard: &ShardId| {
            let voters = self.voters(*shard);
            let answers = voters.iter().filter(|node| self.takes_part(**node)).count();
            self.owned(*shard).is_none() && answers * 2 <= voters.len()
        };
        self.map.shards.iter().map(|placement| placement.shard).filter(is_lost).collect()
    }

    /// Number of answering voters of a shard. Between two sets of voters, the least that one of the
    /// sets may have.
    #[must_use]
    pub fn live_voters(&self, shard: ShardId) -> usize {
        let live = self.voters(shard).iter().filter(|id| self.takes_part(**id)).count();
        live.saturating_sub(self.missing_in_change(shard))
    }

    /// Number of silent voters while a shard is between two sets of voters. It needs a majority of
    /// both sets, and a replica that has not seen the end of the change still counts that way.
    fn missing_in_change(&self, shard: ShardId) -> usize {
        let changing = self.replicas(shard).filter(|(_, status)| status.changing);
        let silent = |voters: &[NodeId]| voters.iter().filter(|id| !self.takes_part(**id)).count();
        changing.map(|(_, status)| silent(&status.voters)).max().unwrap_or(0)
    }

    /// Shards that are replacing a silent voter, so that a restart of another one may lose them.
    pub(super) fn between_voters(&self) -> Vec<ShardId> {
        let shards = self.map.shards.iter().map(|placement| placement.shard);
        shards.filter(|shard| self.missing_in_change(*shard) > 0).collect()
    }

    /// Shards that need each of their answering voters until a node that has joined votes too.
    pub(super) fn awaiting_voters(&self) -> Vec<ShardId> {
        let is_host = |member: &&Member| !member.replays_capture() && self.takes_part(member.id);
        let hosts = self.map.members.iter().filter(is_host).count();
        let possible = hosts.min(self.map.replicas_wanted.into());
        let awaits = |shard: &ShardId| {
            let voters = self.voters(*shard);
            let live = voters.iter().filter(|id| self.takes_part(**id)).count();
            live < possible && live == voters.len() / 2 + 1
        };
        self.map.shards.iter().map(|placement| placement.shard).filter(awaits).collect()
    }

    /// Whether a change of voters is under way in which a restart may lose a shard.
    fn has_risky_change(&self) -> bool {
        !self.between_voters().is_empty() || !self.awaiting_voters().is_empty()
    }

    /// Number of answering voters of the shard that has the fewest.
    #[must_use]
    pub fn replicas_present(&self) -> usize {
        let shards = self.map.shards.iter();
        shards.map(|placement| self.live_voters(placement.shard)).min().unwrap_or(0)
    }

    /// Shards with fewer answering voters than the wanted number of replicas.
    #[must_use]
    pub fn short_of_replicas(&self) -> Vec<ShardId> {
        let wanted = usize::from(self.map.replicas_wanted);
        let shards = self.map.shards.iter().map(|placement| placement.shard);
        shards.filter(|shard| self.live_voters(*shard) < wanted).collect()
    }

    /// Replicas that are too far behind to own their shard.
    #[must_use]
    pub fn behind(&self) -> Vec<LaggingReplica> {
        let lag_max = PlanPolicy::default().owner_lag_max;
        let shards = self.map.shards.iter().filter_map(|placement| self.owned(placement.shard));
        let late = shards.flat_map(|(_, owned)| {
            let late = owned.lag.iter().filter(|(_, lag)| *lag > lag_max);
            late.map(|(node, lag)| LaggingReplica {
                shard: owned.shard,
                node: *node,
                entries: entries_behind(*lag),
            })
        });
        late.collect()
    }

    /// Whether all current members take part and process packets, all shards have an owner, no
    /// change of voters puts one at risk, and no other cluster has the same name.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let is_there =
            |seen: &MemberStatus| seen.answer.is_none() || self.takes_part(seen.member.id);
        self.members.iter().all(is_there)
            && !self.members.iter().any(MemberStatus::has_stalled_pipes)
            && self.other_cluster.is_none()
            && !self.has_risky_change()
            && self.map.shards.iter().all(|placement| self.owned(placement.shard).is_some())
    }

    /// The voters of a shard, from the report with the latest term. Without a report, the replicas
    /// in the map.
    #[must_use]
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        let told = self.replicas(shard).map(|(_, status)| status);
        let told = told.filter(|status| !status.voters.is_empty());
        match told.max_by_key(|status| status.term) {
            Some(status) => status.voters.clone(),
            None => self.map.shard(shard).map(|s| s.replicas.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = (NodeId, &StatusReport)> {
        self.members.iter().filter_map(|status| Some((status.member.id, status.report()?)))
    }
}

/// Number of entries that a replica is behind, if its leader knows.
pub(super) fn entries_behind(lag: u64) -> Option<u64> {
    (lag < u64::MAX).then_some(lag)
}

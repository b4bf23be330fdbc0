//! Continues without nodes that are lost for good, also in shards that lost their majority.
//!
//! In each such shard, the remaining replica with the longest log continues alone. Then the lost
//! nodes are given up, and the cluster places new replicas. The nodes refuse the request while a
//! lost node answers.

use super::status::ClusterStatus;
use crate::client::{ClusterClient, RequestError, To, Wait};
use crate::numbers;
use nearstate_placement::messages::api::{Request, Response, ShardRole};
use nearstate_placement::{Member, ShardPlacement};
use nearstate_store::{NodeId, ShardId, Term};
use serde::Serialize;
use std::net::SocketAddr;
use std::time::Duration;
use thiserror::Error;
use tokio::time::sleep;

/// Timeout until a shard has an owner again.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// How a cluster would go on without some nodes. [`ClusterClient::forget`] carries the plan out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ForgetPlan {
    /// The replicas that continue alone.
    pub last_replicas: Vec<LastReplica>,
    /// The shards without a remaining replica.
    #[serde(serialize_with = "numbers::shards")]
    pub lost_shards: Vec<ShardId>,
    /// The named nodes that the cluster has not given up yet.
    #[serde(skip)]
    to_give_up: Vec<Member>,
    /// The named nodes, and those that were given up earlier and may still count as voters.
    #[serde(skip)]
    gone: Vec<NodeId>,
}

/// A replica that is to continue alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LastReplica {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// Name and id of the replica's node.
    pub node: String,
    /// Address of the replica's node.
    pub address: SocketAddr,
    /// The highest term that a replica may have seen.
    #[serde(skip)]
    seen: Term,
}

/// Why no lost node, or only some of them, were given up.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ForgetError {
    /// A node refuses a step, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// No member has this name.
    #[error(
        "the cluster has no node with the name `{0}`; `nearstate status --all` shows their names"
    )]
    Unknown(String),
    /// The node answers, so it is not lost.
    #[error("{0} answers: stop it first, or do not name it")]
    Answers(String),
    /// A node that was not named does not answer either.
    #[error("{shard} needs {node} too, which does not answer: start it again, or name it as well")]
    Silent {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: String,
    },
    /// The shard has no owner after the timeout.
    #[error("{0} has no owner yet; see `nearstate status` and the logs of the nodes")]
    NoOwner(ShardId),
}

impl ClusterClient {
    /// Finds out how the cluster would go on without the nodes of these names. Changes nothing.
    ///
    /// # Errors
    /// If a named node is unknown or answers, or a shard needs another node that is silent.
    pub async fn plan_forget(&self, names: &[String]) -> Result<ForgetPlan, ForgetError> {
        ForgetPlan::new(&self.status().await?, names)
    }

    /// Carries out a plan. Calls `on_forgotten` for each node that the cluster has given up.
    ///
    /// # Errors
    /// If a node refuses, for example because a lost node answers, or a shard gets no owner.
    pub async fn forget(
        &self,
        plan: &ForgetPlan,
        mut on_forgotten: impl FnMut(&Member) + Send,
    ) -> Result<(), ForgetError> {
        // The system shard is first: it records that the nodes are given up, before they could join
        // any other shard again.
        let (system, others): (Vec<_>, Vec<_>) =
            plan.last_replicas.iter().partition(|replica| replica.shard == ShardId::SYSTEM);
        for replica in system {
            self.continue_alone(replica, &plan.gone).await?;
        }
        for member in &plan.to_give_up {
            self.give_up(member.id).await?;
            on_forgotten(member);
        }
        // A shard that fails does not keep the others from going on.
        let mut result = Ok(());
        for replica in others {
            result = result.and(self.continue_alone(replica, &plan.gone).await);
        }
        result
    }

    /// Tells a replica to continue alone, and waits until it owns its shard.
    async fn continue_alone(
        &self,
        replica: &LastReplica,
        gone: &[NodeId],
    ) -> Result<(), ForgetError> {
        let LastReplica { shard, address, seen, .. } = *replica;
        let node = To::Node(address);
        self.order(node, &Request::GoOnWithout { shard, gone: gone.to_vec(), seen }).await?;
        let mut waiting = self.begin_waiting();
        while waiting.elapsed() < OWNER_TIMEOUT {
            let reply = self.send(node, &Request::Shard(shard)).await?;
            match reply.answer {
                Response::Shard(Some(status)) if status.role == ShardRole::Owner => return Ok(()),
                Response::Shard(_) => {}
                _ => return Err(RequestError::Unexpected(reply.node).into()),
            }
            waiting.still_for(Wait::Takeover { node: replica.node.clone(), shard });
            sleep(PAUSE).await;
        }
        Err(ForgetError::NoOwner(shard))
    }

    /// Asks the system shard to give a node up. Repeats the request, because the new owner of the
    /// shard may need a moment.
    async fn give_up(&self, node: NodeId) -> Result<(), RequestError> {
        let mut waiting = self.begin_waiting();
        loop {
            match self.order(To::Any, &Request::GiveUp(node)).await {
                Ok(_) => return Ok(()),
                Err(error) if waiting.elapsed() >= OWNER_TIMEOUT => return Err(error),
                Err(_) => waiting.still_for(Wait::Owner(ShardId::SYSTEM)),
            }
            sleep(PAUSE).await;
        }
    }
}

impl ForgetPlan {
    /// The named nodes that the cluster has not given up yet.
    #[must_use]
    pub fn to_give_up(&self) -> &[Member] {
        &self.to_give_up
    }

    fn new(status: &ClusterStatus, names: &[String]) -> Result<Self, ForgetError> {
        let named = names.iter().map(|name| lost_member(status, name));
        let named = named.collect::<Result<Vec<_>, _>>()?;
        let earlier = status.map.members.iter().filter(|member| !member.state.is_live());
        let mut plan = Self {
            last_replicas: Vec::new(),
            lost_shards: Vec::new(),
            gone: named.iter().copied().chain(earlier).map(|member| member.id).collect(),
            to_give_up: named.into_iter().filter(|it| it.state.is_live()).cloned().collect(),
        };
        for placement in &status.map.shards {
            plan.add_shard(status, placement)?;
        }
        Ok(plan)
    }

    /// Chooses the replica that continues alone, if the shard loses its majority.
    fn add_shard(
        &mut self,
        status: &ClusterStatus,
        placement: &ShardPlacement,
    ) -> Result<(), ForgetError> {
        let shard = placement.shard;
        let voters = status.voters(shard);
        let left: Vec<NodeId> =
            voters.iter().copied().filter(|node| !self.gone.contains(node)).collect();
        let answering = left.iter().filter(|node| status.answers(**node)).count();
        if left.len() == voters.len() || answering * 2 > voters.len() {
            return Ok(());
        }
        if let Some(silent) = left.iter().find(|node| !status.answers(**node)) {
            return Err(ForgetError::Silent { shard, node: status.map.label(*silent) });
        }
        let remaining = status.replicas(shard).filter(|(node, _)| left.contains(node));
        let longest = remaining.max_by_key(|(node, replica)| (replica.last_log, *node));
        let Some(member) = longest.and_then(|(node, _)| status.map.member(node)) else {
            self.lost_shards.push(shard);
            return Ok(());
        };
        let terms = status.replicas(shard).map(|(_, replica)| replica.term);
        let seen = terms.chain(placement.owner.map(|(_, term)| term)).max().unwrap_or_default();
        self.last_replicas.push(LastReplica {
            shard,
            node: member.label(),
            address: member.address,
            seen,
        });
        Ok(())
    }
}

/// Finds the latest member with this name, and checks that it does not answer.
fn lost_member<'a>(status: &'a ClusterStatus, name: &str) -> Result<&'a Member, ForgetError> {
    let member = status.map.members.iter().rfind(|member| member.name == name);
    let member = member.ok_or_else(|| ForgetError::Unknown(name.to_owned()))?;
    if status.answers(member.id) { Err(ForgetError::Answers(member.label())) } else { Ok(member) }
}

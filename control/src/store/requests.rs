//! Sends store requests to one node, to the owners of shards, or to all members.

use crate::client::{ClusterClient, Reply, To};
use futures::future::join_all;
use nearstate_nf_node::service::typed::TypedQuestion;
use nearstate_placement::messages::store_api::{StoreRequest, StoreResponse};
use nearstate_placement::{Map, Member};
use nearstate_store::ShardId;
use std::net::SocketAddr;

/// A flow shard and its owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnedShard {
    pub(crate) shard: ShardId,
    /// The owner's address, if the map names an owner.
    pub(crate) owner: Option<SocketAddr>,
}

/// The shards that hold flows, with their owners according to the map.
pub(crate) fn flow_shards(map: &Map) -> Vec<OwnedShard> {
    let shards = map.shards.iter().map(|placement| placement.shard);
    let shards = shards.filter(|shard| *shard != ShardId::SYSTEM);
    shards.map(|shard| OwnedShard { shard, owner: owner_address(map, shard) }).collect()
}

/// The address of a shard's owner according to the map.
pub(crate) fn owner_address(map: &Map, shard: ShardId) -> Option<SocketAddr> {
    let (owner, _) = map.shard(shard)?.owner?;
    Some(map.member(owner)?.address)
}

/// All shards of the map, or only the wanted one.
pub(crate) fn shards_of(map: &Map, wanted: Option<ShardId>) -> Vec<ShardId> {
    let shards = map.shards.iter().map(|placement| placement.shard);
    shards.filter(|shard| wanted.is_none_or(|wanted| wanted == *shard)).collect()
}

/// Sends requests to all live members. A member that fails once gets no further request, so it
/// costs an operation only one timeout.
pub(crate) struct Survey<'a> {
    client: &'a ClusterClient,
    members: Vec<&'a Member>,
    silent: Vec<&'a Member>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(client: &'a ClusterClient, map: &'a Map) -> Self {
        let members = map.members.iter().filter(|member| member.state.is_live()).collect();
        Self { client, members, silent: Vec::new() }
    }

    /// Asks the remaining members in parallel, and returns the answers in the order of the map.
    pub(crate) async fn ask(&mut self, request: &StoreRequest) -> Vec<(&'a Member, StoreResponse)> {
        let asked = core::mem::take(&mut self.members);
        let replies: Vec<_> =
            asked.iter().map(|member| self.client.send(To::member(member), request)).collect();
        let mut answers = Vec::new();
        for (member, reply) in asked.into_iter().zip(join_all(replies).await) {
            match reply {
                Ok(Reply { answer, .. }) => {
                    self.members.push(member);
                    answers.push((member, answer));
                }
                Err(_) => self.silent.push(member),
            }
        }
        answers
    }

    /// Asks the remaining members a question that earlier releases refuse. Returns the answers.
    pub(crate) async fn ask_newer<M: TypedQuestion>(
        &self,
        question: &M,
    ) -> Vec<(&'a Member, M::Answer)> {
        let replies =
            self.members.iter().map(|member| self.client.send(To::member(member), question));
        let replies = self.members.iter().zip(join_all(replies).await);
        replies.filter_map(|(member, reply)| Some((*member, reply.ok()?.answer))).collect()
    }

    /// Names and ids of the members that have failed.
    pub(crate) fn silent(&self) -> Vec<String> {
        self.silent.iter().map(|member| member.label()).collect()
    }
}

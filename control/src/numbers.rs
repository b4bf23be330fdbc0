//! Serializes the ids in reports as plain numbers.

use nearstate_store::{Epoch, NodeId, ShardId};
use serde::Serializer;

pub(crate) fn shard<S: Serializer>(shard: &ShardId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u16(shard.0)
}

pub(crate) fn shards<S: Serializer>(shards: &[ShardId], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(shards.iter().map(|shard| shard.0))
}

pub(crate) fn node<S: Serializer>(node: &NodeId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(node.0)
}

pub(crate) fn optional_node<S: Serializer>(
    node: &Option<NodeId>,
    to: S,
) -> Result<S::Ok, S::Error> {
    match node {
        Some(node) => to.serialize_some(&node.0),
        None => to.serialize_none(),
    }
}

pub(crate) fn epoch<S: Serializer>(epoch: &Epoch, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(epoch.0)
}

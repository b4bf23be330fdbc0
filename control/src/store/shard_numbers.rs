//! Serializes the shards in reports as plain numbers.

use nearstate_store::ShardId;
use serde::Serializer;

pub(crate) fn one<S: Serializer>(shard: &ShardId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u16(shard.0)
}

pub(crate) fn list<S: Serializer>(shards: &[ShardId], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(shards.iter().map(|shard| shard.0))
}

//! Three replicas of a shard, and the clients that write to it for `nearstate bench commits`.

mod client;
mod group;

pub use group::Group;

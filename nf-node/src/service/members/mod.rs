//! Which nodes belong to the cluster, and which of them live: a node joins, leaves, is lost or cut
//! off, returns at another address or with older files, or meets another cluster.

pub(crate) mod admission;
pub(crate) mod departed_nodes;
pub(crate) mod host_watch;
pub(crate) mod isolation;
pub(crate) mod leaderless_shards;
pub(crate) mod leaving;
pub(crate) mod lost_members;
pub(crate) mod moved_members;
pub(crate) mod other_cluster;
pub(crate) mod outdated_files;
pub(crate) mod pipe_watch;
pub(crate) mod replica_standing;

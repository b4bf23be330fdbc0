//! Errors that keep a node from starting, or end it. Each message says what to do.

use crate::config::chain::ChainConfigError;
use crate::config::founding_defaults::FOUNDING_KEYS;
use crate::config::host_names::HostName;
use crate::config::node::NodeConfigError;
use crate::config::router::RouterConfigError;
use crate::port::interface::InterfaceError;
use crate::state::baseline::BaselineError;
use nearstate_placement::messages::backup_file::BackupFileError;
use nearstate_store::disk::DiskError;
use nearstate_store::flow::machine::SnapshotError;
use nearstate_store::server::driver::StartError;
use nearstate_store::{ClusterKeyError, RegionError, ShardId, TableError};
use std::net::SocketAddr;
use std::path::PathBuf;
use thiserror::Error;

/// Why a node did not start, or why it ended.
#[derive(Debug, Error)]
pub enum NodeError {
    /// The chain cannot be built.
    #[error("the chain: {0}")]
    Chain(#[from] ChainConfigError),
    /// There is not enough memory besides the flow tables.
    #[error(
        "no memory for the node: it needs {own} bytes beside its tables, and {balancer} bytes for \
         those of a load balancer (`table_size` places for each service): {source}"
    )]
    OwnMemory {
        /// Bytes for the node itself.
        own: u64,
        /// Bytes for a load balancer.
        balancer: u64,
        /// Why there is not enough.
        source: RegionError,
    },
    /// The table of a node without a cluster cannot be made.
    #[error("the table of a node without a cluster: {0}")]
    Alone(#[from] BaselineError),
    /// The cluster's key cannot be read.
    #[error("`key-file`: {0}")]
    Key(#[from] ClusterKeyError),
    /// The router's configuration cannot work.
    #[error(transparent)]
    Router(#[from] RouterConfigError),
    /// The node cannot listen at its address.
    #[error(
        "`listen` is {address}, and this node cannot listen there: {source}; give an address that \
         this host has, and a port that is free (0 for any)"
    )]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// The node cannot serve its metrics at the configured address.
    #[error(
        "`metrics` is {address}, and this node cannot listen there: {source}; give an address that \
         this host has, and a port that is free"
    )]
    Metrics {
        /// The configured address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// `listen` is a host name without an address.
    #[error(
        "`listen` is {name}, and that has no address: {why}; give the name or the address under \
         which the other nodes reach this host"
    )]
    NoAddress {
        /// The configured name.
        name: HostName,
        /// The resolver's error.
        why: String,
    },
    /// The host name in `listen` has an address at which the node must not listen.
    #[error(transparent)]
    Config(#[from] NodeConfigError),
    /// The node cannot write to its directory.
    #[error(
        "`directory` is {}, and this node cannot write there: {source}; name a directory that \
         this user may make or write to",
        path.display()
    )]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The node cannot write a file in its directory.
    #[error("{}, in `directory`, cannot be written: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The system gives no random numbers.
    #[error("the system gives no random numbers: {0}")]
    Random(std::io::Error),
    /// The node formed the cluster before and has lost its state since.
    #[error(
        "{} says that this node has formed the cluster before and has lost its state since. If \
         other members live, name some as `start.form.seeds`, and it joins. If all were down at \
         once, the cluster's state is lost (`durability = \"disk\"` would have kept it): to form a \
         new cluster without it, run `nearstate start-anew` on this host, and start the nodes \
         again",
        .0.display()
    )]
    FormedBefore(PathBuf),
    /// The node returns with other settings than its log and the other nodes have.
    #[error(
        "this node is a member, and its {0} had other values, which its log and the other nodes \
         still have: set them back. To change them, end all nodes and remove their directories: \
         the cluster then begins anew, without its state"
    )]
    OtherSettings(String),
    /// The cluster has not recorded the node's new address, because another process has its id.
    #[error(
        "the configuration has another `listen` or `port` than the cluster knows, and another \
         process runs with a copy of this node's files: {0}; end that one, or give this node \
         another name and an empty directory"
    )]
    NotMoved(String),
    /// The configuration has no network functions, and the cluster does not provide them.
    #[error(
        "`[chain]` is missing in the configuration, and the cluster is at level 0, so it does not \
         provide the network functions: add the `[chain]` of the other nodes"
    )]
    NoChain,
    /// This release cannot use the settings with which the cluster was formed.
    #[error(
        "this release cannot use the settings with which the cluster was formed: {0}; start the \
         release that the other nodes run"
    )]
    Settings(String),
    /// The cluster's settings list functions that this program does not have.
    #[error(
        "version {version} of the cluster's settings lists functions that this program lacks: {}; \
         start the program that the other nodes run",
        names.join(", ")
    )]
    LacksFunctions {
        /// The version of the settings.
        version: u64,
        /// The names of the functions.
        names: Vec<String>,
    },
    /// The node's tables are too small for the cluster.
    #[error(
        "`table-capacity` is {room}, and the cluster's shards may have {needed} entries: set it to \
         {needed} or more"
    )]
    SmallTables {
        /// Entries for which the node's tables have room.
        room: u32,
        /// Entries that a shard may have.
        needed: u32,
    },
    /// The node's timing does not fit that of the other members.
    #[error("`[timing]` of this node does not fit the cluster: {0}")]
    OtherTiming(String),
    /// The cluster knows the node at another address, or with other ports.
    #[error(
        "the cluster knows this node's `{key}` as {was}, and the configuration says {is}: set it \
         back, or give the node another directory to let it join as a new one"
    )]
    Moved {
        /// The setting.
        key: &'static str,
        /// The value that members know.
        was: String,
        /// The configured value.
        is: String,
    },
    /// The node's logs cannot be read.
    #[error("the logs of this node: {0}")]
    Disk(#[source] DiskError),
    /// The node was a member of a cluster of this name before.
    #[error(
        "{} says that this node was a member of a cluster of this name, and forming one would \
         make two; start it with `start = {{ join = ... }}`, or run `nearstate start-anew` if \
         that cluster is gone",
        .0.display()
    )]
    JoinedBefore(PathBuf),
    /// A mark file is damaged.
    #[error(
        "{} says which cluster this node was in, and is damaged: remove it if that cluster is \
         gone, or if `start` is `join` and its seeds are members of the right one",
        .0.display()
    )]
    NoMark(PathBuf),
    /// A mark file is of another version.
    #[error(
        "{} is a mark of another version of this program: start that version, or remove the file \
         if the cluster that this node was in is gone",
        .0.display()
    )]
    MarkOfAnotherVersion(PathBuf),
    /// Every seed belongs to another cluster of the same name.
    #[error(
        "all seeds belong to another cluster of this name, formed at another time than the one \
         that {} speaks of; name seeds of that one, or run `nearstate start-anew` if it is gone",
        .0.display()
    )]
    OtherLineage(PathBuf),
    /// No seed that answers belongs to the cluster that the node was in.
    #[error(
        "no seed answers that belongs to the cluster which {} says this node was in: {told}. If \
         that cluster lives, name members of it as seeds. If it is gone (all its nodes have ended, \
         and `durability` was \"memory\"), its state is lost: start all of its nodes, and the one \
         with `start.form` will form it anew. If that node never comes back, give this node \
         `start.form`, and run `nearstate start-anew` or remove the file",
        mark.display()
    )]
    OwnLineageSilent {
        /// The file that says which cluster the node was in.
        mark: PathBuf,
        /// The answers of the seeds.
        told: String,
    },
    /// The node must not form a cluster, because a node that refuses to talk to it may be a member.
    #[error(
        "this node forms no cluster, because one may exist that it cannot ask: {0}. Give it the \
         key and the version of the others, or correct `start.form.seeds`"
    )]
    Barred(String),
    /// A member has refused the node for good.
    #[error("not let into the cluster: {0}")]
    NotLetIn(String),
    /// No seed has let the node join in time.
    #[error(
        "none of its `seeds` has let this node into the cluster: {0}; start a node that \
         forms the cluster first, or name members that run. (If all members were down at once \
         and `durability` is \"memory\", the cluster's state is lost: form it anew, then join it)"
    )]
    NoSeed(String),
    /// The node's only seed is the node itself.
    #[error(
        "`start.join.seeds` names only this node itself ({0}); name another member's \
         address, or form the cluster here with `start = {{ form = ... }}`"
    )]
    OnlySeed(SocketAddr),
    /// The cluster has declared the node dead.
    #[error("the cluster has declared this node dead; start it again")]
    GivenUp,
    /// The node's files lack entries or votes that it has acknowledged.
    #[error(
        "the files of this node are an older copy, and another node knows that it had acknowledged \
         more; start it again: it then joins as a new member"
    )]
    Outdated,
    /// A replica has stopped because of an error.
    #[error("the replica of {0} has stopped, see the log; start the node again")]
    ReplicaStopped(ShardId),
    /// The system shard refused to be formed.
    #[error("the cluster cannot be formed: {0}")]
    NotFormed(String),
    /// There is not enough memory for the tables.
    #[error(
        "no memory for the tables: `table-capacity` = {capacity} takes {bytes} bytes from {place} \
         for each of {shards} shards: {source}"
    )]
    Memory {
        /// Configured entries of one table.
        capacity: u32,
        /// Bytes of one table.
        bytes: u64,
        /// Where the memory was to come from.
        place: String,
        /// Number of tables.
        shards: u16,
        /// Why there is not enough.
        source: RegionError,
    },
    /// The doorbell of the pipe cannot be made.
    #[error("no memory for the doorbell of the pipe: {0}")]
    Doorbell(#[from] RegionError),
    /// A table cannot be made.
    #[error("no table: {0}")]
    Table(#[from] TableError),
    /// The store does not start.
    #[error("the store: {0}")]
    Store(#[from] StartError),
    /// The port cannot be opened.
    #[error("`{key}`: {reason}")]
    Port {
        /// The setting.
        key: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// An interface disappeared while the node ran.
    #[error("the port: {0}")]
    PortLost(#[source] InterfaceError),
    /// The node cannot start with the state of a backup.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The thread of the pipe cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    /// The node is to start anew, but runs as a member.
    #[error(
        "this node runs at {0} as a member of a cluster: end it first. `nearstate forget` lets a \
         cluster continue without nodes that are lost"
    )]
    IsMember(SocketAddr),
    /// The node is to start anew, but has its state on a disk.
    #[error(
        "this node has its state in {}, and returns with it. `nearstate forget` lets it continue \
         without nodes that are lost. To give that state up, move the directory away first",
        .0.display()
    )]
    HasState(PathBuf),
    /// The permission to start anew cannot be saved.
    #[error("{} cannot be written: {source}; run the command as the node's user", path.display())]
    NoPermission {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
}

/// Why a node does not start with the state of a backup.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The node joins a cluster.
    #[error(
        "--restore is for the node that forms the cluster (`start = {{ form = ... }}`): the others \
         join it and get the state from there"
    )]
    Joins,
    /// There is a cluster already.
    #[error(
        "--restore forms a new cluster, and this node was in one already or has found one: start \
         it without --restore. To go back to the backup, end all nodes and remove their files \
         first"
    )]
    HasCluster,
    /// The backup cannot be read.
    #[error("the backup {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: BackupFileError,
    },
    /// The state of a shard cannot be used.
    #[error("the backup {}: {source}", path.display())]
    State {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: SnapshotError,
    },
    /// The backup has another number of slots.
    #[error(
        "the backup is of a cluster with {were} slots, and this one would have {are}: set \
         `start.form.slots` to {were}"
    )]
    Slots {
        /// Number of slots in the backup.
        were: u32,
        /// Number of slots in the configuration.
        are: u32,
    },
    /// The backup was made with other settings.
    #[error(
        "the backup is of a cluster with other values of {0}, on which the state of its flows \
         depends: set them as in the configurations of that cluster's nodes"
    )]
    Settings(String),
    /// The tables are too small.
    #[error(
        "{shard} would start with {entries} entries of the backup, and its table has room for \
         {capacity}: raise `table-capacity`, or form the cluster with more shards"
    )]
    TooLarge {
        /// The shard.
        shard: ShardId,
        /// Number of entries.
        entries: u64,
        /// Configured entries of one table.
        capacity: u32,
    },
    /// The store cannot take the state.
    #[error("{shard} cannot start with its part of the backup: {reason}")]
    NotTaken {
        /// The shard.
        shard: ShardId,
        /// Why not.
        reason: String,
    },
}

impl NodeError {
    /// Whether the error is about keys that keep the defaults with which the cluster was formed.
    pub(crate) fn is_of_founding_defaults(&self) -> bool {
        let (Self::OtherSettings(keys)
        | Self::NotLetIn(keys)
        | Self::Restore(RestoreError::Settings(keys))) = self
        else {
            return false;
        };
        FOUNDING_KEYS.iter().any(|key| keys.contains(key))
    }

    /// Returns the path of the wrong configuration key, if the error is about one.
    #[must_use]
    pub fn config_key(&self) -> Option<String> {
        match self {
            Self::Chain(error) => Some(format!("chain.{}", error.key())),
            Self::Key(_) => Some("key-file".to_owned()),
            Self::Router(_) => Some("router".to_owned()),
            Self::Port { key, .. } => Some((*key).to_owned()),
            Self::NoAddress { .. } => Some("listen".to_owned()),
            Self::Metrics { .. } => Some("metrics".to_owned()),
            Self::Config(error) => error.key().map(str::to_owned),
            _ => None,
        }
    }
}

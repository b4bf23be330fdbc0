//! Options that name the store to inspect: a running node, or the files of a stopped one.

use crate::cli::target::TargetOptions;
use clap::{Args, ValueHint};
use nearstate_control::{ClusterClient, Peer, StoppedStore};
use std::error::Error;
use std::path::PathBuf;

/// Options that name the store, and the output format.
#[derive(Debug, Args)]
pub(super) struct StoreOptions {
    #[command(flatten)]
    target: TargetOptions,
    /// Read the files of a stopped node with durability `disk`, and ask no node: its directory
    /// `CLUSTER.NAME.disk`, or a directory that contains only one of these. The files are not
    /// changed, and must not be in use by a node
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    #[arg(conflicts_with_all = ["node", "cluster"])]
    directory: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(super) json: bool,
}

/// The store that a command inspects.
pub(super) enum Source {
    /// Running nodes.
    Running(ClusterClient),
    /// The files of a stopped node.
    Stopped(Box<StoppedStore>),
}

impl StoreOptions {
    /// Opens the store that the options name.
    pub(super) fn open(&self) -> Result<Source, Box<dyn Error>> {
        Ok(match &self.directory {
            Some(directory) => Source::Stopped(Box::new(StoppedStore::open(directory)?)),
            None => Source::Running(self.target.client()?),
        })
    }
}

impl Source {
    /// Names the node that a report describes, on standard error, if several could have answered.
    pub(super) fn name_node(&self, node: Option<&Peer>) {
        if let (Self::Running(client), Some(node)) = (self, node)
            && client.target().nodes.len() > 1
        {
            eprintln!("this is the store of {node}");
        }
    }
}

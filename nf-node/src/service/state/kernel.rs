//! Starts the kernel path of a node, and shows its state to the node's tasks.

use super::cluster_shape::ClusterShape;
use super::nonce::draw_nonce;
use super::replicas;
use crate::config::chain::Remote;
use crate::config::node::NodeConfig;
use crate::kernel_path::{Hooks, KernelCounts, KernelPath, Memory, Off, OffReason, Setup, Shape};
use crate::port::Port;
use crate::router::Router;
use std::sync::{Arc, Weak};

/// The kernel path of a node, or the reason why it has none.
#[derive(Debug)]
pub(crate) struct Kernel(Result<KernelPath, OffReason>);

/// What other threads can see of the kernel path.
#[derive(Clone, Debug)]
pub(crate) enum KernelView {
    Started(Arc<Memory>),
    Off(OffReason),
}

impl Kernel {
    /// Starts the kernel path if the node can have one, and logs the result.
    pub(crate) fn start(
        config: &NodeConfig,
        ports: &[Box<dyn Port>],
        router: Option<&Router>,
        shape: ClusterShape,
    ) -> Self {
        let started = try_start(config, ports, router, shape);
        match &started {
            Ok(_) => tracing::info!("the kernel path forwards known flows"),
            Err(off) if off.reason.is_unexpected() => {
                tracing::warn!("the kernel path is off, so packets are slower. {off}");
            }
            Err(Off { reason: OffReason::Port, .. }) => {}
            Err(off) => tracing::info!("the kernel path is off. {off}"),
        }
        Self(started.map_err(|off| off.reason))
    }

    /// Returns the memory that the tables and pipes share with the program.
    pub(crate) fn memory(&self) -> Option<&Arc<Memory>> {
        self.0.as_ref().ok().map(KernelPath::memory)
    }

    /// Returns the way to attach the program to further interfaces, while the path lasts.
    pub(crate) fn hooks(&self) -> Weak<Hooks> {
        self.0.as_ref().map(KernelPath::hooks).unwrap_or_default()
    }

    pub(crate) fn view(&self) -> KernelView {
        match &self.0 {
            Ok(path) => KernelView::Started(path.memory().clone()),
            Err(reason) => KernelView::Off(*reason),
        }
    }
}

fn try_start(
    config: &NodeConfig,
    ports: &[Box<dyn Port>],
    router: Option<&Router>,
    shape: ClusterShape,
) -> Result<KernelPath, Off> {
    let sockets = ports[0].packet_sockets().ok_or(OffReason::Port)?;
    if !config.kernel_path {
        return Err(OffReason::Setting.into());
    }
    let tables = shape.shards;
    let table_capacity = config.table_capacity;
    KernelPath::start(Setup {
        sockets,
        layout: router.ok_or(OffReason::NoRouter)?.layout(),
        shape: Shape { tables, table_capacity, slots: shape.slots, pipes: ports.len() },
        other_bytes: replicas::memory_bytes(config, tables).map_err(|_| OffReason::Memory)?,
        counts_arrivals: config.chain.remote == Remote::Auto,
        seed: draw_nonce().map_err(std::io::Error::other)?,
    })
}

impl KernelView {
    pub(crate) const fn memory(&self) -> Option<&Arc<Memory>> {
        match self {
            Self::Started(memory) => Some(memory),
            Self::Off(_) => None,
        }
    }

    /// Returns why the kernel forwards no packets now.
    pub(crate) fn off(&self) -> Option<OffReason> {
        match self {
            Self::Started(memory) => memory.is_displaced().then_some(OffReason::Displaced),
            Self::Off(reason) => Some(*reason),
        }
    }

    pub(crate) fn counts(&self) -> KernelCounts {
        self.memory().map(|memory| memory.counts()).unwrap_or_default()
    }
}

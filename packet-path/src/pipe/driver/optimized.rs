//! The packet threads of a node, for the types that it uses.
//!
//! A crate compiles the generic code that it calls at its own level of optimization. These
//! functions are not generic, so a caller in any crate gets this crate's machine code.

use super::errands::Edge;
use super::{Driver, PipeHandle, Wires, spawn, spawn_sibling};
use crate::chain::Function;
use crate::pipe::siblings::Sibling;
use crate::pipe::{Pipe, PipeSettings, Stages};
use crate::state::baseline::Baseline;
use crate::state::cluster::ClusterAccess;
use core::sync::atomic::AtomicBool;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Doorbell, SlotId, TenantId};
use std::error::Error;
use std::io;
use std::sync::Arc;

/// A chain without functions.
struct EmptyChain;

impl Stages for EmptyChain {
    type Function = Function;

    #[inline]
    fn function(&self, _: Side, _: usize) -> Option<&Function> {
        None
    }

    fn tenant(&self) -> TenantId {
        TenantId(0)
    }

    #[inline]
    fn slot(&self, _: Side, _: &FlowTuple) -> SlotId {
        SlotId(0)
    }
}

/// Does [`spawn_sibling`] for a member of a cluster.
#[inline(never)]
pub fn spawn_member(
    name: &str,
    pipe: Pipe<ClusterAccess>,
    wires: Wires,
    sibling: Sibling,
    stop: Arc<AtomicBool>,
) -> io::Result<PipeHandle> {
    spawn_sibling(name, pipe, wires, sibling, stop)
}

/// Does [`spawn`] for a node without a cluster.
#[inline(never)]
pub fn spawn_alone(
    name: &str,
    pipe: Pipe<Baseline>,
    wires: Wires,
    bell: Arc<Doorbell>,
) -> io::Result<PipeHandle> {
    spawn(name, pipe, wires, bell, Arc::default())
}

/// Does [`spawn`] for a node that only forwards.
#[inline(never)]
pub fn spawn_without_chain(
    name: &str,
    table: Baseline,
    settings: PipeSettings,
    wires: Wires,
    bell: Arc<Doorbell>,
) -> io::Result<PipeHandle> {
    spawn(name, Pipe::new(EmptyChain, table, settings), wires, bell, Arc::default())
}

/// Runs the loop of [`spawn_alone`] on this thread until the port is exhausted, for benchmarks. The
/// errand runs at the end of the first round.
#[inline(never)]
pub fn run_alone(
    pipe: Pipe<Baseline>,
    wires: Wires,
    errand: Box<dyn FnOnce(&mut Edge<'_>) + Send>,
) -> Result<(), Box<dyn Error>> {
    let sibling = Sibling::group(&[Arc::new(Doorbell::new()?)]).remove(0);
    let mut driver = Driver::new(pipe, wires, sibling, Arc::default());
    assert!(driver.errands.add(errand), "a new driver has no errands");
    Ok(driver.run()?)
}

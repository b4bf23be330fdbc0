//! Attaches the program to a node's interfaces, and watches that it stays their first program.
//!
//! The packet sockets wait for the program to return their frames. If another program ran first and
//! kept frames from this one, the node would get none. So a thread then ends the kernel path, and
//! the sockets take frames directly again. It is a thread because the kernel may let it wait for a
//! lock.
//!
//! **Invariant:** Nothing is pinned. The kernel detaches the program when the process ends, for any
//! reason. Test: `nothing_leaves_or_stays_attached_after_the_end_of_a_node`.

use super::memory::{Link, Memory, Shape};
use super::off::{Off, OffReason};
use super::program::{self, Program};
use crate::bpf;
use crate::port::intake::{Intake, PacketSockets};
use crate::router::Router;
use core::sync::atomic::Ordering;
use core::time::Duration;
use nearstate_placement::Side;
use nearstate_store::host::region::require_memory;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};

/// Interval between two looks at the programs of the interfaces.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// What a node gives its kernel path.
pub(crate) struct Setup<'a> {
    pub(crate) sockets: PacketSockets,
    pub(crate) router: &'a Router,
    pub(crate) shape: Shape,
    /// The memory that the node needs without the kernel path, and has not taken yet.
    pub(crate) other_bytes: u64,
    /// Whether the program counts the packets of each slot.
    pub(crate) counts_arrivals: bool,
    pub(crate) seed: u64,
}

/// The program on one interface.
struct Attached {
    intake: Arc<Intake>,
    link: Option<OwnedFd>,
}

impl Attached {
    fn new(program: &Program, intake: Arc<Intake>, link: Link) -> Result<Self, Off> {
        let mut attached = Self { intake, link: None };
        // In this order a few frames may be lost, but none arrives twice.
        attached.intake.wait_for_return(Some([link.shared_mac, link.node_mac]))?;
        attached.link = Some(bpf::attach_first(program.forward.as_fd(), link.interface)?);
        Ok(attached)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.link = None;
        if let Err(error) = self.intake.wait_for_return(None) {
            let interface = &self.intake.interface.name;
            tracing::error!(interface, %error, "the node gets no packets here: restart it");
        }
    }
}

/// The kernel path of a running node. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct KernelPath {
    memory: Arc<Memory>,
    /// The watching thread, which ends when the sender is dropped.
    watch: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// Finds out whether this process can run the program on an interface.
pub(crate) fn is_offered_on(interface: u32) -> Result<(), Off> {
    if cfg!(not(target_arch = "x86_64")) {
        return Err(OffReason::Processor.into());
    }
    match bpf::first_program(interface) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            Err(OffReason::OldKernel.into())
        }
        answer => Ok(answer.map(drop)?),
    }
}

impl KernelPath {
    /// Loads the program and attaches it to both interfaces. It has no lines yet.
    pub(crate) fn start(setup: Setup<'_>) -> Result<Self, Off> {
        let Setup { sockets, router, shape, other_bytes, counts_arrivals, seed } = setup;
        let links = [Side::Inside, Side::Outside].map(|side| Link {
            shared_mac: router.mac(side),
            node_mac: router.station(side),
            interface: sockets.0[side as usize].interface.index,
        });
        is_offered_on(links[0].interface)?;
        // Without CAP_PERFMON the kernel rounds the length of each array up to a power of two.
        let arrays = shape.arrays(program::processors()?);
        let bytes = arrays.map(|array| array.entries.next_power_of_two() * array.value_bytes);
        let wanted = other_bytes + bytes.iter().sum::<usize>() as u64;
        require_memory(wanted.saturating_sub(shape.marks_bytes()))
            .map_err(|_| OffReason::Memory)?;
        let program = Program::load(shape, seed)?;
        program.memory.set_links(links, counts_arrivals);
        for side in [Side::Inside, Side::Outside] {
            // A stacked interface counts frames of its members, so the node reads no drops there.
            if sockets.0[side as usize].interface.is_stacked().unwrap_or(false) {
                program.memory.ignore_drops(side);
            }
        }
        let attach = |(intake, link)| Attached::new(&program, intake, link);
        let attached = sockets.0.into_iter().zip(links).map(attach).collect::<Result<_, _>>()?;
        let id = bpf::program_id(program.forward.as_fd())?;
        let (sender, ended) = mpsc::channel();
        let memory = program.memory.clone();
        let thread = thread::Builder::new().name("kernel-path".to_owned());
        let thread = thread.spawn(move || watch(attached, id, &ended, &memory))?;
        Ok(Self { memory: program.memory, watch: Some((sender, thread)) })
    }

    pub(crate) const fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }
}

impl Drop for KernelPath {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.watch.take() {
            drop(sender);
            // A thread that panicked has logged it.
            let _ = thread.join();
        }
    }
}

/// Keeps the program attached until the node ends, or until the program `id` is not the first.
fn watch(attached: Vec<Attached>, id: u32, ended: &mpsc::Receiver<()>, memory: &Memory) {
    while ended.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let mut interfaces = attached.iter().map(|one| &one.intake.interface);
        // The query fails for an interface that was removed, and the node ends for that reason.
        let lost =
            interfaces.find(|it| bpf::first_program(it.index).is_ok_and(|it| it != Some(id)));
        if let Some(interface) = lost {
            let reason = OffReason::Displaced.meaning();
            tracing::warn!(interface = interface.name, "the kernel path has ended. {reason}");
            return memory.is_displaced.store(true, Ordering::Relaxed);
        }
    }
}

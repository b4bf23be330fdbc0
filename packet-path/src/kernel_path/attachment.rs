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
use crate::frame::LinkNumber;
use crate::port::intake::{Intake, PacketSockets};
use crate::router::layout::Layout;
use core::sync::atomic::Ordering;
use core::time::Duration;
use nearstate_store::host::region::require_memory;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};

/// Interval between two looks at the programs of the interfaces.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// What a node gives its kernel path.
#[doc(hidden)]
pub struct Setup<'a> {
    pub sockets: PacketSockets,
    pub layout: &'a Layout,
    pub shape: Shape,
    /// The memory that the node needs without the kernel path, and has not taken yet.
    pub other_bytes: u64,
    /// Whether the program counts the packets of each slot.
    pub counts_arrivals: bool,
    pub seed: u64,
}

/// The program on one interface.
#[derive(Debug)]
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

/// The program, and the interfaces that it is attached to.
#[derive(Debug)]
#[doc(hidden)]
pub struct Hooks {
    program: Program,
    attached: Mutex<BTreeMap<LinkNumber, Attached>>,
}

impl Hooks {
    fn attached(&self) -> MutexGuard<'_, BTreeMap<LinkNumber, Attached>> {
        // The guarded value is complete after every statement.
        self.attached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Attaches the program to an interface of a layout, in place of an earlier one of its number.
    pub fn attach(
        &self,
        layout: &Layout,
        number: LinkNumber,
        intake: Arc<Intake>,
    ) -> Result<(), Off> {
        let mut attached = self.attached();
        let memory = &self.program.memory;
        let Some(link) = layout.link(number).filter(|_| !memory.is_displaced()) else {
            return Ok(());
        };
        let link = Link {
            shared_mac: link.shared_mac,
            node_mac: link.node_mac,
            interface: intake.interface.index,
            // A stacked interface counts frames of its members, so the node reads no drops there.
            ignores_drops: intake.interface.is_stacked().unwrap_or(false),
        };
        // A renamed interface still has the program under its earlier number.
        let is_earlier = |at: &LinkNumber, it: &mut Attached| {
            *at == number || it.intake.interface.index == link.interface
        };
        attached.extract_if(.., is_earlier).for_each(|(at, _)| memory.set_link(at, None));
        memory.set_link(number, Some(link));
        let hook = Attached::new(&self.program, intake, link);
        attached.insert(number, hook.inspect_err(|_| memory.set_link(number, None))?);
        Ok(())
    }

    pub fn detach(&self, number: LinkNumber) {
        self.attached().remove(&number);
        self.program.memory.set_link(number, None);
    }

    /// Ends the path if the program `id` is not the first of each interface. Returns whether it is.
    fn check_order(&self, id: u32) -> bool {
        let mut attached = self.attached();
        let mut interfaces = attached.values().map(|one| &one.intake.interface);
        // The query fails for an interface that was removed, and the port reports that.
        let lost =
            interfaces.find(|it| bpf::first_program(it.index).is_ok_and(|it| it != Some(id)));
        let Some(interface) = lost else { return true };
        let reason = OffReason::Displaced.meaning();
        tracing::warn!(interface = interface.name, "the kernel path has ended. {reason}");
        self.program.memory.is_displaced.store(true, Ordering::Relaxed);
        attached.clear();
        false
    }
}

/// The kernel path of a running node. It ends when this is dropped.
#[derive(Debug)]
#[doc(hidden)]
pub struct KernelPath {
    hooks: Arc<Hooks>,
    /// The watching thread, which ends when the sender is dropped.
    watch: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// Finds out whether this process can run the program on an interface.
#[doc(hidden)]
pub fn is_offered_on(interface: u32) -> Result<(), Off> {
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
    /// Loads the program and attaches it to all interfaces. It has no lines yet.
    pub fn start(setup: Setup<'_>) -> Result<Self, Off> {
        let Setup { sockets, layout, shape, other_bytes, counts_arrivals, seed } = setup;
        sockets.0.values().take(1).try_for_each(|first| is_offered_on(first.interface.index))?;
        // Without CAP_PERFMON the kernel rounds the length of each array up to a power of two.
        let arrays = shape.arrays(program::processors()?);
        let bytes = arrays.map(|array| array.entries.next_power_of_two() * array.value_bytes);
        let wanted = other_bytes + bytes.iter().sum::<usize>() as u64;
        require_memory(wanted.saturating_sub(shape.marks_bytes()))
            .map_err(|_| OffReason::Memory)?;
        let program = Program::load(shape, seed)?;
        if counts_arrivals {
            program.memory.count_arrivals();
        }
        let id = bpf::program_id(program.forward.as_fd())?;
        let hooks = Arc::new(Hooks { program, attached: Mutex::default() });
        for (number, intake) in sockets.0 {
            hooks.attach(layout, number, intake)?;
        }
        let (sender, ended) = mpsc::channel();
        let watched = hooks.clone();
        let watch = move || {
            while ended.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && watched.check_order(id)
            {}
        };
        let thread = thread::Builder::new().name("kernel-path".to_owned()).spawn(watch)?;
        Ok(Self { hooks, watch: Some((sender, thread)) })
    }

    pub fn memory(&self) -> &Arc<Memory> {
        &self.hooks.program.memory
    }

    pub fn hooks(&self) -> Weak<Hooks> {
        Arc::downgrade(&self.hooks)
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

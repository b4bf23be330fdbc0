//! Notices when the number of an interface's receive queues changes, and opens the new ones.
//!
//! The kernel refuses to remove a queue with an XDP socket, but it adds queues at any time. Their
//! frames would go to the kernel. Asking the driver takes a lock of the kernel that other programs
//! may hold for long, so a thread of its own asks.

use crate::port::interface::Interface;
use core::time::Duration;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;

/// Interval between two questions to the driver.
const INTERVAL: Duration = Duration::from_secs(1);

/// A queue that was added at run time, or `None` if it cannot be served.
pub(super) type AddedQueue<Q> = Option<Q>;

/// The packet thread's end of the watch. Dropping it ends the watching thread.
#[derive(Debug)]
pub(super) struct QueueWatch<Q> {
    added: Receiver<AddedQueue<Q>>,
    _is_wanted: Sender<()>,
}

impl<Q: Send + 'static> QueueWatch<Q> {
    /// Starts to watch an interface of which `served` queues are open. `open` opens another one.
    /// Returns `None` if the driver does not tell the number of its queues.
    pub(super) fn start(
        interface: Interface,
        served: usize,
        mut open: impl FnMut(u32) -> io::Result<Q> + Send + 'static,
    ) -> Option<Self> {
        // A queue that only sends takes a socket too, which serves it once it receives.
        let mut known = interface.receive_queues()?.max(served);
        let (_is_wanted, is_wanted) = channel();
        let (sender, added) = channel();
        let watch = move || {
            while is_wanted.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let present = interface.receive_queues().unwrap_or(known).max(known);
                for number in known as u32..present as u32 {
                    // The watch may have ended meanwhile.
                    let _ = sender.send(reported(&interface.name, number, open(number)));
                }
                known = present;
            }
        };
        thread::Builder::new().name("queue-watch".into()).spawn(watch).ok()?;
        Some(Self { added, _is_wanted })
    }

    /// Returns the queues that were added since the last call.
    pub(super) fn added(&self) -> impl Iterator<Item = AddedQueue<Q>> {
        self.added.try_iter()
    }
}

fn reported<Q>(interface: &str, queue: u32, opened: io::Result<Q>) -> AddedQueue<Q> {
    match &opened {
        Ok(_) => tracing::warn!(
            interface,
            queue,
            "the interface has a new receive queue; the first packet thread serves it until the \
             node starts again"
        ),
        Err(error) => tracing::error!(
            interface,
            queue,
            %error,
            "no packet thread drains this new receive queue, so its packets are lost: remove it \
             with `ethtool -L`, or start the node again"
        ),
    }
    opened.ok()
}

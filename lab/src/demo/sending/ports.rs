//! The shared-memory ports of the nodes, and the driver's wait when no packet moves.

use super::driver::PacketPorts;
use super::replay::{Answer, Push};
use super::steerer::NodeIndex;
use nearstate_nf_node::packet::{Verify, parse_with};
use nearstate_nf_node::port::shm::{self, PushError, ShmError, ShmEvent, ShmPeer};
use nearstate_placement::Side;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Duration;

/// Longest wait while at most one node has packets.
const LONG_WAIT: Duration = Duration::from_millis(5);
/// Longest wait while several packet threads have packets, because only one of them can wake the
/// driver.
const SHORT_WAIT: Duration = Duration::from_micros(400);

/// The ports of all nodes.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The packet threads of a node. Each has its own port.
    pipes: usize,
    /// The ports of each node.
    peers: Vec<Vec<ShmPeer>>,
    /// Doorbell counts of the first port of each node, before the last check for answers.
    seen_rings: Vec<u32>,
}

impl Ports {
    /// Returns the ports of no nodes yet. Each node will have `pipes` packet threads.
    pub(crate) const fn new(pipes: usize) -> Self {
        Self { pipes, peers: Vec::new(), seen_rings: Vec::new() }
    }

    /// Opens the ports of the next node.
    pub(crate) fn open(&mut self, path: &Path) -> Result<(), ShmError> {
        let open = |pipe| ShmPeer::open(&shm::path_of_pipe(path, pipe));
        self.peers.push((0..self.pipes).map(open).collect::<Result<_, _>>()?);
        self.seen_rings.push(0);
        Ok(())
    }

    /// Closes the ports of a node that has ended, which frees their memory.
    pub(crate) fn close(&mut self, node: NodeIndex) {
        self.peers[node].clear();
    }

    /// Pushes a frame with a number of the caller's choice. Returns false if the port is full.
    pub(crate) fn push_frame(
        &mut self,
        node: NodeIndex,
        side: Side,
        tag: u64,
        frame: &[u8],
    ) -> bool {
        let pipe = self.pipe_of(frame);
        match self.peers[node][pipe].push(side, tag, frame) {
            Ok(()) => true,
            Err(PushError::Full) => false,
            Err(PushError::TooLong(error)) => unreachable!("the demo sends no such frame: {error}"),
        }
    }

    /// Returns the packet thread for a frame, as a network card chooses it: by the flow.
    fn pipe_of(&self, frame: &[u8]) -> usize {
        match (self.pipes > 1).then(|| parse_with(frame, Verify::Headers)) {
            Some(Ok(parsed)) => {
                let mut hasher = DefaultHasher::new();
                parsed.tuple.hash(&mut hasher);
                hasher.finish() as usize % self.pipes
            }
            _ => 0,
        }
    }

    /// Stores the doorbell counts. Must be called before checking for answers, so that a later
    /// answer ends the wait.
    pub(crate) fn listen(&mut self) {
        for (seen_rings, peer) in self.seen_rings.iter_mut().zip(&self.peers) {
            *seen_rings = peer.first().map_or(0, |first| first.bell().count());
        }
    }

    /// Waits until the node with the most packets rings its doorbell, or a timeout.
    pub(crate) fn sleep(&self, living: &[NodeIndex], inside: impl Fn(NodeIndex) -> usize) {
        let Some(&busiest) = living.iter().max_by_key(|&&node| inside(node)) else {
            return std::thread::sleep(LONG_WAIT);
        };
        let busy = living.iter().filter(|&&node| inside(node) > 0).count();
        let longest = if busy > 1 || self.pipes > 1 { SHORT_WAIT } else { LONG_WAIT };
        self.peers[busiest][0].bell().wait(self.seen_rings[busiest], longest);
    }
}

impl PacketPorts for Ports {
    fn push(&mut self, push: &Push<'_>) -> bool {
        self.push_frame(push.node, push.side, u64::from(push.tag), push.frame)
    }

    fn flush(&mut self) {
        self.peers.iter_mut().flatten().for_each(ShmPeer::flush);
    }

    fn pop(&mut self, node: NodeIndex) -> Option<(u64, Answer<'_>)> {
        Some(match self.peers[node].iter_mut().find_map(ShmPeer::pop)? {
            ShmEvent::Packet { side, tag, bytes } => (tag, Answer::Left(side, bytes)),
            ShmEvent::Dropped { tag, reason } => (tag, Answer::Dropped(reason)),
        })
    }
}

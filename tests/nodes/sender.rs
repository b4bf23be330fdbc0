//! Sends packets through a node's shared-memory port, and waits for their outcomes.

use crate::process::{Node, TIMEOUT};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_test_rig::wait::WAIT;
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);

/// The test's end of a node's shared-memory port.
pub(crate) struct Sender(ShmPeer);

impl Sender {
    pub(crate) fn new(node: &Node) -> Self {
        Self::at(&node.ring())
    }

    /// Opens the ring in this file.
    pub(crate) fn at(ring: &Path) -> Self {
        Self(ShmPeer::open(ring).unwrap())
    }

    /// Sends a packet from outside that the node has to drop.
    pub(crate) fn be_refused(&mut self, from: Endpoint, to: Endpoint) {
        let frame = PacketBuilder::udp(from, to).payload(b"!").build();
        assert!(self.pass_frame(Side::Outside, &frame).is_err(), "an unwanted packet has left");
    }

    /// Sends a packet from an inside endpoint until it leaves, and returns its external endpoint.
    /// The flow's state is committed then. A shard without an owner drops it.
    pub(crate) fn external_of(&mut self, inside: Endpoint) -> Endpoint {
        WAIT.until_ok(|| self.send(inside).map_err(|why| format!("a packet of {inside}: {why:?}")))
    }

    /// Sends a packet from an inside endpoint until a rule denies it.
    pub(crate) fn be_denied(&mut self, inside: Endpoint) {
        WAIT.until_ok(|| match self.send(inside) {
            Err(DropReason::RuleDenied) => Ok(()),
            Err(why) => Err(format!("a packet of {inside}: {why:?}")),
            Ok(external) => panic!("a packet of {inside} has left as {external}"),
        });
    }

    /// Sends one packet. Returns its external endpoint, or the drop reason.
    pub(crate) fn send(&mut self, inside: Endpoint) -> Result<Endpoint, DropReason> {
        self.pass(Side::Inside, inside, WEB).map(|tuple| tuple.source)
    }

    /// Answers a packet of [`Sender::send`]. Returns the inside endpoint, or the drop reason.
    pub(crate) fn answer(&mut self, external: Endpoint) -> Result<Endpoint, DropReason> {
        self.pass(Side::Outside, WEB, external).map(|tuple| tuple.destination)
    }

    /// Sends a datagram. Returns its flow as it leaves, or the drop reason.
    pub(crate) fn pass(
        &mut self,
        side: Side,
        from: Endpoint,
        to: Endpoint,
    ) -> Result<FlowTuple, DropReason> {
        self.pass_frame(side, &PacketBuilder::udp(from, to).payload(b"?").build())
    }

    /// Does the same for any frame.
    pub(crate) fn pass_frame(&mut self, side: Side, frame: &[u8]) -> Result<FlowTuple, DropReason> {
        self.0.push(side, 0, frame).unwrap();
        self.0.flush();
        let bell = self.0.bell();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "a packet has no outcome");
            let seen = bell.count();
            match self.0.pop() {
                Some(ShmEvent::Packet { bytes, .. }) => {
                    return Ok(parse(bytes).unwrap().tuple);
                }
                Some(ShmEvent::Dropped { reason, .. }) => return Err(reason),
                None => drop(bell.wait(seen, Duration::from_secs(1))),
            }
        }
    }
}

//! Nodes with a router, files of tenants, and their tagged frames through shared-memory ports.

use crate::process::{CLUSTER, Node, TIMEOUT, start};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_test_rig::node_file::{self, NodeFile};
use nearstate_test_rig::wait::WAIT;
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub(crate) const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);
/// Every tenant has this host, and so has the cluster's own chain.
pub(crate) const HOST: Endpoint = Endpoint::v4([10, 0, 0, 5], 4000);
/// The bytes of the IP packets that a [`Wire`] sends.
pub(crate) const PACKET_BYTES: u64 = 29;

const TABLES: &str = r#"
[router.inside]
addresses = ["10.0.0.1/24"]
mac = "02:00:00:00:00:02"
neighbours = ["10.0.0.5 at 02:00:00:00:00:05"]
[router.outside]
addresses = ["192.0.2.2/24"]
mac = "02:00:00:00:00:02"
routes = ["default via 192.0.2.1"]
neighbours = ["192.0.2.1 at 02:00:00:00:00:01"]
[chain]
functions = ["firewall", "nat"]
[chain.nat]
addresses = ["198.19.0.0/28"]
"#;

/// The configuration of a node with a router. `more` are further keys. Without a seed it forms.
pub(crate) fn config(directory: &Path, name: &str, seed: Option<&Node>, more: &str) -> String {
    let start = seed.map_or_else(|| node_file::form(2), |seed| node_file::join(&seed.listen));
    let rest = &format!("{more}\n{TABLES}");
    NodeFile { rest, table_capacity: 8192, ..NodeFile::new(CLUSTER, name, directory, &start) }
        .to_string()
}

/// Starts a cluster, and waits until each node has its replicas.
pub(crate) fn cluster(directory: &Path, count: u64, more: &str) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in (1..=count).map(|number| format!("n{number}")) {
        let config = config(directory, &name, nodes.first(), more);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    if count > 1 {
        nodes[0].replicas_agree(count);
    }
    nodes
}

/// The file of the tenant `tNUMBER` with VLAN `NUMBER` and the address 203.0.113.`NUMBER`.
pub(crate) fn tenant(number: u16) -> String {
    format!(
        "name = \"t{number}\"\n[quota]\nentries = 800\n[router.inside]\nvlan = {number}\n\
         addresses = [\"10.0.0.1/24\"]\nneighbours = [\"10.0.0.5 at 02:00:00:00:01:05\"]\n\
         [chain]\nfunctions = [\"firewall\", \"nat\"]\n\
         [chain.nat]\naddresses = [\"203.0.113.{number}\"]\n"
    )
}

pub(crate) fn try_apply(node: &Node, text: &str) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    node.run(&format!("tenant apply {}", file.path().display()))
}

/// Applies a file, and returns all that the command has printed.
pub(crate) fn apply(node: &Node, text: &str) -> String {
    let Output { status, stdout, stderr } = try_apply(node, text);
    let said = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.success(), "{said}");
    said
}

/// A packet as it has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Left {
    pub(crate) side: Side,
    /// 0 without a tag.
    pub(crate) vlan: u16,
    pub(crate) tuple: FlowTuple,
}

/// The test's end of a node's port.
pub(crate) struct Wire {
    peer: ShmPeer,
    /// The tag of the last packet. No other wire has it.
    tag: u64,
}

impl Wire {
    pub(crate) fn new(node: &Node) -> Self {
        static WIRES: AtomicU64 = AtomicU64::new(1);
        let tag = WIRES.fetch_add(1, Ordering::Relaxed) << 40;
        Self { peer: ShmPeer::open(&node.ring()).unwrap(), tag }
    }

    /// Sends a datagram in a VLAN, or without a tag for 0.
    pub(crate) fn pass(
        &mut self,
        side: Side,
        vlan: u16,
        from: Endpoint,
        to: Endpoint,
    ) -> Result<Left, DropReason> {
        self.pass_packet(side, vlan, PacketBuilder::udp(from, to).payload(b"?"))
    }

    /// Does the same for any packet.
    pub(crate) fn pass_packet(
        &mut self,
        side: Side,
        vlan: u16,
        packet: PacketBuilder,
    ) -> Result<Left, DropReason> {
        self.tag += 1;
        let frame = if vlan == 0 { packet } else { packet.vlan(vlan) }.build();
        self.peer.push(side, self.tag, &frame).unwrap();
        self.peer.flush();
        let (bell, deadline) = (self.peer.bell(), Instant::now() + TIMEOUT);
        loop {
            assert!(Instant::now() < deadline, "a packet in VLAN {vlan} has no outcome");
            let seen = bell.count();
            match self.peer.pop() {
                Some(ShmEvent::Packet { side, tag, bytes }) if tag == self.tag => {
                    let is_tagged = bytes[12..14] == [0x81, 0];
                    let vlan = u16::from_be_bytes([bytes[14], bytes[15]]) * u16::from(is_tagged);
                    let plain = [&bytes[..12], &bytes[if is_tagged { 16 } else { 12 }..]].concat();
                    // A frame of the router itself may have the tag of its buffer's last packet.
                    let Ok(parsed) = parse(&plain) else { continue };
                    return Ok(Left { side, vlan, tuple: parsed.tuple });
                }
                Some(ShmEvent::Dropped { tag, reason }) if tag == self.tag => return Err(reason),
                Some(_) => {}
                None => drop(bell.wait(seen, Duration::from_secs(1))),
            }
        }
    }

    /// Sends a frame, and does not wait for it.
    pub(crate) fn push(&mut self, side: Side, frame: &[u8]) {
        // The port of a killed node is full at some time.
        let _ = self.peer.push(side, 0, frame);
        self.peer.flush();
    }

    /// Returns the VLAN and the tuple of each tagged packet that has left since the last call.
    pub(crate) fn take_tagged(&mut self) -> Vec<(u16, FlowTuple)> {
        let mut all = Vec::new();
        while let Some(event) = self.peer.pop() {
            if let ShmEvent::Packet { bytes, .. } = event
                && bytes[12..14] == [0x81, 0]
                && let Ok(parsed) = parse(&[&bytes[..12], &bytes[16..]].concat())
            {
                all.push((u16::from_be_bytes([bytes[14], bytes[15]]), parsed.tuple));
            }
        }
        all
    }

    /// Does [`Self::pass`] until the packet leaves. A shard without an owner drops it.
    pub(crate) fn deliver(&mut self, side: Side, vlan: u16, from: Endpoint, to: Endpoint) -> Left {
        WAIT.until_ok(|| match self.pass(side, vlan, from, to) {
            Err(why @ (DropReason::RuleDenied | DropReason::OtherVlan)) => {
                panic!("VLAN {vlan}, {from}: {why:?}")
            }
            outcome => outcome.map_err(|why| format!("VLAN {vlan}, {from}: {why:?}")),
        })
    }

    /// Sends a packet of [`HOST`] and its answer. Returns the external endpoint.
    pub(crate) fn exchange(&mut self, vlan: u16) -> Endpoint {
        let out = self.deliver(Side::Inside, vlan, HOST, SERVER);
        assert_eq!((out.side, out.vlan), (Side::Outside, 0));
        let back = self.deliver(Side::Outside, 0, SERVER, out.tuple.source);
        assert_eq!((back.side, back.vlan, back.tuple.destination), (Side::Inside, vlan, HOST));
        out.tuple.source
    }
}

//! Connects the shared-memory ports of the nodes with the BGP router, and sends the test's packets.

use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Packets of the test on their way through a node. A tenant may not park more.
const WINDOW: usize = 128;
/// Rings and sockets have no common way to wait, so the switch looks at them in turn.
const PAUSE: Duration = Duration::from_millis(2);
/// The frames of routers have lower tags.
const FIRST_TAG: u64 = 1 << 40;
const VLAN: [u8; 2] = [0x81, 0];
const IPV4: [u8; 2] = [8, 0];
const UDP: u8 = 17;

/// A link to the BGP router. It carries untagged frames of one VLAN.
pub(super) struct Cable {
    pub(super) socket: UnixDatagram,
    pub(super) side: Side,
    pub(super) vlan: Option<u16>,
}

/// The endpoints of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// A datagram for a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Datagram {
    pub(super) side: Side,
    pub(super) vlan: Option<u16>,
    pub(super) ends: Ends,
    pub(super) payload: &'static [u8],
}

/// The ends with which a datagram has left, or the reason of its drop.
pub(super) type Outcome = Result<Ends, DropReason>;

impl Datagram {
    pub(super) const fn outbound(from: SocketAddr, to: SocketAddr) -> Self {
        Self { side: Side::Inside, vlan: None, ends: Ends { from, to }, payload: b"?" }
    }

    pub(super) const fn inbound(from: SocketAddr, to: SocketAddr) -> Self {
        Self { side: Side::Outside, ..Self::outbound(from, to) }
    }

    pub(super) fn frame(&self) -> Vec<u8> {
        let end = |it: SocketAddr| Endpoint::new(it.ip(), it.port());
        let packet = PacketBuilder::udp(end(self.ends.from), end(self.ends.to));
        with_vlan(packet.payload(self.payload).build(), self.vlan)
    }
}

fn with_vlan(mut frame: Vec<u8>, vlan: Option<u16>) -> Vec<u8> {
    if let Some(vlan) = vlan {
        frame.splice(12..12, [VLAN, vlan.to_be_bytes()].concat());
    }
    frame
}

/// Returns the VLAN of a frame, and its bytes from the type of its packet on.
fn split(frame: &[u8]) -> (Option<u16>, &[u8]) {
    match frame[12..14] == VLAN {
        true => (Some(u16::from_be_bytes([frame[14], frame[15]])), &frame[16..]),
        false => (None, &frame[12..]),
    }
}

/// Routers send no UDP here, so their frames never count as the test's, whatever their tags.
fn is_udp(frame: &[u8]) -> bool {
    let rest = split(frame).1;
    rest[..2] == IPV4 && rest[11] == UDP
}

fn ends_of(frame: &[u8]) -> Ends {
    let ip = &split(frame).1[2..];
    let end = |at: usize, port: usize| {
        let address = [ip[at], ip[at + 1], ip[at + 2], ip[at + 3]];
        SocketAddr::new(address.into(), u16::from_be_bytes([ip[port], ip[port + 1]]))
    };
    Ends { from: end(12, 20), to: end(16, 22) }
}

#[derive(Default)]
struct Ports {
    /// The running nodes by their numbers.
    nodes: BTreeMap<usize, ShmPeer>,
    cables: Vec<Cable>,
    tags_used: u64,
}

impl Ports {
    /// Passes all waiting frames on, and reports those of the test with their tags.
    fn forward(&mut self, mut report: impl FnMut(u64, Outcome)) {
        let mut buffer = [0; 2048];
        for Cable { socket, side, vlan } in &self.cables {
            while let Ok(length) = socket.recv(&mut buffer) {
                // The address 192.0.2.1N is that of node N. Any node takes the shared ones.
                let owner = usize::from(buffer[33]).checked_sub(10);
                let receiver = owner.or_else(|| self.nodes.keys().next().copied());
                let frame = with_vlan(buffer[..length].to_vec(), *vlan);
                for (number, port) in &mut self.nodes {
                    if buffer[12..14] != IPV4 || receiver == Some(*number) {
                        // TCP repeats what a full ring loses.
                        let _ = port.push(*side, 0, &frame);
                        port.flush();
                    }
                }
            }
        }
        for port in self.nodes.values_mut() {
            while let Some(event) = port.pop() {
                match event {
                    ShmEvent::Packet { tag: tag @ FIRST_TAG.., bytes, .. } if is_udp(bytes) => {
                        report(tag, Ok(ends_of(bytes)));
                    }
                    ShmEvent::Packet { side, bytes, .. } => {
                        let (vlan, rest) = split(bytes);
                        for cable in
                            self.cables.iter().filter(|it| it.side == side && it.vlan == vlan)
                        {
                            let _ = cable.socket.send(&[&bytes[..12], rest].concat());
                        }
                    }
                    ShmEvent::Dropped { tag, reason } => report(tag, Err(reason)),
                }
            }
        }
    }
}

/// See the module's text. Its thread ends with it.
pub(super) struct Switch(Arc<Mutex<Ports>>);

impl Switch {
    pub(super) fn start(cables: Vec<Cable>) -> Self {
        let ports = Arc::new(Mutex::new(Ports { cables, ..Ports::default() }));
        let shared = Arc::downgrade(&ports);
        std::thread::spawn(move || {
            while let Some(ports) = shared.upgrade() {
                Self(ports).ports().forward(|_, _| {});
                std::thread::sleep(PAUSE);
            }
        });
        Self(ports)
    }

    /// A failed step may have held the lock.
    fn ports(&self) -> MutexGuard<'_, Ports> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn connect(&self, node: usize, ring: &Path) {
        self.ports().nodes.insert(node, ShmPeer::open(ring).unwrap());
    }

    pub(super) fn disconnect(&self, node: usize) {
        self.ports().nodes.remove(&node);
    }

    /// Sends each datagram once through a node, and returns the outcomes in their order.
    pub(super) fn send(&self, node: usize, all: &[Datagram], timeout: Duration) -> Vec<Outcome> {
        let mut ports = self.ports();
        let first = FIRST_TAG + ports.tags_used;
        ports.tags_used += all.len() as u64;
        let deadline = Instant::now() + timeout;
        let mut outcomes = vec![None; all.len()];
        let mut sent = 0;
        let mut done = 0;
        while done < all.len() {
            assert!(Instant::now() < deadline, "{} packets have no outcome", all.len() - done);
            let port = ports.nodes.get_mut(&node).unwrap();
            while sent < all.len().min(done + WINDOW)
                && port.push(all[sent].side, first + sent as u64, &all[sent].frame()).is_ok()
            {
                sent += 1;
            }
            port.flush();
            let bell = port.bell();
            let rings = bell.count();
            let before = done;
            ports.forward(|tag, outcome| {
                if let Some(place @ None) =
                    tag.checked_sub(first).and_then(|at| outcomes.get_mut(at as usize))
                {
                    *place = Some(outcome);
                    done += 1;
                }
            });
            if done == before {
                bell.wait(rings, PAUSE);
            }
        }
        outcomes.into_iter().flatten().collect()
    }
}

/// Tells whether a repeated packet would be dropped again.
pub(super) const fn is_final(reason: DropReason) -> bool {
    use DropReason::{Contention, LeaseOver, ParkingFull, QuotaReached, StoreUnavailable};
    !matches!(reason, Contention | LeaseOver | ParkingFull | QuotaReached | StoreUnavailable)
}

//! Sends packets at a steady rate from all inside hosts to a server, and counts the received ones.
//!
//! Two threads use sockets inside the hosts' namespaces. The protocol is UDP, which repeats
//! nothing, so losses are visible.

use super::address_plan::{Host, SERVER, client};
use super::error::LabError;
use super::namespaces::Lab;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PORT: u16 = 5000;
/// Number of flows, spread over the inside hosts.
const FLOWS: u16 = 64;
/// Maximum number of phases.
const PHASES_MAX: usize = 16;
/// Pause between two checks how many packets are due.
const TICK: Duration = Duration::from_millis(1);
/// Time that the last packets may take.
const LATE: Duration = Duration::from_millis(300);
/// Size of the receive buffer, for packets that arrive while the receiver does not run.
const RECEIVE_BUFFER: usize = 8 << 20;
/// Length of one interval of the received packets.
pub(crate) const BIN_MS: u64 = 100;

/// Packet counts of one phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) sent: u64,
    pub(crate) received: u64,
}

#[derive(Default)]
struct Shared {
    ended: AtomicBool,
    /// Packets per second.
    rate: AtomicU32,
    phase: AtomicU32,
    sent: [AtomicU64; PHASES_MAX],
}

/// A running stream of packets.
pub(crate) struct Stream {
    shared: Arc<Shared>,
    sender: JoinHandle<()>,
    receiver: JoinHandle<([u64; PHASES_MAX], Vec<u64>)>,
    phases: usize,
}

impl Stream {
    /// Starts a stream with a rate of zero.
    pub(crate) fn start(lab: &Lab) -> Result<Self, LabError> {
        let server = lab.open_udp(Host::Servers, SERVER, PORT)?;
        let sockets: Result<Vec<UdpSocket>, LabError> = (0..FLOWS)
            .map(|flow| lab.open_udp(Host::Clients, &client(flow % lab.config.clients), 0))
            .collect();
        Self::between(sockets?, server)
    }

    /// Starts a stream with a rate of zero from each of these sockets in turn to another one.
    pub(crate) fn between(sockets: Vec<UdpSocket>, server: UdpSocket) -> Result<Self, LabError> {
        server.set_read_timeout(Some(LATE)).map_err(LabError::socket)?;
        set_socket_recv_buffer_size_force(&server, RECEIVE_BUFFER)
            .map_err(|error| LabError::socket(error.into()))?;
        let to = server.local_addr().map_err(LabError::socket)?;
        let shared: Arc<Shared> = Arc::default();
        let sending = shared.clone();
        let receiving = shared.clone();
        let began = Instant::now();
        Ok(Self {
            shared,
            sender: std::thread::spawn(move || send(&sockets, to, &sending)),
            receiver: std::thread::spawn(move || receive(&server, &receiving, began)),
            phases: 0,
        })
    }

    /// Begins a phase with this rate in packets per second. Each phase has its own counts.
    pub(crate) fn begin_phase(&mut self, rate: u32) {
        assert!(self.phases < PHASES_MAX, "too many phases");
        self.shared.phase.store(self.phases as u32, Ordering::Relaxed);
        self.shared.rate.store(rate, Ordering::Relaxed);
        self.phases += 1;
    }

    /// Ends the stream. Returns the counts of each phase, and the packets received in each interval
    /// of [`BIN_MS`].
    pub(crate) fn end(self) -> (Vec<Count>, Vec<u64>) {
        self.shared.rate.store(0, Ordering::Relaxed);
        std::thread::sleep(LATE);
        self.shared.ended.store(true, Ordering::Relaxed);
        self.sender.join().expect("the sender does not panic");
        let (received, bins) = self.receiver.join().expect("the receiver does not panic");
        let phases = self.shared.sent.iter().zip(received).take(self.phases);
        let count = |(sent, received): (&AtomicU64, u64)| Count {
            sent: sent.load(Ordering::Relaxed),
            received,
        };
        (phases.map(count).collect(), bins)
    }
}

fn send(sockets: &[UdpSocket], server: SocketAddr, shared: &Shared) {
    let mut last = Instant::now();
    let mut due = 0.0;
    let mut flows = sockets.iter().cycle();
    while !shared.ended.load(Ordering::Relaxed) {
        std::thread::sleep(TICK);
        let now = Instant::now();
        due += (now - last).as_secs_f64() * f64::from(shared.rate.load(Ordering::Relaxed));
        last = now;
        let phase = shared.phase.load(Ordering::Relaxed);
        while due >= 1.0 {
            due -= 1.0;
            let socket = flows.next().expect("it begins again");
            // Packets that the sender's kernel rejects are not counted.
            if socket.send_to(&phase.to_le_bytes(), server).is_ok() {
                shared.sent[phase as usize].fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn receive(server: &UdpSocket, shared: &Shared, began: Instant) -> ([u64; PHASES_MAX], Vec<u64>) {
    let mut phases = [0; PHASES_MAX];
    let mut bins = Vec::new();
    let mut bytes = [0; 4];
    while !shared.ended.load(Ordering::Relaxed) {
        let Ok(4) = server.recv(&mut bytes) else { continue };
        if let Some(phase) = phases.get_mut(u32::from_le_bytes(bytes) as usize) {
            *phase += 1;
        }
        let bin = (began.elapsed().as_millis() as u64 / BIN_MS) as usize;
        if bins.len() <= bin {
            bins.resize(bin + 1, 0);
        }
        bins[bin] += 1;
    }
    (phases, bins)
}

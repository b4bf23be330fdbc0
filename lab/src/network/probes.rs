//! Measures round-trip times and throughput with sockets inside the lab's namespaces.

use super::address_plan::{Host, SERVER, client};
use super::error::LabError;
use super::link_counter::LinkCounter;
use super::namespaces::Lab;
use super::traffic_mix::MixPacket;
use hdrhistogram::Histogram;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg};
use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Port of the server that returns packets.
const ECHO_PORT: u16 = 7;
/// First port on which packets are counted and dropped.
const DISCARD_PORT: u16 = 9;
const DISCARD_PORT_MAX: u16 = 40_000;
/// Largest frame that is sent.
const FRAME_BYTES: usize = 1518;
/// A packet without a reply for this time counts as lost.
const LOST_AFTER: Duration = Duration::from_millis(500);
/// Largest recorded time in nanoseconds.
const LONGEST_NS: u64 = 1_000_000_000;
/// Packets per system call.
const BATCH: usize = 64;
/// Bytes of a frame without its payload: Ethernet with checksum, IPv4 and UDP headers.
pub(crate) const OVERHEAD: usize = 46;
/// Number of sending sockets. Each is a flow of its own.
const SOCKETS: u16 = 64;
/// Packets of a short flow.
const SHORT_FLOW: usize = 8;
/// Time before the count begins.
const WARM_UP: Duration = Duration::from_millis(500);

/// Result of a round-trip measurement.
pub(crate) struct RoundTrips {
    /// Round-trip times in nanoseconds.
    pub(crate) times: Histogram<u64>,
    pub(crate) lost: u64,
}

/// The kind of flows in a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flows {
    /// The same flows all the time.
    Long,
    /// New flows all the time.
    Short,
}

/// Sends one packet at a time to a server that returns it.
pub(crate) fn round_trips(lab: &Lab, flows: Flows, count: u32) -> Result<RoundTrips, LabError> {
    round_trips_in_flows(lab, if flows == Flows::Short { 1 } else { u32::MAX }, count)
}

/// Does [`round_trips`], and begins a new flow after each `per_flow` packets.
pub(crate) fn round_trips_in_flows(
    lab: &Lab,
    per_flow: u32,
    count: u32,
) -> Result<RoundTrips, LabError> {
    let ended = AtomicBool::new(false);
    let server = lab.open_udp(Host::Servers, SERVER, ECHO_PORT)?;
    server.set_read_timeout(Some(LOST_AFTER)).map_err(LabError::socket)?;
    std::thread::scope(|scope| {
        let echo = scope.spawn(|| {
            let mut bytes = [0; 64];
            while !ended.load(Ordering::Relaxed) {
                if let Ok((length, from)) = server.recv_from(&mut bytes) {
                    // A reply that cannot be sent counts as lost.
                    let _ = server.send_to(&bytes[..length], from);
                }
            }
        });
        let measured = measure_round_trips(lab, per_flow, count);
        ended.store(true, Ordering::Relaxed);
        echo.join().expect("the echo does not panic");
        measured
    })
}

fn measure_round_trips(lab: &Lab, per_flow: u32, count: u32) -> Result<RoundTrips, LabError> {
    let times = Histogram::new_with_bounds(1, LONGEST_NS, 3).expect("the bounds are good");
    let mut found = RoundTrips { times, lost: 0 };
    let server: SocketAddr = format!("{SERVER}:{ECHO_PORT}").parse().expect("an address");
    let mut socket = None;
    for number in 0..count {
        if number.is_multiple_of(per_flow) {
            // Uses the clients in turn, because a NAT limits the ports of a host.
            let from = client((number / per_flow % u32::from(lab.config.clients)) as u16);
            let fresh = lab.open_udp(Host::Clients, &from, 0)?;
            fresh.set_read_timeout(Some(LOST_AFTER)).map_err(LabError::socket)?;
            socket = Some(fresh);
        }
        let socket = socket.as_ref().expect("it was just made");
        let sent = number.to_le_bytes();
        let mut answer = [0; 4];
        let began = Instant::now();
        socket.send_to(&sent, server).map_err(LabError::socket)?;
        loop {
            match socket.recv(&mut answer) {
                // A late reply to an earlier packet that already counts as lost.
                Ok(_) if answer != sent => {}
                Ok(_) => {
                    let took = began.elapsed().as_nanos() as u64;
                    found.times.saturating_record(took);
                    break;
                }
                Err(_) => {
                    found.lost += 1;
                    break;
                }
            }
        }
    }
    Ok(found)
}

/// The packets of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Load<'a> {
    /// Packets of one size.
    Alike(Flows, usize),
    /// The packets of a capture, repeated.
    Mix(&'a [MixPacket]),
}

/// Measures the packets per second that arrive at the servers, while the clients send as fast as
/// they can for `time`.
pub(crate) fn packet_rate(lab: &Lab, load: Load<'_>, time: Duration) -> Result<f64, LabError> {
    lab.nft(Host::Servers, DISCARD)?;
    let ended = AtomicBool::new(false);
    let sockets: Result<Vec<UdpSocket>, LabError> = (0..SOCKETS)
        .map(|number| lab.open_udp(Host::Clients, &client(number % lab.config.clients), 0))
        .collect();
    let sockets = sockets?;
    let counter = LinkCounter::open(lab, Host::Servers, "eth0")?;
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| flood(&sockets, load, &ended));
        std::thread::sleep(WARM_UP);
        let measured = || -> Result<f64, LabError> {
            let before = counter.received()?;
            let began = Instant::now();
            std::thread::sleep(time);
            let after = counter.received()?;
            Ok((after - before) as f64 / began.elapsed().as_secs_f64())
        };
        let measured = measured();
        ended.store(true, Ordering::Relaxed);
        sender.join().expect("the sender does not panic");
        lab.nft(Host::Servers, "flush ruleset\n")?;
        measured
    })
}

/// Rules that drop the counted packets before the kernel answers them.
const DISCARD: &str = "flush ruleset\ntable inet discard {\n chain early {\n  \
                       type filter hook prerouting priority raw\n  udp dport 9-40000 drop\n }\n}\n";

/// Endless packets of one socket: port and frame size.
type Packets<'a> = Box<dyn Iterator<Item = (u16, usize)> + 'a>;

fn packets(load: Load<'_>, socket: usize) -> Packets<'_> {
    let ports = usize::from(DISCARD_PORT_MAX - DISCARD_PORT);
    let port = move |number: usize| DISCARD_PORT + (number % ports) as u16;
    match load {
        Load::Alike(Flows::Long, bytes) => Box::new(std::iter::repeat((DISCARD_PORT, bytes))),
        Load::Alike(Flows::Short, bytes) => {
            Box::new((0..).map(move |number: usize| (port(number / SHORT_FLOW), bytes)))
        }
        // The flows are spread over the sockets by their number. With fewer flows than sockets,
        // some sockets send nothing.
        Load::Mix(all) => {
            let sockets = usize::from(SOCKETS);
            let flow = move |packet: &&MixPacket| packet.flow % sockets == socket;
            let packet = move |one: &MixPacket| (port(one.flow / sockets), one.frame_bytes);
            Box::new(all.iter().filter(flow).map(packet).collect::<Vec<_>>().into_iter().cycle())
        }
    }
}

fn flood(sockets: &[UdpSocket], load: Load<'_>, ended: &AtomicBool) {
    let zeros = vec![0; FRAME_BYTES];
    let mut ways: Vec<_> = (0..).zip(sockets).map(|(at, way)| (way, packets(load, at))).collect();
    let mut turn = 0;
    while !ended.load(Ordering::Relaxed) {
        let (socket, packets) = &mut ways[turn];
        turn = (turn + 1) % sockets.len();
        let batch: Vec<_> = packets.take(BATCH).collect();
        let to: Vec<SocketAddrAny> = batch
            .iter()
            .map(|(port, _)| {
                let to: SocketAddr = format!("{SERVER}:{port}").parse().expect("an address");
                SocketAddrAny::from(to)
            })
            .collect();
        let content = |bytes: usize| &zeros[..bytes.saturating_sub(OVERHEAD)];
        let loads: Vec<_> =
            batch.iter().map(|(_, bytes)| [IoSlice::new(content(*bytes))]).collect();
        let mut controls: Vec<_> = to.iter().map(|_| SendAncillaryBuffer::default()).collect();
        let mut messages: Vec<MMsgHdr<'_>> = to
            .iter()
            .zip(&loads)
            .zip(&mut controls)
            .map(|((to, load), control)| MMsgHdr::new_with_addr(to, load, control))
            .collect();
        // Packets that the kernel rejects reduce the measured rate, as intended.
        let _ = sendmmsg(socket, &mut messages, SendFlags::empty());
    }
}

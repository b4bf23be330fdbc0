//! NAT44 with its router: between two untagged interfaces, over 100 VLANs, and with 600,000 routes.
//!
//! All cases have the same flows, with packets in both directions. Each flow goes to another prefix
//! of the table, in random order. Frames go from memory to memory, so no port hides their cost.

use crate::edge;
use crate::rows::Rows;
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::frame::{BURST_MAX, Burst, Frame, FramePool};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::pipe::{Output, PARKED_MAX, Pipe, PipeSettings};
use nearstate_nf_node::router::{Arrival, Router, RouterSettings};
use nearstate_nf_node::state::baseline::Baseline;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::host::clock;
use nearstate_store::{Endpoint, Time};
use std::error::Error;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::Instant;

const FLOWS: u32 = 1 << 16;
const VLANS: u32 = 100;
const ROUTES: u32 = 600_000;
/// Number of runs of each case, in turn; the result is their median.
const RUNS: usize = 31;
const OUTSIDE: &str = "[outside]\naddresses = ['192.0.2.2/24']\nnode-addresses = ['192.0.2.3']\n\
    routes = ['default via 192.0.2.1']\nneighbours = ['192.0.2.1 at 02:00:00:00:00:01']\n";
const PEER: &str = "[bgp]\nas = 1\npeer = [{ address = '192.0.2.1', as = 2, accept = ['all'] }]\n";

#[derive(Clone, Copy)]
struct Case {
    row: &'static str,
    has_vlans: bool,
    has_routes: bool,
}

const CASES: [Case; 4] = [
    Case { row: "nat44_routed_mpps", has_vlans: false, has_routes: false },
    Case { row: "nat44_routed_vlans_mpps", has_vlans: true, has_routes: false },
    Case { row: "nat44_routed_table_mpps", has_vlans: false, has_routes: true },
    Case { row: "nat44_routed_both_mpps", has_vlans: true, has_routes: true },
];

/// The rows of the provider edge: without filters, and with them.
const EDGE_ROWS: [&str; 2] = ["edge_routed_mpps", "edge_routed_filters_mpps"];

/// Returns a /24. The networks of consecutive numbers lie far apart, in 2,000,000 places.
pub(crate) const fn network(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits((32 << 24) + ((number.wrapping_mul(0x9e37_79b1) % (1 << 21)) << 8))
}

impl Case {
    fn router(self) -> Result<Router, Box<dyn Error>> {
        let mut text = OUTSIDE.to_owned();
        for number in 0..if self.has_vlans { VLANS } else { 1 } {
            let further = format!(
                "[[attachment]]\nname = 'v{number}'\nzone = 'inside'\ninterface = 'inside'"
            );
            let head = if number == 0 { "[inside]" } else { &further };
            let (tag, length) = if self.has_vlans {
                (format!("vlan = {}", number + 1), 16)
            } else {
                (String::new(), 8)
            };
            write!(
                text,
                "{head}\n{tag}\naddresses = ['172.16.{number}.1/24']\n\
                 routes = ['10.{number}.0.0/{length} via 172.16.{number}.2']\n\
                 neighbours = ['172.16.{number}.2 at 02:00:00:00:01:{number:02x}']\n"
            )?;
        }
        text += if self.has_routes { PEER } else { "" };
        let settings = RouterSettings { cluster: "bench", node: "n1", mtu: [1500; 2], seed: 1 };
        let external = NAT44.chain(FLOWS, shape("unused".into()))?.0.chain().external_addresses();
        let routes = (0..if self.has_routes { ROUTES } else { 0 }).map(|it| (network(it), 24));
        Router::with_table(&toml::from_str(&text)?, external, settings, routes)
    }
}

/// The router behind a pipe.
struct Edge {
    router: Router,
    pool: FramePool,
    now: Time,
    /// The flows of the packets that have left, while they are wanted.
    left: Option<Vec<FlowTuple>>,
}

impl Output for Edge {
    fn clock(&mut self) -> Time {
        clock::boot_now()
    }

    #[inline]
    fn leave(&mut self, frame: Frame, until: Time) -> Result<(), (Frame, DropReason)> {
        let routed = self.router.on_leaving(self.now, (frame, until), &mut self.pool)?;
        let mut frame = routed.expect("all neighbours are static");
        if let Some(left) = &mut self.left {
            left.push(parse(frame.as_slice()).expect("the packet is valid").tuple);
        }
        self.router.to_wire(&mut frame).expect("all attachments carry frames");
        self.pool.give(frame);
        Ok(())
    }

    fn dropped(&mut self, _: Frame, reason: DropReason) {
        panic!("a packet was dropped: {reason:?}");
    }
}

/// A node with open flows, and their packets.
struct Path {
    pipe: Pipe<Baseline>,
    edge: Edge,
    traffic: Traffic,
}

impl Path {
    fn new(case: Case) -> Result<Self, Box<dyn Error>> {
        let directory = Rows::directory()?;
        let (chain, shape) = NAT44.chain(FLOWS, shape(directory.path().join("routed")))?;
        let shortcuts = shape.capacity as usize * 2;
        let settings = PipeSettings { client: 1, parked_max: PARKED_MAX, seed: 1, shortcuts };
        let pipe = Pipe::new(chain, baseline(&shape)?, settings);
        let router = case.router()?;
        let pool = FramePool::new(PARKED_MAX);
        let edge = Edge { router, pool, now: Time(0), left: Some(Vec::new()) };
        let mut path = Self { pipe, edge, traffic: Traffic::default() };
        for flow in shuffled(FLOWS) {
            let vlan = flow % VLANS;
            let host = flow / VLANS / 50;
            let from = Endpoint::v4(
                [10, vlan as u8, 0, 1 + host as u8],
                2000 + (flow / VLANS % 50) as u16,
            );
            let to = Endpoint::v4((network(flow * 9).to_bits() + 7).to_be_bytes(), 53);
            path.add(Side::Inside, case.has_vlans.then_some(vlan as u16 + 1), from, to);
        }
        path.run();
        for FlowTuple { source, destination, .. } in path.edge.left.take().unwrap_or_default() {
            path.add(Side::Outside, None, destination, source);
        }
        Ok(path)
    }

    fn add(&mut self, side: Side, vlan: Option<u16>, from: Endpoint, to: Endpoint) {
        let payload = &[0; 22][..if vlan.is_some() { 18 } else { 22 }];
        let mut bytes = PacketBuilder::udp(from, to).payload(payload).build();
        bytes[..6].copy_from_slice(&self.edge.router.mac(side).0);
        if let Some([high, low]) = vlan.map(u16::to_be_bytes) {
            bytes.splice(12..12, [0x81, 0, high, low]);
        }
        self.traffic.push(side, &bytes);
    }

    /// Sends all packets once. Returns nanoseconds per packet.
    fn run(&mut self) -> f64 {
        let Self { pipe, edge, traffic } = self;
        let began = Instant::now();
        let mut burst = Burst::new();
        for first in (0..traffic.len()).step_by(BURST_MAX) {
            edge.now = edge.clock();
            for number in first..traffic.len().min(first + BURST_MAX) {
                let mut frame = edge.pool.take().expect("there is a frame for each packet");
                traffic.fill(number, &mut frame);
                burst.push(frame);
            }
            for frame in &mut burst {
                assert_eq!(edge.router.on_arrival(edge.now, frame), Arrival::ForPipe);
            }
            pipe.on_burst(edge.now, &mut burst, edge);
            while pipe.parked() > 0 {
                pipe.on_completions(edge.now, edge);
            }
        }
        began.elapsed().as_nanos() as f64 / traffic.len() as f64
    }
}

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    let has_edge = rows.report.wants_any(&EDGE_ROWS);
    if !has_edge && !rows.report.wants_any(&CASES.map(|case| case.row)) {
        return Ok(());
    }
    let mut paths = Vec::<(&str, Box<dyn FnMut() -> f64>)>::new();
    for case in CASES {
        let mut path = Path::new(case)?;
        paths.push((case.row, Box::new(move || path.run())));
    }
    for (row, has_filters) in EDGE_ROWS.into_iter().zip([false, true]).filter(|_| has_edge) {
        let mut path = edge::Path::new(has_filters)?;
        paths.push((row, Box::new(move || path.run())));
    }
    let mut times = vec![Vec::new(); paths.len()];
    for at in (0..paths.len()).cycle().take(RUNS * paths.len()) {
        // The first run fills the processor's caches, as far as they reach.
        paths[at].1();
        times[at].push(paths[at].1());
    }
    let median = |all: &mut Vec<f64>| *all.select_nth_unstable_by(RUNS / 2, f64::total_cmp).1;
    let medians: Vec<f64> = times.iter_mut().map(median).collect();
    for ((row, _), ns) in paths.iter().zip(&medians) {
        let beside = format!("{ns:>12.1} {:>9} {:.2} of the first", "", medians[0] / ns);
        rows.figure(row, 1e3 / ns, "Mpps", &beside);
    }
    Ok(())
}

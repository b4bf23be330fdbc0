//! Compares IPv6, NAT64, source NAT and fragments with plain IPv4. The sides of a ratio take turns.

use crate::measured::{Candidate, assert_open, measure};
use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_lab::packet_path::function::{FUNCTIONS, Function, NAT44, Packets};
use nearstate_lab::packet_path::loopback::{Loopback, open, push_all};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::packet::cutter::cut;
use nearstate_nf_node::packet::headers::ethernet;
use nearstate_nf_node::packet::headers::ipv4::Ipv4Packet;
use nearstate_nf_node::state::cluster::ClusterAccess;
use nearstate_nf_node::state_access::Access;
use nearstate_placement::Side;
use nearstate_store::host::clock;
use std::error::Error;

const FLOWS: u32 = 1 << 16;
/// The compared functions, by their names.
const PAIRS: [[&str; 2]; 4] =
    [["nat64", "nat44"], ["firewall6", "firewall"], ["source_nat", "lb"], ["branch", "nat44"]];
/// A NAT beside a balancer with source NAT.
const BOTH: &str = "functions = ['nat', 'load-balancer']\nnat.addresses = ['POOL']\n\
    [[load_balancer.service]]\nprotocol = 'udp'\naddress = '203.0.113.80:53'\n\
    backends = [{ endpoint = '10.9.0.1:53' }, { endpoint = '10.9.0.2:53' }]\n\
    source_nat = ['10.9.1.1', '10.9.1.2', '10.9.1.3', '10.9.1.4']";
const BRANCHES: [Function; 2] = [
    Function { name: "source_nat", chain: BOTH, packets: Packets::Outside, entries: 4 },
    Function { name: "branch", chain: BOTH, packets: Packets::Inside, entries: 2 },
];
const FRAGMENTS: &str = "nat44_fragments";
/// Starts of the later fragments of a datagram, in units of eight bytes.
const CUTS: [u16; 3] = [4, 8, 12];

type Failure = Box<dyn Error>;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Failure> {
    for [one, other] in PAIRS {
        let name = format!("{one}_of_{other}");
        if rows.report.wants(&name) {
            let count = if rows.report.quick() { 1 << 18 } else { 1 << 20 };
            rows.figure(&name, ratio([one, other], count)?, "", "owner-local, 64 K flows");
        }
    }
    if rows.report.wants(FRAGMENTS) {
        fragments(rows)?;
    }
    Ok(())
}

/// Returns a pipe at the owner of a function's open flows, with their packets.
fn with_flows(function: &Function) -> Result<(Loopback<ClusterAccess>, Traffic, Cluster), Failure> {
    let directory = Rows::directory()?;
    let (chain, shape) = function.chain(FLOWS, shape(directory.path().join(function.name)))?;
    let cluster = Cluster::start(&shape, 1)?;
    let traffic = function.packets(&shuffled(FLOWS));
    let access = cluster.owner_access(RemoteWay::Mapped)?.0;
    let mut pipe = Loopback::new(&chain, access, shape.capacity, clock::boot_now);
    open(&mut pipe, &traffic, 0, traffic.len());
    Ok((pipe, traffic, cluster))
}

fn ratio(names: [&'static str; 2], count: usize) -> Result<f64, Failure> {
    let named =
        |name| FUNCTIONS.iter().chain(&BRANCHES).find(|it| it.name == name).expect("it exists");
    let mut both = [with_flows(named(names[0]))?, with_flows(named(names[1]))?];
    let candidates = both.iter_mut().zip(names);
    let candidates = candidates
        .map(|((pipe, traffic, _), name)| Candidate::new(("", name), pipe, traffic, Access::Local));
    let measured = measure(&mut candidates.collect::<Vec<_>>(), count);
    assert_open(&measured);
    for (pipe, _, cluster) in both {
        drop(pipe);
        cluster.stop();
    }
    Ok(measured[0].mpps() / measured[1].mpps())
}

/// Measures datagrams of known flows in four fragments, over the baseline.
fn fragments(rows: &mut Rows) -> Result<(), Failure> {
    let directory = Rows::directory()?;
    let (chain, shape) = NAT44.chain(2 * FLOWS, shape(directory.path().join(FRAGMENTS)))?;
    let mut pipe = Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
    let flows = shuffled(FLOWS);
    let mut traffic = Traffic::default();
    open(&mut pipe, &NAT44.packets(&flows), 0, flows.len());
    for flow in flows {
        // Datagrams of one host that are under way together need different identifications.
        let mut packet = NAT44.packet(flow, 160);
        let mut header = Ipv4Packet::new_unchecked(&mut packet[ethernet::HEADER_BYTES..]);
        header.set_ident(flow as u16);
        header.fill_checksum();
        let fragments = cut(&packet, flow, &CUTS);
        fragments.iter().for_each(|fragment| traffic.push(Side::Inside, fragment));
    }
    push_all(&mut pipe, &traffic, 0, traffic.len());
    let candidate = Candidate::new(("", "baseline"), &mut pipe, &traffic, Access::Local);
    let measured = measure(&mut [candidate], traffic.len()).remove(0);
    rows.access_row(FRAGMENTS, &measured);
    let commits = measured.commits * (CUTS.len() + 1) as f64;
    rows.figure(&format!("{FRAGMENTS}_commits"), commits, "1/datagram", "of four fragments");
    Ok(())
}

//! The cost of functions on the public interface: a NAT with a rate limiter beside one without,
//! and the firewall behind the interface beside the built-in one.

use crate::measured::{CHUNKS, Candidate, measure};
use crate::rows::Rows;
use crate::uniform::SIZES;
use nearstate_lab::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_lab::packet_path::function::{FUNCTIONS, Function, NAT44, Packets};
use nearstate_lab::packet_path::loopback::{Loopback, Push as _, open};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_nf_node::extension::{Call, Definition, Halt, PacketFunction};
use nearstate_nf_node::nf::firewall::Firewall;
use nearstate_nf_node::nf::rules::RuleSet;
use nearstate_nf_node::state_access::Access;
use nearstate_store::host::clock;
use std::error::Error;

/// The limit is never reached, so every packet pays and leaves.
pub(crate) const LIMITED: &Function = &Function {
    name: "limiter",
    chain: "functions = ['rate-limiter', 'nat']\nnat.addresses = ['POOL']\n\
            rate_limiter.limit = [{ name = 'all', rate = '100 Gbit/s' }]",
    packets: Packets::Inside,
    entries: 2,
};
pub(crate) const FIREWALL: &Function = &FUNCTIONS[2];
pub(crate) const BEHIND: &Function =
    &Function { name: "interface", chain: "functions = ['own-firewall']", ..*FIREWALL };

pub(crate) static OWN_FIREWALL: Definition =
    Definition::new("own-firewall", "Runs the firewall as another program would.", |setup| {
        let firewall = Firewall::new(RuleSet::default(), 0).with_timeouts(setup.chain().timeouts);
        setup.add(OwnFirewall(firewall));
        Ok(())
    });

#[derive(Debug)]
struct OwnFirewall(Firewall);

impl PacketFunction for OwnFirewall {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        call.run(&self.0)
    }
}

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    for pair @ [with, without] in [[LIMITED, NAT44], [BEHIND, FIREWALL]] {
        for (size, flows) in SIZES {
            let name = format!("{}_{size}_of_{}", with.name, without.name);
            if rows.report.wants(&name) {
                let count = if rows.report.quick() { 1 << 18 } else { 1 << 21 };
                compare(rows, &name, known_flows_ns(pair, flows, count)?);
            }
        }
    }
    let name = "interface_new_of_firewall";
    if rows.report.wants(name) {
        let mut runs = [[0.0; 2]; CHUNKS];
        for run in &mut runs {
            *run = [new_flow_ns(BEHIND)?, new_flow_ns(FIREWALL)?];
        }
        runs.sort_by(|[a, b], [c, d]| (a / b).total_cmp(&(c / d)));
        compare(rows, name, runs[CHUNKS / 2]);
    }
    Ok(())
}

fn compare(rows: &mut Rows, name: &str, [with_ns, without_ns]: [f64; 2]) {
    rows.figure(name, without_ns / with_ns, "", &format!("{with_ns:>12.1} beside {without_ns:.1}"));
}

/// Returns the time for each packet that leaves the owner, for two chains in turn.
fn known_flows_ns(
    pair: [&Function; 2],
    flows: u32,
    count: usize,
) -> Result<[f64; 2], Box<dyn Error>> {
    let directory = Rows::directory()?;
    let traffic = pair[0].packets(&shuffled(flows));
    let mut clusters = Vec::new();
    let mut paths = Vec::new();
    for function in pair {
        let (chain, shape) = function.chain(flows, shape(directory.path().join(function.name)))?;
        let cluster = Cluster::start(&shape, 1)?;
        let access = cluster.owner_access(RemoteWay::Mapped)?.0;
        let mut path = Loopback::new(&chain, access, shape.capacity, clock::boot_now);
        path.push(&traffic, 0, traffic.len());
        paths.push(path);
        clusters.push(cluster);
    }
    let candidates =
        paths.iter_mut().map(|it| Candidate::new(("", ""), it, &traffic, Access::Local));
    let measured = measure(&mut candidates.collect::<Vec<_>>(), count);
    assert!(measured.iter().all(|it| it.allocations == 0.0), "{measured:?}");
    drop(paths);
    clusters.into_iter().for_each(Cluster::stop);
    Ok([0, 1].map(|at| 1e3 / measured[at].mpps()))
}

/// Returns the time for a new flow over the baseline, where no commit hides the chain's share.
fn new_flow_ns(function: &Function) -> Result<f64, Box<dyn Error>> {
    const FLOWS: u32 = 1 << 18;
    let directory = Rows::directory()?;
    let (chain, shape) = function.chain(FLOWS, shape(directory.path().join(function.name)))?;
    let mut path = Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
    Ok(open(&mut path, &function.packets(&shuffled(FLOWS)), 0, FLOWS as usize))
}

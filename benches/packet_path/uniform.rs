//! Uniform flows: 64-byte UDP packets of 1 K to 10 M flows in random order. Every flow is first
//! opened through the same pipe by a commit, which is measured as well.

use crate::measured::{Candidate, Measured, assert_open, measure};
use crate::memory;
use crate::report::Report;
use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_lab::packet_path::function::Function;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::{Shape, baseline, shape};
use nearstate_lab::packet_path::traffic::{SHORT, Traffic, shuffled};
use nearstate_nf_node::pipe::SteeredChain;
use nearstate_nf_node::state_access::Access;
use nearstate_store::host::clock;
use std::error::Error;
use std::path::PathBuf;

/// Numbers of flows, with their names in rows.
pub(crate) const SIZES: [(&str, u32); 3] = [("1k", 1 << 10), ("64k", 1 << 16), ("1m", 1 << 20)];
/// An additional size for NAT44 only, which needs most of a machine's memory.
pub(crate) const LARGEST: (&str, u32) = ("10m", 10 << 20);
/// Smallest and largest number of packets per chunk, except in quick runs. In between each flow
/// sends one packet.
const CHUNK: (usize, usize) = (1 << 21, 1 << 22);
const QUICK_CHUNK: usize = 1 << 18;
const GIB: f64 = (1u64 << 30) as f64;

/// A measurement: a chain, the sizes of its store, and the packets.
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) chain: SteeredChain,
    pub(crate) shape: Shape,
    pub(crate) traffic: Traffic,
    /// Packets per chunk.
    pub(crate) count: usize,
    /// Whether the baseline and the store do not fit into memory together.
    pub(crate) apart: bool,
}

/// Measures the uniform flows of a function.
pub(crate) fn run(
    rows: &mut Rows,
    function: &Function,
    size: &str,
    flows: u32,
) -> Result<(), Box<dyn Error>> {
    let name = format!("{}_{size}", function.name);
    if !rows.report.wants(&name) {
        return Ok(());
    }
    let is_largest = size == LARGEST.0;
    let obstacle = if is_largest { obstacle(&rows.report, function, flows)? } else { None };
    if let Some(reason) = obstacle {
        for row in ["_baseline_mpps", "_mpps"] {
            rows.report.skip(format!("{name}{row}"), reason.clone());
        }
        return Ok(());
    }
    let directory = Rows::directory()?;
    let (chain, shape) = function.chain(flows, shape(directory.path().join(&name)))?;
    let traffic = function.packets(&shuffled(flows));
    let count = match rows.report.quick() {
        true => QUICK_CHUNK,
        false => traffic.len().clamp(CHUNK.0, CHUNK.1),
    };
    let case = Case { name, chain, shape, traffic, count, apart: is_largest };
    let measured = measure_accesses(rows, &case)?;
    rows.access_rows(&case.name, &measured);
    if is_largest && let Some(most) = memory::most() {
        println!("    at most {:.1} GiB of memory", most as f64 / GIB);
    }
    Ok(())
}

/// Returns why this number of flows cannot be measured, if so.
fn obstacle(
    report: &Report,
    function: &Function,
    flows: u32,
) -> Result<Option<String>, Box<dyn Error>> {
    if report.quick() {
        return Ok(Some("takes minutes, so it is not part of --quick".to_owned()));
    }
    let (_, shape) = function.chain(flows, shape(PathBuf::new()))?;
    let needed = memory::needed(shape.capacity, flows as usize * SHORT)?;
    Ok(match memory::available() {
        Some(bytes) if bytes >= needed => None,
        Some(bytes) => Some(format!("needs {needed} bytes of memory, {bytes} are available")),
        None => Some(format!("needs {needed} bytes of memory; what is available is not known")),
    })
}

/// Opens all flows and measures their packets for each kind of state access.
pub(crate) fn measure_accesses(
    rows: &mut Rows,
    case: &Case,
) -> Result<Vec<Measured>, Box<dyn Error>> {
    let Case { name, chain, shape, traffic, count, apart } = case;
    let baseline_row = ("_baseline", "baseline");
    let owner_row = ("", "owner-local");
    let mut measured = vec![];
    let mut baseline =
        Some(Loopback::new(chain, baseline(shape)?, shape.capacity, clock::boot_now));
    if let Some(loopback) = &mut baseline {
        let ns = open(loopback, traffic, 0, traffic.len());
        rows.opened(&format!("{name}_new_baseline"), ns, "new flows, baseline");
    }
    if *apart && let Some(mut loopback) = baseline.take() {
        let candidate = Candidate::new(baseline_row, &mut loopback, traffic, Access::Local);
        measured.extend(measure(&mut [candidate], *count));
    }
    let cluster = Cluster::start(shape, 1)?;
    let mut local = Loopback::new(
        chain,
        cluster.owner_access(RemoteWay::Mapped)?.0,
        shape.capacity,
        clock::boot_now,
    );
    let ns = open(&mut local, traffic, 0, traffic.len());
    rows.opened(&format!("{name}_new"), ns, "new flows, one replica");
    let mut remote =
        Loopback::new(chain, cluster.reader_access()?, shape.capacity, clock::boot_now);
    let mut candidates = vec![];
    if let Some(loopback) = &mut baseline {
        candidates.push(Candidate::new(baseline_row, loopback, traffic, Access::Local));
    }
    candidates.push(Candidate::new(owner_row, &mut local, traffic, Access::Local));
    let shm = ("_shm", "remote-shm");
    candidates.push(Candidate::new(shm, &mut remote, traffic, Access::RemoteShm));
    measured.extend(measure(&mut candidates, *count));
    assert_open(&measured);
    drop(candidates);
    drop((local, remote));
    cluster.stop();
    Ok(measured)
}

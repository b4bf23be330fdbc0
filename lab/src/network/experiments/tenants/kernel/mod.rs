//! The part `kernel`: tenants in the kernel path, with Linux hosts on the VLANs of a trunk.

mod cases;
mod flows;
mod network;
mod rate;
mod space;

use super::node::Setup;
use super::report::Findings;
use super::testbed::Testbed;
use super::{Plan, failed};
use crate::network::error::LabError;
use crate::network::kernel_share::PacketCounts;
use crate::network::namespaces::find_program;
use nearstate_control::kernel_path_state;
use nearstate_nf_node::service::TenantChange;
use network::{NODES, Network, SITES};

const PROGRAMS: [&str; 7] = ["unshare", "mount", "sysctl", "ip", "tc", "nft", "ethtool"];
/// The reasons for a node without a kernel path that lie in the machine, and are no fault.
const MACHINE_REASONS: [&str; 3] = ["processor", "old-kernel", "permission"];

pub(super) fn run(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    if let Some(why) = run_if_possible(plan, findings)? {
        findings.detail("kernel left out", why.as_str().into());
        findings.figure("kernel path", "left out".to_owned(), "", Some(why));
    }
    Ok(())
}

/// Returns the reason if this machine cannot run the part.
fn run_if_possible(plan: &Plan, findings: &mut Findings) -> Result<Option<String>, LabError> {
    if !rustix::process::geteuid().is_root() {
        return Ok(Some("only root can create network namespaces".to_owned()));
    }
    let found = PROGRAMS.into_iter().try_for_each(|name| find_program(name).map(drop));
    let network = match found.and_then(|()| Network::build()) {
        Ok(network) => network,
        Err(error) => return Ok(Some(format!("this machine cannot build the network: {error}"))),
    };
    let lack = network.nodes.enter(|| {
        let bed = start(1)?;
        let status = bed.ask(async |client| client.status().await)?;
        match status.members.iter().find_map(|it| kernel_path_state(it.report()?)) {
            Some("on") => rate::run(plan, &network, &bed, findings).map(|()| None),
            Some(reason) if MACHINE_REASONS.contains(&reason) => {
                Ok(Some(format!("a node has no kernel path here, for the reason `{reason}`")))
            }
            reason => Err(failed(format!("no kernel path: {}", reason.unwrap_or("unknown")))),
        }
    })?;
    if lack.is_none() {
        // New hosts have empty counters, and no remains of the downloads.
        let network = Network::build()?;
        network.spread(1..=NODES)?;
        network.nodes.enter(|| cases::run(&network, start(NODES)?, findings))?;
    }
    Ok(lack)
}

/// Starts nodes with all tenants, on the trunks in the namespace of this thread.
fn start(nodes: u16) -> Result<Testbed, LabError> {
    let trunk = Some(network::node_tables());
    let bed = Testbed::start(Setup { trunk, ..Setup::new(nodes, &[]) })?;
    SITES[1..].iter().try_for_each(|site| apply(&bed, site.file()))?;
    Ok(bed)
}

fn apply(bed: &Testbed, file: String) -> Result<(), LabError> {
    let mut change = TenantChange::default();
    change.document = file;
    bed.ask(async |client| client.apply_tenant(change.clone()).await).map(drop)
}

fn packet_counts(bed: &Testbed) -> Result<PacketCounts, LabError> {
    let status = bed.ask(async |client| client.status().await)?;
    let reports = status.members.iter().filter_map(|member| member.report());
    Ok(reports.map(|report| PacketCounts::of_node(&report.counters)).sum())
}

//! The part `growth`: the memory of an idle tenant, and the time that a new one needs.

use super::node::{Setup, own_program};
use super::report::Findings;
use super::tenant::Tenant;
use super::testbed::Testbed;
use super::{Plan, failed};
use crate::median;
use crate::network::error::LabError;
use crate::usage::private_bytes;
use nearstate_control::DEFAULT_CLUSTER;
use nearstate_placement::Side;
use nearstate_store::host::own_files::{self, PRIVATE};
use serde_json::json;
use std::process::Stdio;
use std::time::Instant;

const NODES: u16 = 3;

pub(super) fn run(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    let all: Vec<_> = (1..=plan.tenants + plan.rounds.count as u16).map(Tenant::small).collect();
    let (idle, new) = all.split_at(plan.tenants.into());
    let mut bed = Testbed::start(Setup::new(NODES, &all))?;
    let memory = |bed: &Testbed| -> Vec<u64> {
        bed.members.iter().map(|member| private_bytes(member.node.pid())).collect()
    };
    // The first tenant also pays for what all of them share.
    bed.apply(&idle[..1])?;
    let before = memory(&bed);
    let began = Instant::now();
    bed.apply(&idle[1..])?;
    let applied_s = began.elapsed().as_secs_f64();
    let each_kib = |(after, before): (u64, u64)| {
        after.saturating_sub(before) as f64 / 1024.0 / f64::from(plan.tenants - 1)
    };
    let kib: Vec<f64> = memory(&bed).into_iter().zip(before).map(each_kib).collect();
    let most = kib.iter().copied().fold(0.0, f64::max);
    let note =
        format!("the largest of {NODES} nodes; all tenants were applied in {applied_s:.1} s");
    findings.figure("memory of an idle tenant", format!("{most:.0} KiB"), "256 KiB", Some(note));
    findings.detail("idle tenant", json!({ "kib_by_node": kib, "all_applied_s": applied_s }));

    let times = new.iter().map(|tenant| first_packet_ms(&mut bed, *tenant));
    let times = times.collect::<Result<Vec<f64>, _>>()?;
    let slowest = times.iter().copied().fold(0.0, f64::max);
    let result = format!("{:.0} ms", median(&times).unwrap_or_default());
    let note = format!("beside {} tenants; the slowest took {slowest:.0} ms", plan.tenants);
    findings.figure("command to first packet", result, "1 s", Some(note));
    findings.detail("new tenant", json!({ "first_packet_ms": times }));
    findings.judge_sinks("growth", &bed.sinks);
    Ok(())
}

/// Starts `nearstate tenant apply`, and sends the tenant's packet to random nodes until it passes.
fn first_packet_ms(bed: &mut Testbed, mut tenant: Tenant) -> Result<f64, LabError> {
    tenant.known_flows = 1;
    // The sink needs one flow, and the file the neighbours of all.
    let file = bed.directory().join("tenant.toml");
    let text = Tenant::small(tenant.number).file();
    own_files::write(&file, PRIVATE, text.as_bytes()).map_err(LabError::file(&file))?;
    bed.sinks.add(tenant);
    let node = bed.members[0].node.ready.listen.to_string();
    let mut command = own_program()?;
    command.args(["tenant", "apply", "--cluster", DEFAULT_CLUSTER, "--node", &node]).arg(&file);
    let began = Instant::now();
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(failed)?;
    let passed = bed.pass_all(&[tenant], Side::Inside);
    let ms = began.elapsed().as_secs_f64() * 1000.0;
    let output = child.wait_with_output().map_err(failed)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(LabError::Command { command: "nearstate tenant apply".to_owned(), said });
    }
    passed.map(|_| ms)
}

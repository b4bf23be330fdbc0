//! `lab run domains`: what an allow list lets real clients reach, and what it costs.
//!
//! The gateways take turns in rounds. A last cluster gets each packet at a random node, and loses a
//! node between two sets of visits.

mod gateways;
mod hellos;
mod report;
mod servers;
mod visits;

use super::Options;
use super::speed::{bulk, route::Route};
use crate::network::address_plan::{Host, SERVER};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use gateways::Gateway;
use nearstate_inspect::samples::{hello, records, server_hello};
use report::Turn;
use std::time::Duration;

const ALLOWED: &str = "www.allowed.test";
const FORBIDDEN: &str = "www.forbidden.test";
const PROGRAMS: [&str; 9] = [
    "suricata",
    "iptables-nft",
    "nginx",
    "wrk",
    "openssl",
    "curl",
    "chromium",
    "gtlsclient",
    "gtlsserver",
];

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    PROGRAMS.into_iter().try_for_each(|program| find_program(program).map(drop))?;
    let Options { systems, rounds, .. } = options;
    let is_wanted = |it: &Gateway| systems.is_empty() || systems.contains(&it.system());
    let _servers = servers::start(lab)?;
    let mut turns = Vec::new();
    for round in 1..=rounds.count {
        for gateway in Gateway::ALL.into_iter().filter(is_wanted) {
            eprintln!("round {round}: {} ...", gateway.name());
            turns.push(take_turn(lab, gateway, rounds.time)?);
        }
    }
    eprintln!("clients, with a random node for each packet ...");
    let lab = &Gateway::LongList.configure(lab, Steering::Packets)?;
    let cases = visits::around_kill(lab, &Gateway::LongList.start(lab)?.system)?;
    Ok(report::of(&turns, cases))
}

fn take_turn(lab: &Lab, gateway: Gateway, time: Duration) -> Result<Turn, LabError> {
    let lab = &gateway.configure(lab, Steering::Flows)?;
    let _running = gateway.start(lab)?;
    let processes = lab.processes(Host::Node(1))?.into_iter();
    let ids = processes.map(|it| it.pid.as_raw_nonzero().get().cast_unsigned());
    let memory_bytes: u64 = ids.map(crate::usage::private_bytes).sum();
    let hellos = [records(22, &hello(&[ALLOWED], 0)), server_hello()];
    Ok(Turn {
        gateway,
        memory_mb: memory_bytes as f64 * 1e-6,
        bulk_mbit_s: bulk::measure(lab, Route::Routed, &hellos, time)?.rate * 8e-6,
        connections_per_s: connections_per_s(lab, time)?,
        hellos_per_s: hellos::per_s(lab, &hellos, time)?,
        denies: visits::is_denied(lab),
    })
}

/// Each connection has a handshake of TLS and one request.
fn connections_per_s(lab: &Lab, time: Duration) -> Result<f64, LabError> {
    let script = format!(
        "wrk.headers.Connection = 'close'\n\
         function wrk.resolve(_, port) wrk.addrs = wrk.lookup('{SERVER}', port) end\n"
    );
    let mut wrk = lab.command(Host::Clients, "wrk");
    wrk.args(["-t1", "-c64", &format!("-d{}", time.as_secs().max(1)), "-s"]);
    wrk.arg(lab.write("domains.lua", &script)?).arg(format!("https://{ALLOWED}/"));
    let said = String::from_utf8_lossy(&expect(&mut wrk)?.stdout).into_owned();
    let rate = said.lines().find_map(|it| it.strip_prefix("Requests/sec:")?.trim().parse().ok());
    let is_valid = |rate: &f64| *rate > 0.0 && !said.contains("Non-2xx");
    rate.filter(is_valid).ok_or_else(|| LabError::Failed(format!("requests of wrk fail: {said}")))
}

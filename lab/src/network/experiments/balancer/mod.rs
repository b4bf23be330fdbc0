//! `lab run balancer`: three nodes with one interface, beside haproxy with keepalived.
//!
//! The systems take turns, and each turn has new hosts and servers.

mod balancers;
mod clients;
mod report;
mod servers;
mod site;
pub(super) mod switch;

use super::Options;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, find_program};
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use clients::{PING, POSTGRES, REDIS, SESSIONS, Seen, WEB};
use report::Turn;
use servers::{LARGE_BYTES, Servers};
use site::Site;
use std::time::Duration;

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    for program in ["haproxy", "keepalived", "nginx", "wrk", "pgbench", "redis-server"] {
        find_program(program)?;
    }
    let Options { systems, rounds, .. } = options;
    let is_wanted = |system: &System| systems.is_empty() || systems.contains(system);
    let mut turns = Vec::new();
    for round in 1..=rounds.count {
        for system in report::SYSTEMS.into_iter().filter(is_wanted) {
            eprintln!("round {round}: {} ...", system.name());
            turns.push(take_turn(&Site::build(lab)?, system, rounds.time)?);
        }
    }
    Ok(report::of(&turns))
}

fn take_turn(site: &Site<'_>, system: System, time: Duration) -> Result<Turn, LabError> {
    let mut servers = Servers::start(site)?;
    let [start, death, switchover, failover] = <[Seen; 4]>::default();
    let _running =
        start.around(site, &[POSTGRES, REDIS, WEB], || balancers::start(site, system))?;
    let bulk_mbit_s = clients::rate(site, "/large", 4, time)? * LARGE_BYTES as f64 * 8e-6;
    let requests_per_s = clients::rate(site, "/", 64, time)?;
    death.around(site, &[WEB; SESSIONS], || {
        death.wait_for_answers().map(|()| servers.kill_web_server())
    })?;
    switchover.around(site, &[REDIS], || servers.promote_redis(1))?;
    let failed_transactions =
        failover.around(site, &[PING; SESSIONS], || clients::fail_over(site))?;
    Ok(Turn {
        system,
        failed_transactions,
        broken_connections: failover.failed.into_inner(),
        failover_pause_ms: failover.pause_ms.into_inner(),
        standby_at_start: start.at_standby.into_inner(),
        standby_in_switchover: switchover.at_standby.into_inner(),
        failed_requests: death.failed.into_inner(),
        failed_later: death.failed_later.into_inner(),
        backend_pause_ms: death.pause_ms.into_inner(),
        bulk_mbit_s,
        requests_per_s,
    })
}

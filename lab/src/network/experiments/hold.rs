//! Starts one system and all servers, and keeps them running for manual tests.

use super::Options;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::servers::JudgeServers;
use crate::network::system_under_test::{Standing, System};
use nearstate_text::TextTable;
use serde_json::json;
use std::io::Read;

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let system = options.systems.first().copied().unwrap_or(System::Cluster);
    let _servers = JudgeServers::start(lab)?;
    let _standing = Standing::start(lab, system)?;
    eprintln!(
        "{} and all servers are running; `ip netns exec {} bash` opens a shell at the clients. \
         Press Ctrl-D to end.",
        system.name(),
        lab.namespace(crate::network::address_plan::Host::Clients),
    );
    // The typed text is ignored.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    Ok(LabReport {
        name: "hold",
        table: TextTable::new(&[]),
        json: json!({}),
        plot: None,
        cases: None,
    })
}

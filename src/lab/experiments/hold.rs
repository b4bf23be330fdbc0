//! Starts one system and all servers, and keeps them running for manual tests.

use super::Options;
use crate::cli::text_table::TextTable;
use crate::lab::error::LabError;
use crate::lab::namespaces::Lab;
use crate::lab::report::Report;
use crate::lab::servers::JudgeServers;
use crate::lab::system_under_test::{Standing, System};
use serde_json::json;
use std::io::Read;

pub(super) fn run(lab: &Lab, options: &Options) -> Result<Report, LabError> {
    let system = options.systems.first().copied().unwrap_or(System::Cluster);
    let _servers = JudgeServers::start(lab)?;
    let _standing = Standing::start(lab, system)?;
    eprintln!(
        "{} and all servers are running; `ip netns exec {} bash` opens a shell at the clients. \
         Press Ctrl-D to end.",
        system.name(),
        lab.namespace(crate::lab::address_plan::Host::Clients),
    );
    // The typed text is ignored.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    Ok(Report {
        name: "hold",
        table: TextTable::new(&[]),
        json: json!({}),
        plot: None,
        cases: None,
    })
}

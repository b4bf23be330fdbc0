//! Measures the processor time of an idle cluster.

use super::Options;
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::system_under_test::{Standing, System};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::time::{Duration, Instant};

/// Pause until the work of the start is over.
const REST: Duration = Duration::from_secs(2);
const TIME: Duration = Duration::from_secs(10);

pub(super) fn run(lab: &Lab, _: &Options) -> Result<LabReport, LabError> {
    let _standing = Standing::start(lab, System::Cluster)?;
    std::thread::sleep(REST);
    let hosts: Vec<Host> = (1..=lab.config.nodes).map(Host::Node).collect();
    let spent = || -> Result<Vec<Duration>, LabError> {
        hosts.iter().map(|host| lab.processor_time(*host)).collect()
    };
    let before = spent()?;
    let began = Instant::now();
    std::thread::sleep(TIME);
    let after = spent()?;
    let took = began.elapsed();
    let mut table = TextTable::new(&[("idle node", Align::Left), ("% of a core", Align::Right)]);
    let mut found = Vec::new();
    let mut sum = 0.0;
    for ((host, before), after) in hosts.iter().zip(before).zip(after) {
        let share = after.saturating_sub(before).as_secs_f64() * 100.0 / took.as_secs_f64();
        table.row(vec![host.to_string(), format!("{share:.1}")], None);
        found.push(json!({ "host": host.to_string(), "percent_of_a_core": share }));
        sum += share;
    }
    table.row(vec!["all".to_owned(), format!("{sum:.1}")], None);
    let json = json!({ "nodes": found, "percent_of_a_core": sum });
    Ok(LabReport { name: "idle", table, json, plot: None, cases: None })
}

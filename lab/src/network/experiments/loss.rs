//! Downloads files over a link that loses packets, with and without the inspection of all bytes.
//!
//! The outer router drops the server's segments, so the nodes see each hole. Only routed packets
//! meet its rules, so the routers steer by their own hash.

use super::Options;
use crate::network::address_plan::{Host, SERVER};
use crate::network::check::Case;
use crate::network::downloads;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::report::LabReport;
use crate::network::servers::{CONTENT, WebServer};
use crate::network::slow_link::SlowLink;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Standing, System};
use nearstate_inspect::generate_rules;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_text::{Align, TextTable};
use serde::Serialize;
use serde_json::json;

const LOSS_PERCENT: u8 = 1;
const RULES: usize = 2_000;
const TABLE: &str = "ip lossy";

/// The downloads through one chain.
#[derive(Serialize)]
struct Row {
    chain: String,
    failed: usize,
    lost_packets: u64,
    mbit_s: f64,
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    if options.systems.iter().any(|system| *system != System::Cluster) {
        return Err(LabError::Failed("`loss` tests only the system `cluster`".to_owned()));
    }
    let wanted = options.downloads;
    let server = WebServer::start(lab, u64::from(wanted.size_kb) * 1000)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let _slow = SlowLink::set(lab, wanted)?;
    let mut rows = Vec::new();
    for chain in [lab.config.chain.clone(), inspecting(lab)?] {
        let mut lab = lab.steered(Steering::Flows);
        lab.config.chain = chain;
        let chain = lab.config.chain.function_names().join(",");
        let _standing = Standing::start(&lab, System::Cluster)?;
        let loss = Loss::set(&lab)?;
        eprintln!("{chain}: {} downloads ...", wanted.count);
        let all = runtime.block_on(downloads::run(&lab, wanted, server.checksum, CONTENT, None))?;
        let mbit_s = all.received.iter().sum::<u64>() as f64 * 8e-6 / all.took.as_secs_f64();
        rows.push(Row {
            chain,
            failed: all.failures().count(),
            lost_packets: loss.count()?,
            mbit_s,
        });
    }
    Ok(report(&rows, wanted.count))
}

/// Returns the lab's chain with an inspection that never ends.
fn inspecting(lab: &Lab) -> Result<ChainConfig, LabError> {
    let mut names = lab.config.chain.function_names();
    if names.contains(&"ips") {
        return Err(LabError::Failed(
            "`loss` adds `ips`: take it out of the lab's chain".to_owned(),
        ));
    }
    names.push("ips");
    let rules = lab.write("generated.rules", &generate_rules(&[], RULES, 1))?.display().to_string();
    let ips = toml::toml! {
        rules_file = rules
        depth_bytes = 0
    };
    let mut chain = toml::Table::try_from(&lab.config.chain).expect("it was read as TOML");
    chain.extend([("functions".to_owned(), names.into()), ("ips".to_owned(), ips.into())]);
    Ok(chain.try_into().expect("the table is a chain"))
}

fn report(rows: &[Row], count: u32) -> LabReport {
    let right = |title| (title, Align::Right);
    let titles = ["failed", "lost packets", "Mbit/s", "of the first"].map(right);
    let mut table = TextTable::new(&[&[("chain", Align::Left)], &titles[..]].concat());
    let mut cases = Vec::new();
    for Row { chain, failed, lost_packets, mbit_s } in rows {
        let figures = [format!("{mbit_s:.0}"), format!("{:.2}", mbit_s / rows[0].mbit_s)];
        let counts = [chain.clone(), failed.to_string(), lost_packets.to_string()];
        table.row(counts.into_iter().chain(figures).collect(), None);
        let unharmed = (*lost_packets == 0).then(|| "no packet was lost".to_owned());
        cases.push(Case::new(System::Cluster, chain, unharmed));
        cases.push(Case::counted(
            System::Cluster,
            chain,
            *failed as u64,
            count.into(),
            "downloads failed",
        ));
    }
    let json = json!({ "loss_percent": LOSS_PERCENT, "runs": rows });
    LabReport { name: "loss", table, json, plot: None, cases: Some(cases) }
}

/// The rule that drops segments. Dropping the value removes it.
struct Loss<'a>(&'a Lab);

impl<'a> Loss<'a> {
    fn set(lab: &'a Lab) -> Result<Self, LabError> {
        let rules = format!(
            "table {TABLE}\ndelete table {TABLE}\ntable {TABLE} {{\n chain link {{\n\
             type filter hook prerouting priority raw\n\
             ip saddr {SERVER} tcp sport 80 \
             numgen random mod 100 < {LOSS_PERCENT} counter drop\n}}\n}}\n"
        );
        lab.nft(Host::Outer, &rules).map(|()| Self(lab))
    }

    fn count(&self) -> Result<u64, LabError> {
        let listed = expect(self.0.command(Host::Outer, "nft").arg(format!("list table {TABLE}")))?;
        let listed = String::from_utf8_lossy(&listed.stdout);
        let count = listed.split_whitespace().skip_while(|word| *word != "packets").nth(1);
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }
}

impl Drop for Loss<'_> {
    fn drop(&mut self) {
        // A rule that cannot be removed disappears with the lab.
        let _ = self.0.nft(Host::Outer, &format!("delete table {TABLE}\n"));
    }
}

//! Tests which outside packets a NAT lets in (RFC 4787 section 5), and whether hosts behind the NAT
//! reach each other by their external addresses (section 6).
//!
//! An independent program classifies the NAT, and the result must equal the configured behaviour.
//! The chain has no firewall, because a firewall would drop packets that the NAT lets in.

use super::Options;
use crate::network::address_plan::{Host, SERVER, client};
use crate::network::check::Case;
use crate::network::config::LabConfig;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, find_program};
use crate::network::report::LabReport;
use crate::network::servers::JudgeServers;
use crate::network::system_under_test::{Standing, System};
use nearstate_nf_node::config::chain::FunctionName;
use nearstate_nf_node::nf::nat_filter::Filtering;
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::process::Stdio;

/// Classifies NATs; a program of coturn.
const JUDGE: &str = "turnutils_natdiscovery";
/// Timeout in seconds.
const TIMEOUT_S: &str = "25";

/// The compared systems. Linux supports only one filtering behaviour.
const RUNS: &[(System, Filtering)] = &[
    (System::Nftables, Filtering::AddressAndPortDependent),
    (System::Cluster, Filtering::EndpointIndependent),
    (System::Cluster, Filtering::AddressDependent),
    (System::Cluster, Filtering::AddressAndPortDependent),
];

/// The classification by the independent program.
const fn words(filtering: Filtering) -> &'static str {
    match filtering {
        Filtering::EndpointIndependent => "Endpoint Independent",
        Filtering::AddressDependent => "Address Dependent",
        Filtering::AddressAndPortDependent => "Address and Port Dependent",
    }
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    find_program(JUDGE)?;
    let _servers = JudgeServers::start(lab)?;
    let is_wanted = |system| options.systems.is_empty() || options.systems.contains(&system);
    let left = |title| (title, Align::Left);
    let columns = ["in the middle", "configured", "judged", "hairpinning"].map(left);
    let mut table = TextTable::new(&columns);
    let mut found = Vec::new();
    let mut cases = Vec::new();
    for (system, filtering) in RUNS.iter().copied().filter(|(system, _)| is_wanted(*system)) {
        let lab = with_filtering(lab, filtering);
        let _standing = Standing::start(&lab, system)?;
        let configured = words(filtering);
        eprintln!("{}, {configured}: {JUDGE} ...", system.name());
        let (filters, hairpins) = std::thread::scope(|scope| {
            let filters = scope.spawn(|| ask(&lab, "-f", 0));
            let hairpins = ask(&lab, "-H", 1);
            (filters.join().expect("asking does not panic"), hairpins)
        });
        let judged = filters?;
        let judged = judged.lines().find_map(|line| {
            line.strip_prefix("NAT with ")?.strip_suffix(" Filtering!").map(str::to_owned)
        });
        let judged = judged.unwrap_or_else(|| "no verdict".to_owned());
        let hairpins = hairpins?.contains("successful hairpinning");
        let name = format!("{}, {configured}", system.name());
        cases.push(Case::new(system, &name, fault(filtering, &judged, hairpins)));
        let cells = [system.name(), configured, &judged, if hairpins { "yes" } else { "no" }];
        table.row(cells.map(str::to_owned).into(), None);
        found.push(json!({
            "system": system.name(), "configured": configured, "judged": judged,
            "hairpins": hairpins,
        }));
    }
    if found.is_empty() {
        return Err(LabError::Failed(
            "this experiment supports only the systems `nftables` and `cluster`".to_owned(),
        ));
    }
    Ok(LabReport {
        name: "filtering",
        table,
        json: json!({ "runs": found }),
        plot: None,
        cases: Some(cases),
    })
}

/// Says how a NAT differs from its configuration.
fn fault(configured: Filtering, judged: &str, hairpins: bool) -> Option<String> {
    // The test's second socket is a stranger to the mapping, so only an open NAT lets it in.
    let must_hairpin = configured == Filtering::EndpointIndependent;
    if judged != words(configured) {
        Some(format!("judged as \"{judged}\""))
    } else if hairpins != must_hairpin {
        Some(format!("hairpinning {}", if hairpins { "passes the filter" } else { "fails" }))
    } else {
        None
    }
}

/// The same lab with a chain that has only a NAT with this filtering.
fn with_filtering(lab: &Lab, filtering: Filtering) -> Lab {
    let mut chain = LabConfig::default().chain;
    chain.functions.retain(|function| *function == FunctionName::Nat);
    chain.nat.as_mut().expect("a lab has a NAT unless told otherwise").filtering = filtering;
    Lab { name: lab.name.clone(), config: LabConfig { chain, ..lab.config.clone() } }
}

/// Runs the classification from an inside host and returns its output.
fn ask(lab: &Lab, what: &str, host: u16) -> Result<String, LabError> {
    let mut command = lab.command(Host::Clients, "timeout");
    command.args([TIMEOUT_S, JUDGE, what, "-L", &client(host), "-l", "40000", SERVER]);
    let output = command.stdin(Stdio::null()).output().map_err(LabError::file(JUDGE))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nat_must_filter_and_hairpin_as_configured() {
        let open = Filtering::EndpointIndependent;
        let closed = Filtering::AddressDependent;
        assert_eq!(fault(open, words(open), true), None);
        assert_eq!(fault(closed, words(closed), false), None);
        assert_eq!(fault(open, "no verdict", true).unwrap(), "judged as \"no verdict\"");
        assert_eq!(fault(open, words(open), false).unwrap(), "hairpinning fails");
        assert_eq!(fault(closed, words(closed), true).unwrap(), "hairpinning passes the filter");
    }
}

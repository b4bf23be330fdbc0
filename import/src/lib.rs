//! Turns configurations of nftables, iptables, HAProxy and keepalived into settings. Pure.
//!
//! Only the program `nearstate` uses this crate, so its items may change in any release.
//!
//! **Invariant:** The settings deny what a refused statement might deny, and do not allow what it
//! might allow. Test: `a_refused_statement_never_opens_a_flow`.
#![doc(hidden)]

mod balancer;
mod filter;
mod nft;
mod report;
mod source;
#[cfg(test)]
mod tests;
mod toml_text;

pub use report::{Finding, ImportError, Outcome, Place};
pub use source::{Format, Host, Source};
pub use toml_text::quoted;

use ipnet::IpNet;
use report::Report;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// An interface of the old gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    /// The gateway's own addresses with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// Further networks behind it.
    pub routed: Vec<IpNet>,
}

/// What the files do not say.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub inside: Vec<Link>,
    pub outside: Vec<Link>,
    /// The addresses for which `*` stands in a `bind`.
    pub addresses: Vec<IpAddr>,
    pub source_nat: Vec<IpAddr>,
    /// New addresses of services and backends, by their old ones.
    pub replaced: BTreeMap<IpAddr, IpAddr>,
    /// The seed of the balancer.
    pub seed: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Import {
    /// A document with `[chain]`. Empty if the files have nothing that a chain can do.
    pub settings: String,
    /// The long lists that the settings name, by their file names.
    pub files: BTreeMap<String, String>,

    /// The number of rules and directives in the files.
    pub statements: usize,
    pub findings: Vec<Finding>,
}

/// Imports the files of one gateway.
pub fn import(
    sources: &[Source],
    options: &Options,
    host: &dyn Host,
) -> Result<Import, ImportError> {
    let mut report = Report::default();
    let mut ruleset = nft::Ruleset::default();
    let mut balancer = balancer::Balancer::new(options);
    let mut ordered = Vec::new();
    for source in sources {
        source.refuse_template()?;
        ordered.push((source.format()?, source));
    }
    ordered.sort_by_key(|(format, _)| *format);
    for (format, source) in &ordered {
        match format {
            Format::Nftables => ruleset.read_text(source, host, &mut report)?,
            Format::NftablesJson => ruleset.read_json(source, &mut report)?,
            Format::Iptables => ruleset.read_iptables(source)?,
            Format::Keepalived => balancer.read_keepalived(source, host, &mut report)?,
            Format::Haproxy => balancer.read_haproxy(source, host, &mut report)?,
        }
    }
    balancer.add_proxies(&mut report)?;
    let import = match ordered.iter().any(|(format, _)| format.is_ruleset()) {
        true if balancer.has_services() => return Err(ImportError::Mixed),
        true => {
            let site = filter::Site::new(&balancer.with_virtual_addresses(&mut report))?;
            let program = ruleset.compile(&site, host, &mut report)?;
            filter::settings(&program, &site, &mut report)?
        }
        false => Import { settings: balancer.settings(&mut report), ..Import::default() },
    };
    Ok(Import { statements: report.statements, findings: report.findings(), ..import })
}

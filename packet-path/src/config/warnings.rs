//! Warnings about settings that are valid but probably a mistake.
//!
//! The node still starts, so scripts and files for earlier releases keep working. This module asks
//! the system for the file system of a directory.

mod lists;
mod routes;
mod unused;

use crate::config::chain::{ChainConfig, ServiceConfig, ServiceTimeoutConfig};
use crate::config::dead_rules;
use crate::config::node::{Durability, NodeConfig};
use crate::config::router::RouterConfig;
use crate::nf::timeouts::{DNS_S_MIN, LifetimeError, Timeouts, UDP_S_MIN};
use core::net::IpAddr;
use std::path::Path;

/// Returns the warnings about a configuration, one sentence each.
#[must_use]
pub fn of(config: &NodeConfig) -> Vec<String> {
    let mut all: Vec<String> = config.chain.inside.iter().filter_map(lone_network).collect();
    let directory = config.lasting_directory();
    if config.durability == Durability::Disk && is_in_memory(directory) {
        all.push(format!(
            "`durability = \"disk\"`, but {} is in memory: it is empty after a restart of the \
             host; give `log-directory` on a disk",
            directory.display()
        ));
    }
    all.extend(unused::of(config));
    all.extend(backend_beside_node(config));
    all.extend(config.router.iter().flat_map(|router| routes::of(router, &config.chain)));
    all
}

/// Returns the warnings about the rules, sets, forwards and times of a chain that has its files.
#[doc(hidden)]
#[must_use]
pub fn of_chain(chain: &ChainConfig) -> Vec<String> {
    let Ok(rules) = chain.rule_set() else { return Vec::new() };
    let mut all = dead_rules::of_rules(chain, &rules);
    all.extend(dead_rules::forwards::warnings(chain, &rules));
    all.extend(dead_rules::pools::warnings(chain));
    all.extend(chain.sets.iter().flat_map(lists::of));
    all.extend(chain.needs_exact_phases().filter(|_| chain.skips_handshake_check()).map(
        |reason| {
            format!(
                "`chain.firewall.check_handshake = false` has no effect: {reason} needs the exact \
             phase of each connection"
            )
        },
    ));
    all.extend(unused::of_mapping(chain));
    all.extend(chain.services().iter().filter_map(unchecked_backup));
    all.extend(chain.timeouts.below_rfcs().map(|LifetimeError { key, found, least, .. }| {
        format!(
            "`chain.timeouts.{key}` is {found}, and hosts expect at least {least}: a flow with \
             this lifetime loses its state after {found} s without a packet"
        )
    }));
    all.extend(chain.service_timeouts.iter().filter_map(short_service));
    all
}

/// Probes reach such a backend, so nothing else tells why its clients hang.
fn backend_beside_node(config: &NodeConfig) -> Option<String> {
    config.router.as_ref().filter(|router| router.has_one_side())?;
    let mut backends = config.chain.services().iter().flat_map(|it| &it.backends);
    let backend = backends.find(|it| config.hosts().any(|host| host == it.endpoint.ip()))?.endpoint;
    Some(format!(
        "the backend {backend} is on the host of a node, which reaches it only if `port.inside` is \
         a veth at the host's bridge (docs/one-interface.md)"
    ))
}

fn unchecked_backup(service: &ServiceConfig) -> Option<String> {
    (service.check.is_none() && service.listed().any(|it| it.backup)).then(|| {
        format!(
            "the service {} has no `check`, so its backups stand in for no failure",
            service.address
        )
    })
}

/// Warns about a service with a lifetime below that of the RFCs.
fn short_service(table: &ServiceTimeoutConfig) -> Option<String> {
    let ServiceTimeoutConfig { protocol, port, idle_s, transitory_s, .. } = *table;
    let least = Timeouts { udp_s: UDP_S_MIN, dns_s: DNS_S_MIN, ..Timeouts::default() };
    let times =
        [(idle_s, least.of_flow(protocol.number(), port)), (transitory_s, least.tcp_transitory_s)];
    let (found, least) =
        times.into_iter().find(|(found, least)| found.is_some_and(|it| it < *least))?;
    Some(format!(
        "`chain.service_timeout`: {} port {port} has {} s, and hosts expect at least {least}",
        protocol.name(),
        found?
    ))
}

/// Returns the warnings about the router and the chain of a tenant.
#[doc(hidden)]
pub fn of_router(router: &RouterConfig, chain: &ChainConfig) -> Vec<String> {
    let networks = chain.inside.iter().filter_map(lone_network);
    let of_router = routes::of(router, chain).into_iter().chain(routes::of_targets(router, chain));
    networks.chain(of_router).chain(of_chain(chain)).collect()
}

/// Warns about a network's first address without a prefix length.
fn lone_network(prefix: &crate::packet::prefix::Prefix) -> Option<String> {
    let IpAddr::V4(address) = prefix.address() else { return None };
    let is_lone = prefix.length() == 32 && address.octets()[3] == 0;
    is_lone.then(|| {
        format!("`chain.inside`: {address} is one address; for the network write {address}/24")
    })
}

/// Whether a directory is on a file system in memory. If it does not exist, its nearest existing
/// parent counts.
fn is_in_memory(directory: &Path) -> bool {
    const TMPFS: u64 = 0x0102_1994;
    const RAMFS: u64 = 0x8584_58f6;
    let found = directory.ancestors().find_map(|path| {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        rustix::fs::statfs(path).ok()
    });
    found.is_some_and(|system| matches!(system.f_type as u64, TMPFS | RAMFS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node;

    #[test]
    fn probable_mistakes_cause_warnings() {
        let text = "directory = \"/proc/none\"\ndurability = \"disk\"\n\
                    [chain]\nfunctions = [\"firewall\"]\ninside = [\"10.0.0.0/24\"]\n";
        let read = |text: &str| of(&test_node::config(text));
        assert_eq!(read(text), [""; 0]);
        let lone = read(&text.replace("10.0.0.0/24", "10.0.0.0"));
        assert_eq!(lone.len(), 1);
        assert!(lone[0].contains("write 10.0.0.0/24"), "{lone:?}");
        // On Linux, `/dev/shm` is such a file system wherever shared memory works.
        if is_in_memory(Path::new("/dev/shm")) {
            let memory = read(&text.replace("/proc/none", "/dev/shm/none/at/all"));
            assert!(memory[0].contains("give `log-directory` on a disk"), "{memory:?}");
        }
    }
}

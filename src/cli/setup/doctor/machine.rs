//! The checks of the host itself: rights, kernel, interfaces, memory and its clock.

use super::Check;
use super::Grade::{Fault, Warning};
use crate::cli::setup::host::{HostLink, joined, output_of};
use crate::cli::setup::installation::interfaces_of;
use nearstate_nf_node::config::node::{NodeConfig, PortConfig, Start};
use nearstate_nf_node::port::interface::Interface;
use rustix::thread::{CapabilitySet, capabilities};
use std::fs::read_to_string;

const KERNEL_PATH_FROM: [u32; 2] = [6, 6];
const ENTRY_BYTES: u64 = 300;
/// The entries of a node that `init` writes by default.
const USUAL_ENTRIES: u64 = 900_000;
/// What a node needs besides its tables.
const PROCESS_MB: u64 = 150;
const DISK_MB_MIN: u64 = 1000;

pub(super) fn examine(node: Option<&NodeConfig>, is_running: bool) -> Vec<Check> {
    let release = read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut all = vec![rights(), kernel(release.trim()), memory(node, is_running), clock()];
    all.extend(node.and_then(disk));
    match (HostLink::all(), node) {
        (Err(error), _) => all.push(Check::ok("interfaces", error.to_string()).but(
            true,
            Fault,
            "Install iproute2.",
        )),
        (Ok(links), Some(node)) => {
            all.extend(interfaces_of(node).iter().flat_map(|it| interface(it, &links, node)));
            all.extend(shared_addresses(node, &links));
        }
        (Ok(links), None) => {
            let names =
                Vec::from_iter(links.iter().filter(|it| it.is_candidate()).map(|it| &it.name));
            let found = Check::ok(
                "interfaces",
                format!("{} of Ethernet: {}", names.len(), joined(&names, ", ")),
            );
            all.push(found.but(
                names.len() < 2,
                Warning,
                "A NAT or a firewall needs two, or VLANs. A balancer needs one.",
            ));
            all.extend(names.iter().flat_map(|it| offloads_and_forwarding(it, false)));
        }
    }
    all
}

fn rights() -> Check {
    let own = capabilities(None).map_or(CapabilitySet::empty(), |it| it.permitted);
    let needed = CapabilitySet::NET_RAW | CapabilitySet::NET_ADMIN;
    let lacking =
        (needed | CapabilitySet::BPF | CapabilitySet::PERFMON | CapabilitySet::IPC_LOCK) - own;
    let names = joined(lacking.iter_names().map(|(name, _)| format!("CAP_{name}")), ", ");
    let found = if lacking.is_empty() {
        "all capabilities that a node uses".to_owned()
    } else {
        format!("this user lacks {names}")
    };
    Check::ok("rights", found)
        .but(lacking.intersects(needed), Fault, "Run the node as root, or by its systemd unit.")
        .but(!lacking.is_empty(), Warning, "Grant them for XDP sockets and the kernel path.")
}

fn kernel(release: &str) -> Check {
    let numbers = release.split(['.', '-']).map_while(|it| it.parse::<u32>().ok());
    Check::ok("kernel", format!("Linux {release}")).but(
        numbers.lt(KERNEL_PATH_FROM),
        Warning,
        "Use Linux 6.6 or later, where the kernel forwards known flows faster.",
    )
}

fn memory(node: Option<&NodeConfig>, is_running: bool) -> Check {
    let entries = node.map_or(USUAL_ENTRIES, |node| {
        let shards = if let Start::Form { shards, .. } = node.start { shards } else { 3 };
        u64::from(node.table_capacity) * u64::from(node.tables.unwrap_or(0).max(shards))
    });
    let info = read_to_string("/proc/meminfo").unwrap_or_default();
    let free_kb = info.split_whitespace().skip_while(|it| *it != "MemAvailable:").nth(1);
    let free_mb = free_kb.and_then(|it| it.parse::<u64>().ok()).unwrap_or(0) / 1000;
    let needed_mb = entries * ENTRY_BYTES / 1_000_000 + PROCESS_MB;
    let is_short = free_mb < if is_running { PROCESS_MB } else { needed_mb };
    Check::ok("memory", format!("{free_mb} MB are free, and a node takes about {needed_mb} MB"))
        .but(is_short, Fault, "Add memory, or lower `table-capacity` before the cluster is formed.")
}

fn disk(node: &NodeConfig) -> Option<Check> {
    let directory = node.log_directory.as_ref()?;
    let system = directory.ancestors().find_map(|it| rustix::fs::statvfs(it).ok())?;
    let free_mb = system.f_bavail * system.f_frsize / 1_000_000;
    let found = Check::ok("disk", format!("{free_mb} MB are free for {}", directory.display()));
    Some(found.but(
        free_mb < DISK_MB_MIN,
        Warning,
        "Free some space. With a full disk the node cannot commit.",
    ))
}

fn clock() -> Check {
    let state = output_of("timedatectl", &["show", "--property=NTPSynchronized", "--value"], "");
    let found = match state.as_deref().map(str::trim) {
        Ok("yes") => return Check::ok("clock", "synchronized"),
        Ok(_) => "not synchronized",
        Err(_) => "no service says that it is synchronized",
    };
    Check::ok("clock", found).but(
        true,
        Warning,
        "Run chrony or systemd-timesyncd. Tokens and rollbacks end by this clock.",
    )
}

fn interface(name: &str, links: &[HostLink], node: &NodeConfig) -> Vec<Check> {
    let found = |state: &str| Check::ok("interfaces", format!("{name} {state}"));
    let takes_xdp = matches!(node.port, PortConfig::AfXdp { .. });
    let may_take_xdp =
        !matches!(node.port, PortConfig::AfPacket { .. }) && interfaces_of(node).len() > 1;
    let state = match links.iter().find(|it| it.name == name) {
        None => {
            found("does not exist").but(true, Fault, "Name an interface of `ip link` in `[port]`.")
        }
        Some(it) if !it.has_flag("UP") => {
            found("is down").but(true, Fault, format!("Run `ip link set {name} up`."))
        }
        Some(it) if !it.has_flag("LOWER_UP") => {
            found("has no carrier").but(true, Fault, "Check its cable and its switch port.")
        }
        Some(it) if it.addresses().is_empty() => found("is up"),
        Some(_) => found("is up, and has addresses of the host").but(
            may_take_xdp,
            Warning,
            "Set `port.kind = \"af-packet\"`, or XDP sockets may hide it from the host.",
        ),
    };
    [state].into_iter().chain(offloads_and_forwarding(name, takes_xdp)).collect()
}

fn offloads_and_forwarding(name: &str, takes_xdp: bool) -> Vec<Check> {
    let Ok(interface) = Interface::find(name) else { return Vec::new() };
    let features =
        output_of("ethtool", &["-k", name], "").ok().filter(|_| takes_xdp).unwrap_or_default();
    let all = [
        ("lro", interface.has_lro()),
        ("gro", features.contains("generic-receive-offload: on")),
        ("rxvlan", features.contains("rx-vlan-offload: on")),
    ];
    let harmful = Vec::from_iter(all.into_iter().filter(|it| it.1).map(|it| it.0));
    let offloads =
        if harmful.is_empty() { "no harmful one".to_owned() } else { harmful.join(" and ") };
    let forwards = interface.forwards();
    let remedy = format!(
        "Set the sysctls net.ipv4.conf.{name}.forwarding and net.ipv6.conf.all.forwarding to 0, \
         or neighbours can route through the host, past the firewall."
    );
    vec![
        Check::ok("offloads", format!("{name} has {offloads}")).but(
            !harmful.is_empty(),
            Warning,
            format!("Run `ethtool -K {name} {} off`.", harmful.join(" off ")),
        ),
        Check::ok(
            "forwarding",
            format!("Linux forwards {} from {name}", if forwards { "packets" } else { "nothing" }),
        )
        .but(forwards, Warning, remedy),
    ]
}

fn shared_addresses(node: &NodeConfig, links: &[HostLink]) -> Vec<Check> {
    let sides = node
        .router
        .iter()
        .flat_map(|it| [&it.inside, &it.outside].into_iter().chain(&it.attachments));
    let all = sides
        .flat_map(|it| &it.addresses)
        .map(|it| it.address)
        .chain(node.chain.services().iter().map(|it| it.address.ip()));
    let taken =
        all.filter_map(|address| Some((address, &links.iter().find(|it| it.has(address))?.name)));
    let fault = |(address, name)| {
        Check::ok("addresses", format!("Linux has the gateway's address {address} too")).but(
            true,
            Fault,
            format!("Remove it from {name}."),
        )
    };
    taken.map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kernel_without_the_kernel_path_gets_a_remedy() {
        let all = ["5.15.0-91-generic", "6.1.0-18-amd64", "6.6-rc1", "6.12.3", "7.0.1"];
        assert_eq!(all.map(|it| kernel(it).remedy.is_some()), [true, true, false, false, false]);
    }
}

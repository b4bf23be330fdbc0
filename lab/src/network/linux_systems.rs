//! Commands, rules and configuration files for Linux hosts in the middle: a single host or a pair,
//! with the same rules as the cluster. This module only creates text.

use super::address_plan::{
    GATEWAY_INSIDE, GATEWAY_INSIDE_V6, GATEWAY_OUTSIDE, GATEWAY_OUTSIDE_V6, INNER, INNER_V6,
    INSIDE, INSIDE_V6, OUTER, OUTER_V6, POOL_RANGE, control,
};
use std::path::Path;

/// The hosts of a pair.
pub(crate) const PAIR: [u16; 2] = [1, 2];

/// Purpose of a Linux host's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    /// Forwarding only.
    Forward,
    /// Firewall and NAT.
    Translate,
    /// Firewall and NAT with the least work for each packet: no helper, and no change of options.
    Least,
    /// A faulty firewall and NAT. The test clients must notice the faults.
    Wrong,
}

/// Addresses and routes of a single host in the middle, for `ip -batch`.
pub(crate) fn lone_addresses() -> String {
    addresses([GATEWAY_INSIDE, GATEWAY_OUTSIDE], Some([GATEWAY_INSIDE_V6, GATEWAY_OUTSIDE_V6]))
}

/// Addresses and routes of one host of a pair. `keepalived` adds and removes the gateway's
/// addresses.
pub(crate) fn paired_addresses(number: u16) -> String {
    addresses([&format!("10.2.0.{}", 10 + number), &format!("10.3.0.{}", 10 + number)], None)
}

fn addresses([inside, outside]: [&str; 2], v6: Option<[&str; 2]>) -> String {
    let mut text = format!(
        "link set inside up\nlink set outside up\naddr add {inside}/24 dev inside\n\
         addr add {outside}/24 dev outside\nroute add {INSIDE} via {INNER}\n\
         route add default via {OUTER}\n"
    );
    if let Some([inside, outside]) = v6 {
        text += &format!(
            "addr add {inside}/64 dev inside nodad\naddr add {outside}/64 dev outside nodad\n\
             route add {INSIDE_V6} via {INNER_V6}\nroute add default via {OUTER_V6}\n"
        );
    }
    text
}

/// Removes all addresses of a host in the middle, for `ip -batch`.
pub(crate) const BARE: &str = "addr flush dev inside\naddr flush dev outside\n\
                               link set inside down\nlink set outside down\n\
                               link set control up\n";

/// The rules for `nft -f`. They replace all other rules.
pub(crate) fn rules(rules: Rules) -> String {
    let snat =
        |choice| format!("oifname \"outside\" ip saddr {INSIDE} snat ip to {POOL_RANGE} {choice}");
    let (more, translate, guard) = match rules {
        Rules::Forward => return "flush ruleset\n".to_owned(),
        Rules::Translate => (PPTP, snat("persistent"), GUARD),
        Rules::Least => ("", snat("persistent"), LEAST_GUARD),
        Rules::Wrong => (HASTY, snat("fully-random"), CARELESS),
    };
    format!(
        "flush ruleset\ntable inet middle {{\n{more} chain translate {{\n  \
         type nat hook postrouting priority srcnat\n  {translate}\n }}\n \
         chain guard {{\n  type filter hook forward priority filter\n{guard} }}\n}}\n"
    )
}

/// Flows begin inside. TCP connections use segments that the links take.
const GUARD: &str = "  policy drop
  tcp flags syn tcp option maxseg size set rt mtu
  ct state established,related accept
  ct state invalid drop
  iifname \"inside\" accept
";

/// Flows begin inside. The first rule decides on all packets of known flows.
const LEAST_GUARD: &str = "  policy drop
  ct state established,related accept
  iifname \"inside\" accept
";

/// Linux finds the GRE packets of a PPTP call only if it reads the call's TCP connection.
const PPTP: &str = " ct helper pptp-calls {
  type \"pptp\" protocol tcp
 }
 chain calls {
  type filter hook prerouting priority filter
  tcp dport 1723 ct helper set \"pptp-calls\"
 }
";

/// Drops errors, large datagrams, GRE, and the ninth connection to one of the ports.
const CARELESS: &str = "  icmp type { destination-unreachable, time-exceeded } drop
  icmpv6 type { packet-too-big, time-exceeded } drop
  meta l4proto { icmp, ipv6-icmp, udp } meta length > 1000 drop
  meta l4proto gre drop
  tcp dport 8080 ct state new ct count over 8 reject with tcp reset
";

/// Flows expire after one idle second.
const HASTY: &str = " ct timeout hasty-tcp {
  protocol tcp
  l3proto ip
  policy = { established : 1, syn_sent : 1, syn_recv : 1 }
 }
 ct timeout hasty-udp {
  protocol udp
  l3proto ip
  policy = { unreplied : 1, replied : 1 }
 }
 chain begin {
  type filter hook prerouting priority -150
  meta l4proto tcp ct timeout set \"hasty-tcp\"
  meta l4proto udp ct timeout set \"hasty-udp\"
 }
";

/// Configuration of `keepalived`, which gives the gateway's addresses to one host of the pair. It
/// calls the script `role` at every change of role. Without the script the standby has no flow
/// state. The advertisement interval is 0.1 s; the default is 1 s.
pub(crate) fn keepalived(number: u16, role: Option<&Path>) -> String {
    let told = |word| match role {
        Some(script) => format!("  notify_{word} \"{} {word}\"\n", script.display()),
        None => String::new(),
    };
    let told: String = ["master", "backup", "fault"].map(told).concat();
    let instance = |name: &str, id: u8, address: &str| {
        format!(
            "vrrp_instance {name} {{\n  state BACKUP\n  nopreempt\n  interface {name}\n  \
             virtual_router_id {id}\n  priority {}\n  advert_int 0.1\n  \
             virtual_ipaddress {{\n    {address}/24 dev {name}\n  }}\n}}\n",
            200 - number
        )
    };
    format!(
        "global_defs {{\n  vrrp_version 3\n  script_user root\n  enable_script_security\n}}\n\
         vrrp_sync_group both {{\n  group {{\n    inside\n    outside\n  }}\n{told}}}\n{}{}",
        instance("inside", 51, GATEWAY_INSIDE),
        instance("outside", 52, GATEWAY_OUTSIDE),
    )
}

/// Configuration of `conntrackd`, which copies the flow state to the other host of the pair.
pub(crate) fn conntrackd(number: u16, directory: &Path) -> String {
    let own = control(number);
    let other = control(3 - number);
    let file = |ending: &str| directory.join(format!("conntrackd{number}.{ending}"));
    let lock = file("lock");
    let socket = file("ctl");
    let lock = lock.display();
    let socket = socket.display();
    format!(
        "Sync {{\n  Mode FTFW {{\n    CommitTimeout 1800\n    PurgeTimeout 5\n  }}\n  \
         UDP {{\n    IPv4_address {own}\n    IPv4_Destination_Address {other}\n    Port 3780\n    \
         Interface control\n    SndSocketBuffer 1249280\n    RcvSocketBuffer 1249280\n    \
         Checksum on\n  }}\n}}\n\
         General {{\n  HashSize 32768\n  HashLimit 131072\n  LogFile off\n  Syslog off\n  \
         LockFile {lock}\n  UNIX {{\n    Path {socket}\n  }}\n  \
         NetlinkBufferSize 2097152\n  NetlinkBufferSizeMaxGrowth 8388608\n  \
         Filter From Userspace {{\n    Protocol Accept {{\n      TCP\n      UDP\n      ICMP\n    \
         }}\n    Address Ignore {{\n      IPv4_address 127.0.0.1\n      IPv4_address {own}\n      \
         IPv4_address {other}\n    }}\n  }}\n}}\n"
    )
}

/// Script for a change of role, after the example of conntrack-tools.
pub(crate) fn role_script(configuration: &Path) -> String {
    let program = format!("conntrackd -C {}", configuration.display());
    format!(
        "#!/bin/sh\nPATH=/usr/sbin:/usr/bin:/sbin:/bin\ncase \"$1\" in\n\
         master) {program} -c; {program} -f; {program} -R; {program} -B ;;\n\
         backup) {program} -t; {program} -n ;;\n\
         fault) {program} -t ;;\nesac\n"
    )
}

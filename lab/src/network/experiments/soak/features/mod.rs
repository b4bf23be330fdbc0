//! The company's edge: each feature with its settings, and with the traffic that tests it.
//!
//! A new feature adds one entry to [`FEATURES`]. Its servers go to [`super::servers`], its faults
//! to [`super::faults`] and its changes to [`super::changes`].
//!
//! | addresses | use |
//! |---|---|
//! | 10.1.0.2 to .9 | clients in the office; the tenant has the same network |
//! | 10.1.0.10 to .15 | backends and other servers in the office |
//! | 10.20.0.0/24 | the DMZ |
//! | 203.0.113.0 to .11; .12 | NAT; NAT64 |
//! | 203.0.113.16; .18 and .19; .24 to .29 | services; forwards; tenants |

mod domains;
pub(super) mod feeds;

use super::clients::{Client, Output};
use super::connections::{Connection, Pace};
use super::history::Needs;
use super::probes::{Probe, Protocol};
use super::settings::{Place, Variant, action};
use super::sites::{DMZ, SHOP, TENANT};
use super::sockets::Path;
use crate::network::address_plan::Host::{self, Clients, Control, Servers};
use crate::network::address_plan::{INSIDE, INSIDE_V6, control};

/// The number of the lab's client addresses that the features use.
pub(super) const ADDRESSES_MIN: u16 = 14;
/// The backends of the web service. The change `backends` takes one after the other out.
pub(super) const BACKENDS: [&str; 4] =
    ["10.1.0.10:8080", "10.1.0.11:8080", "10.1.0.12:8080", "10.1.0.13:8080"];
const WEB_SERVICE: &str = "203.0.113.16:80";
/// The outside host that the change `block` blocks and releases.
pub(super) const BLOCKED_HOST: &str = "192.0.2.12";
/// The outside host that the change `set` adds to a set and removes from it.
pub(super) const LISTED_HOST: &str = "192.0.2.11";

pub(super) struct Feature {
    pub(super) name: &'static str,
    /// Its part of `chain.functions`.
    pub(super) functions: &'static [&'static str],
    /// Its rules of the firewall.
    pub(super) rules: fn(&Variant) -> Vec<String>,
    /// Its tables of the cluster's settings.
    pub(super) tables: fn(&Variant) -> String,
    /// Its tables of each node's file.
    pub(super) node_tables: fn(&Place) -> String,
    pub(super) clients: &'static [Client],
    pub(super) connections: &'static [Connection],
    pub(super) probes: &'static [Probe],
    /// The beginning of a metric that rises only if the feature works. Labels are sorted.
    pub(super) metric: &'static str,
}

const EMPTY: Feature = Feature {
    name: "",
    functions: &[],
    rules: |_| Vec::new(),
    tables: |_| String::new(),
    node_tables: |_| String::new(),
    clients: &[],
    connections: &[],
    probes: &[],
    metric: "",
};

/// All features, in the order of their functions.
pub(super) const FEATURES: &[Feature] = &[
    RATE_LIMITER,
    METER,
    FIREWALL,
    ZONES,
    LIMITS,
    IPS,
    NAT,
    NAT64,
    BALANCER,
    FTP,
    TFTP,
    FEEDBACK,
    NAT_RECORDS,
    API,
    KERNEL_PATH,
    TENANTS,
    TENANT_CHECKS,
    SHORT_CONNECTIONS,
    feeds::FEEDS,
    feeds::POOL,
    domains::DOMAINS,
];

const fn path(from: Host, source: &'static str, to: Host, destination: &'static str) -> Path {
    Path { from, source, to, destination }
}

/// A client that fetches the servers' file.
const fn download(name: &'static str, host: Host, command: &'static str) -> Client {
    Client { name, host, command, output: Output::File, needs: Needs::Flow }
}

const fn connection(name: &'static str, pace: Pace, path: Path) -> Connection {
    Connection { name, path, pace }
}

/// A probe that no change allows.
const fn denied(name: &'static str, protocol: Protocol, path: Path) -> Probe {
    Probe { name, protocol, path, is_denied: |variant| variant.denies }
}

/// Returns a rule that exists only while the probes are allowed.
fn until_denying(variant: &Variant, rule: &str) -> Option<String> {
    (!variant.denies).then(|| rule.to_owned())
}

const RATE_LIMITER: Feature = Feature {
    name: "classifier and rate limiter",
    functions: &["classifier", "rate-limiter"],
    tables: |_| {
        "[[chain.classifier.class]]\nname = 'pings'\nmatch = ['out icmp']\n\
         [[chain.classifier.class]]\nname = 'web'\nmatch = ['out tcp port 80']\n\
         [[chain.rate_limiter.limit]]\nname = 'pings'\nclass = 'pings'\ndirection = 'out'\n\
         rate = '4 packets/s'\nburst_ms = 1000\n\
         [[chain.rate_limiter.limit]]\nname = 'web'\nclass = 'web'\nper = 'inside-host'\n\
         rate = '50 Mbit/s'\n"
            .to_owned()
    },
    clients: &[Client {
        name: "pings beyond a rate",
        host: Clients,
        command: "ping -n -c 12 -i 0.01 -W 5 -I $FROM 192.0.2.10",
        output: Output::Has("bytes from 192.0.2.10"),
        needs: Needs::FirstAttempt,
    }],
    metric: "nearstate_function_dropped_packets_total{function=\"rate-limiter\"",
    ..EMPTY
};

const METER: Feature = Feature {
    name: "meter",
    functions: &["meter"],
    metric: "nearstate_meter_bytes_total",
    ..EMPTY
};

const FIREWALL: Feature = Feature {
    name: "firewall",
    functions: &["firewall"],
    rules: |variant| {
        let mut rules = vec![
            format!("{} out udp port 7101 name port", action(variant.denies)),
            format!("{} out udp port 7102 name changing", action(variant.denies_by("rule"))),
            "deny out udp to @listed name listed".to_owned(),
            "allow in tcp to 2001:db8:1::e port 7000 name ipv6-server".to_owned(),
        ];
        rules.extend(until_denying(variant, "allow in tcp port 7104"));
        rules
    },
    tables: |variant| {
        let listed = variant.denies_by("set").then_some(LISTED_HOST);
        let elements: Vec<_> = listed.into_iter().chain(["198.51.100.0/24"]).collect();
        format!("[[chain.set]]\nname = 'listed'\nelements = {elements:?}\n")
    },
    clients: &[download("HTTP, IPv6", Clients, "$CURL http://[2001:db8:2::10]/file")],
    connections: &[
        connection(
            "out, IPv6",
            Pace::Renewed,
            path(Clients, "2001:db8:1::2", Servers, "[2001:db8:2::10]:7000"),
        ),
        connection(
            "in, IPv6",
            Pace::Steady,
            path(Servers, "2001:db8:2::10", Clients, "[2001:db8:1::e]:7000"),
        ),
    ],
    probes: &[
        denied("by a rule", Protocol::Udp, path(Clients, "10.1.0.2", Servers, "192.0.2.10:7101")),
        Probe {
            name: "by a changing rule",
            protocol: Protocol::Udp,
            path: path(Clients, "10.1.0.3", Servers, "192.0.2.10:7102"),
            is_denied: |variant| variant.denies_by("rule"),
        },
        Probe {
            name: "by a changing set",
            protocol: Protocol::Udp,
            path: path(Clients, "10.1.0.4", Servers, "192.0.2.11:7103"),
            is_denied: |variant| variant.denies_by("set"),
        },
        denied(
            "from outside, IPv6",
            Protocol::Tcp,
            path(Servers, "2001:db8:2::10", Clients, "[2001:db8:1::2]:7104"),
        ),
    ],
    metric: "nearstate_function_dropped_packets_total{function=\"firewall\"",
    ..EMPTY
};

const ZONES: Feature = Feature {
    name: "zones",
    rules: |variant| {
        let mut rules =
            vec!["allow from zone any to zone dmz tcp port 80,7000 name dmz".to_owned()];
        rules.extend(until_denying(variant, "allow from zone dmz to zone inside tcp port 7105"));
        rules
    },
    tables: |_| {
        format!(
            "[[chain.zone]]\nname = 'inside'\nnetworks = ['{INSIDE}', '{INSIDE_V6}']\n\
             [[chain.zone]]\nname = 'dmz'\nnetworks = ['10.20.0.0/24']\n"
        )
    },
    node_tables: |_| {
        format!(
            "[[router.attachment]]\nname = 'dmz'\nzone = 'dmz'\ninterface = 'inside'\n\
             vlan = {}\naddresses = ['{}/24']\n",
            DMZ.vlan, DMZ.gateway
        )
    },
    clients: &[download("HTTP, office to DMZ", Clients, "$CURL --interface $FROM 10.20.0.2/file")],
    connections: &[connection(
        "office to DMZ",
        Pace::Steady,
        path(Clients, "10.1.0.5", DMZ.host, "10.20.0.2:7000"),
    )],
    probes: &[denied(
        "from the DMZ",
        Protocol::Tcp,
        path(DMZ.host, "10.20.0.2", Clients, "10.1.0.2:7105"),
    )],
    metric: "nearstate_function_events_total{counter=\"allowed\",function=\"firewall\",\
             label=\"dmz\"",
    ..EMPTY
};

/// One connection holds the only unit of `single`. The clients reach `dmz` only if units leak.
const LIMITS: Feature = Feature {
    name: "limits",
    tables: |variant| {
        let single = "[[chain.firewall.limit]]\nname = 'single'\n\
                      match = 'out tcp port 7001,7106'\nper = 'all'\nconnections = 1\n";
        format!(
            "[chain.firewall.half_open]\nbudget = 1000\ntimeout_s = 60\n\
             [[chain.firewall.limit]]\nname = 'dmz'\nmatch = 'in tcp to 10.20.0.2 port 80'\n\
             per = 'source'\nconnections = 20\n{}",
            if variant.denies { single } else { "" }
        )
    },
    connections: &[connection(
        "out, under a limit",
        Pace::Quiet,
        path(Clients, "10.1.0.6", Servers, "192.0.2.10:7001"),
    )],
    probes: &[denied(
        "by a limit",
        Protocol::Tcp,
        path(Clients, "10.1.0.7", Servers, "192.0.2.10:7106"),
    )],
    metric: "nearstate_function_dropped_packets_total{function=\"firewall\",label=\"single\"",
    ..EMPTY
};

/// The depth is small, so that long connections reach the kernel path.
const IPS: Feature = Feature {
    name: "intrusion prevention",
    functions: &["ips"],
    tables: |variant| {
        let action = if variant.denies { "drop" } else { "pass" };
        format!(
            "[chain.ips]\ndepth_bytes = 32768\ndepth_ends = 'flow'\nlog = ['http', 'dns']\n\
             unsupported = 'refuse'\nrules = [\n\
             '{action} tcp any any -> any 7107 (msg:\"Probe\"; content:\"forbidden\"; sid:1;)',\n\
             'drop http any any -> any any (msg:\"URI\"; http.uri; content:\"/secret\"; sid:2;)',\n\
             'alert dns any any -> any any (msg:\"Name\"; dns.query; content:\"lab\"; sid:3;)']\n"
        )
    },
    probes: &[denied(
        "by a signature",
        Protocol::Tcp,
        path(Clients, "10.1.0.8", Servers, "192.0.2.10:7107"),
    )],
    metric: "nearstate_signature_alerts_total{sid=\"1\"",
    ..EMPTY
};

/// The NAT has two of three networks. Each change of `addresses` replaces the older one.
const NAT: Feature = Feature {
    name: "NAT",
    functions: &["nat"],
    rules: |_| vec!["allow in tcp to 10.1.0.15 port 7006 name inherited".to_owned()],
    tables: |variant| {
        let network = |at: usize| (variant.count("addresses") + at) % 3 * 4;
        let addresses = [0, 1].map(|at| format!("203.0.113.{}/30", network(at)));
        format!(
            "[chain.nat]\naddresses = {addresses:?}\nrefuses_direct_calls = true\nstatic = [\n\
             {{ protocol = 'tcp', external = '203.0.113.18:80', inside = '10.20.0.2:80' }},\n\
             {{ protocol = 'tcp', external = '203.0.113.18:8080', inside = '10.20.0.2:80' }},\n\
             {{ protocol = 'tcp', external = '203.0.113.18:7000', inside = '10.20.0.2:7000' }},\n\
             {{ protocol = 'tcp', external = '203.0.113.19:7006', inside = '10.1.0.15:7006' }},\n\
             {{ protocol = 'udp', external = '203.0.113.18:7108', inside = '10.1.0.14:7108' }}]\n"
        )
    },
    clients: &[
        download("HTTP, NAT", Clients, "$CURL --interface $FROM 192.0.2.10/file"),
        download("HTTP, forward", Servers, "$CURL 203.0.113.18/file"),
        // From one address both clients could draw the same port, which is `forward-taken`.
        download(
            "HTTP, second forward",
            Servers,
            "$CURL --interface 192.0.2.11 203.0.113.18:8080/file",
        ),
        download("HTTP, hairpin", Clients, "$CURL --interface $FROM 203.0.113.18/file"),
        Client {
            name: "DNS, NAT",
            host: Clients,
            command: "dig -r -b $FROM +short +tries=1 +time=5 @192.0.2.10 www.lab.test",
            output: Output::Has("192.0.2.80"),
            needs: Needs::FirstAttempt,
        },
        Client {
            name: "DNS in fragments",
            host: Clients,
            command: "dig -r -b $FROM +short +tries=1 +time=5 +bufsize=4096 +ignore @192.0.2.10 \
                      big.lab.test TXT",
            output: Output::Has("hhhh"),
            needs: Needs::FirstAttempt,
        },
    ],
    connections: &[
        connection("out, NAT", Pace::Steady, path(Clients, "10.1.0.2", Servers, "192.0.2.10:7000")),
        connection(
            "out, NAT, renewed",
            Pace::Renewed,
            path(Clients, "10.1.0.3", Servers, "192.0.2.10:7000"),
        ),
        connection(
            "in, forward",
            Pace::Quiet,
            path(Servers, "192.0.2.10", DMZ.host, "203.0.113.18:7000"),
        ),
    ],
    metric: "nearstate_port_blocks_used{pool=\"0\"",
    ..EMPTY
};

const NAT64: Feature = Feature {
    name: "NAT64",
    functions: &["nat64"],
    tables: |_| "[chain.nat64]\nprefix = '2001:db8:64::/96'\naddresses = ['203.0.113.12']\n".into(),
    clients: &[download("HTTP, NAT64", Clients, "$CURL http://[2001:db8:64::c000:20a]/file")],
    connections: &[connection(
        "out, NAT64",
        Pace::Steady,
        path(Clients, "2001:db8:1::3", Servers, "[2001:db8:64::c000:20a]:7000"),
    )],
    metric: "nearstate_port_blocks_used{pool=\"1\"",
    ..EMPTY
};

/// Returns the backends that get new connections.
pub(super) fn active_backends(variant: &Variant) -> Vec<&'static str> {
    let drained = BACKENDS[variant.count("backends") % BACKENDS.len()];
    BACKENDS.into_iter().filter(|backend| *backend != drained).collect()
}

/// The long connections have services of their own, because a dead backend may end its connections.
const BALANCER: Feature = Feature {
    name: "load balancer",
    functions: &["load-balancer"],
    rules: |_| vec!["allow in tcp to 10.1.0.10-10.1.0.15 port 7000,8080 name backends".to_owned()],
    tables: |variant| {
        let active = active_backends(variant);
        let backends = BACKENDS.map(|backend| {
            let weight = u8::from(active.contains(&backend));
            format!("{{ endpoint = '{backend}', weight = {weight} }}")
        });
        format!(
            "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{WEB_SERVICE}'\n\
             method = 'least-connections'\nslow_start_s = 5\nretries = 2\nbackends = [{}]\n\
             check = {{ kind = 'http', path = '/health', interval_ms = 1000 }}\n\
             [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.16:7000'\n\
             method = 'round-robin'\naffinity_s = 30\n\
             backends = [{{ endpoint = '10.1.0.10:7000' }}, {{ endpoint = '10.1.0.11:7000' }}]\n\
             [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.17:7000'\n\
             backends = [{{ endpoint = '10.1.0.15:7000' }}]\nsource_nat = ['10.2.0.2']\n\
             [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.17:7001'\n\
             backends = [{{ endpoint = '10.1.0.15:7000' }}]\nsource_nat = ['10.2.0.2']\n",
            backends.join(", ")
        )
    },
    clients: &[Client {
        needs: Needs::Backend,
        ..download("HTTP, balancer", Servers, "$CURL 203.0.113.16/file")
    }],
    connections: &[
        connection(
            "in, balancer",
            Pace::Steady,
            path(Servers, "192.0.2.10", Clients, "203.0.113.16:7000"),
        ),
        connection(
            "in, source NAT",
            Pace::Renewed,
            path(Servers, "192.0.2.10", Clients, "203.0.113.17:7000"),
        ),
        connection(
            "in, shared backend",
            Pace::Renewed,
            path(Servers, "192.0.2.10", Clients, "203.0.113.17:7001"),
        ),
    ],
    metric: "nearstate_backend_connections",
    ..EMPTY
};

/// In active mode curl fails if the server's last reply overtakes the data connection's handshake.
const FTP: Feature = Feature {
    name: "FTP helper",
    functions: &["ftp"],
    clients: &[
        download("FTP, passive, NAT", Clients, "$CURL --interface $FROM ftp://192.0.2.10/file"),
        download("FTP, active, NAT", Clients, "lftp --norc -f $DIR/active4.lftp"),
        download("FTP, active, IPv6", Clients, "lftp --norc -f $DIR/active6.lftp"),
    ],
    metric: "nearstate_function_events_total{counter=\"admitted\",function=\"ftp\"",
    ..EMPTY
};

const TFTP: Feature = Feature {
    name: "TFTP helper",
    functions: &["tftp"],
    clients: &[Client {
        needs: Needs::FirstAttempt,
        ..download("TFTP, NAT", Clients, "$CURL --tftp-blksize 1400 tftp://192.0.2.10/file")
    }],
    metric: "nearstate_function_events_total{counter=\"admitted\",function=\"tftp\"",
    ..EMPTY
};

const FEEDBACK: Feature = Feature {
    name: "feedback",
    functions: &["feedback"],
    rules: |_| vec!["allow in udp to 10.1.0.14 port 7108 name forward".to_owned()],
    tables: |_| "[chain.feedback]\nmode = 'act'\n".to_owned(),
    probes: &[Probe {
        name: "by a changing block",
        protocol: Protocol::Udp,
        path: path(Servers, BLOCKED_HOST, Clients, "203.0.113.18:7108"),
        is_denied: |variant| variant.denies_by("block"),
    }],
    metric: "nearstate_function_dropped_packets_total{function=\"feedback\"",
    ..EMPTY
};

const NAT_RECORDS: Feature = Feature {
    name: "NAT records",
    node_tables: |place| {
        format!("[nat-records]\ndirectory = {:?}\nretention-days = 7\n", place.disk.join("records"))
    },
    metric: "nearstate_nat_records_written_total",
    ..EMPTY
};

pub(super) const API_PORT: u16 = 8443;

const API: Feature = Feature {
    name: "API",
    node_tables: |place| format!("[api]\nlisten = '{}:{API_PORT}'\n", control(place.node)),
    clients: &[Client {
        name: "API, status",
        host: Control,
        command: "$CURL --cacert $DIR/ca.pem --header @$DIR/token https://$NODE:8443/v1/status",
        output: Output::Has("\"shards_without_majority\""),
        needs: Needs::FirstAttempt,
    }],
    ..EMPTY
};

pub(super) const KERNEL_PATH: Feature = Feature {
    name: "kernel path",
    metric: "nearstate_events_total{event=\"kernel_packets\"",
    ..EMPTY
};

const TENANTS: Feature = Feature {
    name: "tenants",
    clients: &[download("HTTP, tenant", TENANT.host, "$CURL 192.0.2.10/file")],
    connections: &[connection(
        "out, tenant",
        Pace::Steady,
        path(TENANT.host, "10.1.0.2", Servers, "192.0.2.10:7000"),
    )],
    probes: &[Probe {
        name: "by a tenant's rule",
        protocol: Protocol::Udp,
        path: path(TENANT.host, "10.1.0.2", Servers, "192.0.2.10:7109"),
        is_denied: |variant| variant.denies_by("tenants"),
    }],
    metric: "nearstate_tenant_flows_total{tenant=\"branch\"",
    ..EMPTY
};

/// Returns the file of the tenant with traffic. It has the window checks, which would keep the
/// cluster's own flows out of the kernel path.
pub(super) fn tenant(variant: &Variant) -> String {
    format!(
        "name = 'branch'\nslots = 1\n[router.inside]\nvlan = {}\naddresses = ['{}/24']\n\
         [chain]\nfunctions = ['firewall', 'nat']\nnat.addresses = ['203.0.113.24']\n\
         [chain.firewall]\nrules = ['{} out udp port 7109']\n[chain.firewall.tcp_window]\n",
        TENANT.vlan,
        TENANT.gateway,
        action(variant.denies_by("tenants"))
    )
}

const TO_SHOP: Path = path(Servers, "192.0.2.10", SHOP.host, "203.0.113.26:7000");

/// The service rejects new connections if its probes fail. Its flows take the kernel path.
const TENANT_CHECKS: Feature = Feature {
    name: "health checks of tenants",
    connections: &[
        connection("in, tenant", Pace::Steady, TO_SHOP),
        connection("in, tenant, renewed", Pace::Renewed, TO_SHOP),
    ],
    metric: "nearstate_tenant_backend_up",
    ..EMPTY
};

const FROM_SHOP: Path = path(SHOP.host, "10.1.0.2", Servers, "192.0.2.10:7000");

/// The same tenant has one wait for each connection, and a NAT for servers with a named pool.
const SHORT_CONNECTIONS: Feature = Feature {
    name: "short connections",
    clients: &[download("HTTP, named pool", SHOP.host, "$CURL 192.0.2.10/file")],
    connections: &[
        connection("out, server NAT", Pace::Steady, FROM_SHOP),
        connection("out, server NAT, renewed", Pace::Renewed, FROM_SHOP),
        super::adoption::CONNECTION,
    ],
    metric: "nearstate_events_total{event=\"deferred_commits\"",
    ..EMPTY
};

/// Returns the file of the tenant with a health check. Its `fall` outlasts each fault.
pub(super) fn shop() -> String {
    format!(
        "name = 'shop'\n[router.inside]\nvlan = {}\naddresses = ['{}/24']\n\
         [chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
         firewall = {{ rules = ['allow in tcp port 7000'], check_handshake = false }}\n\
         service_timeout = [{{ protocol = 'tcp', port = 80, transitory_s = 30 }}]\n\
         [chain.nat]\naddresses = ['203.0.113.27']\nmapping = 'address-and-port-dependent'\n\
         pool = [{{ name = 'web', addresses = ['203.0.113.28'], match = ['out tcp port 80'] }}]\n\
         [[chain.load_balancer.service]]\n\
         protocol = 'tcp'\naddress = '{}'\nbackends = [{{ endpoint = '10.1.0.2:7000' }}]\n\
         check = {{ fall = 20, when_all_down = 'reject' }}\n",
        SHOP.vlan, SHOP.gateway, TO_SHOP.destination
    )
}

/// The file of the tenant `guests`, which comes and goes.
pub(super) const GUESTS: &str = "name = 'guests'\nquota.entries = 1000\n\
    router.inside = { vlan = 101, addresses = ['10.1.0.1/24'] }\n\
    chain = { functions = ['firewall', 'nat'], nat.addresses = ['203.0.113.25'] }\n";

#[cfg(test)]
mod tests {
    use super::super::changes::CHANGES;
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_chain_has_each_shipped_function_that_can_stand_beside_the_others() {
        let used: BTreeSet<_> = FEATURES.iter().flat_map(|it| it.functions).copied().collect();
        let shipped = nearstate_nf_node::extension::definitions().filter(|it| it.whole.is_none());
        let missing: Vec<_> = shipped.map(|it| it.name).filter(|it| !used.contains(it)).collect();
        // The function `ips` contains it.
        assert_eq!(missing, ["reassembly"]);
    }

    #[test]
    fn names_are_unique() {
        let clients = FEATURES.iter().flat_map(|it| it.clients).map(|it| it.name);
        let connections = FEATURES.iter().flat_map(|it| it.connections).map(|it| it.name);
        let probes = FEATURES.iter().flat_map(|it| it.probes).map(|it| it.name);
        let mut names = BTreeSet::new();
        for name in clients.chain(connections).chain(probes) {
            assert!(names.insert(name), "{name}");
        }
    }

    #[test]
    fn each_probe_is_allowed_at_first_and_six_follow_a_change() {
        let probes = || FEATURES.iter().flat_map(|feature| feature.probes);
        assert!(probes().all(|probe| !(probe.is_denied)(&Variant::default())));
        assert!(probes().all(|probe| (probe.is_denied)(&Variant::denying())));
        let changed = CHANGES.iter().fold(Variant::denying(), |it, change| it.after(change.name));
        assert_eq!(probes().filter(|probe| !(probe.is_denied)(&changed)).count(), 6);
    }
}

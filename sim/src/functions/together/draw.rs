//! The chain and the network that a seed draws, and the documents that describe them.

use crate::dice::Dice;
use crate::traffic::wires::{self, Attachment, Tenant};
use core::net::Ipv4Addr;
use nearstate_nf_node::extension::definitions;

/// One of this many seeds has all functions and their parts, zones and uplinks.
const COMPLETE_ONE_OF: u64 = 4;
/// The documents of each tenant. The second has other addresses and weights, and the third lacks
/// the functions that a running chain can lose.
pub(super) const DOCUMENTS: usize = 3;
/// The functions that decide the slot of a packet or keep its flow. A chain has at least one.
const STATEFUL: [&str; 4] = ["firewall", "nat", "nat64", "load-balancer"];
/// The functions with classes, which must stand on one side of the translations.
const CLASSED: [&str; 3] = ["classifier", "rate-limiter", "meter"];
/// The functions that have a fixed order. All others may stand anywhere.
const ORDERED: [&str; 6] = ["firewall", "reassembly", "ips", "nat", "nat64", "load-balancer"];
/// A moved slot takes its quota along. So one shard must hold all of it, and `default` too.
const TENANT_ENTRIES: u32 = 4_000;
const METHODS: [&str; 3] = ["hash", "least-connections", "client-address"];
const FILTERINGS: [&str; 3] =
    ["endpoint-independent", "address-dependent", "address-and-port-dependent"];

pub(super) const NAT64_PREFIX: &str = "2001:db8:64::";
/// The text that intrusion prevention drops.
pub(super) const SIGNATURE: &str = "stop-at-once";
/// The sources that leave by the second uplink, if the chain has uplinks.
pub(super) const SECOND_UPLINK: [&str; 3] = ["198.18.0.2/31", "198.18.4.0/24", "203.0.113.0/24"];

/// Returns the beginnings of a tenant's external addresses, of IPv4 and of IPv6.
pub(super) const fn external(tenant: Tenant) -> [&'static str; 2] {
    [["198.18", "2001:db8:80"], ["198.19", "2001:db8:81"]][tenant as usize]
}

/// Whether only the NATs of the other documents have an address.
pub(super) const fn nat_lacks(document: usize, address: Ipv4Addr) -> bool {
    match address.octets() {
        [198, 18 | 19, 0, 0..2] => document == 1,
        [198, 18 | 19, 0, 4..8] => document != 1,
        _ => false,
    }
}

/// What a seed has drawn.
#[derive(Clone, Debug)]
pub(super) struct Draw {
    /// The names of functions in the chain's order.
    functions: Vec<&'static str>,
    /// The names of the parts that the settings ask for.
    parts: Vec<&'static str>,
    pub(super) has_zones: bool,
    /// Whether `default` has two uplinks. No other tenant can have any.
    pub(super) has_uplinks: bool,
    /// Whether the other tenant uses the outside of the nodes.
    pub(super) shares_outside: bool,
    /// Whether the functions with classes see the addresses inside.
    classes_inside: bool,
    filtering: &'static str,
    maps_connections: bool,
    method: usize,
}

impl Draw {
    /// Draws from the registry, so a new function is in some chains without a change here.
    pub(super) fn new(seed: u64, dice: &mut Dice) -> Self {
        let is_complete = seed.is_multiple_of(COMPLETE_ONE_OF);
        let mut draws = |of: u64| dice.below(of) > 0 || is_complete;
        let mut functions: Vec<&str> = Vec::new();
        let mut parts = Vec::new();
        // The NAT's `mapping` alone decides on the first part. The second needs names.
        for definition in definitions().filter(|it| !["adopted", "domains"].contains(&it.name)) {
            if draws(if definition.name == "firewall" { 5 } else { 2 }) {
                let list = if definition.whole.is_some() { &mut parts } else { &mut functions };
                list.push(definition.name);
            }
        }
        if !STATEFUL.iter().any(|name| functions.contains(name)) {
            functions.push("firewall");
        }
        let [firewall, nat, nat64, _] = STATEFUL.map(|name| functions.contains(&name));
        // The cluster refuses a helper that has nothing to help.
        functions.retain(|name| match *name {
            "ftp" => firewall || nat,
            "tftp" => firewall || nat || nat64,
            _ => true,
        });
        let is_listed = |whole: &str| functions.contains(&whole);
        parts.retain(|part| {
            definitions().any(|it| it.name == *part && it.whole.is_some_and(is_listed))
        });
        let mut draw = Self {
            has_zones: draws(2) && firewall,
            has_uplinks: draws(2),
            shares_outside: (nat || nat64) && seed / COMPLETE_ONE_OF % 3 == 2,
            classes_inside: dice.below(3) > 0,
            filtering: FILTERINGS[dice.below(3) as usize],
            maps_connections: nat && seed % 5 >= 3,
            method: 1 + dice.below(2) as usize,
            functions,
            parts,
        };
        draw.order_functions(dice);
        draw
    }

    fn order_functions(&mut self, dice: &mut Dice) {
        let mut classed: Vec<_> = CLASSED.into_iter().filter(|name| self.has(name)).collect();
        dice.shuffle(&mut classed);
        let ordered: Vec<_> = ORDERED.into_iter().filter(|name| self.has(name)).collect();
        let mut all =
            if self.classes_inside { [classed, ordered] } else { [ordered, classed] }.concat();
        for name in &self.functions {
            if !all.contains(name) {
                all.insert(dice.below(all.len() as u64 + 1) as usize, name);
            }
        }
        self.functions = all;
    }

    /// Whether the first document has a function or a part.
    pub(super) fn has(&self, name: &str) -> bool {
        self.functions.contains(&name) || self.parts.contains(&name)
    }

    /// Returns the names of the features beside the functions.
    pub(super) fn features(&self, tenant: Tenant) -> impl Iterator<Item = String> {
        let has_nat = self.has("nat") || self.has("nat64");
        let features = [
            (self.has_zones, "zones"),
            (self.has_uplinks && tenant == Tenant::Default, "uplinks"),
            (self.shares_outside, "shared outside"),
            (has_nat, self.filtering),
            (self.maps_connections, "mapping by connection"),
        ];
        features.into_iter().filter(|(is_drawn, _)| *is_drawn).map(|(_, name)| name.to_owned())
    }

    fn attachments(&self, tenant: Tenant) -> Vec<Attachment> {
        let is_used = |attachment: &Attachment| match attachment {
            Attachment::Inside => true,
            Attachment::Outside => tenant == Tenant::Default || !self.shares_outside,
            Attachment::Uplink => tenant == Tenant::Default && self.has_uplinks,
            Attachment::Dmz | Attachment::Guests | Attachment::Partner => self.has_zones,
        };
        Attachment::ALL.into_iter().filter(is_used).collect()
    }

    /// Returns `[chain]` and `[router]` of the nodes.
    pub(super) fn node_tables(&self) -> String {
        let router = wires::router_tables(Tenant::Default, &self.attachments(Tenant::Default));
        self.chain(Tenant::Default, 0) + &router
    }

    /// Returns a file of the other tenant.
    pub(super) fn tenant_file(&self, number: usize) -> String {
        let [v4, v6] = external(Tenant::Other);
        let chain = self.chain(Tenant::Other, number);
        let file = wires::tenant_file(&self.attachments(Tenant::Other), TENANT_ENTRIES, &chain);
        format!("addresses = ['{v4}.0.0/16', '{v6}::/48']\n{file}")
    }

    /// Returns the table `[chain]` of a document.
    pub(super) fn chain(&self, tenant: Tenant, number: usize) -> String {
        let stays = |name: &&str| number != 2 || !(CLASSED.contains(name) || *name == "feedback");
        let functions: Vec<_> = self.functions.iter().copied().filter(stays).collect();
        let mut tables = vec![format!("[chain]\nfunctions = {functions:?}")];
        tables.extend(functions.iter().map(|name| self.table(name, tenant, number)));
        if self.has_zones {
            tables.extend(
                [Attachment::Inside, Attachment::Dmz, Attachment::Guests, Attachment::Partner]
                    .map(zone),
            );
        }
        if self.has_uplinks && tenant == Tenant::Default {
            tables.push(format!(
                "[[chain.uplink]]\nattachment = 'outside'\n\
                 addresses = ['198.18.0.0/31', '198.18.0.4/30']\n\
                 [[chain.uplink]]\nattachment = 'uplink'\naddresses = {SECOND_UPLINK:?}"
            ));
        }
        tables.iter().filter(|table| !table.is_empty()).flat_map(|table| [&**table, "\n"]).collect()
    }

    /// Returns the tables of a function. Limits that no talk aims at are far above the traffic.
    fn table(&self, function: &str, tenant: Tenant, number: usize) -> String {
        let [v4, _] = external(tenant);
        let filtering = self.filtering;
        let per = if self.classes_inside && number == 0 { "inside-host" } else { "class" };
        match function {
            "firewall" => self.firewall(number),
            "nat" => self.nat(tenant, number),
            "nat64" => format!(
                "[chain.nat64]\nprefix = '{NAT64_PREFIX}/96'\naddresses = ['{v4}.4.0/31']\n\
                 filtering = '{filtering}'"
            ),
            "load-balancer" => self.balancer(tenant, number),
            "ftp" | "tftp" => format!("[chain.{function}]\ntimeout_s = 240"),
            "ips" => format!(
                "[chain.ips]\nrules = ['drop tcp any any -> any any (content:\"{SIGNATURE}\"; \
                 sid:1;)', 'drop ip any any -> any any (content:\"unsent-{number}\"; sid:2;)']"
            ),
            "classifier" => {
                "[[chain.classifier.class]]\nname = 'web'\nmatch = ['out tcp port 80']".into()
            }
            "rate-limiter" => format!(
                "[[chain.rate_limiter.limit]]\nname = 'all'\nper = '{per}'\nrate = '100 Mbit/s'"
            ),
            "meter" => format!("[chain.meter]\nper = '{per}'"),
            "feedback" => {
                "[chain.feedback]\nmode = 'act'\ninterval_s = 1\nclient_flows_per_s = 10000".into()
            }
            _ => String::new(),
        }
    }

    fn nat(&self, tenant: Tenant, number: usize) -> String {
        let [v4, _] = external(tenant);
        let forward = |host| {
            format!(
                "{{ protocol = 'tcp', external = '{v4}.9.{host}:443', inside = '10.0.3.1:8443' }}"
            )
        };
        let forwards = Vec::from_iter((1..=1 + u8::from(self.has("forwards"))).map(forward));
        format!(
            "[chain.nat]\naddresses = ['{v4}.0.2/31', '{v4}.0.{}']\nfiltering = '{}'\n\
             mapping = '{}'\nstatic = [{}]",
            if number == 1 { "4/30" } else { "0/31" },
            self.filtering,
            FILTERINGS[if self.maps_connections { 2 } else { 0 }],
            forwards.join(", ")
        )
    }

    fn firewall(&self, number: usize) -> String {
        let denial = if self.has("rules") { "reject" } else { "deny" };
        let mut rules = vec![
            format!("{denial} out tcp port 25"),
            "deny out udp to @listed".to_owned(),
            "allow in tcp port 8080,8443".to_owned(),
            "allow in udp port 5353".to_owned(),
        ];
        if self.has_zones {
            rules.push("allow from zone inside to zone dmz any".to_owned());
            rules.push("allow from zone dmz to zone inside tcp port 8443".to_owned());
        }
        let mut lines = vec![format!(
            "[[chain.set]]\nname = 'listed'\nelements = ['192.0.2.200', '192.0.2.{}']\n\
             [chain.firewall]\nrules = {rules:?}",
            100 + number
        )];
        // Connections then meet both values, and keep the one of their SYN.
        if number % 3 != 2 {
            lines.push("check_handshake = false".to_owned());
        }
        if self.has_zones {
            lines.push("judges_hairpins = true".to_owned());
        }
        if self.has("half-open") {
            lines.push("half_open = { budget = 10000, timeout_s = 120 }".to_owned());
        }
        if self.has("tcp-window") {
            lines.push("tcp_window = {}".to_owned());
        }
        if self.has("limits") {
            lines.push(
                "limit = [{ name = 'one', match = 'out tcp port 2222', per = 'source', \
                 connections = 1 }, { name = 'out', match = 'out tcp,udp', per = 'source', \
                 connections = 10000, rate = 10000 }, { name = 'in', match = 'in tcp', \
                 per = 'destination', connections = 10000 }]"
                    .to_owned(),
            );
        }
        lines.join("\n")
    }

    fn balancer(&self, tenant: Tenant, number: usize) -> String {
        let [v4, v6] = external(tenant);
        let method =
            METHODS[if self.has("backend-choice") && number != 1 { self.method } else { 0 }];
        let service = |protocol: &str, address: String, backends: [&str; 2]| {
            let [first, second] = backends;
            format!(
                "\n[[chain.load_balancer.service]]\nprotocol = '{protocol}'\n\
                 address = '{address}'\nmethod = '{method}'\n\
                 backends = [{{ endpoint = '{first}' }}, \
                 {{ endpoint = '{second}', weight = {} }}]",
                1 + 4 * number
            )
        };
        let mut text = "[chain.load_balancer]\ntable_size = 1009".to_owned();
        text += &service("tcp", format!("{v4}.8.1:80"), ["10.0.1.2:8080", "10.0.1.3:8080"]);
        text += &service("udp", format!("{v4}.8.1:5300"), ["10.0.1.2:5353", "10.0.1.3:5353"]);
        let backends = ["[2001:db8:1:1::2]:8080", "[2001:db8:1:1::3]:8080"];
        text += &service("tcp", format!("[{v6}::1]:80"), backends);
        if self.has("source-nat") {
            text += &service("tcp", format!("{v4}.8.2:80"), ["10.0.2.2:8080", "10.0.2.3:8080"]);
            text += "\nsource_nat = '10.0.9.1'";
            text += &service("udp", format!("{v4}.8.2:5300"), ["10.0.2.2:5353", "10.0.2.3:5353"]);
            text += "\nsource_nat = '10.0.9.1'";
        }
        text
    }
}

fn zone(attachment: Attachment) -> String {
    format!(
        "[[chain.zone]]\nname = '{}'\nside = '{}'\nnetworks = {:?}\nnat = {}",
        attachment.name(),
        Attachment::from(attachment.side()).name(),
        attachment.networks(),
        attachment != Attachment::Dmz
    )
}

//! Rules as items, and the rule that belongs to a forward or a service by its name. Pure.

use super::kinds::{ItemKind, Keys};
use nearstate_nf_node::config::chain::BackendEnd;
use nearstate_nf_node::config::static_mapping::StaticPorts;
use std::collections::BTreeSet;

pub(super) struct NamedRule {
    pub(super) name: Option<String>,
    /// Without the name and a comment.
    pub(super) rule: String,
}

impl NamedRule {
    pub(super) fn read(text: &str) -> Self {
        let mut words = Vec::from_iter(text.split('#').take(1).flat_map(str::split_whitespace));
        // `log` may follow the name.
        let is_name = |at: &usize| {
            words[*at].eq_ignore_ascii_case("name")
                && words.get(at + 2).is_none_or(|it| *it == "log")
        };
        let at = [3, 2].into_iter().filter_map(|it| words.len().checked_sub(it)).find(is_name);
        let name = at.and_then(|at| words.drain(at..at + 2).nth(1).map(str::to_owned));
        Self { name, rule: words.join(" ") }
    }

    /// Whether a rule shuts out certain clients.
    pub(super) fn is_ban(rule: &str) -> bool {
        let rule = rule.to_lowercase().replacen("from zone", "", 1);
        !rule.starts_with("allow") && rule.contains(" from ")
    }

    /// Whether this rule decides on all flows that another one could match.
    pub(super) fn hides(&self, other: &str) -> bool {
        let [own, other] = [&self.rule, other].map(str::to_lowercase);
        let [own, other] = [&own, &other]
            .map(|it| Vec::from_iter(it.split(' ').skip(1).filter(|it| *it != "log")));
        match own[..] {
            [side, "any"] => other.first().is_some_and(|it| *it == side || *it == "from"),
            ["from", "zone", from, "to", "zone", to, "any"] => {
                [from, to] == ["any"; 2] || other.starts_with(&own[..6])
            }
            _ => false,
        }
    }
}

/// The flows that a forward or a service brings to the firewall.
#[derive(PartialEq)]
pub(super) struct Target {
    protocol: String,
    hosts: String,
    ports: Option<String>,
}

impl Target {
    /// Returns `None` if no single rule names exactly these flows.
    pub(super) fn of(kind: ItemKind, keys: &Keys) -> Option<Self> {
        let text = |key: &str| keys.get(key)?.as_str();
        let protocol = text("protocol").unwrap_or("any").to_owned();
        if kind == ItemKind::Forwards {
            let mut inside: StaticPorts = text("inside")?.parse().ok()?;
            inside.further_ports = text("external")?.parse::<StaticPorts>().ok()?.further_ports;
            let ports =
                inside.ports().and(inside.to_string().rsplit(':').next().map(str::to_owned));
            return Some(Self { protocol, hosts: inside.first.address.to_string(), ports });
        }
        let mut hosts = BTreeSet::new();
        let mut ports = BTreeSet::new();
        for backend in keys.get("backends")?.as_array()? {
            let (host, port) = match backend["endpoint"].as_str()?.parse().ok()? {
                BackendEnd::Endpoint(it) => (it.ip(), it.port().to_string()),
                BackendEnd::Address(it) => {
                    (it, text("address")?.rsplit(':').next()?.replace(' ', ""))
                }
                BackendEnd::Name { .. } => return None,
            };
            hosts.insert(host.to_string());
            ports.insert(port);
        }
        (ports.len() == 1 || hosts.len() == 1).then(|| {
            let [hosts, ports] = [hosts, ports].map(|it| Vec::from_iter(it).join(","));
            Self { protocol, hosts, ports: Some(ports) }
        })
    }

    /// Whether the firewall could take a flow of one for a flow of the other.
    pub(super) fn meets(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(Self::port_ranges);
        (self.protocol == other.protocol || self.protocol == "any" || other.protocol == "any")
            && self.hosts.split(',').any(|host| other.hosts.split(',').any(|it| it == host))
            && own.iter().any(|a| others.iter().any(|b| a[0] <= b[1] && b[0] <= a[1]))
    }

    fn port_ranges(&self) -> Vec<[u16; 2]> {
        let range = |it: &str| {
            let (first, last) = it.split_once('-').unwrap_or((it, it));
            Some([first.parse().ok()?, last.parse().ok()?])
        };
        self.ports.as_deref().unwrap_or("0-65535").split(',').filter_map(range).collect()
    }

    pub(super) fn rule(&self, from: &str) -> String {
        let from = if from == "any" { String::new() } else { format!(" from {from}") };
        let ports = self.ports.as_ref().map(|it| format!(" port {it}")).unwrap_or_default();
        format!("allow in {}{from} to {}{ports}", self.protocol, self.hosts)
    }

    /// Returns the clients of a rule, if it is one for this target.
    pub(super) fn clients_in<'a>(&self, rule: &'a str) -> Option<&'a str> {
        let from = rule.split_once(" from ").and_then(|(_, rest)| rest.split_once(" to "));
        Some(from.map_or("any", |(from, _)| from)).filter(|from| self.rule(from) == rule)
    }
}

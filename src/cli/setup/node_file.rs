//! Writes the configuration of a cluster's first node. Pure.

use super::host::joined;
use super::installation::Installation;
use core::fmt::Display;
use ipnet::IpNet;
use nearstate_import::{Link, quoted};
use nearstate_nf_node::config::chain::ChainConfig;
use std::net::{IpAddr, SocketAddr};

pub(super) const NODE_PORT: u16 = 7001;
pub(super) const API_PORT: u16 = 8443;
const SHARED_PROCESSORS: &str = "# Other programs may delay the nodes.
pipes = 1
timing = { heartbeat-ms = 100, lease-ms = 400, election-min-ms = 1000, election-max-ms = 1600 }
";

#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) to: Option<IpNet>,
    pub(super) via: IpAddr,
}

/// The gateway's place in its networks.
pub(super) struct Network {
    pub(super) inside: Vec<Link>,
    /// A balancer may have none.
    pub(super) outside: Option<Link>,
    pub(super) routes: Vec<Route>,
}

pub(super) struct Founder<'a> {
    pub(super) cluster: &'a str,
    pub(super) name: &'a str,
    pub(super) address: IpAddr,
    pub(super) nodes: u16,
    pub(super) flows: u32,
    pub(super) chain: &'a ChainConfig,
    pub(super) is_silent: bool,
    pub(super) shares_processors: bool,
}

fn list(all: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", joined(all.into_iter().map(quoted), ", "))
}

/// Splits `eth1.20` into the interface and its VLAN.
pub(super) fn wire(link: &Link) -> (&str, Option<u16>) {
    let tagged =
        link.name.rsplit_once('.').and_then(|(name, vlan)| Some((name, Some(vlan.parse().ok()?))));
    tagged.unwrap_or((&link.name, None))
}

/// Returns the entries for one flow: those of a firewall with a NAT, or more with source NAT.
fn entries_of_flow(chain: &ChainConfig) -> u64 {
    if chain.services().iter().all(|it| it.source_nat.is_empty()) {
        return 3;
    }
    4 + u64::from(chain.function_names().contains(&"firewall"))
}

impl Founder<'_> {
    pub(super) fn text(&self, files: &Installation) -> String {
        let Self { address, nodes, flows, .. } = *self;
        let [cluster, name] = [self.cluster, self.name].map(quoted);
        let [listen, api] = [NODE_PORT, API_PORT].map(|it| quoted(SocketAddr::new(address, it)));
        let [key, state] = [&files.key, &files.state].map(|it| quoted(it.display()));
        // The shards differ by less than a fifth.
        let capacity = u64::from(flows) * entries_of_flow(self.chain) * 6 / 5 / u64::from(nodes);
        let timing = if self.shares_processors { SHARED_PROCESSORS } else { "" };
        let silent = if self.is_silent {
            "# The nodes forward nothing until `nearstate take-over`.\nsilent = true\n"
        } else {
            ""
        };
        format!(
            r#"# `nearstate node --help` describes all keys.
cluster = {cluster}
name = {name}
# Other nodes and commands connect here, with the key in that file.
listen = {listen}
key-file = {key}
start = {{ form = {{ shards = {nodes} }} }}
# The dashboard and the API.
api = {{ listen = {api} }}
# For `nearstate ready`. Prometheus on another host needs another address.
metrics = "127.0.0.1:9464"

# Flows, settings and logins outlast a restart of all hosts.
durability = "disk"
log-directory = {state}
state-directory = {state}
directory = "/dev/shm/nearstate"
shared-memory-reads = false
# Entries of each shard, for about {flows} flows in all.
table-capacity = {capacity}
{silent}{timing}"#
        )
    }
}

impl Network {
    pub(super) fn links(&self) -> impl DoubleEndedIterator<Item = &Link> {
        self.inside.iter().chain(&self.outside)
    }

    /// A next hop in no network, such as a link-local one, is outside.
    fn routes_of(&self, link: &Link) -> impl Iterator<Item = &Route> {
        self.routes.iter().filter(move |route| {
            let near =
                self.links().find(|it| it.addresses.iter().any(|it| it.contains(&route.via)));
            near.or(self.links().next_back()) == Some(link)
        })
    }

    fn attachment(&self, link: &Link) -> String {
        let mut text = wire(link).1.map(|it| format!("vlan = {it}\n")).unwrap_or_default();
        text += &format!("addresses = {}\n", list(&link.addresses));
        let route = |Route { to, via }: &Route| {
            format!("{} via {via}", to.map_or("default".to_owned(), |it| it.to_string()))
        };
        let routes = Vec::from_iter(self.routes_of(link).map(route));
        text.extend((!routes.is_empty()).then(|| format!("routes = {}\n", list(routes))));
        text
    }

    /// Returns `[port]` and `[router]`. The chain has the zones of further interfaces.
    pub(super) fn text(&self, port_kind: &str, chain: &ChainConfig) -> String {
        let zone_of = |link: &Link| {
            let networks =
                chain.zones.iter().flat_map(|zone| zone.networks.iter().map(move |it| (it, zone)));
            let own = networks.filter(|(network, _)| {
                link.addresses.iter().any(|it| network.holds(&it.addr().into()))
            });
            own.max_by_key(|(network, _)| network.length()).map_or("inside", |(_, zone)| &zone.name)
        };
        let first =
            self.inside.iter().find(|it| zone_of(it) == "inside").unwrap_or(&self.inside[0]);
        let mut text =
            format!("\n[port]\nkind = {}\ninside = {}\n", quoted(port_kind), quoted(wire(first).0));
        text.extend(self.outside.iter().map(|it| format!("outside = {}\n", quoted(wire(it).0))));
        text += &format!(
            "\n# All nodes share these addresses. No host may have them.\n[router.inside]\n{}",
            self.attachment(first)
        );
        text.extend(
            self.outside.iter().map(|it| format!("\n[router.outside]\n{}", self.attachment(it))),
        );
        for link in self.inside.iter().filter(|it| *it != first) {
            // `join --inside` then renames a trunk for all its VLANs.
            let interface = if wire(link).0 == wire(first).0 { "inside" } else { wire(link).0 };
            let [name, zone, interface] =
                [&link.name.replace(['.', '_'], "-"), zone_of(link), interface].map(quoted);
            text += &format!(
                "\n[[router.attachment]]\nname = {name}\nzone = {zone}\ninterface = {interface}\n"
            );
            text += &self.attachment(link);
        }
        text
    }

    /// Returns the settings of a firewall, with a NAT at this address or without.
    pub(super) fn gateway(&self, nat: Option<IpAddr>) -> String {
        let functions = list(["firewall"].into_iter().chain(nat.map(|_| "nat")));
        let near = self.inside.iter().flat_map(|it| &it.addresses).map(IpNet::trunc);
        let far = self.inside.iter().flat_map(|it| self.routes_of(it)).filter_map(|it| it.to);
        let mut text = format!(
            "[chain]\nfunctions = {functions}\ninside = {}\n",
            list(IpNet::aggregate(&near.chain(far).collect()))
        );
        text += "\n[chain.firewall]\nrules = [\n  \"allow out any name outbound\",\n  \
                 \"deny in any name inbound\",\n]\n";
        if nat.is_some() {
            text += &format!("\n[chain.nat]\naddresses = {}\n", list(nat));
            text += "# One external port serves many destinations, as with Linux.\n";
            text += "mapping = \"address-and-port-dependent\"\n";
        }
        text
    }

    /// Returns the settings of a balancer with one service.
    pub(super) fn balancer(
        &self,
        service: SocketAddr,
        backends: &[SocketAddr],
        seed: u32,
    ) -> String {
        let source = self.inside[0]
            .addresses
            .iter()
            .map(IpNet::addr)
            .find(|it| it.is_ipv4() == service.is_ipv4());
        let backend =
            |(number, it)| format!("  {{ name = \"b{number}\", endpoint = \"{it}\" }},\n");
        format!(
            r#"[chain]
functions = ["load-balancer"]

[chain.load_balancer]
seed = {seed}

[[chain.load_balancer.service]]
name = "main"
protocol = "tcp"
address = "{service}"
# Backends see this address in place of their clients.
source_nat = {}
backends = [
{}]
check = {{ kind = "tcp" }}
"#,
            list(source),
            String::from_iter((1..).zip(backends).map(backend))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::config::cluster_document::ClusterDocument;

    #[test]
    fn tables_have_room_for_the_entries_of_source_nat() {
        let entries = |functions: &str, source_nat: &str| {
            let text = format!(
                "[chain]\nfunctions = [{functions}]\n[[chain.load_balancer.service]]\n\
                 protocol = 'tcp'\naddress = '10.0.0.80:80'\nsource_nat = [{source_nat}]\n\
                 backends = [{{ endpoint = '10.0.0.21:80' }}]"
            );
            entries_of_flow(&ClusterDocument::parse(&text).unwrap().chain)
        };
        assert_eq!(entries("'firewall', 'load-balancer'", ""), 3);
        assert_eq!(entries("'load-balancer'", "'10.0.0.81'"), 4);
        assert_eq!(entries("'firewall', 'load-balancer'", "'10.0.0.81'"), 5);
    }
}

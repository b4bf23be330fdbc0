//! The addresses of other nodes in a configuration. Host names are looked up again at each try. The
//! edge: asks the system's resolver.

use crate::config::host_names::HostName;
use crate::config::node::{NodeConfig, NodeConfigError};
use futures::future::join_all;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Timeout for the resolver.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Configured addresses and host names of other nodes.
#[derive(Clone, Debug)]
pub(crate) struct SeedAddresses {
    /// The node's own address. It is left out, because all nodes may have the same list.
    pub(crate) own: SocketAddr,
    /// Configured addresses.
    pub(crate) fixed: Vec<SocketAddr>,
    /// Configured host names.
    pub(crate) names: Vec<HostName>,
}

/// The result of a look-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LookedUp {
    /// The addresses of each seed. A host may have several, and its node listens at one of them.
    pub(crate) seeds: Vec<Vec<SocketAddr>>,
    /// The other addresses of names that also have this node's. Such a name stands for this host,
    /// or for all nodes, like that of a headless service. So a node may be there, but need not.
    pub(crate) beside_own: Vec<SocketAddr>,
    /// Names without an address.
    pub(crate) unknown: Vec<HostName>,
}

impl LookedUp {
    /// Leaves out the seeds that have the node's own address.
    fn without(mut self, own: SocketAddr) -> Self {
        let with_own = self.seeds.extract_if(.., |addresses| addresses.contains(&own)).flatten();
        // An address of the other family belongs to a host that has both.
        self.beside_own =
            with_own.filter(|at| *at != own && at.is_ipv4() == own.is_ipv4()).collect();
        self
    }

    /// Returns all addresses, each once.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let mut all = Vec::new();
        for address in self.seeds.iter().flatten().chain(&self.beside_own) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }
}

impl SeedAddresses {
    /// Takes the seeds of a configuration.
    pub(crate) fn of(config: &NodeConfig, own: SocketAddr) -> Self {
        Self { own, fixed: config.seeds().to_vec(), names: config.names.seeds.clone() }
    }

    /// Looks up the present addresses.
    pub(crate) async fn look_up(&self) -> LookedUp {
        let mut found = LookedUp::default();
        found.seeds.extend(self.fixed.iter().map(|address| vec![*address]));
        let answers = join_all(self.names.iter().map(look_up)).await;
        for (name, answer) in self.names.iter().zip(answers) {
            match answer {
                Ok(addresses) => found.seeds.push(addresses),
                Err(_) => found.unknown.push(name.clone()),
            }
        }
        found.without(self.own)
    }
}

/// Returns the configuration with one of the addresses of the host name in `listen`. It prefers
/// addresses at which the node may listen, that the host has, and that other hosts reach.
///
/// # Errors
/// If the node must not listen at any of them.
pub(crate) fn listen_at(
    config: &NodeConfig,
    found: &[SocketAddr],
    has: impl Fn(IpAddr) -> bool,
) -> Result<NodeConfig, NodeConfigError> {
    let is_of_link = |at: &IpAddr| matches!(at, IpAddr::V6(at) if at.is_unicast_link_local());
    let flaws = |at: &IpAddr| {
        [config.listening_at(*at).is_err(), !has(*at), is_of_link(at), at.is_loopback()]
    };
    let best = found.iter().map(SocketAddr::ip).min_by_key(flaws);
    config.listening_at(best.expect("a name that was looked up has an address"))
}

/// Looks up the present addresses of a host name. Takes 2 s at most.
///
/// # Errors
/// If there are none. The error says why.
pub async fn look_up(name: &HostName) -> Result<Vec<SocketAddr>, String> {
    let answer = tokio::net::lookup_host((&*name.host, name.port));
    let answer = tokio::time::timeout(TIMEOUT, answer).await;
    let answer = answer.map_err(|_| "the resolver does not answer".to_owned())?;
    let found: Vec<_> = answer.map_err(|error| error.to_string())?.collect();
    if found.is_empty() { Err("it has no address".to_owned()) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    #[test]
    fn a_node_listens_where_it_may_and_others_reach_it() {
        let keys = "listen = \"node1:7001\"\nkey-file = \"/proc/none\"";
        let keyed = test_node::config(&format!("{keys}\n{FIREWALL}"));
        let plain = NodeConfig { key_file: None, ..keyed.clone() };
        let found = ["fe80::1", "127.0.1.1", "192.0.2.9", "192.0.2.1"];
        let found = found.map(|address| SocketAddr::new(address.parse().unwrap(), 7001));
        let has = |address: IpAddr| address != found[2].ip();
        let listens = |config, found: &[_]| {
            let chosen = listen_at(config, found, has);
            chosen.map(|config| config.listen).map_err(|error| error.to_string())
        };
        assert_eq!(listens(&keyed, &found), Ok(found[3]));
        assert_eq!(listens(&keyed, &found[..2]), Ok(found[1]));
        assert_eq!(listens(&keyed, &found[2..3]), Ok(found[2]), "the host may get it later");
        assert_eq!(listens(&plain, &found), Ok(found[1]));
        assert!(listens(&plain, &found[2..]).unwrap_err().contains("`key-file`"));
    }

    #[test]
    fn a_name_for_all_nodes_gives_the_addresses_of_the_others() {
        let [own, other, own_v6] =
            ["192.0.2.1:7", "192.0.2.2:7", "[2001:db8::1]:7"].map(|at| at.parse().unwrap());
        let found = LookedUp { seeds: vec![vec![own, other, own_v6]], ..LookedUp::default() };
        let found = found.without(own);
        assert_eq!((found.addresses(), found.seeds.len()), (vec![other], 0));
    }

    #[tokio::test]
    async fn names_are_looked_up_and_the_nodes_own_address_is_left_out() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let name = |text: &str| text.parse::<HostName>().unwrap();
        let seeds = SeedAddresses {
            own: at(1),
            fixed: vec![at(1), at(2)],
            names: vec![name("localhost:2"), name("localhost:3"), name("nowhere.invalid:4")],
        };
        let found = seeds.look_up().await;
        let addresses = found.addresses();
        assert!(addresses.starts_with(&[at(2)]) && addresses.contains(&at(3)), "{addresses:?}");
        assert_eq!(addresses.iter().filter(|address| **address == at(2)).count(), 1);
        assert!(!addresses.contains(&at(1)));
        assert_eq!(found.unknown, [name("nowhere.invalid:4")], "RFC 6761 section 6.4");
    }
}

//! Subnets and interfaces in place of values that differ between hosts, so that nodes share a file.
//!
//! `listen` may name a subnet or an interface instead of an address, and `port` may name subnets
//! instead of interfaces. The host's addresses decide what they stand for.

use crate::config::node::{NodeConfig, NodeConfigError, PortConfig};
use crate::packet::prefix::Prefix;
use crate::port::interface::{self, InterfaceAddress};
use core::fmt;
use std::net::{IpAddr, SocketAddr};
use toml::de::{DeTable, DeValue};

/// A network to which this host is attached.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LocalNetwork {
    /// The network with these addresses, written as `10.0.0.0/24`.
    Subnet(Prefix),
    /// The network behind this interface, written as `%eth0`.
    Interface(String),
}

impl LocalNetwork {
    /// Removes the network from `listen` in a document, so that an address remains.
    pub(super) fn take_out(document: &mut DeTable<'_>) -> Option<Self> {
        let DeValue::String(listen) = document.get_mut("listen")?.get_mut() else { return None };
        let (network, port) = Self::with_port(listen)?;
        *listen = SocketAddr::from(([0; 4], port)).to_string().into();
        Some(network)
    }

    /// Reads a value of `listen`, as `10.0.0.0/24:7001`, `[fd00::/64]:7001` or `%eth0:7001`.
    pub(super) fn with_port(text: &str) -> Option<(Self, u16)> {
        let (network, port) = text.rsplit_once(':')?;
        let network = match network.strip_prefix('%') {
            Some(name) => Self::Interface(name.to_owned()),
            None => {
                let in_brackets = network.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
                Self::subnet(in_brackets.unwrap_or(network))?
            }
        };
        Some((network, port.parse().ok()?))
    }

    /// Reads a subnet. No name of an interface has a slash.
    fn subnet(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        Prefix::around(address.parse().ok()?, length.parse().ok()?).ok().map(Self::Subnet)
    }

    fn contains(&self, own: &InterfaceAddress) -> bool {
        match self {
            Self::Subnet(subnet) => subnet.holds(&own.address.into()),
            Self::Interface(name) => own.interface == *name,
        }
    }
}

impl fmt::Display for LocalNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subnet(subnet) if subnet.is_ipv4() => write!(f, "{subnet}"),
            Self::Subnet(subnet) => write!(f, "[{subnet}]"),
            Self::Interface(name) => write!(f, "%{name}"),
        }
    }
}

impl NodeConfig {
    /// Whether `listen` is an address, and no name or network.
    #[doc(hidden)]
    pub const fn has_listen_address(&self) -> bool {
        self.names.listen.is_none() && self.listen_network.is_none()
    }

    /// Returns this configuration with the address and the interfaces that it means on this host.
    ///
    /// # Errors
    /// If the host is not attached to a network that the configuration names.
    pub fn on_this_host(&self) -> Result<Self, NodeConfigError> {
        if self.listen_network.is_none() && !self.port.names_subnet() {
            return Ok(self.clone());
        }
        // Without any addresses, the error of a configuration that needs them says so.
        self.on_host(&interface::addresses().unwrap_or_default())
    }

    fn on_host(&self, host: &[InterfaceAddress]) -> Result<Self, NodeConfigError> {
        let mut config = self.clone();
        if let Some(network) = config.listen_network.take() {
            // Other hosts cannot use a link-local address without its interface.
            let is_of_link =
                |at: &IpAddr| matches!(at, IpAddr::V6(at) if at.is_unicast_link_local());
            let own = host.iter().filter(|own| network.contains(own)).map(|own| own.address);
            let address = own.filter(|at| !is_of_link(at)).min_by_key(IpAddr::is_ipv6);
            let found = format!("{network}:{}", self.listen.port());
            let address = address.ok_or_else(|| not_attached("listen", found, host))?;
            config = config.listening_at(address)?;
        }
        if let PortConfig::Auto { inside, outside }
        | PortConfig::AfXdp { inside, outside }
        | PortConfig::AfPacket { inside, outside } = &mut config.port
        {
            *inside = interface_for("port.inside", inside, host)?;
            *outside = interface_for("port.outside", outside, host)?;
        }
        config.check_interfaces()?;
        Ok(config)
    }
}

impl PortConfig {
    fn names_subnet(&self) -> bool {
        let (Self::Auto { inside, outside }
        | Self::AfXdp { inside, outside }
        | Self::AfPacket { inside, outside }) = self
        else {
            return false;
        };
        [inside, outside].into_iter().any(|value| LocalNetwork::subnet(value).is_some())
    }
}

/// Returns the name of the interface that a value of `port` means.
fn interface_for(
    key: &'static str,
    value: &str,
    host: &[InterfaceAddress],
) -> Result<String, NodeConfigError> {
    let Some(subnet) = LocalNetwork::subnet(value) else { return Ok(value.to_owned()) };
    let mut names = host.iter().filter(|own| subnet.contains(own)).map(|own| &own.interface);
    let first = names.next().ok_or_else(|| not_attached(key, value.to_owned(), host))?;
    match names.find(|name| *name != first) {
        None => Ok(first.clone()),
        Some(second) => Err(NodeConfigError::Range {
            key,
            found: value.to_owned(),
            expected: format!("the subnet of one interface, but {first} and {second} are in it"),
        }),
    }
}

fn not_attached(key: &'static str, found: String, host: &[InterfaceAddress]) -> NodeConfigError {
    let own = host.iter().map(|own| format!("{} on {}", own.address, own.interface));
    let own = own.reduce(|all, one| format!("{all}, {one}"));
    let own = own.as_deref().unwrap_or("none that can be found");
    let expected = format!("a network in which this host has an address; it has {own}");
    NodeConfigError::Range { key, found, expected }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    fn config(listen: &str, [inside, outside]: [&str; 2]) -> NodeConfig {
        test_node::config(&format!(
            "listen = \"{listen}\"\nkey-file = \"/proc/none\"\n\
             port = {{ kind = \"auto\", inside = \"{inside}\", outside = \"{outside}\" }}\n\
             {FIREWALL}"
        ))
    }

    fn on_host(config: &NodeConfig) -> Result<NodeConfig, String> {
        let own = |(interface, address): (&str, &str)| InterfaceAddress {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
        };
        let host = [
            ("eth0", "fd00::5"),
            ("eth0", "172.16.0.5"),
            ("eth1", "10.0.0.5"),
            ("eth1", "10.0.0.6"),
            ("eth2", "fe80::5"),
            ("eth2", "2001:db8::5"),
        ];
        config.on_host(&host.map(own)).map_err(|error| error.to_string())
    }

    #[test]
    fn networks_stand_for_addresses_and_interfaces_and_are_written_back() {
        for (listen, address) in [
            ("172.16.0.0/12:7", "172.16.0.5:7"),
            ("[fd00::/64]:7", "[fd00::5]:7"),
            ("%eth0:7", "172.16.0.5:7"),
            ("%eth2:7", "[2001:db8::5]:7"),
        ] {
            let shared = config(listen, ["10.0.0.1/24", "2001:db8::/32"]);
            assert_eq!(on_host(&shared), Ok(config(address, ["eth1", "eth2"])));
            assert_eq!(NodeConfig::parse(&shared.to_text()).unwrap(), shared);
        }
    }

    #[test]
    fn missing_and_ambiguous_networks_are_refused() {
        for (listen, port, expected) in [
            ("%eth9:7", ["a", "b"], "`listen` is %eth9:7; it must be a network in which"),
            ("%eth0:7", ["10.9.0.0/16", "b"], "it has fd00::5 on eth0, 172.16.0.5 on eth0"),
            ("%eth0:7", ["a", "0.0.0.0/0"], "but eth0 and eth1 are in it"),
            ("%eth0:7", ["eth1", "10.0.0.0/8"], "another interface than `port.inside`"),
        ] {
            let refusal = on_host(&config(listen, port)).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
        let without_key = NodeConfig { key_file: None, ..config("%eth0:7", ["a", "b"]) };
        assert!(on_host(&without_key).unwrap_err().contains("`key-file`"));
    }

    #[test]
    fn the_kernel_reports_the_address_of_loopback() {
        let found = config("%lo:7", ["127.0.0.0/8", "b"]).on_this_host().unwrap();
        assert_eq!(found, config("127.0.0.1:7", ["lo", "b"]));
    }
}

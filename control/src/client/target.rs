//! The cluster that a client talks to: its name, its key, and the addresses of some nodes.

use core::fmt;
use core::str::FromStr;
use nearstate_nf_node::config::host_names::HostName;
use nearstate_nf_node::config::node::NodeConfig;
use std::net::SocketAddr;
use std::path::PathBuf;
use thiserror::Error;

/// The name of a cluster, unless the operator gives another one.
pub const DEFAULT_CLUSTER: &str = "nearstate";

/// A cluster, and the nodes through which a client reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Target {
    /// Name of the cluster: the key `cluster` of its nodes' configurations.
    pub cluster: String,
    /// File with the cluster key. The client reads it for each connection, so a client that runs
    /// for long follows a change of the key.
    pub key_file: Option<PathBuf>,
    /// Nodes in the order in which the client tries them. One of them has to answer.
    pub nodes: Vec<NodeAddress>,
}

impl Target {
    /// A cluster without a key.
    #[must_use]
    pub fn new(cluster: &str, nodes: Vec<NodeAddress>) -> Self {
        Self { cluster: cluster.to_owned(), key_file: None, nodes }
    }

    /// The cluster of the node with this configuration, through that node alone.
    #[must_use]
    pub fn of_node(config: &NodeConfig) -> Self {
        let address = match &config.names.listen {
            Some(name) => NodeAddress::from(name),
            // A network in `listen` has an address only on the node's own host.
            None => NodeAddress::from(config.on_this_host().map_or(config.listen, |it| it.listen)),
        };
        let node = NodeAddress { name: Some(config.name.clone()), ..address };
        Self::new(&config.cluster, vec![node]).with_key_file(config.key_file.clone())
    }

    /// Sets the file with the cluster key.
    #[must_use]
    pub fn with_key_file(self, key_file: Option<PathBuf>) -> Self {
        Self { key_file, ..self }
    }
}

/// The address of a node as an operator gives it: `IP:PORT` or `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    text: String,
    /// The node's name, if the address is from its configuration.
    pub(super) name: Option<String>,
}

impl NodeAddress {
    /// The address as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Why a text is not the address of a node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NodeAddressError {
    /// The text is not a host and a port.
    #[error("give IP:PORT or HOST:PORT, such as 127.0.0.1:7001 or localhost:7001")]
    Form,
    /// The text is an IPv6 address and a port, without brackets.
    #[error("an IPv6 address needs brackets: give {0}")]
    Brackets(SocketAddr),
    /// The text after the last colon is not a port.
    #[error("\"{0}\" is not a port: give a number from 1 to 65535")]
    Port(String),
}

impl FromStr for NodeAddress {
    type Err = NodeAddressError;

    fn from_str(text: &str) -> Result<Self, NodeAddressError> {
        let text = text.trim();
        let (host, port) = text.rsplit_once(':').ok_or(NodeAddressError::Form)?;
        if let Ok(address) = format!("[{host}]:{port}").parse() {
            return Err(NodeAddressError::Brackets(address));
        }
        let is_v6 = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() || host.contains(':') && !is_v6 || host.contains(char::is_whitespace) {
            return Err(NodeAddressError::Form);
        }
        match port.parse::<u16>() {
            Ok(1..) => Ok(Self { text: text.to_owned(), name: None }),
            _ => Err(NodeAddressError::Port(port.to_owned())),
        }
    }
}

impl From<SocketAddr> for NodeAddress {
    fn from(address: SocketAddr) -> Self {
        Self { text: address.to_string(), name: None }
    }
}

impl From<&HostName> for NodeAddress {
    fn from(name: &HostName) -> Self {
        Self { text: name.to_string(), name: None }
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The node at the other end of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// The node's name, if the client knows it from a map or a configuration.
    pub name: Option<String>,
    /// The node's address.
    pub address: SocketAddr,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name.as_deref().unwrap_or("the node"), self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_addresses_and_host_names_need_a_port() {
        for good in ["127.0.0.1:7001", "localhost:7001", "[::1]:7001", " n1.example:65535 "] {
            assert!(good.parse::<NodeAddress>().is_ok(), "{good}");
        }
        for wrong in ["", "localhost", "7001", ":7001", "a:b:1", "::1:7001", "h:0", "h:65536"] {
            assert!(wrong.parse::<NodeAddress>().is_err(), "{wrong}");
        }
        let bare = "::1:7001".parse::<NodeAddress>().unwrap_err();
        assert!(bare.to_string().ends_with("give [::1]:7001"), "{bare}");
    }
}

//! The addresses of all hosts in a lab. All labs use the same ones, because their namespaces are
//! separate.
//!
//! All hosts in the middle have the same two addresses, one on each side, because together they are
//! one gateway. The prefixes are reserved for documentation and benchmarks, or private.

use core::fmt;

/// Largest number of hosts in the middle.
pub(crate) const NODES_MAX: u16 = 8;
/// Largest number of client addresses.
pub(crate) const CLIENTS_MAX: u16 = 64;

/// Networks of the clients.
pub(crate) const INSIDE: &str = "10.1.0.0/24";
pub(crate) const INSIDE_V6: &str = "2001:db8:1::/64";
/// External addresses of the NAT.
pub(crate) const POOL: &str = "203.0.113.0/28";
/// Addresses that a running cluster gets in addition.
pub(crate) const POOL_ADDITION: &str = "203.0.113.16/29";
/// Network that contains both.
pub(crate) const POOL_NETWORK: &str = "203.0.113.0/27";
/// The pool as a range, without its first and last address, because some systems skip these.
pub(crate) const POOL_RANGE: &str = "203.0.113.1-203.0.113.14";

/// The server's addresses. STUN servers need two.
pub(crate) const SERVER: &str = "192.0.2.10";
pub(crate) const SERVER_SECOND: &str = "192.0.2.11";
/// An address of the servers that gets no ICMP errors.
pub(crate) const SERVER_DEAF: &str = "192.0.2.12";
pub(crate) const SERVER_V6: &str = "2001:db8:2::10";

/// Addresses of the gateway for the routers `inner` and `outer`.
pub(crate) const GATEWAY_INSIDE: &str = "10.2.0.1";
pub(crate) const GATEWAY_INSIDE_V6: &str = "2001:db8:a::1";
pub(crate) const GATEWAY_OUTSIDE: &str = "10.3.0.1";
pub(crate) const GATEWAY_OUTSIDE_V6: &str = "2001:db8:b::1";
/// Addresses of the routers `inner` and `outer` for the hosts in the middle.
pub(crate) const INNER: &str = "10.2.0.254";
pub(crate) const INNER_V6: &str = "2001:db8:a::fe";
pub(crate) const OUTER: &str = "10.3.0.254";
pub(crate) const OUTER_V6: &str = "2001:db8:b::fe";
/// Addresses of the router `inner` for the clients, and of `outer` for the servers.
pub(crate) const CLIENTS_ROUTER: &str = "10.1.0.1";
pub(crate) const SERVERS_ROUTER: &str = "192.0.2.1";
/// The control network, and the address of the router `inner` in it.
pub(crate) const CONTROL: &str = "172.31.0.0/24";
pub(crate) const INNER_CONTROL: &str = "172.31.0.253";

/// One namespace of a lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    /// All clients.
    Clients,
    /// The router between clients and middle.
    Inner,
    /// A host in the middle, from 1.
    Node(u16),
    /// The router between the middle and the servers.
    Outer,
    /// All servers.
    Servers,
    /// Connects the lab's own programs with the nodes.
    Control,
    /// A host that one experiment adds.
    Added(&'static str),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clients => f.write_str("clients"),
            Self::Inner => f.write_str("inner"),
            Self::Node(number) => write!(f, "n{number}"),
            Self::Outer => f.write_str("outer"),
            Self::Servers => f.write_str("servers"),
            Self::Control => f.write_str("control"),
            Self::Added(name) => f.write_str(name),
        }
    }
}

impl Host {
    /// All hosts of a lab with this many hosts in the middle.
    pub(crate) fn all(nodes: u16) -> Vec<Self> {
        let ends = [Self::Clients, Self::Inner, Self::Outer, Self::Servers, Self::Control];
        ends.into_iter().chain((1..=nodes).map(Self::Node)).collect()
    }
}

/// IPv4 address of a client, numbered from 0.
pub(crate) fn client(number: u16) -> String {
    format!("10.1.0.{}", number + 2)
}

/// IPv6 address of a client, numbered from 0.
pub(crate) fn client_v6(number: u16) -> String {
    format!("2001:db8:1::{:x}", number + 2)
}

/// Address of a node for other nodes.
pub(crate) fn control(node: u16) -> String {
    format!("172.31.0.{node}")
}

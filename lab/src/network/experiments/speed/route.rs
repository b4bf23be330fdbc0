//! The two routes between the generators, and the hosts and addresses at their ends.
//!
//! Each router of the lab has a link to each host in the middle. So generators that run in the
//! routers' own namespaces are joined directly to the system under test.

use crate::network::address_plan::{CLIENTS_ROUTER, Host, SERVER, SERVERS_ROUTER, client};
use crate::network::error::LabError;
use crate::network::link_counter::LinkCounter;
use crate::network::namespaces::Lab;

/// What is on the path beside the system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Nothing: client, gateway and server are joined by two veth pairs.
    Direct,
    /// A router on each side, which a cluster needs to spread the packets over its nodes.
    Routed,
}

impl Route {
    pub(super) const ALL: [Self; 2] = [Self::Direct, Self::Routed];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Routed => "routed",
        }
    }

    pub(super) const fn client_host(self) -> Host {
        match self {
            Self::Direct => Host::Inner,
            Self::Routed => Host::Clients,
        }
    }

    /// The address for a client's socket with this number. Different addresses have different
    /// owners in a cluster.
    pub(super) fn client_address(self, lab: &Lab, number: u16) -> String {
        match self {
            Self::Direct => CLIENTS_ROUTER.to_owned(),
            Self::Routed => client(number % lab.config.clients),
        }
    }

    pub(super) const fn server_host(self) -> Host {
        match self {
            Self::Direct => Host::Outer,
            Self::Routed => Host::Servers,
        }
    }

    pub(super) const fn server_address(self) -> &'static str {
        match self {
            Self::Direct => SERVERS_ROUTER,
            Self::Routed => SERVER,
        }
    }

    /// Opens the counter of the packets that reach the server.
    pub(super) fn server_counter(self, lab: &Lab) -> Result<LinkCounter, LabError> {
        let interface = match self {
            Self::Direct => "n1",
            Self::Routed => "eth0",
        };
        LinkCounter::open(lab, self.server_host(), interface)
    }
}

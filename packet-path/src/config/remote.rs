//! How a node reads the tables of other owners.

use serde::{Deserialize, Serialize};

/// The way to the tables of other owners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RemoteTransport {
    /// The fastest way that works: shared memory, an RDMA card, or TCP.
    #[default]
    Auto,
    /// An RDMA card. Owners that cannot be read with it are asked over TCP.
    Rdma,
    /// Shared memory. Owners on other hosts are asked over TCP.
    Shm,
    /// TCP only.
    Tcp,
}

/// The table `remote` of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct RemoteConfig {
    /// The way to the tables of other owners.
    pub transport: RemoteTransport,
    /// The name of the RDMA card, for example `mlx5_0`. Without it, the node uses the first card
    /// that has a network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rdma_card: Option<String>,
    /// Whether RDMA may be used in a cluster with a key. Its reads are neither encrypted nor
    /// authenticated.
    pub rdma_despite_key: bool,
    /// Whether packets of a shared-memory port may leave at other nodes. The program behind the
    /// ports must then read those of all nodes.
    pub forward_despite_shm: bool,
    /// Whether the node reads its own replicas of shards that other nodes own.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub replica_reads: bool,
}

impl Default for RemoteConfig {
    fn default() -> Self {
        Self {
            transport: RemoteTransport::default(),
            rdma_card: None,
            rdma_despite_key: false,
            forward_despite_shm: false,
            replica_reads: true,
        }
    }
}

impl RemoteConfig {
    /// Whether this is the default, which files leave out.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the node maps the tables of other nodes on its host.
    #[must_use]
    pub const fn maps_tables(&self) -> bool {
        matches!(self.transport, RemoteTransport::Auto | RemoteTransport::Shm)
    }

    /// Whether the node may use an RDMA card.
    #[must_use]
    pub const fn uses_cards(&self) -> bool {
        matches!(self.transport, RemoteTransport::Auto | RemoteTransport::Rdma)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transport_allows_its_ways() {
        let ways = |text: &str| {
            let config: RemoteConfig = toml::from_str(text).unwrap();
            (config.maps_tables(), config.uses_cards(), config.rdma_despite_key)
        };
        assert_eq!(ways(""), (true, true, false));
        assert_eq!(ways("transport = \"rdma\"\nrdma-despite-key = true"), (false, true, true));
        assert_eq!(ways("transport = \"shm\""), (true, false, false));
        assert_eq!(ways("transport = \"tcp\""), (false, false, false));
        assert!(toml::from_str::<RemoteConfig>("transport = \"udp\"").is_err());
        assert!(toml::from_str::<RemoteConfig>("transports = \"tcp\"").is_err());
    }
}

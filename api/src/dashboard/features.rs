//! Finds out which pages a cluster or a tenant has a use for.

use crate::problem::Problem;
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::tenant::Tenant;

/// By default, all pages count as used.
#[derive(Clone, Debug, Default)]
pub(super) struct Features {
    version: u64,
    /// The paths of the unused pages.
    unused: Vec<&'static str>,
    pub(super) uplinks: Vec<String>,
    pub(super) has_seen_tenant: bool,
}

impl Features {
    fn of(chain: &ChainConfig) -> Self {
        let functions = chain.function_names();
        let needs: [(_, &[_]); 6] = [
            ("/rules", &["firewall"]),
            ("/items/forwards", &["nat", "nat64"]),
            ("/ports", &["nat", "nat64"]),
            ("/backends", &["load-balancer"]),
            ("/alerts", &["ips"]),
            ("/decisions", &["feedback"]),
        ];
        let unused =
            needs.into_iter().filter(|(_, any)| !any.iter().any(|it| functions.contains(it)));
        let uplinks = chain.uplinks.iter().map(|it| it.attachment.clone()).collect();
        Self { unused: unused.map(|(path, _)| path).collect(), uplinks, ..Self::default() }
    }

    pub(super) fn of_tenant(Tenant { file, .. }: &Tenant) -> Self {
        Self::of(&file.chain).with("/edge", file.vpn.is_some() || !file.peers.is_empty())
    }

    /// Returns the features of the cluster's own chain. Parses only new settings.
    pub(super) async fn renewed(&self, client: &ClusterClient) -> Result<Self, Problem> {
        let settings = client.settings(None).await?;
        if settings.version == self.version {
            return Ok(self.clone());
        }
        Ok(Self {
            version: settings.version,
            has_seen_tenant: self.has_seen_tenant,
            ..Self::of(&ClusterDocument::parse(&settings.document)?.chain)
        })
    }

    pub(super) fn with(mut self, path: &'static str, is_used: bool) -> Self {
        self.unused.retain(|it| *it != path);
        self.unused.extend((!is_used).then_some(path));
        self
    }

    pub(super) fn uses(&self, path: &str) -> bool {
        !self.unused.contains(&path)
    }
}

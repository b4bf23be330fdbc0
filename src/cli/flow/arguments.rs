//! A flow on the command line: its protocol and its endpoints.

use clap::{Args, ValueEnum};
use nearstate_control::{ClusterClient, NamedFlow, TenantLookupError};
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Tenant, addresses_in, covers};
use nearstate_nf_node::packet::prefix::Prefix;
use nearstate_placement::Side;
use nearstate_store::TenantId;
use std::net::SocketAddr;
use std::sync::Arc;

/// A flow, or one of its endpoints.
#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct FlowArgs {
    /// Protocol: tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a protocol number
    #[arg(value_name = "PROTOCOL", value_parser = NamedFlow::parse_protocol)]
    protocol: u8,
    /// One endpoint of the flow; for ICMP the port is the identifier; protocols without ports have
    /// none
    #[arg(value_name = "IP:PORT", value_parser = NamedFlow::parse_endpoint)]
    one: SocketAddr,
    /// The other endpoint
    #[arg(value_name = "IP:PORT", value_parser = NamedFlow::parse_endpoint)]
    other: Option<SocketAddr>,
    /// Tenant that the flow belongs to: its name, or else its id
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
}

impl FlowArgs {
    /// Returns the flow in a running cluster.
    pub(in crate::cli) async fn in_cluster(
        &self,
        client: &ClusterClient,
    ) -> Result<NamedFlow, TenantLookupError> {
        Ok(self.of(client.within_name_or_id(self.tenant.as_deref()).await?.1))
    }

    /// Returns the further tenant that was given by its name. Entries have only its id.
    pub(super) fn tenant_name(&self) -> Option<&str> {
        self.tenant.as_deref().filter(|it| *it != DEFAULT_TENANT && it.parse::<u16>().is_err())
    }

    /// Returns the tenant that has an endpoint's address for a NAT or a service, if none was named.
    pub(super) async fn omitted_tenant(&self, client: &ClusterClient) -> Option<Arc<str>> {
        if self.tenant.is_some() {
            return None;
        }
        let ends = [Some(self.one), self.other].map(|end| Some(Prefix::alone(end?.ip())));
        let has_end = |tenant: &Tenant| {
            let own = addresses_in(&tenant.file.chain);
            ends.iter().flatten().any(|end| covers(&own, end))
        };
        let mut tenants = client.roster().await.ok()?.tenants.into_iter();
        let found = tenants.find(|(name, it)| &**name != DEFAULT_TENANT && has_end(it));
        found.map(|(name, _)| name)
    }

    /// Returns the flow in the files of a stopped node, which are read without the tenants' names.
    pub(in crate::cli) fn in_files(&self) -> Result<NamedFlow, &'static str> {
        let id = self.tenant.as_deref().map_or(Ok(0), str::parse);
        Ok(self.of(TenantId(id.map_err(|_| "for a stopped node, give --tenant a number")?)))
    }

    const fn of(&self, tenant: TenantId) -> NamedFlow {
        NamedFlow::new(self.protocol, self.one, self.other).with_tenant(tenant)
    }
}

/// A side on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum SideName {
    /// The protected network
    Inside,
    /// All other networks
    Outside,
}

impl From<SideName> for Side {
    fn from(name: SideName) -> Self {
        match name {
            SideName::Inside => Self::Inside,
            SideName::Outside => Self::Outside,
        }
    }
}

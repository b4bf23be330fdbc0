//! A flow on the command line: its protocol and its endpoints.

use clap::{Args, ValueEnum};
use nearstate_control::NamedFlow;
use nearstate_placement::Side;
use nearstate_store::TenantId;
use std::net::SocketAddr;

/// A flow, or one of its endpoints.
#[derive(Clone, Copy, Debug, Args)]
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
    /// Tenant that the flow belongs to
    #[arg(long, value_name = "N", default_value_t = 0)]
    tenant: u16,
}

impl FlowArgs {
    pub(in crate::cli) const fn named(self) -> NamedFlow {
        NamedFlow::new(self.protocol, self.one, self.other).with_tenant(TenantId(self.tenant))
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

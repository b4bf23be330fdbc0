//! A flow on the command line: its protocol and its endpoints.

use clap::{Args, ValueEnum};
use nearstate_control::NamedFlow;
use nearstate_nf_node::packet::headers::ipv6::PROTOCOL_ICMPV6;
use nearstate_placement::Side;
use nearstate_placement::steering::ip_protocol;
use nearstate_store::TenantId;
use std::net::{IpAddr, SocketAddr};

/// A flow, or one of its endpoints.
#[derive(Clone, Copy, Debug, Args)]
pub(in crate::cli) struct FlowArgs {
    /// Protocol: tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a protocol number
    #[arg(value_name = "PROTOCOL", value_parser = protocol)]
    protocol: u8,
    /// One endpoint of the flow; for ICMP the port is the identifier; protocols without ports have
    /// none
    #[arg(value_name = "IP:PORT", value_parser = end)]
    one: SocketAddr,
    /// The other endpoint
    #[arg(value_name = "IP:PORT", value_parser = end)]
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

pub(super) fn protocol(text: &str) -> Result<u8, String> {
    match text {
        "icmpv6" => Ok(PROTOCOL_ICMPV6),
        text => ip_protocol::number(text).or_else(|| text.parse().ok()).ok_or_else(|| {
            "give tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a number".to_owned()
        }),
    }
}

pub(super) fn end(text: &str) -> Result<SocketAddr, String> {
    let without_port = || text.parse().map(|address: IpAddr| SocketAddr::new(address, 0));
    text.parse().or_else(|_| without_port()).map_err(|_| {
        "give IP:PORT, such as 10.0.0.1:5000 or [2001:db8::1]:5000; IP for protocols without ports"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_have_names_or_numbers_and_endpoints_may_lack_a_port() {
        assert_eq!(["tcp", "icmpv6", "esp", "89"].map(protocol), [6, 58, 50, 89].map(Ok));
        assert!(protocol("256").is_err() && protocol("web").is_err());
        assert_eq!(end("2001:db8::1"), end("[2001:db8::1]:0"));
        assert_eq!(end("10.0.0.1:80"), Ok(([10, 0, 0, 1], 80).into()));
        assert!(end("host:80").is_err());
    }
}

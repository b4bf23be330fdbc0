//! Lists the endpoints by which programs and switches recognize the packets of a load balancer.

use nearstate_nf_node::service::ChainSteering;
use nearstate_placement::Side;
use nearstate_store::Endpoint;

/// What an endpoint is to the balancer. The program has the same numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Service = 0,
    Backend = 1,
    /// An address of source NAT, with protocol 0 and port 0.
    Source = 2,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RoleEnd {
    pub(super) role: Role,
    pub(super) protocol: u8,
    pub(super) end: Endpoint,
}

/// Returns the endpoints for packets from a side. Backends come last, because they may be many.
pub(super) fn of(chain: &ChainSteering, side: Side) -> Vec<RoleEnd> {
    let Some(map) = chain.steering.service_map() else { return Vec::new() };
    let with = |role| move |(protocol, end)| RoleEnd { role, protocol, end };
    let mut ends: Vec<_> = map.services().iter().copied().map(with(Role::Service)).collect();
    if side == Side::Inside {
        let sources = map.sources().iter().map(|&address| (0, Endpoint { address, port: 0 }));
        ends.extend(sources.map(with(Role::Source)));
        ends.extend(map.backends().iter().copied().map(with(Role::Backend)));
    }
    ends
}

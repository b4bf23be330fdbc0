//! Gives a flow's entries the names that the flow has outside a NAT, and the reverse. Pure.
//!
//! Operators name a connection as its remote host sees it. Static mappings have no entries that
//! would lead from there to those of the firewall.

use super::named_flow::{NamedFlow, endpoint};
use crate::store::entry::socket_address;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_placement::{FlowTuple, StaticMap};
use nearstate_store::Key;

/// The static mappings of a chain.
#[derive(Debug, Default)]
pub(super) struct ExternalNames(StaticMap);

impl ExternalNames {
    pub(super) fn of(chain: &ChainConfig) -> Self {
        let of_nat = chain.nat.iter().flat_map(|nat| &nat.static_mappings);
        let all = of_nat.chain(chain.nat64.iter().flat_map(|nat| &nat.static_mappings));
        let ranges = Vec::from_iter(all.filter_map(|mapping| mapping.range()));
        Self(StaticMap::of_forwards(&ranges).unwrap_or_default())
    }

    /// Returns the keys that a firewall's flow would have outside. A flow of one of several
    /// forwards to an endpoint has none, because it has entries with its external endpoint.
    pub(super) fn outside(&self, key: &Key) -> impl Iterator<Item = Key> {
        let protocol = key.protocol();
        let (first, second) = key.ends();
        let is_flow = KeyKind::of(key) == Some(KeyKind::Firewall);
        let ends = [(first, second), (second, first)].into_iter();
        let single = ends.filter(move |(end, _)| is_flow && !self.0.is_shared(protocol, end));
        single.filter_map(move |(inside, destination)| {
            let source = self.0.external_of(protocol, &inside)?;
            Some(state_key::firewall(key.tenant(), &FlowTuple { protocol, source, destination }))
        })
    }

    /// Returns the forms that a flow has inside.
    pub(super) fn inside(&self, flow: &NamedFlow) -> impl Iterator<Item = NamedFlow> {
        let behind = |end| self.0.inside_of(flow.protocol, &endpoint(end)).map(socket_address);
        let first = behind(flow.one).map(|one| NamedFlow { one, ..*flow });
        let second = flow.other.and_then(behind).map(|it| NamedFlow { other: Some(it), ..*flow });
        first.into_iter().chain(second)
    }
}

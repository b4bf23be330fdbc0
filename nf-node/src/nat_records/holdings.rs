//! Turns what shards and chains know about holders into the terms of the records.

use super::book::{Change, Place, Placed, Update};
use super::line::{Holding, HoldingKind, Utc};
use crate::chain::{Chain, Function};
use crate::functions::balancer::load_balancer::Choice;
use crate::nf::state_key::KeyKind;
use core::net::{Ipv4Addr, SocketAddrV4};
use nearstate_placement::EndRange;
use nearstate_placement::steering::static_map::{StaticMapping, StaticRange};
use nearstate_store::flow::holdings::{Held, HeldBlock, HoldingChange, HoldingEvent};
use nearstate_store::fnv::fnv;
use nearstate_store::{Address, Key, TenantId, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The tenants that a node serves, and their static mappings.
#[derive(Debug, Default)]
pub(crate) struct Tenants {
    pub(super) names: BTreeMap<TenantId, Arc<str>>,
    statics: Vec<Placed>,
    /// Rises with each change of the cluster's settings, and of a tenant.
    version: u64,
    /// Equal on nodes with the same static mappings.
    pub(crate) digest: u64,
}

impl Tenants {
    pub(crate) fn new<'a>(
        chains: impl Iterator<Item = (Arc<str>, &'a Chain)>,
        version: u64,
    ) -> Self {
        let mut tenants = Self { version, ..Self::default() };
        for (name, chain) in chains {
            for function in chain.built_in() {
                let statics = match function {
                    Function::Nat44(nat) => nat.static_map(),
                    Function::Nat64(nat) => nat.static_map(),
                    _ => continue,
                };
                let placed = |range| of_static(&range, &name, chain.tenant());
                tenants.statics.extend(statics.ranges().map(placed));
            }
            let services = chain.built_in().iter().flat_map(services_of);
            tenants.statics.extend(services.map(|it| of_static(&it, &name, chain.tenant())));
            tenants.names.insert(chain.tenant(), name);
        }
        tenants.statics.sort_unstable();
        let holdings: Vec<_> = tenants.statics.iter().map(|it| &it.holdings).collect();
        tenants.digest = fnv(serde_json::to_string(&holdings).unwrap_or_default());
        tenants
    }

    /// Returns the static mappings as the first list of a stream, or as a later one.
    pub(super) fn update(&self, at: Utc, is_first: bool) -> Update {
        let change = if is_first { Change::All } else { Change::Statics };
        Update { at, index: self.version, change: change(self.statics.clone()) }
    }
}

/// Returns each service of IPv4 as a mapping to itself, because its backends come and go.
fn services_of(function: &Function) -> Vec<StaticRange> {
    let Function::LoadBalancer(balancer) = function else { return Vec::new() };
    let range = |EndRange { protocol, first, last_port }| {
        let port = Some((protocol, first.port, first.port));
        let mapping = StaticMapping { external: first.ipv4()?, inside: first.ip(), port };
        Some(StaticRange::new(mapping, last_port - first.port))
    };
    balancer.all_ends().filter_map(range).collect()
}

fn of_static(range: &StaticRange, tenant: &str, id: TenantId) -> Placed {
    let address = range.first.external;
    let protocol = range.first.port.map(|port| port.0);
    let (first, last) = range.external_ports().into_inner();
    let holding = Holding {
        ports: protocol.map(|_| [first, last]),
        protocol,
        ..plain(HoldingKind::Static, address, range.first.inside, tenant, id)
    };
    let place = Place { slot: 0, address, port: first, protocol, remote: None };
    Placed { place, holdings: vec![holding] }
}

pub(super) fn plain(
    kind: HoldingKind,
    address: Ipv4Addr,
    host: core::net::IpAddr,
    tenant: &str,
    id: TenantId,
) -> Holding {
    let (ports, protocol, remote, remote_port, host_port, prefix, is_moving) = Default::default();
    let tenant = tenant.to_owned();
    let tenant_id = id.0;
    Holding {
        address,
        ports,
        protocol,
        remote,
        remote_port,
        host_port,
        kind,
        host,
        prefix,
        tenant,
        tenant_id,
        is_moving,
    }
}

/// The names of all tenants that this process has served. Blocks may outlast their tenant.
#[derive(Debug, Default)]
pub(super) struct Names(pub(super) BTreeMap<TenantId, Arc<str>>);

impl Names {
    /// Whether all tenants that get something in an event have a name.
    pub(super) fn cover(&self, event: &HoldingEvent) -> bool {
        let all = match &event.change {
            HoldingChange::All(all) | HoldingChange::Blocks(all) | HoldingChange::Adopted(all) => {
                all
            }
            HoldingChange::Given(one) => core::slice::from_ref(one),
            _ => return true,
        };
        all.iter().all(|held| match held {
            Held::Block(block) => self.0.contains_key(&block.tenant),
            Held::Entry(_, key, _) => self.0.contains_key(&key.tenant()),
            _ => true,
        })
    }

    fn of(&self, id: TenantId) -> Arc<str> {
        // No tenant can have such a name.
        self.0.get(&id).cloned().unwrap_or_else(|| format!("#{}", id.0).into())
    }

    pub(super) fn update(&self, event: &HoldingEvent) -> Option<Update> {
        let each = |all: &[Held]| all.iter().filter_map(|held| self.placed(held)).collect();
        let change = match &event.change {
            HoldingChange::All(all) => Change::All(each(all)),
            HoldingChange::Blocks(all) => Change::Blocks(each(all)),
            HoldingChange::Adopted(all) => Change::Adopted(each(all)),
            HoldingChange::Given(held) => Change::Given(self.placed(held)?),
            HoldingChange::Freed(held) => Change::Freed(self.placed(held)?.place),
            HoldingChange::Sealed(slot) => Change::Sealed(slot.0),
            HoldingChange::Unsealed => Change::Unsealed,
            HoldingChange::Left => Change::Left,
            _ => return None,
        };
        Some(Update { at: Utc(event.wall_ms), index: event.index.0, change })
    }

    fn placed(&self, held: &Held) -> Option<Placed> {
        match held {
            Held::Block(block) => Some(self.of_block(block)),
            Held::Entry(slot, key, value) => self.of_entry(slot.0, key, value),
            _ => None,
        }
    }

    fn of_entry(&self, slot: u16, key: &Key, value: &Value) -> Option<Placed> {
        let is_connection = KeyKind::of(key) == Some(KeyKind::NatIn);
        let (kind, external, remote) = match key.ends() {
            (external, remote) if is_connection => (HoldingKind::Connection, external, remote),
            (remote, external) => (HoldingKind::Portless, external, remote),
        };
        let address = external.ipv4()?;
        // Both values begin with the inside endpoint.
        let host = Choice::decode(value).to;
        let protocol = Some(key.protocol());
        let holding = Holding {
            ports: is_connection.then_some([external.port; 2]),
            protocol,
            remote: remote.ipv4(),
            remote_port: Some(remote.port).filter(|port| *port != 0),
            host_port: is_connection.then_some(host.port),
            ..plain(kind, address, host.ip(), &self.of(key.tenant()), key.tenant())
        };
        let remote = remote.ipv4().map(|address| SocketAddrV4::new(address, remote.port));
        let place = Place { slot, address, port: external.port, protocol, remote };
        Some(Placed { place, holdings: vec![holding] })
    }

    fn of_block(&self, block: &HeldBlock) -> Placed {
        let HeldBlock { tenant, slot, start: (address, port), .. } = *block;
        let host = Address::from_octets(block.holder).ip();
        let prefix = Some(block.subscriber_bits).filter(|bits| host.is_ipv6() && *bits < 128);
        let holding = plain(HoldingKind::Block, address, host, &self.of(tenant), tenant);
        let with_ports = |ports| Holding { ports: Some(ports), prefix, ..holding.clone() };
        let place = Place { slot: slot.0, address, port, protocol: None, remote: None };
        Placed { place, holdings: ranges(port, block.ports).map(with_ports).collect() }
    }
}

/// Returns the first and the last port of each sequence of set bits.
fn ranges(first: u16, mut bits: u64) -> impl Iterator<Item = [u16; 2]> {
    core::iter::from_fn(move || {
        let from = bits.trailing_zeros();
        let end = from + bits.checked_shr(from)?.trailing_ones();
        bits &= u64::MAX.checked_shl(end).unwrap_or(0);
        Some([first + from as u16, first + (end - 1) as u16])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_block_has_a_range_for_each_part() {
        assert!(ranges(65_472, u64::MAX).eq([[65_472, 65_535]]));
        assert!(ranges(1024, 0b0110_0001 | 1 << 63).eq([[1024, 1024], [1029, 1030], [1087, 1087]]));
        assert_eq!(ranges(1024, 0).count(), 0);
    }
}

//! Creates the functions of a chain from their sections in the configuration, and checks that they
//! fit together.

use super::{Function, NAT_POOL, NAT64_POOL, named_pools};
use crate::config::address_plan::{Section, addresses_of, by_uplink, founding_rows, section};
use crate::config::chain::{
    BalancingMethod, ChainConfig, ChainConfigError, FirewallConfig, FunctionName, Nat64Config,
    NatConfig,
};
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::static_mapping::StaticConfig;
use crate::functions::balancer::hairpin::Hairpin;
use crate::functions::balancer::load_balancer::{Balancing, LoadBalancer, Service};
use crate::functions::balancer::maglev::Share;
use crate::functions::firewall::Firewall;
use crate::functions::nat::nat44::{Nat44, UNTRANSLATED_MAX};
use crate::functions::nat::nat64::{Ipv6Inside, Nat64};
use crate::nf::rules::RuleSet;
use crate::nf::timeouts::Timeouts;
use crate::packet::parsed::IpVersion;
use nearstate_placement::{Affinity, StaticMap, StaticMapping, StaticRange};
use nearstate_store::pools::pool_set::RESERVED_BLOCKS_MAX;
use nearstate_store::pools::spec::{BLOCK_PORTS, UNDIVIDED};
use nearstate_store::{Endpoint, PoolId, PoolSpec};
use std::collections::BTreeSet;

/// The functions that translate the addresses of inside hosts.
const NATS: [FunctionName; 2] = [FunctionName::Nat, FunctionName::Nat64];

/// Returns the affinity for these functions. A NAT stores its state in the slot of the inside host,
/// because its mappings contain no other endpoint of a flow. A balancer beside it is an exception
/// ([`super::services`]).
pub fn affinity(functions: &[FunctionName]) -> Affinity {
    let is_nat = |function: &FunctionName| NATS.contains(function);
    if functions.iter().any(is_nat) {
        Affinity::InsideHost
    } else if functions.contains(&FunctionName::LoadBalancer) {
        Affinity::OutsideEndpoint
    } else {
        Affinity::FiveTuple
    }
}

/// Checks the parts of a configuration that belong to no single function.
pub(super) fn check(config: &ChainConfig, slots: u32) -> Result<(), ChainConfigError> {
    if !slots.is_power_of_two() || slots > 65_536 {
        return Err(ChainConfigError::Slots(slots));
    }
    check_functions(config)?;
    config.timeouts.check()?;
    config.pcp.check()?;
    config.check_item_names()
}

/// Checks that a chain has a function. Only a customer may have none.
pub(super) fn check_not_empty(config: &ChainConfig) -> Result<(), ChainConfigError> {
    let is_empty = config.functions.is_empty() && config.extensions.is_empty();
    if is_empty { Err(ChainConfigError::Empty) } else { Ok(()) }
}

fn check_functions(config: &ChainConfig) -> Result<(), ChainConfigError> {
    let functions = &config.functions;
    let has = |function| functions.contains(&function);
    for function in FunctionName::ALL {
        if functions.iter().filter(|other| **other == function).count() > 1 {
            return Err(ChainConfigError::Twice(function));
        }
        let has_section = match function {
            FunctionName::Firewall => config.firewall.is_some(),
            FunctionName::Nat => config.nat.is_some(),
            FunctionName::Nat64 => config.nat64.is_some(),
            FunctionName::LoadBalancer => config.load_balancer.is_some(),
        };
        if has_section && !has(function) {
            return Err(ChainConfigError::UnusedSection(function));
        }
    }
    for nat in NATS {
        // A NAT that needs a port ends a packet's pass. Functions behind it would request their
        // changes in a second transaction, but all functions must share one.
        let position = |function| functions.iter().position(|other| *other == function);
        let places = position(nat).zip(position(FunctionName::Firewall));
        if places.is_some_and(|(nat, firewall)| nat < firewall) {
            return Err(ChainConfigError::NatBeforeFirewall(nat));
        }
    }
    Ok(())
}

pub(super) fn firewall(section: Option<&FirewallConfig>, rules: RuleSet) -> Firewall {
    let Some(section) = section else { return Firewall::new(rules, 0) };
    Firewall::new(rules, section.rule_epoch)
        .with_learning(section.learn_domains)
        .with_adoption(section.adopts_open_flows == Some(true))
        .with_window_checks(section.tcp_window.is_some())
}

/// Gives the firewall the forwards of the NAT behind it, if it needs them.
pub(super) fn let_rules_judge_hairpins(functions: &mut [Function], config: &ChainConfig) {
    if !config.judges_hairpins() {
        return;
    }
    let forwards = functions.iter().find_map(|function| match function {
        Function::Nat44(nat) if !nat.static_map().is_empty() => Some(nat.static_map().clone()),
        _ => None,
    });
    // A chain with zones begins with its firewall.
    if let (Some(forwards), [Function::Firewall(firewall), ..]) = (forwards, functions) {
        firewall.judge_hairpins(forwards);
    }
}

pub(super) fn nat_with_pools(
    section: &NatConfig,
    config: &ChainConfig,
    slots: u32,
    given: &[PoolSpec],
) -> Result<Nat44, ChainConfigError> {
    let nat = nat(section, config, slots, given)?;
    let pools = named_pools::build(section, config, &Vec::from_iter(nat.rows().cloned()))?;
    Ok(nat.with_pools(pools, config.maps_connections()))
}

/// Creates a NAT without its named pools, which need the files of the sets.
fn nat(
    section: &NatConfig,
    config: &ChainConfig,
    slots: u32,
    given: &[PoolSpec],
) -> Result<Nat44, ChainConfigError> {
    if section.untranslated.len() > UNTRANSLATED_MAX {
        return Err(ChainConfigError::Untranslated(section.untranslated.len()));
    }
    let rows = match rows_of(NAT_POOL, given) {
        rows if !rows.is_empty() => rows,
        _ => {
            let blocks = section.port_blocks_per_subscriber;
            let slots = if config.maps_connections() { UNDIVIDED } else { slots };
            let pool = pool(NAT_POOL, config, slots, blocks, section.port_hold_down_s)?
                .with_second_address(has_second_address(section.second_address));
            with_founding_rows(pool, config)?
        }
    };
    let static_map = static_map(&section.static_mappings, &rows, IpVersion::V4)?;
    let nat = Nat44::new(rows[0].clone()).with_rows(rows[1..].to_vec());
    let nat = nat.with_exceptions(static_map, section.untranslated.clone());
    if !section.refuses_direct_calls {
        return Ok(nat);
    }
    let all = section.static_mappings.iter().chain(&section.waiting);
    let all = Vec::from_iter(all.filter_map(StaticConfig::range));
    // The cluster refuses forwards that do not fit together.
    let guarded = StaticMap::of_forwards(&all).unwrap_or_else(|_| nat.static_map().clone());
    Ok(nat.refusing_direct_calls(guarded))
}

pub(super) fn nat64(
    section: &Nat64Config,
    config: &ChainConfig,
    slots: u32,
    given: &[PoolSpec],
) -> Result<Nat64, ChainConfigError> {
    let rows = match rows_of(NAT64_POOL, given) {
        rows if !rows.is_empty() => rows,
        _ => {
            let blocks = section.port_blocks_per_subscriber;
            let pool = pool(NAT64_POOL, config, slots, blocks, section.port_hold_down_s)?
                .with_second_address(has_second_address(section.second_address))
                .with_subscriber_bits(section.subscriber_bits)?;
            with_founding_rows(pool, config)?
        }
    };
    let static_map = static_map(&section.static_mappings, &rows, IpVersion::V6)?;
    let prefix = section.prefix;
    let behind = |mapping: &StaticMapping| prefix.holds(&Endpoint::new(mapping.inside, 0).address);
    if let Some(wrong) = static_map.mappings().find(behind) {
        return Err(ChainConfigError::Static {
            external: wrong.external.to_string(),
            why: format!(
                "its inside address has the prefix {prefix}, which stands for IPv4 addresses"
            ),
        });
    }
    let nat = Nat64::of(Ipv6Inside { prefix }, rows[0].clone()).with_rows(rows[1..].to_vec());
    Ok(nat.with_exceptions(static_map, vec![]))
}

/// Returns the first row with which each NAT of this chain is formed.
pub(super) fn first_pools(
    config: &ChainConfig,
    slots: u32,
) -> Result<Vec<PoolSpec>, ChainConfigError> {
    let mut pools = Vec::new();
    for name in &config.functions {
        match (name, &config.nat, &config.nat64) {
            (FunctionName::Nat, Some(section), _) => {
                pools.push(nat(section, config, slots, &[])?.pool().clone());
            }
            (FunctionName::Nat64, _, Some(section)) => {
                pools.push(nat64(section, config, slots, &[])?.pool().clone());
            }
            _ => {}
        }
    }
    Ok(pools)
}

/// Returns the given rows of a NAT, the first one first.
fn rows_of(nat: PoolId, given: &[PoolSpec]) -> Vec<PoolSpec> {
    given.iter().filter(|pool| [nat, nat.of_tenant()].contains(&pool.nat())).cloned().collect()
}

fn has_second_address(configured: Option<bool>) -> bool {
    configured.unwrap_or(FoundingDefaults::Current.second_address())
}

/// Creates a NAT's first row. The last arguments are the port blocks of a subscriber and the time
/// before a returned port is given out again.
fn pool(
    id: PoolId,
    config: &ChainConfig,
    slots: u32,
    blocks: u16,
    hold_down_s: u32,
) -> Result<PoolSpec, ChainConfigError> {
    let blocks = FoundingDefaults::Current.port_blocks_or(blocks);
    if blocks == 0 {
        return Err(ChainConfigError::NoBlocks);
    }
    // One address more than the limit is enough for the pool to report the error.
    let most = nearstate_store::pools::spec::ADDRESSES_MAX + 1;
    let mut addresses: Vec<_> = addresses_of(section(config, id.0).addresses).take(most).collect();
    if let [first, _, ..] = &by_uplink(config, id.0)[..]
        && addresses.len() < most
    {
        addresses.retain(|address| first.contains(address));
    }
    let pool = PoolSpec::new(id, addresses, slots, blocks)?;
    Ok(pool.with_hold_down(u64::from(hold_down_s) * 1000)?)
}

/// Returns the first row of a NAT, and those of its further uplinks.
fn with_founding_rows(
    first: PoolSpec,
    config: &ChainConfig,
) -> Result<Vec<PoolSpec>, ChainConfigError> {
    let nat = first.id().0;
    let mut rows = vec![without_forwarded(section(config, nat), first.clone())?];
    for row in founding_rows(config).iter().filter(|row| row.nat == nat) {
        let row = first.another_row(PoolId(row.pool), addresses_of(&row.addresses).collect())?;
        rows.push(without_forwarded(section(config, nat), row)?);
    }
    Ok(rows)
}

/// Excludes the port blocks of static mappings and services from a pool.
fn without_forwarded(section: Section<'_>, pool: PoolSpec) -> Result<PoolSpec, ChainConfigError> {
    let taken = section.forwarded().filter(|(address, port)| pool.gives_port(*address, *port));
    let blocks: BTreeSet<_> = taken.map(|(address, port)| (address, port / BLOCK_PORTS)).collect();
    if let Some((address, _)) = blocks.iter().nth(RESERVED_BLOCKS_MAX) {
        return Err(ChainConfigError::Static {
            external: address.to_string(),
            why: format!(
                "forwards take over {RESERVED_BLOCKS_MAX} blocks of {BLOCK_PORTS} ports from the \
                 pool; give large ranges an address that is not in the pool"
            ),
        });
    }
    Ok(pool.without_ports(section.forwarded())?)
}

/// Creates the static mappings. The rows must not give out their ports.
fn static_map(
    mappings: &[StaticConfig],
    rows: &[PoolSpec],
    family: IpVersion,
) -> Result<StaticMap, ChainConfigError> {
    let mut checked = Vec::with_capacity(mappings.len());
    for mapping in mappings {
        let found: Result<Vec<_>, _> =
            rows.iter().map(|row| mapping.checked(row, family)).collect();
        checked.extend(found?.pop().map(|first| StaticRange::new(first, mapping.further_ports)));
    }
    Ok(match family {
        IpVersion::V4 => StaticMap::of_forwards(&checked)?,
        IpVersion::V6 => StaticMap::of_ranges(&checked)?,
    })
}

pub(super) fn load_balancer(config: &ChainConfig) -> Result<LoadBalancer, ChainConfigError> {
    let missing = ChainConfigError::NoSection(FunctionName::LoadBalancer);
    let section = config.load_balancer.as_ref().ok_or(missing)?;
    let endpoint = |address: core::net::SocketAddr| Endpoint::new(address.ip(), address.port());
    let services = section.service.iter().map(|service| Service {
        protocol: service.protocol.number(),
        address: endpoint(service.address),
        backends: service
            .backends
            .iter()
            .map(|backend| Share { endpoint: endpoint(backend.endpoint), weight: backend.weight })
            .collect(),
    });
    let balancing =
        Balancing { seed: section.seed, epoch: section.epoch, table_size: section.table_size };
    let by_host = section.service.iter().filter(|it| it.method == BalancingMethod::ClientHost);
    let by_host: Vec<_> = by_host.map(|it| (it.protocol.number(), endpoint(it.address))).collect();
    let balancer = LoadBalancer::of_chain(services.collect(), balancing, &by_host)?;
    Ok(balancer.with_ranges(section).with_timeouts(config.timeouts))
}

/// Creates the outermost function of a chain with a load balancer.
pub(super) fn hairpin(functions: &[Function], timeouts: Timeouts) -> Option<Function> {
    functions.iter().find_map(|function| match function {
        Function::LoadBalancer(balancer) => {
            let services = balancer.services().collect();
            let hairpin = Hairpin::new(services, balancer.hash_key(), timeouts);
            Some(Function::Hairpin(hairpin.with_ranges(balancer.ranges().clone())))
        }
        _ => None,
    })
}

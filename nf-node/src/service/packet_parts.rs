//! Builds the chain and the router of a node from its configuration.

use super::{NodeError, routing};
use crate::chain::Chain;
use crate::config::node::{NodeConfig, Start};
use crate::config::router::side_name;
use crate::functions::balancer::maglev::{TABLE_SIZE, is_usable_size};
use crate::functions::nat::pcp::PcpServer;
use crate::port::Port;
use crate::router::{Router, RouterSettings};
use nearstate_placement::Side;
use nearstate_placement::system::settings::Settings;
use nearstate_store::SlotId;
use nearstate_store::host::region::require_private_memory;
use std::sync::Arc;

const SIDES: [Side; 2] = [Side::Inside, Side::Outside];
/// Memory that a node uses besides its tables. Measured with two processors: 92 MiB.
const OWN_BYTES: u64 = 96 << 20;
/// MTU of links that do not report one: that of Ethernet.
pub(super) const MTU_DEFAULT: usize = 1500;

/// Warns if a slot has fewer port blocks than the configuration allows one subscriber.
fn warn_of_small_slots(chain: &Chain) {
    for pool in chain.pools() {
        let blocks = pool.blocks_of(SlotId(0)).len();
        let wanted = pool.blocks_per_holder_max();
        if blocks < usize::from(wanted) {
            tracing::warn!(
                pool = pool.id().0,
                "a subscriber may have {wanted} port blocks, and there are {blocks} in a slot, for \
                 all of its subscribers: give the pool more addresses, lower \
                 `port_blocks_per_subscriber`, or form the next cluster with fewer slots or shards"
            );
        }
    }
}

/// Builds the chain for the slots that are known so far. Checks first that there is memory for
/// everything besides the flow tables.
pub(super) fn make_chain(config: &NodeConfig) -> Result<Chain, NodeError> {
    let balancer = config.chain.table_bytes();
    require_private_memory(OWN_BYTES + balancer).map_err(|source| NodeError::OwnMemory {
        own: OWN_BYTES,
        balancer,
        source,
    })?;
    Ok(Chain::new(&config.chain, early_slots(config))?)
}

/// Builds a chain that has the faults and addresses of the configured one, and takes no packets.
pub(super) fn chain_to_check(config: &NodeConfig) -> Result<Chain, NodeError> {
    let mut chain = config.chain.clone();
    // Filling the largest tables takes seconds, and finds no fault that smaller ones do not.
    if let Some(balancer) = chain.load_balancer.as_mut().filter(|it| is_usable_size(it.table_size))
    {
        balancer.table_size = balancer.table_size.min(TABLE_SIZE);
    }
    Ok(Chain::new(&chain, early_slots(config))?)
}

/// Checks the chain of the configuration before the node has an id. A joining node may have none.
pub(super) fn early_chain(config: &NodeConfig) -> Result<Option<Chain>, NodeError> {
    if config.chain.is_of_cluster() { Ok(None) } else { make_chain(config).map(Some) }
}

/// Returns the chain with which the cluster was formed. `early` is that of [`early_chain`].
pub(super) fn first_chain(
    config: &NodeConfig,
    early: Option<Chain>,
    settings: &Settings,
    slots: u32,
) -> Result<Arc<Chain>, NodeError> {
    let chain = match early {
        // The pipes get another chain if this one has files.
        _ if settings.first().is_some() => Chain::new(&config.chain.with_empty_files(), slots)?,
        Some(chain) => chain.for_slots(&config.chain, slots)?,
        None => return Err(NodeError::NoChain),
    };
    warn_of_small_slots(&chain);
    Ok(Arc::new(chain))
}

/// Returns the number of slots that is known before the node has a map. It is enough to check the
/// chain.
fn early_slots(config: &NodeConfig) -> u32 {
    match config.start {
        Start::Form { slots, .. } => slots,
        Start::Join { .. } => 2,
    }
}

/// Builds the router, if the configuration has one, and logs its addresses on each side.
pub(super) fn make_router(
    config: &NodeConfig,
    chain: Option<&Chain>,
    port: &dyn Port,
    seed: u64,
) -> Result<Option<Router>, NodeError> {
    let Some(router) = &config.router else {
        if port.mtu(Side::Inside).is_some() {
            tracing::warn!(
                "without [router] this node answers no ARP requests on these interfaces"
            );
        }
        return Ok(None);
    };
    let mtu = SIDES.map(|side| port.mtu(side).unwrap_or(MTU_DEFAULT));
    let NodeConfig { cluster, name: node, .. } = config;
    let settings = RouterSettings { cluster, node, mtu, seed };
    // Without a chain, the addresses follow as soon as the node knows that of the cluster.
    let external = chain.map(Chain::external_addresses).unwrap_or_default();
    let answers_pcp = chain.and_then(Chain::pcp).map_or([false; 2], PcpServer::families);
    routing::check_keys(router)?;
    let made = Router::with_layout(routing::layout_of(config, router).into(), external, settings)?
        .with_pcp(answers_pcp)
        .with_services(chain.map(Chain::balancer_addresses).unwrap_or_default());
    for side in SIDES {
        let link = mtu[side as usize];
        if let Some(wanted) = router.side(side).mtu.filter(|wanted| *wanted > link) {
            let side = side_name(side);
            tracing::warn!(
                "`router.{side}.mtu` is {wanted}, but has no effect above the link's MTU of \
                 {link}: raise that of the interface"
            );
        }
        let addresses = router.side(side).addresses.iter().map(ToString::to_string);
        let addresses = addresses.collect::<Vec<_>>().join(" ");
        tracing::info!(
            side = %side_name(side),
            addresses,
            mac = %made.mac(side),
            station = %made.station(side),
            "the router is ready: all nodes share the Ethernet address `mac`, and `station` is \
             this node's own"
        );
    }
    Ok(Some(made))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_judges_the_configured_size_of_the_tables() {
        for (size, is_usable) in
            [(1008, false), (1009, true), (1_000_003, true), (1_000_033, false)]
        {
            let config = NodeConfig::parse(&format!(
                r#"
                cluster = "test"
                name = "n1"
                listen = "127.0.0.1:7001"
                directory = "/run/test"
                start = {{ form = {{ shards = 3 }} }}
                port = {{ kind = "shm", path = "/run/test/n1.ring" }}
                [chain]
                functions = ["load-balancer"]
                [chain.load_balancer]
                table_size = {size}
                [[chain.load_balancer.service]]
                protocol = "tcp"
                address = "203.0.113.1:443"
                backends = [{{ endpoint = "10.0.0.1:443" }}]
                "#
            ));
            let fault = chain_to_check(&config.unwrap()).err().map(|it| it.to_string());
            assert_eq!(fault.is_none(), is_usable, "{size}: {fault:?}");
        }
    }
}

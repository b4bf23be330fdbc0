//! The steps of the check in their order. A step asks the cluster, and panics at a wrong answer.

mod access;
mod backup;
mod cluster;
mod domains;
mod feeds;
mod flows;
mod functions;
mod load;
mod named;
mod nat;
mod placement;
mod routing;
mod settings;
mod store;
mod tenants;
mod zones;

use super::site::Site;

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) run: fn(&mut Site),
}

macro_rules! steps {
    ($($step:path),* $(,)?) => { &[$(Step { name: stringify!($step), run: $step }),*] };
}

/// The steps that fill the cluster. The check ends if one of them fails.
pub(super) const LOAD: &[Step] = steps![
    load::first_node,
    load::tenants,
    load::flows,
    load::denied_packets,
    load::decisions,
    load::further_nodes,
    load::routes,
];

/// The steps that judge it. Those that only read come first, so they can expect the loaded items.
pub(super) const CHECKS: &[Step] = steps![
    cluster::status,
    cluster::members,
    cluster::metrics,
    cluster::dashboard,
    cluster::steerer,
    store::tables,
    store::scan,
    store::replicas,
    flows::all,
    flows::pages,
    flows::top,
    flows::single,
    flows::drops,
    nat::mappings,
    nat::pages,
    nat::pools,
    nat::subscribers,
    nat::holders,
    nat::forwards,
    functions::descriptions,
    functions::counters,
    functions::meter,
    functions::meter_of_services,
    functions::alerts,
    functions::signatures,
    functions::backends,
    functions::decisions,
    settings::document,
    settings::rules,
    settings::sets,
    tenants::lists,
    tenants::single,
    tenants::flows,
    tenants::functions,
    tenants::usage,
    routing::sessions,
    routing::routes,
    routing::routes_of_tenant,
    routing::neighbours,
    routing::edge,
    routing::edge_tables,
    routing::edge_routes,
    access::audit,
    // Changes of items.
    access::tokens,
    access::key_change,
    settings::change_set,
    settings::change_document,
    settings::change_by_api,
    access::events,
    tenants::change,
    nat::adopt,
    functions::change_decisions,
    functions::reset_meter,
    flows::end,
    feeds::add,
    // Changes of the cluster.
    routing::shut_sessions,
    routing::change_edge,
    placement::move_slots,
    placement::drain,
    cluster::lose_first_node,
    cluster::restart_durable_node,
    feeds::in_force,
    placement::capacity,
    placement::add_shard,
    placement::rebalance,
    placement::replicas,
    flows::answers,
    backup::by_api,
    backup::restore,
    // These leave flows that other steps would count.
    domains::add,
    named::items,
    named::of_tenant,
    named::doctor,
    zones::hairpins,
    cluster::logs,
    domains::after_kill,
    zones::after_kill,
];

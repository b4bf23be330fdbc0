//! Turns the files of the edge and of its customers into the plan of the speaker.

use super::DeadHops;
use super::peer::{Offered, Subject};
use super::site::network;
use super::{EdgeFile, EdgePeer, OwnSide};
use crate::config::address_plan::all_mappings;
use crate::config::tenant::{DEFAULT_TENANT, Roster, Tenant, TenantError};
use core::net::IpAddr;
use nearstate_routing::edge::{
    BfdPlan, CorePlan, Label, OwnRoute, PeerOptions, PeerPlan, Plan, TableId, TablePlan, Transport,
    Vpn,
};
use nearstate_routing::fib::NEIGHBOURS_MAX;
use nearstate_routing::{Family, IpNet, PrefixRule};
use std::collections::BTreeMap;

/// The routes that a customer's peer may send, unless the file says more.
const CUSTOMER_PREFIXES_MAX: u32 = 10_000;
/// Most bytes of one table's plan. It must fit an entry of the routing log.
const TABLE_BYTES_MAX: usize = 60 << 10;

/// Returns the plan for a roster. `own` is the cluster's own router and chain.
///
/// The plan lacks what this program cannot read: ask [`is_unreadable`] before a table is removed.
#[must_use]
pub fn plan_of(roster: &Roster, own: &OwnSide) -> Plan {
    let mut plan = Plan::default();
    let Some(edge) = roster.edge.as_ref().map(|it| &it.file) else { return plan };
    plan.core = Some(core_of(edge));
    plan.tables.insert(TableId::OWN, own_table(edge, roster.tenants.values().map(|it| &**it), own));
    let customers = roster.tenants.values().filter(|it| it.file.is_customer());
    plan.tables.extend(
        customers.map(|it| (TableId(it.record.id), table_without(edge, it, &own.dead_hops))),
    );
    for (id, table) in &mut plan.tables {
        table.dead_hops.extend(own.dead_hops.get(&id.0).into_iter().flatten().take(NEIGHBOURS_MAX));
    }
    plan
}

/// Whether this program cannot read the settings of a table, which must then stay as it is. For
/// [`TableId::OWN`] that also holds for the core's settings and for all other tables.
#[must_use]
pub fn is_unreadable(roster: &Roster, table: TableId) -> bool {
    let is_it = |id: &Option<u16>| id.map_or(table != TableId::OWN, |id| id == table.0);
    let is_read = || roster.tenants.values().any(|it| it.record.id == table.0);
    roster.unreadable_edge.is_some() || roster.unreadable_ids.iter().any(is_it) && !is_read()
}

fn core_of(edge: &EdgeFile) -> CorePlan {
    let mut core = CorePlan::new(edge.asn, edge.address);
    core.router_id = edge.router_id.unwrap_or(edge.address);
    core.restart_time_s = edge.restart_time_s;
    core.transports.extend(edge.transports.iter().map(|it| {
        Transport::new(network(&it.to), it.via, it.label.filter(|it| *it != Label::IMPLICIT_NULL))
    }));
    core
}

/// Returns the cluster's own table. The addresses of tenants on its outside count as pools.
#[doc(hidden)]
pub fn own_table<'a>(
    edge: &EdgeFile,
    tenants: impl Iterator<Item = &'a Tenant>,
    own: &OwnSide,
) -> TablePlan {
    let shared: Vec<_> = tenants.flat_map(Tenant::shared_claims).map(|it| network(&it)).collect();
    let mut routes: BTreeMap<_, _> = own
        .routes(true, own.dead_hops.get(&TableId::OWN.0))
        .into_iter()
        .map(|it| (it.prefix, it))
        .collect();
    let mut own = own.clone();
    own.pools.extend(shared);
    own.join_pools();
    routes.extend(own.pools.iter().map(|it| (*it, OwnRoute::new(*it, true))));
    let mut table = bare_table(DEFAULT_TENANT, &own);
    table.routes = routes.into_values().collect();
    table.peers.extend(edge.peers.iter().filter_map(|peer| {
        Some(peer_plan(peer, peer.local_in(&own, Some(edge.address))?, edge, &own))
    }));
    table
}

/// Returns the table of a customer.
#[doc(hidden)]
pub fn table_of(edge: &EdgeFile, tenant: &Tenant) -> TablePlan {
    table_without(edge, tenant, &DeadHops::new())
}

/// Does the same without the static routes by these next hops.
fn table_without(
    edge: &EdgeFile,
    Tenant { file, record, .. }: &Tenant,
    dead: &DeadHops,
) -> TablePlan {
    let of_rows = record.rows.iter().map(|row| row.address);
    let pools =
        of_rows.chain(all_mappings(&file.chain).filter_map(|it| match it.external.address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }));
    let own = OwnSide::of_tenant(file, pools.map(|it| IpNet::V4(it.into())).collect());
    let mut table = bare_table(&file.name, &own);
    // Towards a VPN the prefix list hides networks, since it also holds for learned routes.
    table.routes = own.routes(!file.has_vpn(), dead.get(&record.id));
    table.vpn = file.vpn.as_ref().zip(record.labels).map(|(config, labels)| {
        let mut vpn = Vpn::new(config.distinguisher, labels);
        vpn.import.extend(config.imports());
        vpn.export.extend(config.exports());
        vpn.announce = config.announce.clone().unwrap_or_else(|| visible(&own));
        vpn
    });
    table.peers.extend(file.peers.iter().filter_map(|peer| {
        let mut plan = peer_plan(peer, peer.local_in(&own, None)?, edge, &own);
        plan.prefixes_max = peer.prefixes_max.unwrap_or(CUSTOMER_PREFIXES_MAX);
        Some(plan)
    }));
    table
}

fn bare_table(name: &str, own: &OwnSide) -> TablePlan {
    let mut table = TablePlan::default();
    name.clone_into(&mut table.name);
    table.networks.extend(own.networks());
    table.addresses.extend(own.addresses());
    table
}

fn rule(text: impl ToString) -> PrefixRule {
    text.to_string().parse().expect("the callers write valid rules")
}

/// Returns the prefix list of all routes but those behind a NAT or a balancer.
fn visible(own: &OwnSide) -> Vec<PrefixRule> {
    let everything = [IpNet::V4(Default::default()), IpNet::V6(Default::default())];
    let hidden = everything.into_iter().filter(|all| own.hides(*all));
    let denied = hidden.map(|all| rule(format_args!("deny {all} le {}", all.max_prefix_len())));
    own.externals().map(rule).chain(denied).chain([PrefixRule::ALL]).collect()
}

fn peer_plan(peer: &EdgePeer, local: IpAddr, edge: &EdgeFile, own: &OwnSide) -> PeerPlan {
    // An external peer exchanges nothing without a policy (RFC 8212).
    let usual = || Vec::from_iter((peer.asn == edge.asn).then_some(PrefixRule::ALL));
    let foreign = own.foreign_to(peer.address);
    let rules = |Offered { subject, rule }: &Offered| {
        let prefixes = match subject {
            Subject::Pools => &own.pools,
            Subject::Services => &own.services,
            Subject::Default | Subject::Table => return vec![rule.clone()],
        };
        let own = prefixes.iter().filter(|it| !foreign.iter().any(|other| other.contains(*it)));
        own.map(|it| rule.for_prefix(*it)).collect()
    };
    let mut plan = PeerPlan::new(peer.address, peer.asn, local);
    plan.families = peer.families();
    plan.key_file.clone_from(&peer.key_file);
    plan.hold_time_s = peer.hold_time_s;
    plan.is_passive = peer.passive;
    plan.bfd = peer.bfd.then(|| BfdPlan::new(peer.bfd_interval_ms, peer.bfd_multiplier));
    plan.checks_ttl = peer.check_ttl;
    plan.mtu = own.mtu_towards(peer.address);
    plan.accept = peer.accept.clone().unwrap_or_else(usual);
    plan.announce =
        peer.announce.as_ref().map_or_else(usual, |it| it.iter().flat_map(rules).collect());
    plan.announces_default =
        peer.announce.iter().flatten().any(|it| it.subject == Subject::Default);
    plan.overrides_as = peer.as_override;
    plan.communities.clone_from(&peer.communities);
    plan.prepend = peer.prepend;
    plan.med = peer.med;
    plan.local_preference = peer.local_preference;
    plan.prefixes_max = peer.prefixes_max.unwrap_or(plan.prefixes_max);
    plan.options = PeerOptions {
        allowas_in: peer.allowas_in.unwrap_or(0),
        local_as: peer.local_as,
        link: own.link_of(peer.address),
        returning: own.returning_to(peer.address),
        foreign,
        beyond_link: own.beyond_link(peer.address, peer.asn == edge.asn),
    };
    // Labelled routes use transports, and each change would make the peer send all routes again.
    if !plan.families.iter().any(|it| matches!(it, Family::Ipv4 | Family::Ipv6)) {
        plan.options.beyond_link.clear();
    }
    plan
}

/// Checks that the routing log can take a table.
#[doc(hidden)]
pub fn check_plan_size(table: &TablePlan) -> Result<(), TenantError> {
    let bytes = postcard::serialized_size(table).unwrap_or(usize::MAX);
    if bytes <= TABLE_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the routes, peers and prefix lists of the table {} take {bytes} bytes, and may take \
         {TABLE_BYTES_MAX}: shorten the lists, or replace `pools` by a prefix that covers them",
        table.name
    );
    Err(TenantError::at("peer", message))
}

//! The metrics of tenants. A cluster without tenants has none.

use super::families::Family;
use crate::config::tenant::Tenant;
use crate::service::messages::tenants::TenantAtNode;
use crate::service::scrape::Scrape;
use crate::service::state::node_state::NodeState;
use crate::service::tenants;
use nearstate_store::pools::spec::BLOCK_PORTS;

pub(super) async fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let roster = state.tenants.roster();
    if roster.tenants.is_empty() {
        return;
    }
    for (name, at_node) in tenants::of_node(state, None, 0).await.tenants {
        add_counts(scrape, &name, &at_node);
        scrape.add(Family::TenantUnserved, &[&name], at_node.problem.is_some().into());
        let Some(tenant) = roster.tenants.get(&*name) else { continue };
        add_quotas(scrape, tenant, &at_node);
        let alerts = state.alerts.recent().raised(tenant.id());
        if alerts > 0 {
            scrape.add(Family::TenantAlerts, &[&name], alerts);
        }
    }
}

fn add_counts(scrape: &mut Scrape, name: &str, TenantAtNode { usage, drops, .. }: &TenantAtNode) {
    for (direction, packets, bytes) in
        [("out", usage.packets_out, usage.bytes_out), ("in", usage.packets_in, usage.bytes_in)]
    {
        scrape.add(Family::TenantPackets, &[&name, &direction], packets);
        scrape.add(Family::TenantBytes, &[&name, &direction], bytes);
    }
    scrape.add(Family::TenantFlows, &[&name], usage.flows);
    for (reason, packets) in drops {
        scrape.add(Family::TenantDrops, &[&name, reason], *packets);
    }
}

fn add_quotas(scrape: &mut Scrape, tenant: &Tenant, at_node: &TenantAtNode) {
    let Tenant { record, file, .. } = tenant;
    let quota = file.quota;
    let ports = at_node.port_blocks * u64::from(BLOCK_PORTS);
    let resources: [(&str, Option<u64>, Option<u64>); 5] = [
        ("entries", Some(at_node.entries), Some(tenant.entries().into())),
        ("ports", Some(ports), quota.ports.map(u64::from)),
        ("stream-bytes", Some(at_node.stream_bytes), Some(record.grant.stream_bytes)),
        ("packets-per-s", None, quota.packets_per_s.map(u64::from)),
        ("new-flows-per-s", None, Some(quota.new_flows_per_s.into())),
    ];
    for (resource, used, limit) in resources {
        for (family, value) in [(Family::TenantUsed, used), (Family::TenantQuota, limit)] {
            if let Some(value) = value {
                scrape.add(family, &[&file.name, &resource], value);
            }
        }
    }
}

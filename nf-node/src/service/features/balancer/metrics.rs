//! The metrics of the load balancer's services and backends.

use super::{Balancer, census};
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::scrape::{Scrape, families};
use crate::service::state::node_state::NodeState;
use core::fmt::Display;

families! {
    /// Whether a backend with a health check is up, by the cluster's verdict.
    BackendUp: Gauge "nearstate_backend_up" ["service", "backend"],
    /// Present while this node's own probes of a backend fail: refused, unreachable, timeout,
    /// closed, handshake, status or wrong-answer. With no-route and no-socket it cannot send them.
    ProbesFailing: Gauge "nearstate_backend_probes_failing" ["service", "backend", "reason"],
    /// Open connections of a backend, in the shards that this node owns.
    BackendConnections: Gauge "nearstate_backend_connections" ["service", "backend"],
    /// Most open connections of a backend in the whole cluster, if it has a limit.
    BackendLimit: Gauge "nearstate_backend_max_connections" ["service", "backend"],
    /// Weight of a backend. With 0 it drains.
    BackendWeight: Gauge "nearstate_backend_weight" ["service", "backend"],
    /// Whether all backends of a service that have a weight are down.
    ServiceDown: Gauge "nearstate_service_down" ["service"],
    /// Whether a backend of a further tenant with a health check is up.
    TenantBackendUp: Gauge "nearstate_tenant_backend_up" ["tenant", "service", "backend"],
    /// Whether all backends of a further tenant's service that have a weight are down.
    TenantServiceDown: Gauge "nearstate_tenant_service_down" ["tenant", "service"],
    /// Packets of tenants' probes and feeds that a full queue or the limit of a tenant has dropped.
    ProbePacketsLost: Counter "nearstate_probe_packets_lost_total" [],
}

fn add_further_tenants(scrape: &mut Scrape, balancer: &Balancer, state: &NodeState) {
    let Some(lost) = balancer.sockets.lost() else { return };
    scrape.add(Family::ProbePacketsLost, &[], lost);
    let records = state.cluster.view.records();
    for tenant in state.served().all().skip(1).filter(|it| it.has_checks()) {
        let verdicts = Verdicts::of_tenant(&records, tenant.mark());
        for service in tenant.services().iter().filter(|it| it.check.is_some()) {
            let name = format!("{} {}", service.protocol.name(), service.address);
            let is_down = verdicts.are_all_down(service);
            scrape.add(Family::TenantServiceDown, &[&tenant.name, &name], is_down.into());
            for backend in &service.backends {
                let labels: [&dyn Display; 3] = [&tenant.name, &name, &backend.endpoint];
                let is_up = verdicts.is_up(service, backend);
                scrape.add(Family::TenantBackendUp, &labels, is_up.into());
            }
        }
    }
}

pub(super) async fn add_to(scrape: &mut Scrape, balancer: &Balancer, state: &NodeState) {
    add_further_tenants(scrape, balancer, state);
    let tenant = state.served().default;
    let services = tenant.services();
    if services.is_empty() {
        return;
    }
    let connections = census::own(&balancer.counts, state, tenant.id(), &[]).await.connections;
    let verdicts = Verdicts::read(&state.cluster.view.records());
    let findings = balancer.findings_of(tenant.mark());
    for service in services {
        let name = format!("{} {}", service.protocol.name(), service.address);
        if service.check.is_some() {
            scrape.add(Family::ServiceDown, &[&name], verdicts.are_all_down(service).into());
        }
        for backend in &service.backends {
            let id = BackendId::new(service, backend);
            let labels: [&dyn Display; 2] = [&name, &backend.endpoint];
            scrape.add(Family::BackendWeight, &labels, backend.weight.into());
            scrape.add(Family::BackendConnections, &labels, connections.of(id).into());
            if let Some(most) = backend.max_connections {
                scrape.add(Family::BackendLimit, &labels, most.into());
            }
            if service.check.is_some() {
                let is_up = verdicts.is_up(service, backend);
                scrape.add(Family::BackendUp, &labels, is_up.into());
            }
            if let Some(Err(reason)) = findings.get(&id) {
                scrape.add(Family::ProbesFailing, &[&name, &backend.endpoint, &reason.name()], 1);
            }
        }
    }
}

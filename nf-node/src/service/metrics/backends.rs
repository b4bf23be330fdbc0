//! The metrics of the load balancer's services and backends.

use super::families::Family;
use super::scrape::Scrape;
use crate::service::backends::census;
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::state::node_state::NodeState;
use core::fmt::Display;

pub(super) async fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let services = state.backends.services.borrow().clone();
    if services.is_empty() {
        return;
    }
    let connections = census::own(state).await.connections;
    let verdicts = Verdicts::read(&state.cluster.view.records());
    let findings = state.backends.findings.borrow().clone();
    for service in services.iter() {
        let name = format!("{} {}", service.protocol.name(), service.address);
        if service.check.is_some() {
            scrape.add(Family::ServiceDown, &[&name], verdicts.are_all_down(service).into());
        }
        for backend in &service.backends {
            let id = BackendId::new(service, backend);
            let labels: [&dyn Display; 2] = [&name, &backend.endpoint];
            scrape.add(Family::BackendWeight, &labels, backend.weight.into());
            scrape.add(Family::BackendConnections, &labels, connections.of(id).into());
            if service.check.is_some() {
                let is_up = verdicts.outage(service, backend).is_none();
                scrape.add(Family::BackendUp, &labels, is_up.into());
            }
            if let Some(Err(reason)) = findings.get(&id) {
                scrape.add(Family::ProbesFailing, &[&name, &backend.endpoint, &reason.name()], 1);
            }
        }
    }
}

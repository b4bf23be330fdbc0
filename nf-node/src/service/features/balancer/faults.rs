//! Finds the services and backends that `nearstate status` reports.

use super::Balancer;
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::state::feature::StatusCounts;
use crate::service::state::node_state::NodeState;
use core::cell::LazyCell;

/// Most services without a backend that a report names.
const SERVICES_NAMED_MAX: usize = 16;

pub(super) fn add_to(counts: &mut StatusCounts, balancer: &Balancer, state: &NodeState) {
    let verdicts = LazyCell::new(|| Verdicts::read(&state.cluster.view.records()));
    let mut services_down = Vec::new();
    let mut backends_down = 0;
    let mut has_failing_probes = false;
    for tenant in state.served().all() {
        let findings = balancer.findings_of(tenant);
        for service in tenant.services() {
            let weighted = service.backends.iter().filter(|it| it.weight > 0);
            let (up, down): (Vec<_>, Vec<_>) =
                weighted.partition(|it| verdicts.outage(service, it).is_none());
            if up.is_empty() {
                let of = if tenant.is_default() { "" } else { &format!(" of {}", tenant.name) };
                let protocol = service.protocol.name();
                services_down.push(format!("service_down:{protocol} {}{of}", service.address));
                continue;
            }
            backends_down += down.len() as u64;
            // These backends get flows although this node's probes fail, as without a route.
            let mut own = up.iter().filter_map(|it| findings.get(&BackendId::new(service, it)));
            has_failing_probes |= own.any(Result::is_err);
        }
    }
    services_down.iter().take(SERVICES_NAMED_MAX).for_each(|name| counts.add(name, 1));
    counts.add("backends_down", backends_down);
    counts.add("probes_failing", has_failing_probes.into());
}

//! Finds the services and backends that `nearstate status` reports.

use super::Balancer;
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::state::feature::StatusCounts;
use crate::service::state::node_state::NodeState;
use std::collections::BTreeSet;

/// Most services without a backend that a report names, and most tenants.
const NAMED_MAX: usize = 16;

pub(super) fn add_to(counts: &mut StatusCounts, balancer: &Balancer, state: &NodeState) {
    let records = state.cluster.view.records();
    let mut services_down = Vec::new();
    let mut backends_down = 0;
    let mut tenants = BTreeSet::new();
    let mut has_failing_probes = false;
    for tenant in state.served().all().filter(|it| !it.services().is_empty()) {
        let verdicts = Verdicts::of_tenant(&records, tenant.mark());
        let findings = balancer.findings_of(tenant.mark());
        for service in tenant.services() {
            let weighted = service.backends.iter().filter(|it| it.weight > 0);
            let (up, down): (Vec<_>, Vec<_>) = weighted.partition(|it| verdicts.is_up(service, it));
            // These backends get flows although this node's probes fail, as without a route.
            let mut own = up.iter().filter_map(|it| findings.get(&BackendId::new(service, it)));
            let probes_fail = own.any(Result::is_err);
            if !tenant.is_default() && (up.is_empty() || !down.is_empty() || probes_fail) {
                tenants.insert(format!("backends_of:{}", tenant.name));
            }
            if up.is_empty() {
                let of = if tenant.is_default() { "" } else { &format!(" of {}", tenant.name) };
                let protocol = service.protocol.name();
                services_down.push(format!("service_down:{protocol} {}{of}", service.address));
                continue;
            }
            backends_down += down.len() as u64;
            has_failing_probes |= probes_fail;
        }
    }
    let named = services_down.iter().take(NAMED_MAX).chain(tenants.iter().take(NAMED_MAX));
    named.for_each(|name| counts.add(name, 1));
    counts.add("backends_down", backends_down);
    counts.add("probes_failing", has_failing_probes.into());
}

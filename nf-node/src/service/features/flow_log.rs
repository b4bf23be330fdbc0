//! Writes an EVE event for each flow that ends, where a firewall has `log_flows`.

use crate::service::alerts::flows::Waiting;
use crate::service::state::feature::Feature;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use futures::future::BoxFuture;
use nearstate_store::host::clock::wall_ms;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

/// Most lines of one write. The alerts of waiting packets share the file.
const LINES_MAX: usize = 1000;

pub(super) struct FlowLog;

impl Feature for FlowLog {
    fn on_published(&self, node: &NodeState) {
        let served = node.served();
        let logging = served.all().filter(|it| it.config.logs_flows());
        node.alerts.flows.watch(logging.map(|it| it.id()).collect());
    }

    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            loop {
                write(node, node.alerts.flows.take().await).await;
            }
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }
}

async fn write(node: &NodeState, Waiting { flows, lost }: Waiting) {
    let alerts = node.alerts.clone();
    let host = node.profile.name.clone();
    let name_of = node.tenant_names();
    let at = UNIX_EPOCH + Duration::from_millis(wall_ms());
    let writing = tokio::task::spawn_blocking(move || {
        let mut names = BTreeMap::new();
        alerts.spool.count_lost(lost);
        for some in flows.chunks(LINES_MAX) {
            let lines = some.iter().map(|(tenant, flow)| {
                let name = names.entry(*tenant).or_insert_with(|| name_of(*tenant));
                flow.to_eve(name.as_deref(), at, &host) + "\n"
            });
            alerts.spool.write(lines.collect::<String>().as_bytes());
        }
    });
    // This fails only when the node ends.
    let _ = writing.await;
}

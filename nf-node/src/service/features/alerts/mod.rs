//! The reports on alerts and on the signatures that raise them.

mod metrics;

use crate::service::alerts::signatures::signatures_of;
use crate::service::messages::envelope::names_of;
use crate::service::messages::live::{Filter, LiveAnswer};
use crate::service::messages::refusal::Refusal;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use futures::future::BoxFuture;
use nearstate_store::Time;
use nearstate_store::host::clock::boot_now;
use serde::Deserialize;

/// Clients write these as variants of `LiveQuestion`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Question {
    RecentAlerts { filter: Filter, after_ns: u64, limit: usize },
    Signatures {},
}

/// Most tenants with skipped rules that a report names.
const NAMED_MAX: usize = 8;

pub(super) struct Alerts;

impl Feature for Alerts {
    fn questions(&self) -> &'static [&'static str] {
        names_of::<Question>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(answer(node, asked))
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        counts.add("alert_file_failing", node.alerts.spool.status().is_failing.into());
        let served = node.served();
        let all =
            served.all().filter_map(|it| Some((it, it.chain.chain().program()?.skipped_verdicts)));
        for (tenant, rules) in all.filter(|(_, rules)| *rules > 0).take(NAMED_MAX) {
            counts.add(&format!("verdicts_skipped:{}", tenant.name), rules as u64);
        }
    }

    fn families(&self) -> &'static [Definition] {
        metrics::Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { metrics::add_to(scrape, node) })
    }
}

async fn answer(node: &NodeState, asked: Asked<'_>) -> Result<Vec<u8>, Refusal> {
    let question = asked.decode()?;
    let tenant = asked.tenant;
    let alerts = node.alerts.clone();
    match question {
        Question::RecentAlerts { filter, after_ns, limit } => {
            let list = move || {
                alerts.recent().list(tenant.mark(), &filter, Time(after_ns), boot_now(), limit)
            };
            node.load.scans.run(move |_| LiveAnswer::Alerts(list()).encode()).await
        }
        // Only `default` has so many signatures that the node keeps their report.
        Question::Signatures {} if tenant.is_default() => {
            Ok(LiveAnswer::Signatures(alerts.signatures().as_deref().cloned()).encode())
        }
        Question::Signatures {} => {
            let describe = move |_| LiveAnswer::Signatures(signatures_of(&tenant.config)).encode();
            node.load.scans.run(describe).await
        }
    }
}

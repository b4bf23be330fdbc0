//! Shows the feeds in `nearstate status` and in the metrics.

use crate::config::feeds::{FeedId, download, names, timed};
use crate::service::scrape::{Scrape, families};
use crate::service::state::feature::StatusCounts;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use nearstate_placement::system::pages::Pages;
use std::collections::BTreeMap;

/// Most failing feeds that a report names.
const NAMED_MAX: usize = 8;

families! {
    /// Whether the last lookup of a backend's name or the last download of a @set has failed.
    Failing: Gauge "nearstate_feed_failing" ["tenant", "feed"],
    /// When the download of a set has last differed from the one before.
    Changed: Gauge "nearstate_feed_changed_timestamp_seconds" ["tenant", "feed"],
    /// Elements of a set that will expire.
    Timed: Gauge "nearstate_set_timed_elements" ["tenant", "set"],
}

/// Returns whether each feed fails, by its name.
fn failures(tenant: &ServedTenant, pages: &Pages) -> BTreeMap<String, bool> {
    let mut all = BTreeMap::new();
    for (service, name) in tenant.config.names() {
        let problem = names::problem(pages, tenant.mark(), service, name);
        *all.entry(name.host.clone()).or_default() |= problem.is_some();
    }
    for set in tenant.config.sets.iter().filter(|it| it.url.is_some()) {
        let problem = FeedId::of_download(tenant.mark(), set).problem(pages);
        all.insert(format!("@{}", set.name), problem.is_some());
    }
    all
}

pub(super) fn add_to_status(counts: &mut StatusCounts, node: &NodeState) {
    let Some(pages) = node.feeds.known() else { return };
    let served = node.served();
    let all = served.all().flat_map(|tenant| {
        let of = if tenant.is_default() { String::new() } else { format!(" of {}", tenant.name) };
        let failing = failures(tenant, &pages).into_iter().filter(|(_, fails)| *fails);
        failing.map(move |(feed, _)| format!("feed_fails:{feed}{of}"))
    });
    all.take(NAMED_MAX).for_each(|name| counts.add(&name, 1));
}

pub(super) fn add_to_scrape(scrape: &mut Scrape, node: &NodeState) {
    let Some(pages) = node.feeds.known() else { return };
    for tenant in node.served().all() {
        for (feed, fails) in failures(tenant, &pages) {
            scrape.add(Family::Failing, &[&tenant.name, &feed], fails.into());
        }
        for set in tenant.config.sets.iter().filter(|it| it.has_feed()) {
            if let Some(at) = download::changed_s(&FeedId::of_download(tenant.mark(), set), &pages)
            {
                scrape.add(Family::Changed, &[&tenant.name, &format!("@{}", set.name)], at);
            }
            if set.timeout_s > 0 {
                let count = timed::count(&FeedId::of_timed(tenant.mark(), set), &pages);
                scrape.add(Family::Timed, &[&tenant.name, &set.name], count as u64);
            }
        }
    }
}

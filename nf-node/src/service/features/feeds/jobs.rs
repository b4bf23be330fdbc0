//! Runs a job for each feed while this node is the feeding one, and removes unused feeds.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two sweeps")]

use super::downloads::DownloadJob;
use super::feeder::{Feeder, RANK, runtime_of};
use super::lookups::LookupJob;
use super::timed;
use crate::config::feeds::{FEEDS, FeedId};
use crate::service::features::sockets::probers;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{DEFAULT, Served};
use core::time::Duration;
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use nearstate_store::TenantId;
use nearstate_store::host::world;
use std::collections::{BTreeMap, BTreeSet};

/// A feed goes when two sweeps have found it unused. Until then an undo brings it back.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq)]
enum Job {
    Lookup(LookupJob),
    Download(Box<DownloadJob>),
    Expiry,
}

impl Job {
    async fn run(self, feeder: Feeder<'_>, id: FeedId) {
        match self {
            Self::Expiry => timed::keep_expiring(feeder.node, &id).await,
            // A simulation has no servers, and writes the pages itself.
            _ if world::is_simulated() => {}
            Self::Lookup(job) => job.run(feeder, &id).await,
            Self::Download(job) => job.run(feeder, &id).await,
        }
    }
}

fn jobs_of(served: &Served) -> BTreeMap<FeedId, Job> {
    let mut all = BTreeMap::new();
    for tenant in served.all() {
        let mark = tenant.mark();
        let dns = || tenant.config.dns.clone().unwrap_or_default();
        for (service, name) in tenant.config.names() {
            let job = LookupJob {
                host: name.host.clone(),
                is_ipv4: service.address.is_ipv4(),
                dns: dns(),
            };
            all.insert(FeedId::of_name(mark, service, name), Job::Lookup(job));
        }
        for set in tenant.config.sets.iter().filter(|it| it.has_feed()) {
            let job = DownloadJob::of(set, dns()).map(|job| Job::Download(job.into()));
            all.extend(job.map(|job| (FeedId::of_download(mark, set), job)));
            all.extend((set.timeout_s > 0).then(|| (FeedId::of_timed(mark, set), Job::Expiry)));
        }
    }
    all
}

fn is_feeder(node: &NodeState) -> bool {
    probers(&node.cluster).get(RANK) == Some(&node.cluster.me)
}

/// Each node has the threads and descriptors of all jobs, so that a failover needs no further ones.
fn start_threads(jobs: &BTreeMap<FeedId, Job>) {
    for (id, _) in jobs.iter().filter(|(_, job)| **job != Job::Expiry && !world::is_simulated()) {
        // The job tries again, and reports a failure.
        let _ = runtime_of(id.tenant);
    }
}

/// Never ends.
pub(super) async fn run(feeder: Feeder<'_>) {
    // The node's state has all senders, so the waits of this file cannot fail.
    let _ = feeder.node.feeds.pages.subscribe().wait_for(Option::is_some).await;
    tokio::join!(biased; run_jobs(feeder), sweep(feeder));
}

async fn run_jobs(feeder: Feeder<'_>) {
    let node = feeder.node;
    let mut served = node.served.subscribe();
    let mut maps = node.cluster.view.follow();
    let mut known = BTreeMap::<FeedId, (Job, AbortHandle)>::new();
    let mut running = FuturesUnordered::new();
    loop {
        let mut wanted = jobs_of(&node.served());
        start_threads(&wanted);
        if !is_feeder(node) {
            wanted.clear();
        }
        let outdated = known.extract_if(.., |id, (job, _)| wanted.get(id) != Some(job));
        outdated.for_each(|(_, (_, handle))| handle.abort());
        for (id, job) in wanted {
            known.entry(id.clone()).or_insert_with(|| {
                let (task, handle) = abortable(job.clone().run(feeder, id));
                running.push(task);
                (job, handle)
            });
        }
        let work = async {
            while running.next().await.is_some() {}
            core::future::pending().await
        };
        tokio::select! {
            _ = served.changed() => {}
            _ = maps.changed() => {}
            () = work => {}
        }
    }
}

/// Whether this node serves the newest chain of a tenant, or knows that it is gone.
fn is_current(node: &NodeState, tenant: TenantId) -> bool {
    let version = node.served().with_mark(tenant).map(|it| it.chain.version());
    if tenant == DEFAULT {
        return version >= Some(node.cluster.view.settings().number());
    }
    let roster = node.tenants.roster();
    let newest = roster.tenants.values().find(|it| it.id() == tenant);
    roster.revision > 0
        && roster.unreadable.is_empty()
        && version == newest.map(|it| it.record.version.number)
}

async fn sweep(feeder: Feeder<'_>) {
    let node = feeder.node;
    let mut before = BTreeSet::new();
    loop {
        tokio::time::sleep(SWEEP_PAUSE).await;
        let pages = feeder.pages();
        let mut unused = BTreeSet::new();
        if is_feeder(node) {
            let used = jobs_of(&node.served());
            unused.extend(pages.under(FEEDS).filter_map(|(key, _)| FeedId::of_key(key)));
            unused.retain(|id| !used.contains_key(id) && is_current(node, id.tenant));
        }
        for id in &unused & &before {
            // The next sweep tries again.
            let _ = feeder.write(&id.removal(&pages)).await;
        }
        before = unused;
    }
}

//! Resolves the name of a backend again and again, and lets its old addresses drain.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next lookup")]

use super::dns::Resolver;
use super::feeder::{Feeder, until_all_use};
use crate::config::feeds::names::{ADDRESSES_MAX, Addresses, is_usable, own_addresses};
use crate::config::feeds::{DnsConfig, FeedId};
use crate::service::messages::backends::BackendId;
use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// An address goes once it has had no connections for so long, beyond the age of the counts.
/// Those that it has closed may still repeat their last segments.
const IDLE: Duration = Duration::from_secs(30);
/// After so many waits a node that cannot follow no longer holds up the others.
const WAITS_MAX: usize = 5;
/// The longest pause after a failure.
const RETRY_S_MAX: u32 = 5;

#[derive(Clone, PartialEq)]
pub(super) struct LookupJob {
    pub(super) host: String,
    pub(super) is_ipv4: bool,
    pub(super) dns: DnsConfig,
}

/// A running job.
struct Follower<'a> {
    job: &'a LookupJob,
    feeder: Feeder<'a>,
    id: &'a FeedId,
    /// When an answer last had each serving address.
    seen: BTreeMap<IpAddr, Instant>,
    /// Since when a draining address has had no connections.
    idle: BTreeMap<IpAddr, Instant>,
}

impl LookupJob {
    /// Never ends.
    pub(super) async fn run(&self, feeder: Feeder<'_>, id: &FeedId) {
        let mut follower =
            Follower { job: self, feeder, id, seen: BTreeMap::new(), idle: BTreeMap::new() };
        loop {
            let outcome = follower.follow_answer().await;
            feeder.note(id, &self.host, &outcome).await;
            follower.remove_drained().await;
            let pause_s = self.dns.interval_s.min(outcome.map_or(RETRY_S_MAX, |()| u32::MAX));
            tokio::time::sleep(Duration::from_secs(pause_s.into())).await;
        }
    }
}

impl Follower<'_> {
    /// Returns the addresses that backends can have.
    async fn ask(&self) -> Result<BTreeSet<IpAddr>, String> {
        let LookupJob { host, is_ipv4, dns } = self.job.clone();
        let work = |resolver: Resolver| async move { resolver.resolve(&host, is_ipv4).await };
        let answer = self.feeder.contact(self.id.tenant, &dns, work).await?;
        let served = self.feeder.node.served();
        let own = served.with_mark(self.id.tenant).map_or(vec![], |it| own_addresses(&it.config));
        let usable = BTreeSet::from_iter(answer.iter().copied().filter(|it| is_usable(*it, &own)));
        match answer.first().filter(|_| usable.is_empty()) {
            Some(address) => Err(format!("no backend can have its address {address}")),
            None => Ok(usable),
        }
    }

    async fn follow_answer(&mut self) -> Result<(), String> {
        let Self { feeder, id, .. } = *self;
        id.check_pages(&feeder.pages())?;
        let mut answer = self.ask().await?;
        let count = answer.len();
        let now = Instant::now();
        let last_seen = |it| self.seen.get(&it).filter(|_| !answer.contains(&it)).unwrap_or(&now);
        let serving = Addresses::read(id, &feeder.pages()).serving;
        self.seen = serving.into_iter().map(|it| (it, *last_seen(it))).collect();
        let hold = Duration::from_secs(self.job.dns.hold_s.into());
        answer.extend(self.seen.iter().filter(|(_, at)| now - **at < hold).map(|it| *it.0));
        loop {
            let pages = feeder.pages();
            let known = Addresses::read(id, &pages);
            let next = known.towards(&answer);
            if next == known {
                break;
            }
            // A node that does not know an address cannot translate its answers.
            for _ in 0..WAITS_MAX {
                if known.joining.is_empty() || until_all_use(feeder.node, id.tenant).await {
                    break;
                }
            }
            feeder.write(&next.writing(id, &pages)).await?;
        }
        if count > ADDRESSES_MAX {
            return Err(format!("it has {count} addresses, and at most {ADDRESSES_MAX} get flows"));
        }
        Ok(())
    }

    async fn remove_drained(&mut self) -> Option<()> {
        let Self { feeder, id, .. } = *self;
        let before = core::mem::take(&mut self.idle);
        let pages = feeder.pages();
        let mut known = Some(Addresses::read(id, &pages)).filter(|it| !it.draining.is_empty())?;
        let tenant = feeder.node.served().with_mark(id.tenant)?.clone();
        let mut census = feeder.counts.gather(feeder.node, &[tenant.id().0]).await?;
        let counts = census.further.remove(&tenant.id().0).unwrap_or_default();
        let mut busy = BTreeSet::new();
        for service in tenant.services() {
            let drains =
                service.backends.iter().filter(|it| it.of_name.is_some() && it.weight == 0);
            let open = drains.filter(|it| counts.of(BackendId::new(service, it)) > 0);
            busy.extend(open.map(|it| it.endpoint.ip()));
        }
        let now = Instant::now();
        let idle = known.draining.iter().filter(|it| !busy.contains(it));
        self.idle = idle.map(|it| (*it, *before.get(it).unwrap_or(&now))).collect();
        let enough = IDLE + Duration::from_millis(census.lifetime_ms);
        let is_over =
            |it: &mut IpAddr| self.idle.get(it).is_some_and(|since| now - *since > enough);
        known.draining.extract_if(.., is_over).last()?;
        feeder.write(&known.writing(id, &pages)).await.ok()
    }
}

//! Downloads the list of a set again and again.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next download")]

use super::feeder::Feeder;
use super::http;
use crate::config::chain::SetConfig;
use crate::config::feeds::download::Download;
use crate::config::feeds::{DnsConfig, FeedId, JsonPath, Url};
use core::time::Duration;
use nearstate_store::host::clock::wall_ms;

/// The pause after a first failure. It doubles with each further one, up to the interval.
const FIRST_RETRY_S: u64 = 2;
const RETRY_S_MAX: u64 = 300;

#[derive(Clone, PartialEq)]
pub(super) struct DownloadJob {
    set: String,
    url: Url,
    paths: Vec<JsonPath>,
    interval_s: u64,
    dns: DnsConfig,
}

impl DownloadJob {
    pub(super) fn of(set: &SetConfig, dns: DnsConfig) -> Option<Self> {
        Some(Self {
            set: format!("@{}", set.name),
            url: set.url.clone()?,
            paths: set.json_path.clone(),
            interval_s: set.download_interval_s().into(),
            dns,
        })
    }

    /// Never ends.
    pub(super) async fn run(&self, feeder: Feeder<'_>, id: &FeedId) {
        let mut retry_s = FIRST_RETRY_S;
        loop {
            let outcome = self.download(feeder, id).await;
            feeder.note(id, &self.set, &outcome).await;
            let is_well = outcome.is_ok() && id.problem(&feeder.pages()).is_none();
            let pause_s = if is_well { self.interval_s } else { retry_s.min(self.interval_s) };
            retry_s = if is_well { FIRST_RETRY_S } else { RETRY_S_MAX.min(2 * retry_s) };
            tokio::time::sleep(Duration::from_secs(pause_s)).await;
        }
    }

    async fn download(&self, feeder: Feeder<'_>, id: &FeedId) -> Result<(), String> {
        let Self { url, paths, .. } = self.clone();
        let work = |resolver| async move {
            let body = http::get(&resolver, url).await?;
            let read = tokio::task::spawn_blocking(move || Download::read(body.bytes(), &paths));
            read.await.map_err(|error| error.to_string())?
        };
        let list = feeder.contact(id.tenant, &self.dns, work).await?;
        while let Some(change) = list.next_change(id, &feeder.pages(), wall_ms() / 1000)? {
            feeder.write(&change).await?;
        }
        Ok(())
    }
}

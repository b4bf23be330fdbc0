//! A node's copy of the feeds of all tenants. It has none until a chain needs one.
#![expect(clippy::disallowed_methods, reason = "the edge: waits before it asks again")]

use super::cluster::Cluster;
use super::tenant_state::propose;
use crate::config::feeds::FEEDS;
use crate::service::messages::refusal::Refusal;
use core::time::Duration;
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::{PageChange, Pages};
use std::sync::Arc;
use tokio::sync::{Mutex, Notify, watch};

/// How long the owner of the system shard may wait for a change before it answers.
const WAIT_MS: u32 = 5_000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct FeedState {
    copy: Mutex<PageCopy>,
    /// Changes only from one complete copy to the next.
    pub(crate) pages: watch::Sender<Option<Arc<Pages>>>,
    wanted: Notify,
}

impl Default for FeedState {
    fn default() -> Self {
        Self {
            copy: PageCopy::new(FEEDS).into(),
            pages: watch::Sender::new(None),
            wanted: Notify::new(),
        }
    }
}

impl FeedState {
    pub(crate) fn known(&self) -> Option<Arc<Pages>> {
        self.pages.borrow().clone()
    }

    /// Lets [`Self::follow`] begin.
    pub(crate) fn want(&self) {
        self.wanted.notify_one();
    }

    /// Returns the newest pages.
    pub(crate) async fn newest(&self, cluster: &Cluster) -> Result<Arc<Pages>, Refusal> {
        self.want();
        self.fetch(cluster, 0).await
    }

    /// Changes pages. Returns false if another change was faster.
    pub(crate) async fn change(cluster: &Cluster, change: &PageChange) -> Result<bool, Refusal> {
        Ok(propose(cluster, change.encode(), CHANGE_TIMEOUT).await?.is_some())
    }

    async fn fetch(&self, cluster: &Cluster, mut wait_ms: u32) -> Result<Arc<Pages>, Refusal> {
        let mut least = None;
        if self.known().is_none() {
            // A replica that still replays its log would show a block list as empty.
            least = propose(cluster, PageChange::default().encode(), CHANGE_TIMEOUT).await?;
            wait_ms = 0;
        }
        loop {
            let mut question = self.copy.lock().await.question();
            question.wait_ms = core::mem::take(&mut wait_ms);
            let after = question.after;
            let answer = cluster.ask_pages(question).await?;
            let mut copy = self.copy.lock().await;
            if copy.absorb(answer) && Some(copy.pages().revision()) >= least {
                return Ok(self.publish(copy.pages()));
            }
            if copy.pages().revision() == after {
                return Err(Refusal::for_now("the system shard's owner is catching up; try again"));
            }
        }
    }

    fn publish(&self, pages: &Pages) -> Arc<Pages> {
        let last = |pages: &Pages| pages.under(FEEDS).map(|(_, page)| page.revision).max();
        self.known().filter(|known| last(known) == last(pages)).unwrap_or_else(|| {
            let pages = Arc::new(pages.clone());
            self.pages.send_replace(Some(pages.clone()));
            pages
        })
    }

    /// Never ends.
    pub(crate) async fn follow(&self, cluster: &Cluster) {
        self.wanted.notified().await;
        loop {
            tokio::select! {
                fetched = self.fetch(cluster, WAIT_MS) => if fetched.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                },
                () = cluster.until_other_system_owner() => {}
            }
        }
    }
}

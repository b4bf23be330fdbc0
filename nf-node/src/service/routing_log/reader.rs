//! Passes the routing log to the thread of the edge: from this node's replica, or from the owner.

use super::RETRY_PAUSE;
use crate::service::edge::EdgeThread;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::routing_log::{Bookmark, Entries, LogMessage};
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use core::future::pending;
use core::time::Duration;
use nearstate_store::{NodeId, ShardId};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// How long the owner may wait for a new entry before it answers.
const WAIT_MS: u32 = 2_000;
/// Timeout for its answer, beyond that wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Reader {
    mark: Bookmark,
    thread: mpsc::Sender<Entries>,
}

impl Reader {
    pub(super) const fn new(thread: mpsc::Sender<Entries>) -> Self {
        Self { mark: Bookmark::START, thread }
    }

    /// Resolves when the thread has all that the owner had at some moment after the call.
    pub(super) async fn catch_up(&mut self, state: &NodeState, thread: &EdgeThread) {
        loop {
            let Some(entries) = self.ask_owner(&state.cluster, 0).await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            let end = entries.end;
            self.pass(entries, thread).await;
            if self.mark.number == end {
                break;
            }
        }
        let mut statuses = state.edge.notices.status.subscribe();
        // The node has the sender, so the wait cannot fail.
        let _ = statuses.wait_for(|it| it.is_stuck || it.position >= self.mark.number).await;
    }

    /// Never ends.
    pub(super) async fn run(&mut self, state: &NodeState, thread: &EdgeThread) {
        let cluster = &state.cluster;
        let mut logs = cluster.view.routing_log().subscribe();
        let mut maps = cluster.view.follow();
        loop {
            let mark = self.mark;
            let source = other_source(cluster);
            let local = async {
                let log = logs.wait_for(|log| log.end() > mark.number).await.ok()?;
                Some(Entries::of(&log, mark))
            };
            let remote = async {
                let Some(_) = source else { return pending().await };
                self.ask_owner(cluster, WAIT_MS).await
            };
            // An owner that is frozen would keep the question until its timeout.
            let replaced =
                async { while other_source(cluster) == source && maps.changed().await.is_ok() {} };
            let entries = tokio::select! {
                biased;
                entries = local => entries,
                entries = remote => entries,
                () = replaced => continue,
                () = is_behind_as_owner(cluster, mark) => answer(cluster, mark, 0).await.ok(),
            };
            match entries {
                Some(entries) => self.pass(entries, thread).await,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn ask_owner(&self, cluster: &Cluster, wait_ms: u32) -> Option<Entries> {
        let owner = cluster.system_owner().ok()?;
        let mark = self.mark;
        if owner == cluster.me {
            return answer(cluster, mark, wait_ms).await.ok();
        }
        let patience = ANSWER_TIMEOUT + Duration::from_millis(wait_ms.into());
        let answer =
            cluster.call(owner, LogMessage::Read { mark, wait_ms }.encode(), patience).await?;
        Entries::decode(&answer).filter(|it| it.begins_anew || it.first == mark.number)
    }

    async fn pass(&mut self, entries: Entries, thread: &EdgeThread) {
        if entries.begins_anew || !entries.entries.is_empty() {
            // Without room the thread has ended, and has logged why.
            let Ok(place) = self.thread.reserve().await else { return pending().await };
            self.mark = entries.after(self.mark);
            place.send(entries);
            thread.wake();
        }
    }
}

/// Returns the owner of the system shard, if this node has no replica of it.
fn other_source(cluster: &Cluster) -> Option<NodeId> {
    let map = cluster.view.map();
    let placement = map.shard(ShardId::SYSTEM).filter(|it| !it.replicas.contains(&cluster.me))?;
    placement.owner.map(|(node, _)| node)
}

/// Resolves if this node owns a log that ends before the mark: the cluster has lost entries.
async fn is_behind_as_owner(cluster: &Cluster, mark: Bookmark) {
    loop {
        sleep(ANSWER_TIMEOUT).await;
        if cluster.owns_system_shard() && cluster.view.routing_log().borrow().end() < mark.number {
            return;
        }
    }
}

/// Returns what a reader lacks, after the wait that it allows. Only the owner knows the log's end.
pub(super) async fn answer(
    cluster: &Cluster,
    mark: Bookmark,
    wait_ms: u32,
) -> Result<Entries, Refusal> {
    let mut logs = cluster.view.routing_log().subscribe();
    if wait_ms > 0 {
        let news = async { logs.wait_for(|log| log.end() > mark.number).await.is_ok() };
        let _ = timeout(Duration::from_millis(wait_ms.min(WAIT_MS).into()), news).await;
    }
    let is_owner = cluster.owns_system_shard();
    let log = logs.borrow();
    if !is_owner && log.end() <= mark.number {
        return Err(Refusal::for_now("this node does not own the system shard; try again"));
    }
    Ok(Entries::of(&log, mark))
}

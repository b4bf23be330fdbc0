//! The provider edge at one node: the thread that has its tables and sessions, and its state for
//! the other parts of the node. `service/routing_log` connects it to the cluster.

mod keys;
mod worker;

pub(crate) use worker::{EdgeWorker, Wiring};

use crate::router::edge::SessionLanes;
use crate::service::messages::routing_state::sessions::SessionChoice;
use core::task::Waker;
use core::time::Duration;
use crossbeam::channel::Sender;
use nearstate_routing::RouteQuery;
use nearstate_routing::edge::{
    Forwarding, PathReport, Proposal, SessionReport, TableId, TableReport,
};
use nearstate_store::Doorbell;
use std::sync::{Arc, OnceLock};
use tokio::sync::{oneshot, watch};

/// Longest wait for an answer of the thread. It takes a question after some milliseconds of work.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time for which the end of sessions delays the changes of tenants.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(600);
const FAILED: &str = "the thread of the edge has failed, and the node keeps its last routes: \
                      restart the node, and report the error in its log";

type Order = Box<dyn FnOnce(&mut EdgeWorker) + Send>;

/// The edge at this node, at most a fifth of a second old.
#[derive(Clone, Debug, Default)]
pub(crate) struct EdgeStatus {
    /// Whether this node has the sessions.
    pub(crate) is_speaker: bool,
    /// Whether the tables have the whole state, as of `position`.
    pub(crate) is_whole: bool,
    /// Whether this node has stopped following the log.
    pub(crate) is_stuck: bool,
    /// The number of the next entry of the routing log that this node applies. 0 without an edge.
    pub(crate) position: u64,
    /// The bytes of the log in this node's replica.
    pub(crate) log_bytes: u64,
    /// Empty unless this node is the speaker.
    pub(crate) sessions: Vec<SessionReport>,
    pub(crate) tables: Vec<TableReport>,
    pub(crate) counts: EdgeCounts,
    /// Why this node cannot follow the log, or cannot run a session.
    pub(crate) problems: Vec<String>,
}

/// What this process has counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EdgeCounts {
    /// How often it has become the speaker.
    pub(crate) takeovers: u64,
    /// The bytes of the entries that it has proposed.
    pub(crate) bytes_proposed: u64,
    /// Packets of sessions that it has passed on to another node.
    pub(crate) packets_relayed: u64,
    /// Packets of sessions that found no room in the thread's queue.
    pub(crate) packets_lost: u64,
    /// Packets that were no segment, and that BFD has refused.
    pub(crate) packets_invalid: u64,
}

/// What the thread publishes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notices {
    pub(crate) status: watch::Sender<Arc<EdgeStatus>>,
    pub(crate) forwarding: watch::Sender<Option<Arc<Forwarding>>>,
    pub(crate) proposal: watch::Sender<Option<Arc<Proposal>>>,
    /// [`EdgeCounts::takeovers`], while this node is the speaker.
    pub(crate) reign: watch::Sender<Option<u64>>,
    /// The sessions that an operator has shut. The thread only reads these.
    pub(crate) shut: watch::Sender<Vec<SessionChoice>>,
}

impl Notices {
    /// Tells all that the thread has failed. The packet threads keep their last tables.
    fn give_up(&self) {
        self.proposal.send_replace(None);
        self.reign.send_replace(None);
        let last = EdgeStatus::clone(&self.status.borrow());
        let sessions = Vec::new();
        let problems = vec![FAILED.to_owned()];
        let status = EdgeStatus { is_speaker: false, is_stuck: true, sessions, problems, ..last };
        self.status.send_replace(Arc::new(status));
    }
}

/// The way to the thread, which ends with it.
#[derive(Debug)]
pub(crate) struct EdgeThread {
    pub(crate) lanes: Arc<SessionLanes>,
    orders: Sender<Order>,
    bell: Arc<Doorbell>,
    waker: Waker,
}

impl EdgeThread {
    pub(crate) fn order(&self, order: impl FnOnce(&mut EdgeWorker) + Send + 'static) {
        // A thread that has panicked has logged it, and its asker gets no answer.
        let _ = self.orders.send(Box::new(order));
        self.wake();
    }

    pub(crate) fn wake(&self) {
        self.bell.ring();
        self.waker.wake_by_ref();
    }

    /// Returns `None` if the thread is stalled.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut EdgeWorker) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.order(move |worker| drop(sender.send(question(worker))));
        tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct EdgeState {
    pub(crate) notices: Notices,
    /// Starts when the cluster first has an edge.
    pub(crate) thread: OnceLock<EdgeThread>,
}

impl EdgeState {
    pub(crate) fn status(&self) -> Arc<EdgeStatus> {
        self.notices.status.borrow().clone()
    }

    /// Returns the tables of the packet threads.
    pub(crate) fn forwarding(&self) -> Option<Arc<Forwarding>> {
        self.notices.forwarding.borrow().clone()
    }

    /// Waits a moment until this node has told the peers of these tables that their sessions end.
    pub(crate) async fn until_closed(&self, is_meant: impl Fn(&str) -> bool) {
        let is_open = |status: &EdgeStatus| {
            status.sessions.iter().any(|it| it.peer.state == "established" && is_meant(&it.table))
        };
        if !is_open(&self.status()) {
            return;
        }
        let mut statuses = self.notices.status.subscribe();
        let closed = async {
            let position = statuses.wait_for(|it| !is_open(it)).await.ok()?.position;
            // The messages leave when the log has the next entry.
            statuses.wait_for(|it| it.position > position).await.ok().map(drop)
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }

    /// Returns paths of a table. Returns `None` if the thread is stalled.
    pub(crate) async fn paths(&self, table: TableId, query: RouteQuery) -> Option<Vec<PathReport>> {
        let has_table = self.status().tables.iter().any(|it| it.id == table);
        let Some(thread) = self.thread.get().filter(|_| has_table) else { return Some(Vec::new()) };
        thread.ask(move |worker| worker.edge.paths(table, &query)).await
    }
}

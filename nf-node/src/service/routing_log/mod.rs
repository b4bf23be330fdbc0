//! Connects the thread of the edge to the cluster: it gets the routing log, proposes to it, and
//! gets the packets that other nodes have received.
//!
//! The log is a part of the system shard, so the owner of that shard is the speaker. A cluster
//! without an edge starts none of this.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the cluster")]

mod reader;
mod speaking;

use crate::service::edge::{EdgeThread, Wiring};
use crate::service::messages::control_message::Caller;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::routing_log::{LogMessage, SessionPacket};
use crate::service::state::node_state::NodeState;
use core::future::pending;
use core::time::Duration;
use reader::Reader;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Pause after the owner of the system shard has not answered.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Longest time for which a starting node waits for the routes before it takes packets.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Lists of entries that wait for the thread.
const ENTRY_LISTS_MAX: usize = 4;
/// Packets that wait for the way to the speaker.
const RELAYED_MAX: usize = 256;
/// A node that lacks at most this many entries may become the speaker. Its status is not fresh.
const READY_LAG_ENTRIES: u64 = 256;

/// The ends of the thread's queues.
struct Queues {
    reader: Reader,
    relayed: mpsc::Receiver<SessionPacket>,
    stranded: mpsc::Receiver<SessionPacket>,
}

/// The tasks of a node for the edge.
#[derive(Default)]
pub(crate) struct EdgeTasks(Option<Queues>);

impl EdgeTasks {
    /// Reads the routes before a node takes packets. The node must know the roster.
    pub(crate) async fn prepare(state: &NodeState) -> Self {
        let mut tasks = Self::default();
        let queues = has_edge(state).then(|| tasks.start(state)).flatten();
        if let Some((Queues { reader, .. }, thread)) = queues.zip(state.edge.thread.get())
            && timeout(START_TIMEOUT, reader.catch_up(state, thread)).await.is_err()
        {
            tracing::warn!("this node takes packets before it has all routes of the edge");
        }
        tasks
    }

    fn start(&mut self, state: &NodeState) -> Option<&mut Queues> {
        if self.0.is_none() {
            let (sender, entries) = mpsc::channel(ENTRY_LISTS_MAX);
            let (relay, relayed) = mpsc::channel(RELAYED_MAX);
            let (sender_of_stranded, stranded) = mpsc::channel(RELAYED_MAX);
            let store = Arc::downgrade(&state.cluster.store()?);
            let log = state.cluster.view.routing_log().subscribe();
            let notices = state.edge.notices.clone();
            let wiring =
                Wiring { store, log, notices, entries, relay, stranded: sender_of_stranded };
            let thread = EdgeThread::start(wiring);
            let report =
                |error: &_| tracing::error!("the thread of the edge does not start: {error}");
            let thread = thread.inspect_err(report).ok()?;
            state.edge.thread.get_or_init(|| thread);
            self.0 = Some(Queues { reader: Reader::new(sender), relayed, stranded });
        }
        self.0.as_mut()
    }

    /// Never ends.
    pub(crate) async fn run(&mut self, state: &NodeState) {
        let mut rosters = state.tenants.roster.subscribe();
        let mut logs = state.cluster.view.routing_log().subscribe();
        while !has_edge(state) {
            tokio::select! {
                _ = rosters.changed() => {}
                _ = logs.changed() => {}
            }
        }
        let Some((Queues { reader, relayed, stranded }, thread)) =
            self.start(state).zip(state.edge.thread.get())
        else {
            return pending().await;
        };
        tokio::select! {
            () = reader.run(state, thread) => {}
            () = speaking::follow_ownership(state, thread) => {}
            () = speaking::propose(state) => {}
            () = speaking::plan(state, thread) => {}
            () = speaking::relay(state, thread, relayed) => {}
            () = speaking::send_by_others(state, stranded) => {}
            () = follow_forwarding(state) => {}
        }
    }
}

/// The log of a removed edge still has to end its sessions.
fn has_edge(state: &NodeState) -> bool {
    let is_used = state.cluster.view.routing_log().borrow().is_used();
    is_used || state.tenants.roster().edge.is_some()
}

/// Gives the packet threads the newest tables. Returns false if a stalled one has no room for them.
pub(crate) async fn give_tables(state: &NodeState) -> bool {
    let parts = state.routing().zip(state.edge.thread.get());
    let Some(((routing, thread), forwarding)) = parts.zip(state.edge.forwarding()) else {
        return true;
    };
    let bell = routing.first_bell();
    thread.order(move |worker| worker.first_pipe = Some(bell));
    routing.set_edge(&forwarding, &thread.lanes).await
}

async fn follow_forwarding(state: &NodeState) {
    let mut all = state.edge.notices.forwarding.subscribe();
    loop {
        all.mark_unchanged();
        match give_tables(state).await {
            true => drop(all.changed().await),
            false => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Answers another member.
pub(crate) async fn answer(
    state: &NodeState,
    caller: Caller,
    message: LogMessage,
) -> Result<Vec<u8>, Refusal> {
    caller.node().ok_or_else(|| Refusal::for_good("only members share the routing log"))?;
    match message {
        LogMessage::Read { mark, wait_ms } => {
            Ok(reader::answer(&state.cluster, mark, wait_ms).await?.encode())
        }
        LogMessage::Packets(packets) => {
            if let Some(thread) = state.edge.thread.get() {
                thread.ask(move |worker| worker.on_packets(&packets)).await;
            }
            Ok(Vec::new())
        }
        LogMessage::Stranded(packets) => {
            if let Some(thread) = state.edge.thread.get() {
                thread.ask(move |worker| worker.send_for_speaker(&packets)).await;
            }
            Ok(Vec::new())
        }
        LogMessage::Ready => Ok(vec![is_ready(state).into()]),
    }
}

/// Whether waiting would not make this node a better speaker. A new one first reads all routes.
fn is_ready(state: &NodeState) -> bool {
    let status = state.edge.status();
    let end = state.cluster.view.routing_log().borrow().end();
    let takes_packets = state.pipes.get().is_some() || state.tenants.is_simulated;
    let is_level = status.is_whole && status.position + READY_LAG_ENTRIES >= end;
    status.is_stuck || takes_packets && is_level
}

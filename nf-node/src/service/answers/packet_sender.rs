//! Sends packets to the nodes that own their state.
//!
//! A task takes the packets that the pipes have put out and makes one message for each owner. It
//! does not wait for one message before it sends the next. A packet goes back to a pipe if its
//! shard has no owner at the moment, or if this node owns it by now. If a message fails, its
//! packets are lost, as on any wire, and counted.

use crate::config::chain::Remote;
use crate::frame::FRAME_BYTES;
use crate::service::changes::slot_following::{self, Followed};
use crate::service::state::cluster::Cluster;
use crate::service::state::kernel::KernelView;
use crate::service::state::node_state::NodeState;
use crate::state::forwarding::{Exchange, Forwarding};
use crate::state::handover::{Arriving, Handover, Message};
use crate::state::remote_choice::{LOST_NS, RemoteChoice, RemoteDelays, Way};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::limits::FORWARDED_MAX;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_store::host::clock::boot_now;
use nearstate_store::net::messages::APP_BYTES_MAX;
use nearstate_store::server::driver::Store;
use nearstate_store::{Doorbell, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Timeout for another node's acknowledgement of a message.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of messages in flight.
const MESSAGES_MAX: usize = 64;
const _: () = assert!(FORWARDED_MAX * (FRAME_BYTES + 64) <= APP_BYTES_MAX);

/// Connects the pipes with the tasks that exchange packets with other nodes.
pub(crate) struct PacketSender {
    /// Which packets are handed over.
    pub(super) rule: Remote,
    pub(super) queues: Handover,
    /// Notified when a pipe has put out packets.
    told: Arc<Notify>,
    /// Measured delays to other owners.
    pub(super) delays: Arc<RemoteDelays>,
    /// With [`Remote::Auto`], slots follow their packets.
    followed: Option<Followed>,
}

/// A pipe's end of the exchange.
pub(crate) struct PipeEnd {
    pub(crate) forwarding: Forwarding,
    /// Chooses the packets to hand over, if measured delays decide that.
    pub(crate) choice: Option<RemoteChoice>,
}

impl PacketSender {
    /// Sends packets, and lets slots follow theirs. Never ends.
    pub(crate) async fn run(&self, cluster: &Cluster, store: &Store) {
        let following = async {
            if let Some(followed) = &self.followed {
                slot_following::run(cluster, followed).await;
            }
        };
        tokio::join!(self.send(store, cluster.me), following);
    }

    /// Returns the arrivals of packets, if slots follow them.
    pub(super) const fn followed(&self) -> Option<&Followed> {
        self.followed.as_ref()
    }

    async fn send(&self, store: &Store, me: NodeId) {
        let mut messages = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.told.notified() => {}
                Some(()) = messages.next() => continue,
            }
            let other_owner = |shard| store.status(shard)?.leader.filter(|owner| *owner != me);
            let grouped = self.queues.group_by_owner(&other_owner);
            for (owner, Message { packets, shards }) in grouped {
                let count = packets.len() as u64;
                let sent = boot_now();
                if messages.len() >= MESSAGES_MAX {
                    self.queues.leaving.count_lost(count);
                    continue;
                }
                let request = Request::Forward(packets).encode();
                messages.push(async move {
                    let answer = store.call(owner, request, ACKNOWLEDGEMENT_TIMEOUT).await;
                    let is_taken =
                        answer.is_ok_and(|answer| Response::decode(&answer) == Ok(Response::Taken));
                    // The packets need only the way there.
                    let delay_ns = if is_taken { boot_now().since_ns(sent) / 2 } else { LOST_NS };
                    for shard in shards {
                        self.delays.add(shard, Way::Forward, delay_ns);
                    }
                    if !is_taken {
                        self.queues.leaving.count_lost(count);
                    }
                });
            }
        }
    }

    /// Opens the exchange with other nodes. Also returns an end for each pipe that these bells
    /// wake.
    pub(crate) fn open(
        state: &NodeState,
        rule: Remote,
        bells: &[Arc<Doorbell>],
        kernel: KernelView,
    ) -> (Self, Vec<PipeEnd>) {
        let leaving = Arc::<Exchange>::default();
        let told = Arc::new(Notify::new());
        let to_pipe =
            |bell: &Arc<Doorbell>| Arriving { packets: Arc::default(), bell: bell.clone() };
        let arriving: Vec<_> = bells.iter().map(to_pipe).collect();
        let delays = Arc::new(RemoteDelays::new(state.tables.0.len()));
        let slots = state.cluster.view.map().slots;
        let followed = (rule == Remote::Auto).then(|| Followed::new(slots, bells.len(), kernel));
        let chain = state.served().default.chain;
        let tenant = chain.chain().tenant();
        let steering = chain.steering();
        let end = |(pipe, arriving): (usize, &Arriving)| {
            let wake = told.clone();
            let forwarding = Forwarding {
                rule,
                tenant,
                steering: steering.clone(),
                leaving: leaving.clone(),
                arriving: arriving.packets.clone(),
                wake: Box::new(move || wake.notify_one()),
            };
            let arrivals = followed.as_ref().map(|followed| followed.arrivals[pipe].clone());
            let choice = arrivals.map(|arrivals| RemoteChoice::new(delays.clone(), arrivals));
            PipeEnd { forwarding, choice }
        };
        let ends = arriving.iter().enumerate().map(end).collect();
        let queues = Handover { leaving, arriving, tenant, steering: steering.clone() };
        (Self { rule, queues, told, delays, followed }, ends)
    }
}

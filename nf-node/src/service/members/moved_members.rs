//! Lets durable members find each other at new addresses, and brings those into the map.
//!
//! While a member is silent, a durable node asks at its seeds, at the known addresses of all
//! members, and at those that these report. The handshake tells which member listens there. The
//! node also reports its own address, so one seed that two members share is enough. Nodes in memory
//! need not search: they never move, and a member that has moved searches for them.
//!
//! **Invariant:** Only ids and logs decide on votes and leases (promises P2 and P6). Nothing here
//! does more than to tell the store where to dial. Test:
//! `a_durable_cluster_returns_at_other_addresses_with_its_flows`. The edge: connects, and waits.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two searches")]

use super::admission;
use super::leaderless_shards::has_contact;
use crate::service::join::move_member::NewAddress;
use crate::service::join::seed_addresses::SeedAddresses;
use crate::service::messages::control_message::Caller;
use crate::service::state::cluster::Cluster;
use futures::StreamExt;
use futures::future::{join, join3};
use futures::stream::FuturesUnordered;
use nearstate_placement::limits::MEMBERS_MAX;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::client::{Client, Wanted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a connection, and for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two checks for silent members, and between the first two searches for them. Each
/// later pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Longest pause between two searches.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Most addresses in one search: those of the map and of the seeds, and reported ones.
const ADDRESSES_MAX: usize = 4 * MEMBERS_MAX;

/// Keeps a durable node and the other members in reach of each other.
pub(crate) struct MovedMembers<'a> {
    pub(crate) cluster: &'a Cluster,
    /// The cluster with its lineage, for connections as a client.
    pub(crate) wanted: &'a Wanted,
    pub(crate) seeds: &'a SeedAddresses,
    /// The address and the ports of this process.
    pub(crate) own: &'a NewAddress,
}

impl MovedMembers<'_> {
    /// Searches for silent members, and corrects this node's address in the map. Never ends.
    pub(crate) async fn run(&self) {
        join(self.search_silent_members(), self.record_own_address()).await;
    }

    /// Whether the map has this node with another address or other ports.
    fn is_unrecorded(&self) -> bool {
        let map = self.cluster.view.map();
        let member = map.member(self.cluster.me).filter(|member| member.state.is_live());
        member.is_some_and(|member| !self.own.is_that_of(member))
    }

    /// Checks each map, because an earlier process may have proposed an address that commits late.
    async fn record_own_address(&self) {
        let mut maps = self.cluster.view.follow();
        loop {
            if self.is_unrecorded() {
                let me = Caller::Node(self.cluster.me);
                match admission::move_member(self.cluster, me, self.own.clone()).await {
                    Ok(_) => tracing::info!("the cluster has recorded the address of this node"),
                    Err(why) => tracing::debug!(%why, "the map lacks the address of this node"),
                }
                tokio::time::sleep(PAUSE_MIN).await;
            } else if maps.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the other live members without contact to this node.
    fn silent_members(&self) -> Vec<NodeId> {
        let now = boot_now();
        let contacts = self.cluster.store().map(|store| store.peer_contacts()).unwrap_or_default();
        let map = self.cluster.view.map();
        let live = map.members.iter().filter(|member| member.state.is_live());
        let is_silent = |id: &NodeId| *id != self.cluster.me && !has_contact(*id, now, &contacts);
        live.map(|member| member.id).filter(is_silent).collect()
    }

    async fn search_silent_members(&self) {
        let mut before = Vec::new();
        let mut pause = PAUSE_MIN;
        loop {
            let silent = self.silent_members();
            let is_futile = !silent.is_empty() && silent == before;
            pause = if is_futile { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            if !silent.is_empty() {
                self.search(&silent).await;
            }
            before = silent;
            tokio::time::sleep(pause).await;
        }
    }

    /// Asks once at each address where a member may be. A silent address delays no other one.
    async fn search(&self, silent: &[NodeId]) {
        let map = self.cluster.view.map_with_found_addresses();
        let recorded = self.cluster.view.map();
        let members = map.members.iter().chain(&recorded.members);
        let mut next = self.seeds.look_up().await.addresses();
        next.extend(members.filter(|it| it.state.is_live()).map(|member| member.address));
        let mut asked = BTreeSet::from([self.own.address]);
        let mut answers = FuturesUnordered::new();
        loop {
            let is_new = |at: &SocketAddr| asked.len() < ADDRESSES_MAX && asked.insert(*at);
            answers.extend(next.into_iter().filter(is_new).map(|at| self.ask(at, silent)));
            let Some(reported) = answers.next().await else { return };
            next = reported.unwrap_or_default();
        }
    }

    /// Records which member listens at an address. Returns the addresses that it reports.
    async fn ask(&self, address: SocketAddr, silent: &[NodeId]) -> Option<Vec<SocketAddr>> {
        let client = Client::connect_to(self.wanted.clone(), address, TIMEOUT).await.ok()?;
        let node = client.node();
        if node == NodeId(0) || node == self.cluster.me {
            return None;
        }
        self.cluster.view.record_address(node, address);
        let presence = client.call(Question::Presence { from: None }.encode(), TIMEOUT);
        let report = self.report_own_address(&client, silent.contains(&node));
        let (presence, (), ()) = join3(presence, self.fetch_map(&client), report).await;
        match Answer::decode(&presence.ok()?) {
            Ok(Answer::Presence(it)) => Some(it.members.iter().map(|it| it.address).collect()),
            _ => None,
        }
    }

    /// Takes the member's map if it is newer. It may have other members, and may have this node as
    /// gone.
    async fn fetch_map(&self, client: &Client) {
        let view = &self.cluster.view;
        let request = Request::GetMap { newer_than: view.map().epoch, wait_ms: 0 };
        let answer = client.call(request.encode(), TIMEOUT).await.unwrap_or_default();
        if let Ok(Response::Map(map)) = Response::decode(&answer) {
            view.publish(Arc::new(map));
        }
    }

    /// Tells a member where this node listens, if it may not know. The next search repeats that,
    /// so the answer does not matter.
    async fn report_own_address(&self, client: &Client, is_silent: bool) {
        let report = self.own.question().encode();
        if is_silent {
            drop(client.call(report, TIMEOUT).await);
        } else if self.is_unrecorded() {
            // A member believes no client about a node that it is connected to.
            self.cluster.call(client.node(), report, TIMEOUT).await;
        }
    }
}

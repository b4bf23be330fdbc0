//! The faults and metrics of the provider edge. A cluster without one has none.

use crate::service::messages::edge_state::{SessionReport, is_established};
use crate::service::scrape::{Definition, Scrape, families};
use crate::service::state::feature::{Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use crate::service::tenants::{edge_counts, edge_events};
use core::fmt::Display;
use core::sync::atomic::Ordering;
use futures::future::BoxFuture;

families! {
    /// Whether this node holds the sessions of the provider edge.
    EdgeSpeaker: Gauge "nearstate_edge_speaker" [],
    /// Whether a session of the edge is established. Only the speaker has the metrics of sessions.
    EdgeSessionUp: Gauge "nearstate_edge_session_up" ["tenant", "peer"],
    /// Whether the BFD session with the peer is up.
    EdgeBfdUp: Gauge "nearstate_edge_bfd_up" ["tenant", "peer"],
    /// Routes that the edge has accepted from the peer.
    EdgeAccepted: Gauge "nearstate_edge_accepted_routes" ["tenant", "peer"],
    /// Routes of an earlier session that stay during a graceful restart.
    EdgeStale: Gauge "nearstate_edge_stale_routes" ["tenant", "peer"],
    /// How often another node has taken the present session over.
    EdgeTakeovers: Gauge "nearstate_edge_session_takeovers" ["tenant", "peer"],
    /// Sessions, updates and faults of a peer at this speaker. The series begins with the first.
    EdgePeerEvents: Counter "nearstate_edge_peer_events_total" ["tenant", "peer", "event"],
    /// Prefixes in a routing table of the edge at this node.
    EdgePrefixes: Gauge "nearstate_edge_prefixes" ["tenant"],
    /// Prefixes for which that table had no room.
    EdgeTableFull: Counter "nearstate_edge_table_full_total" ["tenant"],
    /// Labels in the edge's range.
    EdgeLabels: Gauge "nearstate_edge_labels" [],
    /// Labels that customers hold.
    EdgeLabelsHeld: Gauge "nearstate_edge_labels_held" [],
    /// Customers that this node has refused because no labels were free.
    EdgeLabelsExhausted: Counter "nearstate_edge_labels_exhausted_total" [],
    /// How far this node has followed the routing log.
    EdgeLogPosition: Gauge "nearstate_edge_log_position" [],
    /// Size of the routing log.
    EdgeLogBytes: Gauge "nearstate_edge_log_bytes" [],
    /// Bytes that this node has proposed for the routing log.
    EdgeProposedBytes: Counter "nearstate_edge_proposed_bytes_total" [],
    /// Reasons why this node cannot follow the routing log, or cannot run a session.
    EdgeProblems: Gauge "nearstate_edge_problems" [],
    /// Events of the edge at this node: takeovers, and packets of sessions that it has passed on
    /// (packets-relayed), had no room for (packets-lost) or could not read (packets-invalid).
    EdgeEvents: Counter "nearstate_edge_events_total" ["event"],
}

pub(super) struct Edge;

impl Feature for Edge {
    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        counts
            .0
            .extend(edge_counts(node).into_iter().map(|(name, count)| (name.to_owned(), count)));
    }

    fn families(&self) -> &'static [Definition] {
        Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { add_to(scrape, node) })
    }
}

fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let roster = state.tenants.roster();
    let status = state.edge.status();
    if let Some(edge) = &roster.edge {
        scrape.add(Family::EdgeLabels, &[], edge.file.label_range().count().into());
        scrape.add(Family::EdgeLabelsHeld, &[], roster.labels().count() as u64);
        let refused = state.tenants.labels_exhausted.load(Ordering::Relaxed);
        scrape.add(Family::EdgeLabelsExhausted, &[], refused);
    } else if status.tables.is_empty() {
        return;
    }
    scrape.add(Family::EdgeSpeaker, &[], status.is_speaker.into());
    scrape.add(Family::EdgeLogPosition, &[], status.position);
    scrape.add(Family::EdgeProblems, &[], status.problems.len() as u64);
    scrape.add(Family::EdgeLogBytes, &[], status.log_bytes);
    scrape.add(Family::EdgeProposedBytes, &[], status.counts.bytes_proposed);
    for (event, count) in edge_events(&status) {
        scrape.add(Family::EdgeEvents, &[&event], count);
    }
    for table in &status.tables {
        scrape.add(Family::EdgePrefixes, &[&table.name], table.prefixes);
        scrape.add(Family::EdgeTableFull, &[&table.name], table.table_full);
    }
    status.sessions.iter().for_each(|session| add_session(scrape, session));
}

fn add_session(scrape: &mut Scrape, session: &SessionReport) {
    let SessionReport { table, peer, bfd, .. } = session;
    let labels: [&dyn Display; 2] = [table, &peer.address];
    scrape.add(Family::EdgeSessionUp, &labels, is_established(session).into());
    scrape.add(Family::EdgeAccepted, &labels, peer.accepted);
    scrape.add(Family::EdgeStale, &labels, session.stale);
    scrape.add(Family::EdgeTakeovers, &labels, session.takeovers);
    if let Some(bfd) = bfd {
        scrape.add(Family::EdgeBfdUp, &labels, (bfd == "up").into());
    }
    for (event, count) in peer.counts.iter().filter(|(_, count)| **count > 0) {
        scrape.add(Family::EdgePeerEvents, &[table, &peer.address, event], *count);
    }
}

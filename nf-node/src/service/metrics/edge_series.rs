//! The metrics of the provider edge. A cluster without one has none.

use super::families::Family;
use super::scrape::Scrape;
use crate::service::messages::edge_state::{SessionReport, is_established};
use crate::service::state::node_state::NodeState;
use crate::service::tenants::edge_events;
use core::fmt::Display;
use core::sync::atomic::Ordering;

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let (roster, status) = (state.tenants.roster(), state.edge.status());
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

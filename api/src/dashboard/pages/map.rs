//! The map: which node owns and replicates which shard, and which shard has which slot.

use super::nodes::{Nodes, name_order};
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{self, Tone, notice, table};
use crate::dashboard::readings::Snapshot;
use crate::dashboard::viewer::Viewer;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{ReplicaLease, Subject};
use nearstate_store::ShardId;
use nearstate_text::{counted, grouped};
use std::fmt::Write as _;

const PAGE: Page = Page {
    section: "/map",
    title: "Map",
    lead: "A flow belongs to a slot, a slot to a shard, and a shard to the node that owns it.",
    is_live: true,
};
/// Most squares of the picture. With more slots, each square stands for several.
const SQUARES_MAX: usize = 1_024;
const SQUARES_PER_COLUMN: usize = 12;
/// Width of the picture in squares, with room for the gaps between the shards.
const COLUMNS_MIN: usize = 90;

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = viewer.snapshot().await.map(|snapshot| view(&snapshot, viewer.may_change()));
    viewer.respond(PAGE, content)
}

fn view(snapshot: &Snapshot, may_change: bool) -> Markup {
    let nodes = Nodes::new(snapshot);
    let status = &snapshot.status;
    let findings = status.findings();
    let moves = status.moves();
    html! {
        .stack {
            @for finding in findings.iter().filter(|it| it.subject == Subject::Placement) {
                (notice(Tone::Warn, &finding.to_string()))
            }
            @if let Some(first) = moves.first() {
                @let slots = counted(moves.len(), "slot");
                (notice(Tone::Info, &format!("{slots} to move. Now: {first}.")))
            }
        }
        (nodes.cards(may_change))
        section.card {
            .row.spread {
                h2 { "Shards" }
                @if may_change { a.button.small href="/map/rebalance" { "Rebalance…" } }
            }
            (shards(snapshot, &nodes))
        }
        section.card {
            .row.spread {
                h2 { "Slots, in the colour of their owner" }
                span.quiet.small { "map version " (status.map.epoch.0) }
            }
            (slots(snapshot, &nodes))
        }
    }
}

fn shards(snapshot: &Snapshot, nodes: &Nodes<'_>) -> Markup {
    let status = &snapshot.status;
    let behind = status.behind();
    let has = |shard, node, lease| status.followers_with(shard, lease).contains(&node);
    let fault = |shard, node| match status.answers(node) {
        true if has(shard, node, ReplicaLease::Refused) => Some("refused a lease"),
        true => behind.iter().any(|it| it.shard == shard && it.node == node).then_some("behind"),
        false => Some("silent"),
    };
    let voters = |shard| {
        let mut voters = status.voters(shard);
        voters.sort_by_key(|node| name_order(nodes.name(*node)));
        voters
    };
    let rows = html! {
        @for shard in status.map.shards.iter().map(|placement| placement.shard) {
            @let owned = status.owned(shard).map(|(_, owned)| owned);
            tr {
                th scope="row" { (shard) }
                td { (nodes.owner(shard)) }
                td { .chips {
                    @for node in voters(shard) {
                        @let fault = fault(shard, node);
                        span.chip.absent[fault.is_some()] {
                            (nodes.name(node))
                            @if let Some(fault) = fault { ", " (fault) }
                            @else if has(shard, node, ReplicaLease::Held) { ", holds a lease" }
                        }
                    }
                } }
                td.number data-label="slots" {
                    @if shard == ShardId::SYSTEM { "system" }
                    @else { (grouped(nodes.slots_of(shard))) }
                }
                @if let Some(table) = owned.filter(|owned| owned.capacity > 0) {
                    td.number data-label="entries" { (grouped(table.entries)) }
                    td.wide { (parts::fill(table.entries, table.capacity)) }
                } @else {
                    td colspan="2" {}
                }
            }
        }
    };
    table("Shards", &["Shard", "Owner", "Replicas", "Slots#", "Entries#", "Table"], &rows)
}

/// A square for each slot, in one block for each shard. The blocks of a node are side by side.
fn slots(snapshot: &Snapshot, nodes: &Nodes<'_>) -> Markup {
    let status = &snapshot.status;
    let owner = |shard| status.owned(shard).map(|(node, _)| node);
    let name = |shard| owner(shard).map_or("no owner", |node| nodes.name(node));
    let mut shards: Vec<_> = status.map.shards.iter().skip(1).map(|it| it.shard).collect();
    shards.sort_by_key(|shard| name_order(name(*shard)));
    let per_square = status.map.slot_to_shard.len().div_ceil(SQUARES_MAX).max(1);
    let mut columns = 0;
    let block = |shard: &ShardId| {
        let squares = (nodes.slots_of(*shard) as usize).div_ceil(per_square);
        let path = (0..squares).fold(String::new(), |mut path, at| {
            let column = columns + at / SQUARES_PER_COLUMN;
            let row = at % SQUARES_PER_COLUMN;
            let _ = write!(path, "M{} {}h4v4h-4z", column * 5, row * 5);
            path
        });
        columns += squares.div_ceil(SQUARES_PER_COLUMN) + 1;
        path
    };
    let paths: Vec<String> = shards.iter().map(block).collect();
    let size = format!("0 0 {} {}", columns.max(COLUMNS_MIN) * 5, SQUARES_PER_COLUMN * 5);
    html! {
        svg.slots viewBox=(size) aria-hidden="true" {
            @for (shard, squares) in shards.iter().zip(paths) {
                path.(owner(*shard).map_or("bad", |node| nodes.colour(node))) d=(squares) {
                    title { (shard) ", " (name(*shard)) }
                }
            }
        }
        .row.spread.small {
            @for shard in shards {
                span {
                    (nodes.owner(shard))
                    @let slots = counted(nodes.slots_of(shard) as usize, "slot");
                    span.quiet { " · " (shard) " · " (slots) }
                }
            }
        }
    }
}

//! The use of tables and ports, and the time until each is full at its recent growth.

use super::nodes::Nodes;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, badge, command, duration, facts, fill, missing, table};
use crate::dashboard::readings::{Pools, Snapshot};
use crate::dashboard::scope::Scope;
use crate::dashboard::trend::{Forecast, Trend};
use crate::dashboard::viewer::Viewer;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{PoolUse, PoolsReport, Subscriber};
use nearstate_text::grouped;
use std::time::Duration;

const PAGE: Page = Page {
    section: "/capacity",
    title: "Capacity",
    lead: "Tables and ports, and when they are full if the growth of the last minutes goes on.",
    is_live: true,
};
const PORTS_PAGE: Page = Page {
    section: "/ports",
    title: "Ports",
    lead: "The external ports of the NAT, and the hosts that have the most of them.",
    is_live: true,
};
/// Most hosts on that page.
const SUBSCRIBERS_MAX: usize = 20;
/// Time until full below which the forecast is a warning.
const SOON_MS: u64 = 600_000;

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = tokio::try_join!(viewer.snapshot(), viewer.pools()).map(|(snapshot, pools)| {
        html! {
            section.card { h2 { "Tables" } (tables(&snapshot)) (command("nearstate status")) }
            (ports(&pools.report, Some(&pools), &viewer.scope))
        }
    });
    viewer.respond(PAGE, content)
}

/// Shows the ports of a tenant. It has no forecast, because servers keep no earlier readings.
pub(in crate::dashboard) async fn show_ports(viewer: Viewer) -> Response {
    let client = &viewer.client;
    let scope = &viewer.scope;
    let asking = async {
        tokio::try_join!(client.nat_pools(Duration::ZERO), client.nat_subscribers(SUBSCRIBERS_MAX))
    };
    let content = async {
        let (report, list) = viewer.paced_for_tenants(asking).await??;
        Ok(html! {
            (ports(&report, None, scope))
            @if !list.subscribers.is_empty() { (subscribers(&list.subscribers, scope)) }
        })
    };
    viewer.respond(PORTS_PAGE, content.await)
}

fn subscribers(all: &[Subscriber], scope: &Scope) -> Markup {
    let rows = html! {
        @for it in all {
            tr {
                th scope="row" { (it.address) }
                td.number data-label="blocks" { (grouped(it.blocks.into())) }
                td.number data-label="ports" { (grouped(it.live)) }
                td.number data-label="resting" { (grouped(it.resting)) }
            }
        }
    };
    html! {
        section.card {
            h2 { "Hosts with the most ports" }
            (table("Hosts", &["Host", "Blocks#", "Ports#", "Resting#"], &rows))
            (scope.command("nearstate nat subscribers"))
        }
    }
}

fn forecast(trend: Option<&Trend>, limit: u64) -> Markup {
    match trend.map_or(Forecast::Unknown, |trend| trend.forecast(limit)) {
        Forecast::Unknown => badge(Tone::Plain, "measuring"),
        Forecast::Steady => badge(Tone::Good, "not growing"),
        Forecast::Full => badge(Tone::Bad, "full"),
        Forecast::FullInMs(ms) => {
            let tone = if ms < SOON_MS { Tone::Warn } else { Tone::Plain };
            badge(tone, &format!("full in {}", duration(ms)))
        }
    }
}

fn tables(snapshot: &Snapshot) -> Markup {
    let nodes = Nodes::new(snapshot);
    let rows = html! {
        @for shard in snapshot.status.map.shards.iter().skip(1).map(|placement| placement.shard) {
            tr {
                th scope="row" { (shard) }
                td { (nodes.owner(shard)) }
                @if let Some((_, table)) = snapshot.status.owned(shard) {
                    td.number data-label="entries" { (grouped(table.entries)) }
                    td.number data-label="of" { (grouped(table.capacity)) }
                    td.wide { (fill(table.entries, table.capacity)) }
                    td { (forecast(snapshot.trends.entries_by_shard.get(&shard), table.capacity)) }
                } @else {
                    td colspan="4" {}
                }
            }
        }
    };
    table("Tables", &["Shard", "Owner", "Entries#", "Room for#", "Use", "Forecast"], &rows)
}

fn ports(report: &PoolsReport, earlier: Option<&Pools>, scope: &Scope) -> Markup {
    html! {
        (missing(&report.no_answer, &[]))
        @for one in &report.pools { (pool(one, earlier, scope)) }
        @if report.pools.is_empty() && report.no_answer.is_empty() {
            section.card { h2 { "Ports" } p.quiet { "The chain has no NAT." } }
        }
    }
}

fn pool(pool: &PoolUse, earlier: Option<&Pools>, scope: &Scope) -> Markup {
    let list = |ranges: &[_]| ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let blocks = [("All blocks", pool.total), ("Blocks of the fullest slot", pool.fullest_slot)];
    html! {
        section.card {
            div {
                .row.spread {
                    h2 { "Ports of pool " (pool.pool) }
                    @if let Some(earlier) = earlier {
                        (forecast(earlier.blocks_held.get(&pool.pool), pool.total.blocks))
                    }
                }
                p.quiet.small {
                    (list(&pool.staying))
                    @if !pool.closing.is_empty() { "; closing: " (list(&pool.closing)) }
                }
            }
            .columns {
                @for (name, blocks) in blocks {
                    div {
                        p.small {
                            (name) ": "
                            span.quiet {
                                (grouped(blocks.blocks_held)) " of " (grouped(blocks.blocks))
                            }
                        }
                        (fill(blocks.blocks_held, blocks.blocks))
                    }
                }
            }
            (facts(&[
                ("TCP ports", grouped(pool.live.tcp)),
                ("UDP ports", grouped(pool.live.udp)),
                ("ICMP identifiers", grouped(pool.live.icmp)),
                ("Resting after use", grouped(pool.resting.sum())),
                ("Hosts near their quota", grouped(pool.subscribers_short.into())),
            ]))
            p.quiet.small {
                "A host gets ports in blocks of 64 from its slot. If the slot has no free block, "
                "its hosts get no more."
            }
            (scope.command("nearstate nat pools"))
        }
    }
}

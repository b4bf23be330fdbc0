//! The drops: their rates by reason, and the packets that the nodes dropped last.

use super::filters::{ListQuery, ROWS};
use super::why;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{ago, amount, gauge, missing, table};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{DropCursor, DropList};
use nearstate_nf_node::DropReason;
use nearstate_placement::steering::ip_protocol::Named;
use std::collections::BTreeMap;

const PATH: &str = "/drops";
const PAGE: Page = Page {
    section: PATH,
    title: "Drops",
    lead: "Every dropped packet has a reason.",
    is_live: true,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let query = match ListQuery::of(&viewer) {
        Ok(query) => query,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    let form = query.form(PATH, "side=inside reason!=no-state");
    viewer.respond_below(PAGE, form, content(&viewer, &query).await)
}

async fn content(viewer: &Viewer, query: &ListQuery) -> Result<Markup, Problem> {
    let filter = query.filter()?;
    let start = DropCursor::default();
    let list = viewer.paced_for_tenants(viewer.client.recent_drops(&filter, &start, ROWS));
    let (list, by_reason) = tokio::join!(list, by_reason(viewer, query));
    let list = viewer.caller.shown(list??);
    Ok(html! {
        section.card {
            .row.spread { h2 { "By reason" } span.quiet.small { "all drops, without the filter" } }
            (by_reason?)
        }
        section.card {
            .row.spread {
                h2 { "Last packets" }
                span.quiet.small { "a sample: each packet thread keeps only its latest drops" }
            }
            (packets(&list, query))
            (query.scope.command("nearstate watch drops"))
        }
    })
}

fn reason(name: &str, query: &ListQuery) -> Markup {
    html! { a.badge.warn href=(query.narrowed(PATH, &format!("reason={name}"))) { (name) } }
}

/// Nodes know the rates of the cluster, and the sums of each tenant.
async fn by_reason(viewer: &Viewer, query: &ListQuery) -> Result<Markup, Problem> {
    let mut amounts = BTreeMap::<String, f64>::new();
    if !viewer.scope.is_cluster() {
        let drops = viewer.visit()?.status().await?.report.drops;
        amounts.extend(drops.into_iter().map(|(name, packets)| (name, packets as f64)));
        return Ok(reasons(&amounts, query));
    }
    for (name, rate) in viewer.snapshot().await?.loads.iter().flat_map(|load| &load.drop_rates) {
        *amounts.entry(name.to_string()).or_default() += rate;
    }
    Ok(reasons(&amounts, query))
}

fn reasons(amounts: &BTreeMap<String, f64>, query: &ListQuery) -> Markup {
    let (time, unit, heading) = match query.scope.is_cluster() {
        true => (" in the last seconds", "packets/s", "Packets per second"),
        false => ("", "packets", "Packets since the nodes started"),
    };
    let most = amounts.values().copied().fold(0.0, f64::max);
    if most <= 0.0 {
        return html! { p.empty { "No packet was dropped" (time) "." } };
    }
    let known = |name: &str| DropReason::ALL.iter().find(|known| known.name() == name);
    let rows = html! {
        @for (name, rate) in amounts {
            tr {
                td { (reason(name, query)) }
                td.words.quiet { @if let Some(known) = known(name) { (known.meaning()) } }
                td.wide.warn data-label=(unit) { (gauge(rate / most, &amount(*rate))) }
            }
        }
    };
    table("Reasons", &["Reason", "Meaning", heading], &rows)
}

fn packets(list: &DropList, query: &ListQuery) -> Markup {
    let rows = html! {
        @for drop in &list.drops {
            @let to = Some(drop.destination);
            @let details = why::about(&query.scope, drop.protocol, drop.source, to, drop.side);
            tr {
                td.quiet { (ago(drop.at_ms, drop.at_ms.saturating_add(drop.ago_ms))) }
                td title=[drop.meaning()] { (reason(&drop.reason, query)) }
                td data-label="from" { (drop.side) }
                td { (Named(drop.protocol)) }
                td { (query.endpoint(PATH, drop.source)) }
                td data-label="to" { (query.endpoint(PATH, drop.destination)) }
                td { a href=(details) { "Why?" } }
                @if query.scope.is_cluster() { td data-label="at" { (drop.node) } }
            }
        }
    };
    let headings =
        ["When", "Reason", "From", "Protocol", "Source", "Destination", "Details", "Node"];
    html! {
        (missing(&list.no_answer, &list.without_data))
        @if list.drops.is_empty() {
            p.empty { "No dropped packet matches." }
        } @else {
            (table("Dropped packets", query.scope.columns(&headings, 1), &rows))
        }
    }
}

//! The open flows: page by page, or those and their hosts with the most bytes.

use super::filters::{ListQuery, ROWS, malformed};
use super::why;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{NO_FIGURE, bytes, gauge, missing, table, tabs};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{FlowCursor, FlowList, LiveFlow, TopReport};
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_text::grouped;
use std::time::Duration;
use tokio::time::Instant;

const PATH: &str = "/flows";
const PAGE: Page = Page {
    section: PATH,
    title: "Flows",
    lead: "The open flows. Select an address to see only its flows.",
    is_live: true,
};
/// A page rests this many times as long as its scan took, so it costs at most 0.5 % of a core.
const REST_FACTOR: u32 = 200;
/// The longest rest. A longer scan has mostly waited for a node.
const REST_MAX: Duration = Duration::from_secs(30);
/// The names of the views, and their values in the address.
const VIEWS: [(&str, &str); 3] = [("All", ""), ("Top flows", "top"), ("Top hosts", "hosts")];

pub(in crate::dashboard) async fn show(mut viewer: Viewer) -> Response {
    let query = match ListQuery::of(&viewer) {
        Ok(query) => query,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    let began = Instant::now();
    let content = list(&viewer, &query).await.map(|list| {
        let tab = |(name, view)| {
            let address = query.scope.address(PATH, &[("filter", &query.filter), ("view", view)]);
            (name, address, query.view == view)
        };
        html! { section.card { div { (tabs(VIEWS.map(tab))) } (list) } }
    });
    viewer.interval = viewer.interval.max((began.elapsed() * REST_FACTOR).min(REST_MAX));
    viewer.respond_below(PAGE, query.form(PATH, "tcp host=10.16.0.0/24 port!=443"), content)
}

async fn list(viewer: &Viewer, query: &ListQuery) -> Result<Markup, Problem> {
    let Viewer { api, caller, client, .. } = viewer;
    let filter = query.filter()?;
    if !query.view.is_empty() {
        let report = api.paced(caller, client.top(&filter, ROWS)).await??;
        return Ok(top(&caller.shown(report), query));
    }
    let cursor = match query.cursor.as_str() {
        "" => FlowCursor::default(),
        text => text.parse().map_err(malformed)?,
    };
    let list = api.paced(caller, client.flows(&filter, cursor, ROWS)).await??;
    Ok(page(&caller.shown(list), query))
}

fn page(list: &FlowList, query: &ListQuery) -> Markup {
    let at =
        |cursor: &str| query.scope.address(PATH, &[("filter", &query.filter), ("cursor", cursor)]);
    html! {
        (missing(&list.no_answer, &list.without_data))
        @match (list.flows.is_empty(), list.next) {
            (false, _) => (flows(&list.flows, query)),
            (true, None) => p.empty { "No flow matches." },
            (true, Some(_)) => p.empty { "No flow matches in this part of the tables." },
        }
        .row.spread {
            (query.scope.command("nearstate watch flows"))
            .row {
                @if !query.cursor.is_empty() { a.button.small href=(at("")) { "First page" } }
                @if let Some(next) = list.next {
                    a.button.small href=(at(&next.to_string())) { "Next page" }
                }
            }
        }
    }
}

fn top(report: &TopReport, query: &ListQuery) -> Markup {
    html! {
        (missing(&report.no_answer, &report.without_data))
        @if report.flows.is_empty() {
            p.empty { "No flow matches." }
        } @else if query.view == "hosts" {
            (hosts(report, query))
        } @else {
            (flows(&report.flows, query))
        }
        @if report.coverage < 1.0 {
            p.quiet.small {
                "This is a sample of " (format!("{:.1}", report.coverage * 100.0))
                " % of the entries. The command goes through all of them."
            }
        }
        (query.scope.command("nearstate watch top"))
    }
}

fn flows(flows: &[LiveFlow], query: &ListQuery) -> Markup {
    let end = |end: Option<_>| end.map_or(html! { (NO_FIGURE) }, |end| query.endpoint(PATH, end));
    let rows = html! {
        @for flow in flows {
            tr {
                td { (Named(flow.protocol)) }
                td { (end(Some(flow.source))) }
                td data-label="to" { (end(flow.destination)) }
                td data-label="as" { (end(flow.backend.or(flow.external))) }
                td { (flow.state) }
                td.number data-label="packets" { (grouped(flow.packets)) }
                td.number { (bytes(flow.bytes)) }
                @let (from, to) = (flow.source, flow.destination);
                td { a href=(why::about(&query.scope, flow.protocol, from, to, "")) { "Explain" } }
                @if query.scope.is_cluster() { td data-label="at" { (flow.node) } }
            }
        }
    };
    let headings = [
        "Protocol",
        "Source",
        "Destination",
        "Translated to",
        "State",
        "Packets#",
        "Bytes#",
        "Details",
        "Owner",
    ];
    table("Flows", query.scope.columns(&headings, 1), &rows)
}

fn hosts(report: &TopReport, query: &ListQuery) -> Markup {
    let most = report.hosts.iter().map(|host| host.bytes).max().unwrap_or(0).max(1);
    let rows = html! {
        @for host in &report.hosts {
            @let filter = format!("{} host={}", query.filter, host.address);
            tr {
                @let address = query.scope.address(PATH, &[("filter", filter.trim())]);
                td { a.mono href=(address) { (host.address) } }
                td.number data-label="flows" { (grouped(host.flows)) }
                td.number data-label="packets" { (grouped(host.packets)) }
                td.wide { (gauge(host.bytes as f64 / most as f64, &bytes(host.bytes))) }
            }
        }
    };
    table("Hosts", &["Host", "Flows#", "Packets#", "Bytes"], &rows)
}

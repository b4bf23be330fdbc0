//! The alerts that the nodes raised last, and the rules that are loaded and skipped.

use super::filters::{ListQuery, ROWS};
use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, ago, bytes, facts, missing, table};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{AlertCursor, AlertList, RecentAlert, Signatures};
use nearstate_placement::steering::ip_protocol::Named;

const PATH: &str = "/alerts";
const PAGE: Page = Page {
    section: PATH,
    title: "Alerts",
    lead: "Packets and streams that have matched a signature.",
    is_live: true,
};
/// The places in an alert's JSON that say what its flow has asked for.
const NAMES: [&str; 4] = ["/http/hostname", "/http/url", "/tls/sni", "/dns/query/0/rrname"];

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let query = match ListQuery::of(&viewer) {
        Ok(query) => query,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    let form = query.form(PATH, "action=blocked severity=1,2");
    viewer.respond_below(PAGE, form, content(&viewer, &query).await)
}

async fn content(viewer: &Viewer, query: &ListQuery) -> Result<Markup, Problem> {
    let filter = query.filter()?;
    let start = AlertCursor::default();
    let client = &viewer.client;
    let both =
        async { tokio::join!(client.recent_alerts(&filter, &start, ROWS), client.signatures()) };
    let (list, report) = viewer.paced_for_tenants(both).await?;
    Ok(html! {
        section.card {
            .row.spread {
                h2 { "Last alerts" }
                span.quiet.small { "each node keeps its latest alerts, and its file has all" }
            }
            (alerts(&viewer.caller.shown(list?), query))
            (query.scope.command("nearstate watch alerts"))
        }
        section.card {
            h2 { "Signatures" }
            @if let Some(signatures) = &report?.signatures {
                (rules(signatures, &query.scope))
            } @else {
                p.empty { "The chain lacks the function " code { "ips" } "." }
            }
        }
    })
}

fn alerts(list: &AlertList, query: &ListQuery) -> Markup {
    let now_ms = now_ms();
    let rows = html! { @for alert in &list.alerts { (row(alert, query, now_ms)) } };
    let headings =
        ["When", "Action", "Severity", "Signature", "Protocol", "Source", "Destination", "Node"];
    html! {
        (missing(&list.no_answer, &list.without_data))
        @if list.alerts.is_empty() {
            p.empty { "No alert matches." }
        } @else {
            (table("Alerts", query.scope.columns(&headings, 1), &rows))
        }
    }
}

fn row(alert: &RecentAlert, query: &ListQuery, now_ms: u64) -> Markup {
    let only = |key: &str, value: &dyn ToString| {
        query.narrowed(PATH, &format!("{key}={}", value.to_string()))
    };
    let tone = if alert.action == "blocked" { Tone::Bad } else { Tone::Warn };
    let name: String = NAMES.iter().filter_map(|at| alert.eve.pointer(at)?.as_str()).collect();
    html! {
        tr {
            td.quiet { (ago(alert.at_ms, now_ms)) }
            td { a.badge.(tone) href=(only("action", &alert.action)) { (alert.action) } }
            td data-label="severity" { (alert.severity) }
            td.words title=(alert.category) {
                a.mono href=(only("sid", &alert.sid)) { (alert.sid) } " " (alert.signature)
                @if !name.is_empty() { div.quiet.small { (name) } }
            }
            td { (Named(alert.protocol)) }
            td { (query.endpoint(PATH, alert.source)) }
            td data-label="to" { (query.endpoint(PATH, alert.destination)) }
            @if query.scope.is_cluster() { td data-label="at" { (alert.node) } }
        }
    }
}

fn rules(signatures: &Signatures, scope: &Scope) -> Markup {
    let Signatures { loaded, skipped, first_skipped, memory_bytes, .. } = signatures;
    let rows = html! {
        @for rule in first_skipped.iter().take(ROWS) {
            tr {
                td.mono { (rule.file) }
                td.number data-label="line" { (rule.line) }
                td.number data-label="sid" { @if let Some(sid) = rule.sid { (sid) } }
                td.words { (rule.reason) }
            }
        }
    };
    html! {
        (facts(&[
            ("Loaded", loaded.to_string()),
            ("Skipped", skipped.to_string()),
            ("Memory", bytes(*memory_bytes)),
        ]))
        @if *skipped > 0 { (table("Skipped rules", &["File", "Line#", "Sid#", "Reason"], &rows)) }
        @if *skipped > ROWS as u64 {
            @let path = format!("/v1{}", scope.path("/signatures"));
            p.quiet.small { a href=(path) { "The API lists more skipped rules." } }
        }
    }
}

//! One tenant: its traffic, what it uses of its quotas, and what the operator has granted.

use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, ago, amount, bytes, command, fill, missing, notice, table};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::tenants::TenantStatus;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::TenantReport;
use nearstate_text::grouped;

const PAGE: Page = Page {
    section: "/",
    title: "Overview",
    lead: "The traffic since the nodes started, and the use of the quotas now.",
    is_live: true,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = async { Ok(content(&viewer.visit()?.status().await?, &viewer.scope)) };
    viewer.respond(PAGE, content.await)
}

fn content(TenantStatus { report, no_answer }: &TenantStatus, scope: &Scope) -> Markup {
    let (counts, dropped) = (&report.counts, report.drops.values().sum::<u64>());
    let packets = |count: u64| format!("packets: {}", amount(count as f64));
    let tiles = [
        ("/usage", "Sent out", bytes(counts.bytes_out), packets(counts.packets_out)),
        ("/usage", "Received", bytes(counts.bytes_in), packets(counts.packets_in)),
        ("/flows", "New flows", amount(counts.flows as f64), "see the open ones".to_owned()),
        ("/drops", "Dropped packets", amount(dropped as f64), "see the reasons".to_owned()),
    ];
    html! {
        div.stack { @for problem in &report.problems { (notice(Tone::Bad, problem)) } }
        (missing(no_answer, &[]))
        .tiles {
            @for (path, name, figure, below) in &tiles {
                a.card.tile href=(scope.path(path)) {
                    span.quiet.small { (name) } b { (figure) } span.quiet.small { (below) }
                }
            }
        }
        section.card { h2 { "Quotas" } (quotas(report)) }
        section.card {
            .row.spread {
                h2 { "Settings" }
                span.quiet.small {
                    a href=(scope.path("/settings")) { "Version " (report.version) } ", applied "
                    (ago(report.applied_s.saturating_mul(1000), now_ms()))
                }
            }
            (grant(report))
            @if !scope.is_own { (command(&format!("nearstate tenant show {}", report.name))) }
        }
    }
}

fn quotas(TenantReport { quota, entries, ports, stream_bytes, .. }: &TenantReport) -> Markup {
    let streams = Some(quota.stream_bytes).filter(|limit| *limit > 0);
    let mut all = vec![
        ("Entries", Some(*entries), Some(u64::from(quota.entries))),
        ("Reserved entries", None, Some(u64::from(quota.reserved_entries))),
        ("External ports", Some(*ports), quota.ports.map(u64::from)),
        ("Packets per second", None, quota.packets_per_s.map(u64::from)),
        ("New flows per second", None, Some(u64::from(quota.new_flows_per_s))),
    ];
    all.extend(streams.map(|limit| ("Bytes of streams", Some(*stream_bytes), Some(limit))));
    let rows = html! {
        @for (name, used, limit) in all {
            tr {
                th scope="row" { (name) }
                td.number data-label="used" { @if let Some(used) = used { (grouped(used)) } }
                td.number data-label="limit" { (limit.map_or_else(|| "none".to_owned(), grouped)) }
                td.wide { @if let Some((used, limit)) = used.zip(limit) { (fill(used, limit)) } }
            }
        }
    };
    table("Quotas", &["Resource", "Used#", "Limit#", "Share"], &rows)
}

fn grant(report: &TenantReport) -> Markup {
    let vlans: Vec<_> = report.vlans.iter().map(ToString::to_string).collect();
    let sessions: Vec<_> =
        report.sessions.iter().map(|(peer, it)| format!("{peer} {it}")).collect();
    let lists = [
        ("Chain", &report.functions),
        ("Allowed functions", &report.allowed_functions),
        ("External addresses", &report.addresses),
        ("Closing addresses", &report.closing_addresses),
        ("VLANs", &vlans),
        ("BGP sessions", &sessions),
    ];
    html! {
        dl.facts {
            @for (name, items) in lists.iter().filter(|(_, items)| !items.is_empty()) {
                div { dt { (name) } dd { (items.join(", ")) } }
            }
        }
    }
}

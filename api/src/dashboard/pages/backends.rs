//! The services of the load balancer, with the health and the connections of their backends.

use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, ago, badge, missing, notice, table};
use crate::dashboard::viewer::Viewer;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{BackendHealth, BackendStatus, BackendsReport, ServiceStatus};

const PAGE: Page = Page {
    section: "/backends",
    title: "Services",
    lead: "The health and the open connections of the load balancer's backends.",
    is_live: true,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = viewer.backends().await.map(|report| {
        html! {
            (missing(&report.no_answer, &[]))
            @for one in &report.services { (service(&report, one, now_ms())) }
            @if report.services.is_empty() {
                section.card { h2 { "Services" } p.quiet { "The chain has no services." } }
            }
            (viewer.scope.command("nearstate backends"))
        }
    });
    viewer.respond_below(
        PAGE,
        super::items::views(&viewer.scope, PAGE.section, PAGE.section),
        content,
    )
}

fn service(report: &BackendsReport, service: &ServiceStatus, now_ms: u64) -> Markup {
    let name = service.label();
    let rows = html! {
        @for backend in &service.backends {
            tr {
                th scope="row" { (service.label_of(backend)) }
                td {
                    (badge(tone(backend), backend.health.name()))
                    @if backend.backup { " " (badge(Tone::Info, "backup")) }
                    @if let Some(drain) = report.drain_of(backend) {
                        " " (badge(Tone::Info, drain))
                    }
                }
                td.number data-label="weight" { (backend.weight) }
                td.number data-label="connections" { (backend.load()) }
                td.wide {
                    (backend.trouble().unwrap_or_default())
                    @if let Some(since_s) = backend.down_since_s {
                        span.quiet { "; went down " (ago(since_s.saturating_mul(1000), now_ms)) }
                    }
                }
            }
        }
    };
    html! {
        section.card {
            div { h2 { (name) } p.quiet.small { (service.summary()) } }
            @if let Some(problem) = service.problem { (notice(Tone::Bad, problem)) }
            @for (name, why) in &service.failing_names {
                (notice(Tone::Warn, &format!("The name {name} fails: {why}.")))
            }
            (table(&name, &["Backend", "Health", "Weight#", "Connections#", "Reason"], &rows))
        }
    }
}

fn tone(backend: &BackendStatus) -> Tone {
    match backend.health {
        BackendHealth::Down => Tone::Bad,
        _ if !backend.failing_probes.is_empty() => Tone::Warn,
        BackendHealth::Up => Tone::Good,
        _ => Tone::Plain,
    }
}

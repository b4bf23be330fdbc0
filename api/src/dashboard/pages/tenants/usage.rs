//! The usage of one tenant in a month, day by day.

use crate::access::{Admitted, Visit};
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{address, bytes, duration, facts, points, table};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{UsageCounts, UsageGapLine, UsagePeriod, UsageSheet, UsageStep};
use nearstate_text::grouped;
use serde::Deserialize;

const PATH: &str = "/usage";
const PAGE: Page = Page {
    section: PATH,
    title: "Usage",
    lead: "Packets count when they leave, with the bytes of their IP packets.",
    is_live: false,
};

/// The fields in the address. Empty ones stand for the present month and for UTC.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Choice {
    month: String,
    zone: String,
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let choice: Choice = viewer.query().unwrap_or_default();
    let form = html! {
        form.card action=(viewer.scope.path(PATH)) { .fields {
            label.field {
                span { "Month" }
                input name="month" value=(choice.month) placeholder="YYYY-MM" size="10";
            }
            label.field {
                span { "Time zone" }
                input name="zone" value=(choice.zone) placeholder="UTC" size="18";
            }
            button.solid { "Show" }
        } }
    };
    viewer.respond_below(PAGE, form, content(&viewer, &choice).await)
}

async fn content(viewer: &Viewer, choice: &Choice) -> Result<Markup, Problem> {
    let Visit { caller, tenant, .. } = viewer.visit()?;
    let name = Some(tenant.file.name.clone());
    let admitted = Admitted { caller, name, own: viewer.scope.is_own.then_some(tenant) };
    let given = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
    let mut period = UsagePeriod::default();
    (period.month, period.zone) = (given(&choice.month), given(&choice.zone));
    let sheet = viewer.api.usage(&admitted, &period, UsageStep::Day).await?;
    Ok(days(&sheet, choice, &viewer.scope))
}

fn days(sheet: &UsageSheet, choice: &Choice, scope: &Scope) -> Markup {
    let sum = |count: fn(&UsageCounts) -> u64| {
        sheet.lines.iter().map(|line| count(&line.counts)).fold(0, u64::saturating_add)
    };
    let totals = [
        ("Sent out", bytes(sum(|it| it.bytes_out))),
        ("Received", bytes(sum(|it| it.bytes_in))),
        ("Packets out", grouped(sum(|it| it.packets_out))),
        ("Packets in", grouped(sum(|it| it.packets_in))),
        ("Flows", grouped(sum(|it| it.flows))),
    ];
    let names = ["packets out", "bytes out", "packets in", "bytes in", "flows"];
    let rows = html! {
        @for line in &sheet.lines {
            tr {
                td { time datetime=(line.from) { (line.from) } }
                @for (name, count) in names.iter().zip(line.counts.all()) {
                    td.number data-label=(name) { (grouped(count)) }
                }
            }
        }
    };
    let headings = ["From", "Packets out#", "Bytes out#", "Packets in#", "Bytes in#", "Flows#"];
    let fields = [
        ("month", choice.month.trim()),
        ("zone", choice.zone.trim()),
        ("by", "day"),
        ("format", "csv"),
    ];
    html! {
        section.card {
            .row.spread {
                h2 { (sheet.from) " until " (sheet.until) }
                @let path = format!("/v1{}", scope.path(PATH));
                a.button.small href=(address(&path, &fields)) { "CSV" }
            }
            (facts(&totals))
            @if sheet.lines.is_empty() {
                p.empty { "There is no usage in this period." }
            } @else {
                (table("Usage by day", &headings, &rows))
            }
            .quiet.small { (points(&remarks(sheet))) }
            (scope.command("nearstate usage --by day"))
        }
    }
}

fn remarks(sheet: &UsageSheet) -> Vec<String> {
    let crashes = sheet.gaps.iter().filter(|gap| gap.kind == "crash");
    let gaps = crashes.map(|UsageGapLine { node, from, length_ms, .. }| {
        format!("What {node} sent in up to {} from {from} is not counted.", duration(*length_ms))
    });
    let open = sheet.reported_until.iter().map(|it| format!("Not final: reported until {it}."));
    let days = sheet.has_whole_days.then(|| "Old usage is kept by whole days in UTC.".to_owned());
    gaps.chain(days).chain(open).collect()
}

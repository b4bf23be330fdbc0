//! The counts of the meter. Each view searches all tables, so the page does not renew itself.

use super::filters::ROWS;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{bytes, command, missing, table};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_text::grouped;

const PAGE: Page = Page {
    section: "/functions",
    title: "Meter",
    lead: "The traffic of each class, and of the hosts with the most bytes.",
    is_live: false,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    viewer.respond(PAGE, content(&viewer).await)
}

async fn content(Viewer { api, caller, .. }: &Viewer) -> Result<Markup, Problem> {
    let report = api.paced(caller, api.client().meter()).await??.narrowed(None, ROWS);
    let rows = html! {
        @for count in report.classes.iter().chain(&report.hosts) {
            tr {
                td { (count.class) }
                td.mono { @if let Some(host) = count.host { (host) } @else { "all" } }
                td.number data-label="packets out" { (grouped(count.packets_out)) }
                td.number data-label="out" { (bytes(count.bytes_out)) }
                td.number data-label="packets in" { (grouped(count.packets_in)) }
                td.number data-label="in" { (bytes(count.bytes_in)) }
            }
        }
    };
    let headings = ["Class", "Host", "Packets out#", "Bytes out#", "Packets in#", "Bytes in#"];
    Ok(html! {
        section.card {
            (missing(&report.no_answer, &[]))
            @if report.classes.is_empty() {
                p.empty { "No meter has counted a packet." }
            } @else {
                (table("Counts", &headings, &rows))
            }
            (command("nearstate meter"))
        }
    })
}

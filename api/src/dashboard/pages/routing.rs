//! The routers of the nodes. Each view interrupts a packet thread, so the page does not renew
//! itself.

use super::filters::ROWS;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, command, notice, prose, table};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{AskedNodes, RoutingTable};

const PAGE: Page = Page {
    section: "/routing",
    title: "Routing",
    lead: "The BGP sessions, attachments, neighbours and routes of all nodes.",
    is_live: false,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    viewer.respond(PAGE, content(&viewer).await)
}

async fn content(Viewer { api, caller, .. }: &Viewer) -> Result<Markup, Problem> {
    let client = api.client();
    let asked = async {
        tokio::join!(
            client.bgp(None),
            client.neighbours(None, ROWS),
            client.routes(None, None, ROWS)
        )
    };
    let (bgp, neighbours, routes) = api.paced(caller, asked).await?;
    let bgp = bgp?;
    let neighbours = neighbours?;
    let routes = routes?;
    Ok(html! {
        (card("BGP", &bgp.tables(), &bgp.nodes, "nearstate bgp"))
        (card("Links", &neighbours.tables(), &neighbours.nodes, "nearstate neighbours"))
        (card("Forwarding", &routes.tables(), &routes.nodes, "nearstate routes"))
    })
}

fn card(heading: &str, all: &[RoutingTable], nodes: &AskedNodes, line: &str) -> Markup {
    let tone = if nodes.no_answer.is_empty() { Tone::Info } else { Tone::Warn };
    html! {
        section.card {
            h2 { (heading) }
            @for note in nodes.notes() { (notice(tone, &note)) }
            (tables(all))
            (command(line))
        }
    }
}

pub(super) fn tables(all: &[RoutingTable]) -> Markup {
    html! {
        @for one in all {
            p { (prose(&one.title)) }
            @if !one.rows.is_empty() { (table(&one.title, one.columns, &rows(one))) }
        }
    }
}

fn rows(one: &RoutingTable) -> Markup {
    html! {
        @for row in &one.rows {
            tr {
                @for (column, cell) in one.columns.iter().zip(&row.cells) {
                    td data-label=(column) { (cell) }
                }
            }
            @if let Some(note) = &row.note {
                tr { td.wide.quiet colspan=(one.columns.len()) { (note) } }
            }
        }
    }
}

//! The provider edge: all of it, or the sessions and routes of one customer.

use super::filters::ROWS;
use super::routing::tables;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, command, missing, notice, prose};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};

const PAGE: Page = Page {
    section: "/edge",
    title: "Edge",
    lead: "The BGP sessions that belong to the cluster, and the routing tables of customers.",
    is_live: false,
};

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = match &viewer.tenant {
        None => of_cluster(&viewer).await,
        Some(tenant) if tenant.file.is_customer() => lists(&viewer).await,
        Some(_) => Ok(empty("This tenant has no VPN and no BGP peers.")),
    };
    viewer.respond(PAGE, content)
}

fn empty(words: &str) -> Markup {
    html! { section.card { p { (prose(words)) } } }
}

async fn of_cluster(
    viewer @ Viewer { api, caller, client, .. }: &Viewer,
) -> Result<Markup, Problem> {
    let Some(edge) = api.paced(caller, client.edge()).await?? else {
        return Ok(empty("The cluster has no edge: `nearstate edge apply` sets one up."));
    };
    let all = api.paced(caller, client.edge_tables(None)).await??;
    Ok(html! {
        div.stack { @for warning in &edge.warnings { (notice(Tone::Warn, warning)) } }
        section.card {
            h2 { "Version " (edge.version) }
            dl.facts { @for (name, value) in edge.facts() { div { dt { (name) } dd { (value) } } } }
            (command("nearstate edge show"))
        }
        section.card {
            h2 { "Customers" }
            (missing(&all.no_answer, &[]))
            (tables(&all.tables()))
            (command("nearstate edge tables"))
        }
        (lists(viewer).await?)
    })
}

async fn lists(Viewer { api, caller, client, scope, .. }: &Viewer) -> Result<Markup, Problem> {
    let asked = async { tokio::join!(client.edge_sessions(), client.edge_routes(None, ROWS)) };
    let (sessions, routes) = api.paced(caller, asked).await?;
    let sessions = caller.shown(sessions?);
    let routes = caller.shown(routes?);
    Ok(html! {
        section.card {
            h2 { "Sessions" }
            (missing(&sessions.no_answer, &[]))
            (tables(&[sessions.table()]))
            (scope.command("nearstate edge sessions"))
        }
        section.card {
            h2 { "Routes" }
            (tables(&[routes.table()]))
            (scope.command("nearstate edge routes"))
        }
    })
}

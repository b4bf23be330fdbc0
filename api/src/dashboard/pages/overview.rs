//! The first page: is all well, the traffic, the nodes, and the last events.

use super::nodes::Nodes;
use super::timeline;
use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{NO_FIGURE, Tone, amount, bit_rate, sparkline, tabs};
use crate::dashboard::readings::Trends;
use crate::dashboard::traffic::{Period, Topic, graph};
use crate::dashboard::trend::Trend;
use crate::dashboard::viewer::Viewer;
use crate::dashboard::{demo, health};
use axum::response::Response;
use maud::{Markup, html};

pub(in crate::dashboard) const PAGE: Page = Page {
    section: "/",
    title: "Overview",
    lead: "The health and the traffic of the cluster.",
    is_live: true,
};
/// Number of events on this page.
const EVENTS_SHOWN: usize = 5;

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let (snapshot, pools) = tokio::join!(viewer.snapshot(), viewer.pools());
    let content = snapshot.map(|snapshot| {
        let pools = pools.as_ref().map_or(&[][..], |pools| &pools.report.pools);
        let events = viewer.api.timeline().recent(viewer.caller.role);
        html! {
            (health::verdict(&snapshot, &health::findings(&snapshot, pools)))
            @if let Some(link) = &viewer.api.options().demo {
                (demo::panel(link, viewer.may_change()))
            }
            (tiles(&snapshot.trends))
            (graphs(&viewer))
            h2 { "Nodes" }
            (Nodes::new(&snapshot).cards(false))
            section.card {
                .row.spread { h2 { "Last events" } a.small href="/timeline" { "All events" } }
                (timeline::list(events.iter().rev().take(EVENTS_SHOWN), now_ms()))
            }
        }
    });
    viewer.respond(PAGE, content)
}

/// The title, the meaning and the page of each graph.
const GRAPHS: [(Topic, [&str; 3]); 5] = [
    (Topic::Traffic, ["Traffic", "both directions together", "/flows?view=hosts"]),
    (Topic::Conversations, ["Conversations", "the largest lasting flows", "/flows?view=top"]),
    (Topic::Services, ["Services", "open connections", "/backends"]),
    (Topic::Uplinks, ["Uplinks", "nodes at which each is up", "/routing"]),
    (Topic::Tenants, ["Tenants", "the busiest ones", "/tenants"]),
];

#[derive(Default, serde::Deserialize)]
struct Choice {
    period: Period,
}

fn graphs(viewer: &Viewer) -> Markup {
    let Choice { period } = viewer.query().unwrap_or_default();
    let drawn = GRAPHS.iter().filter_map(|(topic, words)| {
        Some((words, graph(&viewer.api.history(), *topic, period, now_ms())?))
    });
    let drawn = Vec::from_iter(drawn);
    let periods = [("Last hour", "/", Period::Hour), ("Last day", "/?period=day", Period::Day)];
    html! {
        .row.spread {
            (tabs(periods.map(|(name, path, it)| (name, path.to_owned(), it == period))))
            span.quiet.small {
                @if drawn.is_empty() { "The graphs begin soon." } @else { "Times are in UTC." }
            }
        }
        .graphs {
            @for ([title, meaning, path], graph) in drawn {
                section.card {
                    .row.spread { h2 { (title) } a.small href=(path) { (meaning) } }
                    (graph)
                }
            }
        }
    }
}

fn tiles(trends: &Trends) -> Markup {
    let tile = |name: &str, address: &str, tone: Tone, trend: &Trend, words: fn(f64) -> String| {
        html! {
            a.card.tile.(tone) href=(address) {
                span.quiet.small { (name) }
                b { (trend.last().map_or(NO_FIGURE.to_owned(), words)) }
                (sparkline(trend))
            }
        }
    };
    html! {
        .tiles {
            (tile("Received", "/flows?view=top", Tone::Info, &trends.bits_per_s, bit_rate))
            (tile("Packets per second", "/flows", Tone::Info, &trends.packets_per_s, amount))
            (tile("Drops per second", "/drops", Tone::Plain, &trends.drops_per_s, amount))
            (tile("Table entries", "/capacity", Tone::Info, &trends.entries, amount))
        }
    }
}

//! The timeline: failovers, members that come and go, and changes with their authors.

use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, address, ago, badge, tabs};
use crate::dashboard::viewer::Viewer;
use crate::events::{Event, EventKind};
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

const PATH: &str = "/timeline";
const PAGE: Page = Page {
    section: PATH,
    title: "Timeline",
    lead: "Failovers and changes, the newest first.",
    is_live: true,
};
/// Most events on the page.
const EVENTS_SHOWN_MAX: usize = 200;
/// The names of the views, and their values in the address.
const VIEWS: [(&str, &str); 4] =
    [("All", ""), ("Failovers", "failover"), ("Members", "member"), ("Changes", "change")];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Selection {
    kind: String,
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = viewer.query().map(|Selection { kind }| {
        let events = viewer.api.timeline().recent(viewer.caller.role);
        let shown = events.iter().rev().filter(|it| kind.is_empty() || label(it).1 == kind);
        let tab = |(name, value)| (name, address(PATH, &[("kind", value)]), kind == value);
        html! {
            section.card {
                div { (tabs(VIEWS.map(tab))) }
                (list(shown.take(EVENTS_SHOWN_MAX), now_ms()))
            }
        }
    });
    viewer.respond(PAGE, content)
}

const fn label(event: &Event) -> (Tone, &'static str) {
    match event.kind {
        EventKind::Failover => (Tone::Warn, "failover"),
        EventKind::Member => (Tone::Plain, "member"),
        EventKind::Settings | EventKind::Audit => (Tone::Info, "change"),
    }
}

pub(super) fn list<'a>(events: impl Iterator<Item = &'a Event>, now_ms: u64) -> Markup {
    let mut events = events.peekable();
    html! {
        @if events.peek().is_none() {
            p.empty { "Nothing has happened since this server started." }
        } @else {
            ol.events {
                @for event in events {
                    @let (tone, name) = label(event);
                    li {
                        (ago(event.time_ms, now_ms))
                        (badge(tone, name))
                        p {
                            (event.text)
                            @if let Some(actor) = &event.actor { span.quiet { " · " (actor) } }
                        }
                    }
                }
            }
        }
    }
}

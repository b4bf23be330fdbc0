//! The links to all pages. Those of unused features stand in a closed list. Pure.

use super::layout::{Frame, Page};
use super::parts::icon;
use crate::access::Role;
use maud::{Markup, html};

struct Section {
    path: &'static str,
    name: &'static str,
    /// An SVG path in a square of 24.
    icon: &'static str,
}

const SECTIONS: &[Section] = &[
    Section { path: "/", name: "Overview", icon: "M3 12h4l3-8 4 16 3-8h4" },
    Section { path: "/rules", name: "Rules", icon: "M4 6h2M9 6h11M4 12h2M9 12h11M4 18h2M9 18h11" },
    Section { path: "/items/forwards", name: "Forwards", icon: "M3 12h12M11 7l5 5-5 5M20 4v16" },
    Section { path: "/backends", name: "Services", icon: "M3 12h18M9 12l5-7h7M9 12l5 7h7" },
    Section { path: "/tenants", name: "Tenants", icon: "M4 21V4h10v17M14 10h6v11M2 21h20M8 9h2" },
    Section { path: "/flows", name: "Flows", icon: "M4 8h15l-4-4M20 16H5l4 4" },
    Section { path: "/drops", name: "Drops", icon: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM8 12h8" },
    Section {
        path: "/why",
        name: "Why dropped?",
        icon: "M4 10a6 6 0 1 0 12 0 6 6 0 1 0-12 0M14.5 14.5 20 20",
    },
    Section { path: "/alerts", name: "Alerts", icon: "M12 4 3 20h18zM12 10v4M12 17v.5" },
    Section { path: "/decisions", name: "Decisions", icon: "M20 12a8 8 0 1 1-3-6.2M17 2v4h-4" },
    Section {
        path: "/routing",
        name: "Routing",
        icon: "M12 21v-8L5 5M12 13l7-8M5 9V5h4M19 9V5h-4",
    },
    Section { path: "/edge", name: "Edge", icon: "M3 6h5l4 6-4 6H3M3 12h18M17 8l4 4-4 4" },
    Section { path: "/ports", name: "Ports", icon: "M4 7h16v10H4zM9 7v4M15 7v4" },
    Section { path: "/usage", name: "Usage", icon: "M5 20v-6M12 20V9M19 20V4" },
    Section { path: "/functions", name: "Functions", icon: "M3 8h6v8H3zM15 8h6v8h-6zM9 12h6" },
    Section {
        path: "/map",
        name: "Map",
        icon: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
    },
    Section { path: "/capacity", name: "Capacity", icon: "M5 20v-6M12 20V9M19 20V4" },
    Section {
        path: "/timeline",
        name: "Timeline",
        icon: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 7v5l3 2",
    },
    Section {
        path: "/tokens",
        name: "Tokens",
        icon: "M3 12a4 4 0 1 0 8 0 4 4 0 1 0-8 0M11 12h10v4M17 12v3",
    },
    Section { path: "/settings", name: "Settings", icon: "M4 7h16M4 17h16M9 4v6M15 14v6" },
];
const ONLY_OF_CLUSTER: [&str; 5] = ["/tenants", "/routing", "/map", "/capacity", "/timeline"];
const ONLY_OF_TENANTS: [&str; 2] = ["/ports", "/usage"];

pub(super) fn navigation(Frame { scope, role, features, .. }: &Frame<'_>, page: Page) -> Markup {
    let foreign: &[_] = if scope.is_cluster() { &ONLY_OF_TENANTS } else { &ONLY_OF_CLUSTER };
    let own = SECTIONS.iter().filter(|it| !foreign.contains(&it.path));
    let own = own.filter(|it| it.path != "/tokens" || *role == Role::Administrator);
    let (used, unused): (Vec<_>, Vec<_>) =
        own.partition(|it| features.uses(it.path) || it.path == page.section);
    let link = |it: &Section| {
        let current = (it.path == page.section).then_some("page");
        html! { a href=(scope.path(it.path)) aria-current=[current] { (icon(it.icon)) (it.name) } }
    };
    html! {
        nav aria-label="Pages" {
            @for section in used { (link(section)) }
            @if !scope.is_cluster() && !scope.is_own {
                a href="/tenants" { (icon("M20 12H4M10 6l-6 6 6 6")) "All tenants" }
            }
            @if !unused.is_empty() {
                details { summary.small { "Not in use" } div { @for it in unused { (link(it)) } } }
            }
        }
    }
}

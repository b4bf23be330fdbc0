//! What surrounds each page: the document, the navigation, and the login. Pure.

use super::parts::{self, Tone, icon};
use super::scope::Scope;
use super::{ICON, SCRIPT, STYLE};
use crate::access::Role;
use crate::problem::Problem;
use crate::settings::PendingRollback;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use nearstate_store::fnv::fnv;
use std::fmt::Write as _;
use std::sync::LazyLock;
use std::time::Duration;

/// An entry of the navigation.
struct Section {
    path: &'static str,
    name: &'static str,
    /// An SVG path in a square of 24.
    icon: &'static str,
}

const SECTIONS: &[Section] = &[
    Section { path: "/", name: "Overview", icon: "M3 12h4l3-8 4 16 3-8h4" },
    Section {
        path: "/map",
        name: "Map",
        icon: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
    },
    Section { path: "/flows", name: "Flows", icon: "M4 8h15l-4-4M20 16H5l4 4" },
    Section { path: "/drops", name: "Drops", icon: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM8 12h8" },
    Section {
        path: "/why",
        name: "Why dropped?",
        icon: "M4 10a6 6 0 1 0 12 0 6 6 0 1 0-12 0M14.5 14.5 20 20",
    },
    Section { path: "/alerts", name: "Alerts", icon: "M12 4 3 20h18zM12 10v4M12 17v.5" },
    Section { path: "/functions", name: "Functions", icon: "M3 8h6v8H3zM15 8h6v8h-6zM9 12h6" },
    Section { path: "/backends", name: "Backends", icon: "M3 12h18M9 12l5-7h7M9 12l5 7h7" },
    Section { path: "/decisions", name: "Decisions", icon: "M20 12a8 8 0 1 1-3-6.2M17 2v4h-4" },
    Section {
        path: "/routing",
        name: "Routing",
        icon: "M12 21v-8L5 5M12 13l7-8M5 9V5h4M19 9V5h-4",
    },
    Section { path: "/edge", name: "Edge", icon: "M3 6h5l4 6-4 6H3M3 12h18M17 8l4 4-4 4" },
    Section { path: "/rules", name: "Rules", icon: "M4 6h2M9 6h11M4 12h2M9 12h11M4 18h2M9 18h11" },
    Section { path: "/capacity", name: "Capacity", icon: "M5 20v-6M12 20V9M19 20V4" },
    TENANTS,
    Section {
        path: "/timeline",
        name: "Timeline",
        icon: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 7v5l3 2",
    },
    Section { path: "/settings", name: "Settings", icon: "M4 7h16M4 17h16M9 4v6M15 14v6" },
];

const TENANTS: Section =
    Section { path: "/tenants", name: "Tenants", icon: "M4 21V4h10v17M14 10h6v11M2 21h20M8 9h2" };
const USAGE: Section = Section { path: "/usage", name: "Usage", icon: "M5 20v-6M12 20V9M19 20V4" };
const PORTS: Section =
    Section { path: "/ports", name: "Ports", icon: "M4 7h16v10H4zM9 7v4M15 7v4" };
/// The sections of a tenant.
const TENANT_PATHS: [&str; 13] = [
    "/",
    "/flows",
    "/drops",
    "/why",
    "/alerts",
    "/functions",
    "/backends",
    "/ports",
    "/decisions",
    "/edge",
    "/rules",
    "/usage",
    "/settings",
];

/// The heading of a page, and its place in the navigation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    /// The path of its section.
    pub(super) section: &'static str,
    pub(super) title: &'static str,
    /// The line below the title.
    pub(super) lead: &'static str,
    /// Whether the browser asks for the page again and again.
    pub(super) is_live: bool,
}

/// What all pages of a viewer show.
pub(super) struct Frame<'a> {
    pub(super) cluster: &'a str,
    pub(super) scope: &'a Scope,
    /// Name of the viewer's session.
    pub(super) user: &'a str,
    pub(super) role: Role,
    /// Time after which a live page is asked for again.
    pub(super) interval: Duration,
    /// The unconfirmed change of the scope.
    pub(super) rollback: Option<PendingRollback>,
    pub(super) now_ms: u64,
}

/// A whole page around its content.
pub(super) fn page(frame: &Frame<'_>, page: Page, content: &Markup) -> Markup {
    let refresh_ms = page.is_live.then_some(frame.interval.as_millis());
    let offline = "This server does not answer, so the page may be outdated. Other nodes serve the \
                   same dashboard, with a link of their own from nearstate login.";
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        .frame {
            header.side { div { (side(frame, page)) } }
            .content {
                .title {
                    div { h1 { (page.title) } p.quiet { (page.lead) } }
                    button #pause .small type="button" hidden { "Pause" }
                }
                #offline role="alert" hidden { (parts::notice(Tone::Bad, offline)) }
                main #main tabindex="-1" data-refresh-ms=[refresh_ms] {
                    div { @if let Some(pending) = &frame.rollback { (rollback(frame, pending)) } }
                    (content)
                }
            }
        }
    };
    let name = frame.scope.tenant.as_deref().unwrap_or(frame.cluster);
    document(&format!("{} · {}", page.title, name), &body)
}

fn side(frame: &Frame<'_>, page: Page) -> Markup {
    let scope = frame.scope;
    let known = |path: &&str| SECTIONS.iter().chain([&USAGE, &PORTS]).find(|it| it.path == *path);
    let (place, sections): (_, Vec<_>) = match &scope.tenant {
        Some(name) => (format!("tenant {name}"), TENANT_PATHS.iter().filter_map(known).collect()),
        None => (format!("cluster {}", frame.cluster), SECTIONS.iter().collect()),
    };
    html! {
        a.brand href=(scope.path("/")) { (brand(Some(&place))) }
        nav aria-label="Pages" {
            @for section in sections {
                @let current = (section.path == page.section).then_some("page");
                a href=(scope.path(section.path)) aria-current=[current] {
                    (icon(section.icon)) (section.name)
                }
            }
            @if !scope.is_cluster() && !scope.is_own {
                a href=(TENANTS.path) { (icon(TENANTS.icon)) "All tenants" }
            }
        }
        form.account method="post" action="/logout" {
            p.small { (frame.user) br; span.quiet { (frame.role) } }
            button #theme .small type="button" hidden { "Theme" }
            button.small { "Log out" }
        }
    }
}

fn brand(place: Option<&str>) -> Markup {
    html! {
        img src=(asset("icon.svg")) alt="" width="32" height="32";
        span {
            b { "Nearstate" }
            @if let Some(place) = place { span.quiet.small { (place) } }
        }
    }
}

/// Asks on every page for the confirmation of a change, since its author looks at its effects.
fn rollback(frame: &Frame<'_>, pending: &PendingRollback) -> Markup {
    let left_s = pending.deadline_ms.saturating_sub(frame.now_ms).div_ceil(1_000);
    html! {
        .notice.warn {
            (Tone::Warn.icon())
            p {
                b { "The settings return to version " (pending.restores) " in " (left_s) " s" }
                ", unless the change by " (pending.by) " is confirmed."
            }
            @if frame.role >= Role::Operator {
                form.row method="post" action=(frame.scope.path("/settings/confirm")) {
                    input type="hidden" name="deadline_ms" value=(pending.deadline_ms);
                    button.solid.info { "Keep the change" }
                    button formaction=(frame.scope.path("/settings/roll-back")) { "Roll back now" }
                }
            }
        }
    }
}

/// The page before a session: the button of a login link, or how to get such a link.
pub(crate) fn login_page(code: Option<&str>, problem: Option<&Problem>) -> Markup {
    let body = html! {
        main.door {
            .card {
                .brand { (brand(None)) }
                h1 { "Log in" }
                @if let Some(problem) = problem { (parts::problem(problem)) }
                @if let Some(code) = code {
                    p.quiet { "This link works once." }
                    form.stack method="post" action="/login" {
                        input type="hidden" name="code" value=(code);
                        button.solid autofocus { "Open the dashboard" }
                    }
                } @else {
                    p { (parts::prose("Run `nearstate login` on a node, and open its link.")) }
                }
            }
        }
    };
    document("Log in", &body)
}

/// The page for a text that has arrived after the end of its session.
pub(super) fn login_again(text_area: &Markup) -> Markup {
    let advice = "Nothing has changed. Copy your text, run `nearstate login` on a node, open its \
                  link, and paste the text into the editor.";
    let body = html! {
        main {
            section.card.stack {
                h1 { "Your session has ended" }
                p { (parts::prose(advice)) }
                (text_area)
            }
        }
    };
    document("Your session has ended", &body)
}

fn asset(name: &str) -> String {
    static HASH: LazyLock<u64> = LazyLock::new(|| fnv([STYLE, SCRIPT, ICON].concat()));
    format!("/assets/{name}?{:x}", *HASH)
}

fn document(title: &str, body: &Markup) -> Markup {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Nearstate" }
                link rel="icon" href=(asset("icon.svg"));
                link rel="stylesheet" href=(asset("style.css"));
                // The script sets the theme before the first paint, so it is not deferred.
                script src=(asset("script.js")) {}
            }
            body { (body) }
        }
    };
    PreEscaped(with_visible_controls(document.into_string()))
}

/// Replaces the characters that hide or reorder text by their escapes in TOML and JSON.
fn with_visible_controls(html: String) -> String {
    let is_control = |symbol| {
        matches!(symbol, '\0'..='\x08' | '\x0b'..='\x1f' | '\x7f'..='\u{9f}')
            || matches!(symbol, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    if !html.contains(is_control) {
        return html;
    }
    html.chars().fold(String::with_capacity(html.len()), |mut visible, symbol| {
        match is_control(symbol) {
            true => _ = write!(visible, "\\u{:04X}", u32::from(symbol)),
            false => visible.push(symbol),
        }
        visible
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_quotes_and_control_characters_stay_text() {
        let name = "\"><script>x</script>\x1b[2J\u{202e}é";
        let scope = Scope::default();
        let frame = Frame {
            cluster: name,
            scope: &scope,
            user: name,
            role: Role::Reader,
            interval: Duration::from_secs(3),
            rollback: None,
            now_ms: 0,
        };
        let heading = Page { section: "/", title: "Overview", lead: "", is_live: true };
        let shown = "&quot;&gt;&lt;script&gt;x&lt;/script&gt;\\u001B[2J\\u202Eé";
        let content = parts::notice(Tone::Bad, name);
        for (html, times) in
            [(page(&frame, heading, &content), 4), (login_page(Some(name), None), 1)]
        {
            assert_eq!(html.0.matches(shown).count(), times, "{}", html.0);
            assert_eq!(html.0.matches("<script").count(), 1, "{}", html.0);
        }
    }
}

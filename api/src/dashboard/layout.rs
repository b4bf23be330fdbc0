//! What surrounds each page: the document, the navigation, and the login. Pure.

use super::features::Features;
use super::navigation::navigation;
use super::parts::{self, Tone};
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
    pub(super) features: &'a Features,
    /// The name of each other node with a dashboard, and the link that logs in there.
    pub(super) other_nodes: Vec<[String; 2]>,
    pub(super) now_ms: u64,
}

/// A whole page around its content.
pub(super) fn page(frame: &Frame<'_>, page: Page, content: &Markup) -> Markup {
    let refresh_ms = page.is_live.then_some(frame.interval.as_millis());
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        .frame {
            header.side { div { (side(frame, page)) } }
            .content {
                .title {
                    div { h1 { (page.title) } p.quiet { (page.lead) } }
                    button #pause .small type="button" hidden { "Pause" }
                }
                #offline role="alert" hidden { (offline(frame)) }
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

fn offline(frame: &Frame<'_>) -> Markup {
    html! {
        .notice.bad {
            (Tone::Bad.icon())
            p { "This server does not answer, so the page may be outdated." }
            @for [name, link] in &frame.other_nodes { a.button href=(link) { "Go on at " (name) } }
        }
    }
}

fn side(frame: &Frame<'_>, page: Page) -> Markup {
    let scope = frame.scope;
    let place = scope
        .tenant
        .as_ref()
        .map_or_else(|| format!("cluster {}", frame.cluster), |it| format!("tenant {it}"));
    html! {
        a.brand href=(scope.path("/")) { (brand(Some(&place))) }
        (navigation(frame, page))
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
                    form.stack method="post" action="/login" {
                        label.field {
                            span { "Token" }
                            input type="password" name="token" required autofocus;
                        }
                        button.solid { "Log in" }
                    }
                    p.quiet { (parts::prose("Without a token, run `nearstate login` on a node.")) }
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
            features: &Features::default(),
            other_nodes: Vec::new(),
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

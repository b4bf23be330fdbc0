//! The settings: edit them, review the difference, apply it, and confirm it or roll it back.
//!
//! Each answer to a form has the operator's text again, so a refusal loses no work.

use crate::clock::now_ms;
use crate::dashboard::layout::{self, Page};
use crate::dashboard::parts::{self, Tone, ago, badge, command, listing, notice, points};
use crate::dashboard::viewer::{Viewer, fields};
use crate::preconditions::Preconditions;
use crate::problem::Problem;
use crate::settings::{self, ChangeOptions, Difference};
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use nearstate_control::{ApplyReport, SettingsDocument, SettingsReport};
use nearstate_placement::system::settings::NOTE_BYTES_MAX;
use serde::Deserialize;

const PATH: &str = "/settings";
const PAGE: Page = Page {
    section: PATH,
    title: "Settings",
    lead: "The rules, addresses and services that all nodes share.",
    is_live: false,
};
/// The times for a confirmation that the form offers, in seconds. The first is the default.
const CONFIRM_WITHIN_S: [u32; 2] = [60, 300];
/// Most effects of one version that the history shows.
const EFFECTS_SHOWN_MAX: usize = 5;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// The version for the editor, by default the one in force.
    pub(super) version: Option<u64>,
}

/// The fields of the editor, and of the form that applies its text.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Change {
    document: String,
    /// The version with which the difference was shown. The editor has none, and gets a review.
    reviewed: Option<u64>,
    note: String,
    /// 0 if the change needs no confirmation.
    confirm_within_s: u32,
    end_denied_flows: bool,
}

/// The field that names the change which a viewer keeps or takes back.
#[derive(Debug, Deserialize)]
struct Decision {
    deadline_ms: Option<u64>,
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let is_pending = settings::pending(&viewer.api).is_some();
    viewer.respond(Page { is_live: is_pending, ..PAGE }, content(&viewer, is_pending).await)
}

async fn content(viewer: &Viewer, is_pending: bool) -> Result<Markup, Problem> {
    let Selection { version } = viewer.query()?;
    let client = viewer.api.client();
    let (shown, history, doubt) =
        tokio::join!(client.settings(version), client.settings_history(), viewer.api.doubt());
    let shown = shown?;
    let state = if shown.is_in_force { (Tone::Good, "in force") } else { (Tone::Warn, "earlier") };
    Ok(html! {
        div { @if let Some(doubt) = doubt { (notice(Tone::Warn, &format!("Mind: {doubt}."))) } }
        section.card {
            .row { h2 { "Version " (shown.version) } (badge(state.0, state.1)) }
            @if viewer.may_change() && !is_pending {
                (editor(&shown.to_editable()))
            } @else {
                (listing(shown.document.lines(), |_| None))
            }
        }
        section.card { h2 { "History" } (versions(&history?.versions, now_ms())) }
    })
}

pub(in crate::dashboard) async fn submit(
    viewer: Result<Viewer, Response>,
    body: Bytes,
) -> Response {
    let viewer = match viewer {
        Ok(viewer) => viewer,
        Err(refusal) => return without_session(refusal, &body),
    };
    let change: Change = match fields(&body) {
        Ok(change) => change,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    // Browsers end the lines of a form with CR LF.
    let text = change.document.replace("\r\n", "\n");
    let outcome = match change.reviewed {
        None => settings::diff(&viewer.api, &text).await.map(|it| review(&it, &text)),
        Some(version) => {
            let options = ChangeOptions {
                preconditions: Preconditions::at_version(version),
                note: change.note,
                dry_run: false,
                end_denied_flows: change.end_denied_flows,
                confirm_within_s: Some(change.confirm_within_s).filter(|seconds| *seconds > 0),
            };
            match settings::apply(&viewer.api, &viewer.caller, &text, &options).await {
                Ok(report) => return after_change(&viewer, &text, report.change),
                Err(problem) => Err(problem),
            }
        }
    };
    let (status, head) = match outcome {
        Ok(review) => (StatusCode::OK, review),
        Err(problem) => (problem.status(), parts::problem(&problem)),
    };
    viewer.page(status, PAGE, &html! { (head) section.card { h2 { "Your text" } (editor(&text)) } })
}

/// Answers the form of an editor with its text, if its session has ended meanwhile.
pub(super) fn without_session(refusal: Response, body: &[u8]) -> Response {
    #[derive(Deserialize)]
    struct Typed {
        document: String,
    }
    match fields(body) {
        Ok(Typed { document }) if refusal.status().is_redirection() => {
            let page = layout::login_again(&text_area(&document.replace("\r\n", "\n")));
            (StatusCode::FORBIDDEN, page).into_response()
        }
        _ => refusal,
    }
}

/// Leads to the new settings, unless the change has warnings that its review has not shown.
fn after_change(viewer: &Viewer, text: &str, mut report: ApplyReport) -> Response {
    let shown =
        SettingsDocument::parse(text.as_bytes()).map(|it| it.warnings()).unwrap_or_default();
    report.warnings.retain(|warning| !shown.contains(warning));
    if report.warnings.is_empty() {
        return Redirect::to(PATH).into_response();
    }
    let content = html! {
        @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
        p { a href=(PATH) { "Show version " (report.version) } }
    };
    viewer.page(StatusCode::OK, PAGE, &content)
}

pub(in crate::dashboard) async fn confirm(viewer: Viewer, body: Bytes) -> Response {
    let done = async {
        let Decision { deadline_ms } = fields(&body)?;
        settings::confirm(&viewer.api, &viewer.caller, deadline_ms).await
    };
    viewer.lead_to(PATH, PAGE, done.await)
}

pub(in crate::dashboard) async fn roll_back(viewer: Viewer, body: Bytes) -> Response {
    let done = async {
        let Decision { deadline_ms } = fields(&body)?;
        settings::roll_back(&viewer.api, &viewer.caller, deadline_ms).await
    };
    viewer.lead_to(PATH, PAGE, done.await)
}

/// The choice of a time for the confirmation. `is_default` says whether one is selected.
pub(super) fn confirmation_times(is_default: bool) -> Markup {
    html! {
        label.field {
            span { "Roll back unless confirmed" }
            select name="confirm_within_s" {
                @for seconds in CONFIRM_WITHIN_S {
                    option value=(seconds) { "within " (seconds / 60) " min" }
                }
                option value="0" selected[!is_default] { "never" }
            }
        }
    }
}

/// The field `document` of an editor.
pub(super) fn text_area(text: &str) -> Markup {
    let rows = (text.lines().count() + 1).clamp(10, 28);
    html! {
        // Browsers drop a line end after the tag, which must not be one of the text.
        textarea name="document" rows=(rows) wrap="off" spellcheck="false" autocapitalize="off"
            aria-label="The settings as TOML" { "\n" (text) }
    }
}

fn editor(text: &str) -> Markup {
    html! {
        form.stack method="post" action=(PATH) {
            (text_area(text))
            .row.spread {
                button.solid { "Review the difference" }
                (command("nearstate config show"))
            }
        }
    }
}

/// The lines of a unified difference, without its head.
pub(super) fn changed_lines(unified: &str) -> Markup {
    let tone_of = |line: &str| match line.as_bytes() {
        [b'+', ..] => Some(Tone::Good),
        [b'-', ..] => Some(Tone::Bad),
        [b'@', ..] => Some(Tone::Plain),
        _ => None,
    };
    listing(unified.lines().skip_while(|line| !line.starts_with("@@")), tone_of)
}

fn review(difference: &Difference, text: &str) -> Markup {
    if difference.unified.is_empty() {
        return notice(Tone::Info, &format!("The text equals version {}.", difference.version));
    }
    if difference.is_outdated {
        let advice = "The settings have changed since you opened the editor, and your text would \
                      undo that. Open them again, and repeat your change.";
        return html! {
            (notice(Tone::Warn, advice))
            section.card {
                h2 { "Difference from version " (difference.version) }
                (changed_lines(&difference.unified))
                p { a href=(PATH) { "Open version " (difference.version) } }
            }
        };
    }
    html! {
        section.card {
            h2 { "Difference from version " (difference.version) }
            (changed_lines(&difference.unified))
            h3 { "Effects" }
            @if difference.effects.is_empty() { p.quiet { "Nothing changes for packets." } }
            (points(&difference.effects))
            @for warning in &difference.warnings { (notice(Tone::Warn, warning)) }
            form.stack method="post" action=(PATH) {
                input type="hidden" name="document" value=(text);
                input type="hidden" name="reviewed" value=(difference.version);
                .fields {
                    label.field.grow {
                        span { "Note" }
                        input name="note" maxlength=(NOTE_BYTES_MAX);
                    }
                    (confirmation_times(true))
                }
                label.row {
                    input type="checkbox" name="end_denied_flows" value="true";
                    span.grow {
                        "End open flows that the new rules deny. "
                        "A rollback does not bring them back."
                    }
                }
                .row { button.solid { "Apply" } a.button href=(PATH) { "Discard" } }
            }
        }
    }
}

fn versions(versions: &[SettingsReport], now_ms: u64) -> Markup {
    html! {
        ol.events {
            @for version in versions.iter().rev() {
                @let effects = &version.effects;
                @let (shown, more) = effects.split_at(effects.len().min(EFFECTS_SHOWN_MAX));
                @let applied_ms = version.applied_s.saturating_mul(1_000);
                li {
                    a href={ (PATH) "?version=" (version.version) } { "Version " (version.version) }
                    span { @if applied_ms > 0 { (ago(applied_ms, now_ms)) } }
                    div {
                        @if !version.note.is_empty() { p { (version.note) } }
                        @if let Some(number) = version.restored {
                            p { "Restores version " (number) "." }
                        }
                        .quiet.small {
                            @if version.applied_as == 1 { "The first settings of the cluster." }
                            (points(shown))
                            @if !more.is_empty() { "and " (more.len()) " more effects" }
                        }
                    }
                }
            }
        }
    }
}

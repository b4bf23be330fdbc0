//! The file of a tenant: edit it, let the cluster check it, apply it, and see its history.
//!
//! Each answer to a form has the viewer's text again, so a refusal loses no work.

use crate::access::Visit;
use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::pages::settings::{
    Selection, changed_lines, confirmation_times, text_area, without_session,
};
use crate::dashboard::parts::{Tone, ago, badge, command, listing, notice, points};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::{Viewer, fields};
use crate::line_diff::unified_diff;
use crate::preconditions::Preconditions;
use crate::problem::{Problem, ProblemKind};
use crate::settings::DIFF_TIMEOUT;
use crate::tenants::{FileChange, TenantChangeReport};
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use nearstate_nf_node::config::tenant::TenantVersion;
use serde::Deserialize;

const PATH: &str = "/settings";
const PAGE: Page = Page {
    section: PATH,
    title: "Settings",
    lead: "The tenant changes its [chain], and the operator all other keys.",
    is_live: false,
};

/// The fields of the editor, and of the form that applies its text.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Draft {
    document: String,
    /// The version that was in force when the viewer opened the editor.
    after: u64,
    /// Whether the viewer has seen the difference.
    is_reviewed: bool,
    note: String,
    /// 0 for a change without a rollback.
    confirm_within_s: u32,
    end_denied_flows: bool,
}

/// The field that names the change which a viewer keeps or takes back.
#[derive(Debug, Deserialize)]
struct Decision {
    /// That of an unconfirmed change.
    deadline_ms: Option<u64>,
    /// The version that an undo replaces.
    after: Option<u64>,
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    viewer.respond(PAGE, content(&viewer).await)
}

async fn content(viewer: &Viewer) -> Result<Markup, Problem> {
    let Selection { version } = viewer.query()?;
    let Visit { tenant, client, .. } = viewer.visit()?;
    let present = &tenant.record.version;
    let name = &tenant.file.name;
    let history = client.tenant_history(name).await?;
    let is_chosen = |it: &&TenantVersion| it.number == version.unwrap_or(present.number);
    let lacking = || Problem::new(ProblemKind::NotFound, "that version is not kept");
    let shown = [present].into_iter().chain(&history).find(is_chosen).ok_or_else(lacking)?;
    let state = if shown == present { (Tone::Good, "in force") } else { (Tone::Warn, "earlier") };
    Ok(html! {
        section.card {
            .row { h2 { "Version " (shown.number) } (badge(state.0, state.1)) }
            @if viewer.may_change() {
                (editor(&shown.document, present.number, &viewer.scope))
            } @else {
                (listing(shown.document.lines(), |_| None))
            }
            @if !viewer.scope.is_own { (command(&format!("nearstate tenant show {name} --file"))) }
        }
        section.card {
            .row.spread {
                h2 { "History" }
                @if viewer.may_change() && TenantVersion::before_last_change(&history).is_some() {
                    form method="post" action=(viewer.scope.path("/settings/roll-back")) {
                        input type="hidden" name="after" value=(present.number);
                        button.small { "Undo the last change" }
                    }
                }
            }
            (versions(&history, &viewer.scope))
        }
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
    let (mut draft, visit) = match (fields::<Draft>(&body), viewer.visit()) {
        (Ok(draft), Ok(visit)) => (draft, visit),
        (Err(problem), _) | (_, Err(problem)) => return viewer.respond(PAGE, Err(problem)),
    };
    // Browsers end the lines of a form with CR LF.
    draft.document = draft.document.replace("\r\n", "\n");
    let change = FileChange {
        document: draft.document.clone(),
        note: draft.note.clone(),
        preconditions: Preconditions::at_version(draft.after),
        dry_run: !draft.is_reviewed,
        end_denied_flows: draft.end_denied_flows,
        confirm_within_s: Some(draft.confirm_within_s).filter(|seconds| *seconds > 0),
        ..FileChange::default()
    };
    let scope = &viewer.scope;
    let tenant = &visit.tenant;
    let outcome = viewer.api.apply_tenant(&visit.caller, &tenant.file.name, change).await;
    let (status, head) = match outcome {
        Ok(report) if draft.is_reviewed => return after_change(&viewer, &report),
        Ok(report) => (StatusCode::OK, review(&report, &tenant.record.version, &draft, scope)),
        Err(problem) => (problem.status(), viewer.problem(&problem)),
    };
    let again = editor(&draft.document, draft.after, scope);
    viewer.page(status, PAGE, &html! { (head) section.card { h2 { "Your text" } (again) } })
}

pub(in crate::dashboard) async fn confirm(viewer: Viewer, body: Bytes) -> Response {
    let confirming = async {
        let Decision { deadline_ms, .. } = fields(&body)?;
        viewer.api.confirm_tenant(&viewer.visit()?, deadline_ms).await
    };
    viewer.lead_to(&viewer.scope.path(PATH), PAGE, confirming.await)
}

pub(in crate::dashboard) async fn undo(viewer: Viewer, body: Bytes) -> Response {
    let undoing = async {
        let Decision { deadline_ms, after } = fields(&body)?;
        let visit = viewer.visit()?;
        let record = &visit.tenant.record;
        // An old page must not take back a later change.
        if after.is_none()
            && record.rollback.as_ref().is_none_or(|it| Some(it.deadline_ms) != deadline_ms)
        {
            let detail = "this change was confirmed or rolled back; the history says which";
            return Err(Problem::new(ProblemKind::Conflict, detail));
        }
        let seen = Preconditions::at_version(after.unwrap_or(record.version.number));
        viewer.api.undo_tenant(&visit, &seen).await
    };
    viewer.lead_to(&viewer.scope.path(PATH), PAGE, undoing.await)
}

/// Leads to the new version, unless the change has warnings.
fn after_change(viewer: &Viewer, report: &TenantChangeReport) -> Response {
    let path = viewer.scope.path(PATH);
    if report.warnings.is_empty() {
        return Redirect::to(&path).into_response();
    }
    let content = html! {
        (notice(Tone::Good, &format!("Version {} is in force.", report.version)))
        @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
        p { a href=(path) { "Back to the settings" } }
    };
    viewer.page(StatusCode::OK, PAGE, &content)
}

fn editor(text: &str, after: u64, scope: &Scope) -> Markup {
    html! {
        form.stack method="post" action=(scope.path(PATH)) {
            (text_area(text))
            input type="hidden" name="after" value=(after);
            .row { button.solid { "Check and review" } }
        }
    }
}

fn review(report: &TenantChangeReport, old: &TenantVersion, new: &Draft, scope: &Scope) -> Markup {
    if report.is_unchanged {
        return notice(Tone::Info, &format!("The text equals version {}.", old.number));
    }
    let unified = unified_diff(["old", "new"], [&old.document, &new.document], Some(DIFF_TIMEOUT));
    html! {
        section.card {
            h2 { "Difference from version " (old.number) }
            (changed_lines(&unified))
            h3 { "Effects" }
            @if report.effects.is_empty() { p.quiet { "Nothing changes for packets." } }
            (points(&report.effects))
            @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
            form.fields method="post" action=(scope.path(PATH)) {
                input type="hidden" name="document" value=(new.document);
                input type="hidden" name="after" value=(new.after);
                input type="hidden" name="is_reviewed" value="true";
                label.field.grow { span { "Note" } input name="note" maxlength="200"; }
                (confirmation_times(false))
                label.row {
                    input type="checkbox" name="end_denied_flows" value="true";
                    span { "End open flows that the new rules deny" }
                }
                button.solid { "Apply" }
                a.button href=(scope.path(PATH)) { "Discard" }
            }
        }
    }
}

fn versions(versions: &[TenantVersion], scope: &Scope) -> Markup {
    let now_ms = now_ms();
    html! {
        ol.events {
            @for it in versions.iter().rev() {
                li {
                    a href={ (scope.path(PATH)) "?version=" (it.number) } { "Version " (it.number) }
                    span { (ago(it.applied_s.saturating_mul(1_000), now_ms)) }
                    div {
                        @if !it.note.is_empty() { p { (it.note) } }
                        p.quiet.small {
                            "by the " @if it.is_by_tenant { "tenant" } @else { "operator" }
                            @if let Some(number) = it.restores { ", restores version " (number) }
                        }
                    }
                }
            }
        }
    }
}

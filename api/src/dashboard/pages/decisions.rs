//! The decisions of the feedback, with forms that block clients and remove decisions.

use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, ago, badge, duration, notice, table, utc};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::{Viewer, fields};
use crate::problem::{Problem, ProblemKind};
use axum::body::Bytes;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{DecisionAction, DecisionList, DecisionOrder, ListedDecision, Party};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use serde::Deserialize;

const PATH: &str = "/decisions";
const PAGE: Page = Page {
    section: PATH,
    title: "Decisions",
    lead: "The weights, limits and blocks that follow the quality of backends and clients.",
    is_live: true,
};

/// The query of the page, and the fields of its forms.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    tenant: Option<String>,
    subject: String,
    by: Option<String>,
    lifetime: String,
    reason: String,
}

impl Fields {
    /// On the pages of a tenant, the field does not count.
    fn tenant<'a>(&'a self, scope: &'a Scope) -> &'a str {
        scope.tenant.as_deref().or(self.tenant.as_deref()).unwrap_or(DEFAULT_TENANT)
    }

    fn subject(&self) -> Result<Party, Problem> {
        self.subject.parse().map_err(|why| Problem::new(ProblemKind::Refused, why))
    }

    fn page(&self, scope: &Scope) -> String {
        let tenant =
            self.tenant.as_deref().filter(|it| *it != DEFAULT_TENANT && scope.is_cluster());
        scope.address(PATH, &[("tenant", tenant.unwrap_or_default())])
    }
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content = async {
        let query: Fields = viewer.query()?;
        let list = viewer.client.decisions(query.tenant(&viewer.scope)).await?;
        Ok(content(&list, &viewer.scope, viewer.may_change(), now_ms()))
    };
    viewer.respond(PAGE, content.await)
}

pub(in crate::dashboard) async fn block(viewer: Viewer, body: Bytes) -> Response {
    let form: Fields = fields(&body).unwrap_or_default();
    let done = async {
        let lifetime = humantime::parse_duration(form.lifetime.trim()).map_err(|_| {
            Problem::new(ProblemKind::Refused, "give a time with its unit, such as `30m` or `2h`")
        })?;
        let mut order =
            DecisionOrder::new(form.subject()?, DecisionAction::Block, lifetime.as_secs());
        order.reason.clone_from(&form.reason);
        viewer.api.add_decision(&viewer.caller, form.tenant(&viewer.scope), &order).await
    };
    viewer.lead_to(&form.page(&viewer.scope), PAGE, done.await)
}

pub(in crate::dashboard) async fn remove(viewer: Viewer, body: Bytes) -> Response {
    let form: Fields = fields(&body).unwrap_or_default();
    let Viewer { api, caller, .. } = &viewer;
    let done = async {
        api.remove_decisions(
            caller,
            form.tenant(&viewer.scope),
            form.subject()?,
            form.by.as_deref(),
        )
        .await
    };
    viewer.lead_to(&form.page(&viewer.scope), PAGE, done.await)
}

fn content(list: &DecisionList, scope: &Scope, may_change: bool, now_ms: u64) -> Markup {
    let tenant = html! { input type="hidden" name="tenant" value=(list.tenant); };
    let rows = html! {
        @for decision in &list.decisions {
            tr {
                (cells(decision, now_ms))
                @if may_change {
                    td { form method="post" action=(scope.path("/decisions/remove")) {
                        (tenant)
                        input type="hidden" name="subject" value=(decision.subject);
                        input type="hidden" name="by" value=(decision.by);
                        button.small { "Remove" }
                    } }
                }
            }
        }
    };
    let headings = ["Subject", "Decision", "By", "Made", "Ends", "Reason", "Change"];
    html! {
        div { @if let Some(caveat) = list.caveat() { (notice(Tone::Info, caveat)) } }
        @if may_change && list.mode != "off" {
            form.card method="post" action=(scope.path(PATH)) { .fields {
                (tenant)
                label.field.grow {
                    span { "Clients" }
                    input.mono name="subject" placeholder="198.51.100.0/24" required;
                }
                label.field { span { "Time" } input name="lifetime" value="1h" size="6" required; }
                label.field.grow { span { "Reason" } input name="reason" maxlength="120"; }
                button { "Block" }
            } }
        }
        section.card {
            @if list.decisions.is_empty() {
                p.empty { "There are no decisions." }
            } @else {
                (table("Decisions", &headings[..headings.len() - usize::from(!may_change)], &rows))
            }
            (scope.command("nearstate decisions list"))
        }
    }
}

fn cells(decision: &ListedDecision, now_ms: u64) -> Markup {
    let until_ms = decision.until_s.saturating_mul(1000);
    let tone = match decision.action {
        _ if !decision.is_in_force => Tone::Plain,
        "block" => Tone::Bad,
        _ => Tone::Warn,
    };
    html! {
        th scope="row" {
            (decision.subject)
            @if let Some(service) = &decision.service { span.quiet { " of " (service) } }
        }
        td {
            (badge(tone, &decision.effect()))
            @if !decision.is_in_force { " " (badge(Tone::Info, "only shown")) }
        }
        td data-label="by" { (decision.by) }
        td { (ago(decision.since_s.saturating_mul(1000), now_ms)) }
        td data-label="ends" {
            time datetime=(utc(until_ms)) { "in " (duration(until_ms.saturating_sub(now_ms))) }
        }
        td.wide { (decision.reason) }
    }
}

//! Adds a usual tenant after a review of its file, and removes a tenant.

use super::list::{PAGE, PATH};
use crate::access::Role;
use crate::dashboard::parts::{Tone, listing, notice, points, text_field};
use crate::dashboard::viewer::{Viewer, fields};
use crate::items::NewTenant;
use crate::preconditions::Preconditions;
use crate::problem::Problem;
use crate::tenants::{FileChange, TenantChangeReport};
use axum::body::Bytes;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use std::collections::BTreeMap;

type Typed = BTreeMap<String, String>;

/// The name, the label and an example of each field.
const FIELDS: [[&str; 3]; 4] = [
    ["name", "Name", "acme"],
    ["vlan", "VLAN on the inside interface", "100"],
    ["gateway", "The gateway's address there", "10.0.0.1/24"],
    ["address", "External address", "198.51.100.64"],
];

pub(super) fn forms(typed: &Typed) -> Markup {
    html! {
        form.card method="post" action=(PATH) {
            h2 { "Add a tenant" }
            .fields {
                @for [name, label, example] in FIELDS {
                    (text_field(&label, name, typed.get(name).map_or("", |it| it), example))
                }
                button.solid { "Review" }
            }
        }
        form.card method="post" action="/remove-tenant" {
            h2 { "Remove a tenant" }
            p.quiet { "That ends its flows and its tokens, and cannot be undone." }
            .fields { (text_field(&"Type its name", "removed", "", "")) button { "Remove" } }
        }
    }
}

pub(in crate::dashboard) async fn add(viewer: Viewer, body: Bytes) -> Response {
    let typed: Typed = fields(&body).unwrap_or_default();
    let dry_run = !typed.contains_key("reviewed");
    let adding = async {
        let new: NewTenant = fields(&body)?;
        let change = FileChange {
            document: new.file(),
            preconditions: Preconditions::read(None, Some("*"))?,
            dry_run,
            ..FileChange::default()
        };
        let report = viewer.api.apply_tenant(&viewer.caller, new.name.trim(), change).await?;
        Ok::<_, Problem>(match dry_run {
            true => viewer.respond(PAGE, Ok(review(&new.file(), &report, &typed))),
            false => Redirect::to(&format!("{PATH}/{}", report.name)).into_response(),
        })
    };
    adding.await.unwrap_or_else(|it| {
        viewer.page(it.status(), PAGE, &html! { (viewer.problem(&it)) (forms(&typed)) })
    })
}

fn review(file: &str, report: &TenantChangeReport, typed: &Typed) -> Markup {
    html! {
        form.card method="post" action=(PATH) {
            h2 { "The file of " (report.name) }
            (listing(file.lines(), |_| None))
            (points(&report.effects))
            @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
            @for (name, value) in typed { input type="hidden" name=(name) value=(value); }
            .row {
                button.solid name="reviewed" value="true" { "Apply" }
                a.button href=(PATH) { "Discard" }
            }
        }
    }
}

pub(in crate::dashboard) async fn remove(viewer: Viewer, body: Bytes) -> Response {
    let removing = async {
        viewer.caller.require(Role::Operator)?;
        let name = fields::<Typed>(&body)?.remove("removed").unwrap_or_default();
        viewer.api.remove_tenant(&viewer.caller, name.trim(), None).await
    };
    viewer.lead_to(PATH, PAGE, removing.await)
}

//! The lists and forms of rules, forwards, sets, services, backends and pools.
//!
//! A form first gets a review of its change, which repeats its fields.

use super::filters::ROWS;
use super::settings::{changed_lines, confirmation_times};
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, notice, points, table, tabs, text_field};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::{Viewer, fields};
use crate::items::{InForce, Item, ItemChange, ItemKind, ItemReport, KeyHelp, Order, Shape};
use crate::preconditions::Preconditions;
use crate::problem::Problem;
use crate::settings::ChangeOptions;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Characters of a value that the list shows.
const SHOWN_CHARS_MAX: usize = 120;

#[derive(Deserialize)]
pub(in crate::dashboard) struct OfKind {
    kind: ItemKind,
}

/// The fields of a form or an address: the item's keys, and some that are no keys.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Typed(BTreeMap<String, String>);

impl Typed {
    fn get(&self, field: &str) -> &str {
        self.0.get(field).map_or("", |it| it.trim())
    }

    fn of(kind: ItemKind, item: &Item, version: u64) -> Self {
        let own = item.name.split('@').next().filter(|_| item.is_named).unwrap_or_default();
        let more = [("item", &*item.name), ("name", own), ("version", &version.to_string())];
        Self(
            kind.typed(&item.keys)
                .into_iter()
                .chain(more.map(|(key, it)| (key.to_owned(), it.to_owned())))
                .collect(),
        )
    }

    /// Returns the change. It has only the fields that differ from the item as it is.
    fn change(&self, kind: ItemKind, present: &InForce) -> Result<ItemChange, Problem> {
        let mut name = self.get("item").to_owned();
        let before = if name.is_empty() {
            Self::default()
        } else {
            Self::of(kind, &present.item(kind, &name)?, 0)
        };
        let keys = kind.usual_keys().iter().map(|it| it.key).chain(["name"]);
        let keys = kind
            .read(keys.filter(|it| self.get(it) != before.get(it)).map(|it| (it, self.get(it))));
        let order = match self.get("order") {
            "remove" => Order::Remove,
            "drain" => Order::Change(kind.read([("weight", "0")])),
            _ if name.is_empty() => {
                name = self.get("name").to_owned();
                name.extend(
                    (kind == ItemKind::Backends).then(|| format!("@{}", self.get("service"))),
                );
                Order::Add(keys)
            }
            _ => Order::Change(keys),
        };
        Ok(ItemChange { kind, name, order })
    }

    fn options(&self) -> ChangeOptions {
        ChangeOptions {
            preconditions: self
                .get("version")
                .parse()
                .map(Preconditions::at_version)
                .unwrap_or_default(),
            note: self.get("note").to_owned(),
            dry_run: self.get("reviewed").is_empty(),
            end_denied_flows: !self.get("end_denied_flows").is_empty(),
            confirm_within_s: self.get("confirm_within_s").parse().ok().filter(|it| *it > 0),
        }
    }
}

const fn page_of(kind: ItemKind) -> Page {
    let [section, title, lead] = match kind {
        ItemKind::Rules => ["/rules", "Rules", "The first rule that matches a new flow decides."],
        ItemKind::Sets => ["/rules", "Sets", "A rule names a set as @NAME."],
        ItemKind::Forwards => {
            ["/items/forwards", "Forwards", "External ports that lead to inside hosts."]
        }
        ItemKind::Pools => ["/items/forwards", "Pools", "External addresses for selected flows."],
        ItemKind::Services => ["/backends", "Services", "Addresses with their backends."],
        ItemKind::Backends => {
            ["/backends", "Backends", "A backend that drains keeps its connections."]
        }
    };
    Page { section, title, lead, is_live: false }
}

fn path_of(kind: ItemKind) -> String {
    format!("/items/{}s", kind.noun())
}

/// Links the pages of one section of the navigation.
pub(super) fn views(scope: &Scope, section: &str, shown: &str) -> Markup {
    let all: &[_] = match section {
        "/rules" => {
            &[("Counts", "/rules"), ("Edit rules", "/items/rules"), ("Edit sets", "/items/sets")]
        }
        "/backends" => &[
            ("Health", "/backends"),
            ("Edit services", "/items/services"),
            ("Edit backends", "/items/backends"),
        ],
        _ => &[("Port forwards", "/items/forwards"), ("Pools", "/items/pools")],
    };
    html! { div { (tabs(all.iter().map(|(name, it)| (*name, scope.path(it), *it == shown)))) } }
}

async fn in_force(viewer: &Viewer) -> Result<InForce, Problem> {
    InForce::of(viewer.api.client(), viewer.scope.tenant.as_deref()).await
}

pub(in crate::dashboard) async fn show(
    viewer: Viewer,
    Path(OfKind { kind }): Path<OfKind>,
) -> Response {
    let content = async {
        let asked: Typed = viewer.query()?;
        let present = in_force(&viewer).await?;
        if !asked.get("item").is_empty() {
            let typed = Typed::of(kind, &present.item(kind, asked.get("item"))?, present.version);
            return Ok(form(kind, &typed, &viewer.scope));
        }
        let all = present.list(kind)?.items;
        Ok(html! {
            (list(kind, &all, asked.get("skip").parse().unwrap_or(0), &viewer))
            @if viewer.may_change() { (form(kind, &Typed::default(), &viewer.scope)) }
        })
    };
    let page = page_of(kind);
    viewer.respond_below(page, views(&viewer.scope, page.section, &path_of(kind)), content.await)
}

pub(in crate::dashboard) async fn submit(
    viewer: Viewer,
    Path(OfKind { kind }): Path<OfKind>,
    body: Bytes,
) -> Response {
    let Viewer { api, caller, scope, .. } = &viewer;
    let typed: Typed = fields(&body).unwrap_or_default();
    let options = typed.options();
    let changing = async {
        let change = typed.change(kind, &in_force(&viewer).await?)?;
        api.change_item(caller, scope.tenant.as_deref(), &change, &options).await
    };
    let path = scope.path(&path_of(kind));
    let (status, content) = match changing.await {
        Ok(report) if options.dry_run => (StatusCode::OK, review(&report, typed, &path)),
        Ok(report) if report.warnings.is_empty() => return Redirect::to(&path).into_response(),
        Ok(report) => (StatusCode::OK, applied(&report, &path)),
        Err(problem) => {
            (problem.status(), html! { (viewer.problem(&problem)) (form(kind, &typed, scope)) })
        }
    };
    viewer.page(status, page_of(kind), &content)
}

fn list(kind: ItemKind, all: &[Item], skipped: usize, viewer: &Viewer) -> Markup {
    let link = |field, value: &str| viewer.scope.address(&path_of(kind), &[(field, value)]);
    let shown =
        Vec::from_iter(all.iter().skip(skipped).take(ROWS).map(|it| Typed::of(kind, it, 0)));
    let mut columns = Vec::from_iter(kind.usual_keys().iter().map(|it| it.key));
    columns.retain(|key| shown.iter().any(|it| !it.get(key).is_empty()));
    let short = |text: &str| {
        let end = text.floor_char_boundary(SHOWN_CHARS_MAX);
        text[..end].replace(',', ", ") + if end < text.len() { "…" } else { "" }
    };
    let rows = html! {
        @for item in &shown {
            @let name = item.get("item");
            tr {
                @let form = viewer.may_change().then(|| link("item", name));
                th scope="row" { a href=[form] { (name) } }
                @for key in &columns { td.mono.wraps data-label=(key) { (short(item.get(key))) } }
            }
        }
    };
    let next = skipped.saturating_add(ROWS);
    html! {
        section.card {
            @if shown.is_empty() {
                p.empty { "There is no " (kind.noun()) " yet." }
            } @else {
                (table(page_of(kind).title, &[&["name"], &columns[..]].concat(), &rows))
            }
            .row.spread {
                (viewer.scope.command(&format!("nearstate {} list", kind.noun())))
                @if next < all.len() {
                    a.button.small href=(link("skip", &next.to_string())) { "Next page" }
                }
            }
        }
    }
}

fn field(&KeyHelp { key, meaning, example, shape }: &KeyHelp, value: &str) -> Markup {
    let label = html! { (meaning) " " code { (key) } };
    let Shape::Choice(choices) = shape else { return text_field(&label, key, value, example) };
    let other = Some(value).filter(|it| !it.is_empty() && !choices.contains(it));
    html! {
        label.field {
            span { (label) }
            select name=(key) {
                option value="" { "not set" }
                @for it in choices.iter().chain(&other) { option selected[*it == value] { (it) } }
            }
        }
    }
}

fn form(kind: ItemKind, typed: &Typed, scope: &Scope) -> Markup {
    let item = typed.get("item");
    let is_backend = kind == ItemKind::Backends;
    html! {
        form.card method="post" action=(scope.path(&path_of(kind))) {
            h2 { @if item.is_empty() { "Add a " } @else { "The " } (kind.noun()) " " (item) }
            @for it in ["item", "version"] { input type="hidden" name=(it) value=(typed.get(it)); }
            .form {
                (text_field(&"Name", "name", typed.get("name"), "web"))
                @if is_backend && item.is_empty() {
                    (text_field(&"Name of its service", "service", typed.get("service"), "shop"))
                }
                @for it in kind.usual_keys() { (field(it, typed.get(it.key))) }
            }
            .row {
                button.solid { "Review" }
                @if !item.is_empty() {
                    @if is_backend { button name="order" value="drain" { "Drain…" } }
                    button name="order" value="remove" { "Remove…" }
                }
            }
        }
    }
}

fn review(report: &ItemReport, mut typed: Typed, path: &str) -> Markup {
    if report.difference.is_empty() {
        return html! { (notice(Tone::Info, "That changes nothing.")) a href=(path) { "Go back" } };
    }
    typed.0.insert("version".to_owned(), report.version.to_string());
    html! {
        form.card method="post" action=(path) {
            h2 { "Difference from version " (report.version) }
            (changed_lines(&report.difference))
            (points(&report.effects))
            @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
            @for (name, value) in &typed.0 { input type="hidden" name=(name) value=(value); }
            .fields { (text_field(&"Note", "note", "", "")) (confirmation_times(false)) }
            label.row {
                input type="checkbox" name="end_denied_flows" value="true";
                span.grow { "End open flows that the new rules deny" }
            }
            .row {
                button.solid name="reviewed" value="true" { "Apply" }
                a.button href=(path) { "Discard" }
            }
        }
    }
}

fn applied(report: &ItemReport, path: &str) -> Markup {
    html! {
        (notice(Tone::Good, &format!("Version {} is in force.", report.version)))
        @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
        p { a href=(path) { "Back to the list" } }
    }
}

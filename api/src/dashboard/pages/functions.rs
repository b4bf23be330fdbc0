//! The network functions: their counters, their state, and what they lose in which failure.

use super::filters::{ROWS, malformed};
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, badge, command, missing, prose, table, tabs};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{CounterFilter, CounterPage, FunctionList, FunctionReport, FunctionTerm};
use nearstate_text::grouped;
use serde::Deserialize;

const PATH: &str = "/functions";
const PAGE: Page = Page {
    section: PATH,
    title: "Functions",
    lead: "What the network functions count and keep, and what they lose in which failure.",
    is_live: true,
};

/// The fields in the address.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Choice {
    /// The shown function. Empty for all.
    function: String,
    filter: String,
    /// Counters at 0 are shown unless this is empty.
    zeros: String,
    cursor: String,
    #[serde(skip)]
    scope: Scope,
}

impl Choice {
    fn link(&self, zeros: &str, cursor: &str) -> String {
        let Self { function, filter, .. } = self;
        self.scope.address(
            PATH,
            &[("function", function), ("filter", filter), ("zeros", zeros), ("cursor", cursor)],
        )
    }

    fn form(&self) -> Markup {
        html! {
            form.card action=(self.scope.path(PATH)) role="search" { .row {
                input.mono.grow type="search" name="filter" value=(self.filter) aria-label="Filter"
                    placeholder="name or label" autocapitalize="off";
                input type="hidden" name="function" value=(self.function);
                input type="hidden" name="zeros" value=(self.zeros);
                button.solid { "Filter" }
            } }
        }
    }
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    match viewer.query().map(|choice| Choice { scope: viewer.scope.clone(), ..choice }) {
        Ok(choice) => viewer.respond_below(PAGE, choice.form(), content(&viewer, &choice).await),
        Err(problem) => viewer.respond(PAGE, Err(problem)),
    }
}

async fn content(viewer: &Viewer, choice: &Choice) -> Result<Markup, Problem> {
    let Viewer { api, caller, client, scope, .. } = viewer;
    let shown = (!choice.function.is_empty()).then(|| FunctionReport::named(&choice.function));
    let shown = shown.transpose()?;
    let after = (!choice.cursor.is_empty()).then(|| choice.cursor.parse());
    let after = after.transpose().map_err(malformed)?;
    let mut filter = CounterFilter::default();
    (filter.text, filter.zeros) = (choice.filter.trim().to_owned(), !choice.zeros.is_empty());
    filter.function = shown.as_ref().map_or("", |report| report.name).to_owned();
    let page = api.paced(caller, client.function_counters(&filter, after, ROWS)).await??;
    let rest = match &shown {
        Some(report) => description(report, scope),
        None => catalogue(viewer, &client.functions().await?.running),
    };
    Ok(html! { (counters(&caller.shown(page), choice)) (rest) })
}

fn link_to(function: &str, scope: &Scope) -> Markup {
    html! { a href=(scope.address(PATH, &[("function", function)])) { (function) } }
}

fn counters(page: &CounterPage, choice: &Choice) -> Markup {
    let scope = &choice.scope;
    let line = format!("nearstate nf counters {}", choice.function);
    let rows = html! {
        @for (at, counter) in page.counters.iter().enumerate() {
            @let is_repeated = at > 0 && page.counters[at - 1].meaning() == counter.meaning();
            tr {
                td { (link_to(&counter.function, scope)) }
                td {
                    @if counter.is_reason {
                        @let filter = format!("reason={}", counter.name);
                        a.badge.warn href=(scope.address("/drops", &[("filter", &filter)])) {
                            "dropped: " (counter.name)
                        }
                    } @else { (counter.name) }
                }
                td.words.mono { (counter.label) }
                td.number { (grouped(counter.value)) }
                td.words.quiet { @if !is_repeated { (counter.meaning().unwrap_or_default()) } }
            }
        }
    };
    let tab = |(name, zeros)| (name, choice.link(zeros, ""), choice.zeros == zeros);
    let button = |name: &str, cursor: &str| {
        html! { a.button.small href=(choice.link(&choice.zeros, cursor)) { (name) } }
    };
    html! {
        section.card {
            .row.spread { h2 { "Counters" } (tabs([("Above 0", ""), ("All", "1")].map(tab))) }
            (missing(&page.no_answer, &page.without_data))
            @if page.counters.is_empty() {
                @let drops = scope.path("/drops");
                p.empty { "No counter matches. " a href=(drops) { "Drops" } " has all drops." }
            } @else {
                (table("Counters", &["Function", "Counter", "Label", "Sum#", "Meaning"], &rows))
            }
            .row.spread {
                (scope.command(line.trim_end()))
                .row {
                    @if !choice.cursor.is_empty() { (button("First page", "")) }
                    @if let Some(next) = &page.next { (button("Next page", &next.to_string())) }
                }
            }
        }
    }
}

fn catalogue(Viewer { scope, tenant, .. }: &Viewer, running: &[String]) -> Markup {
    let runs = |report: &FunctionReport| running.iter().any(|name| name == report.name);
    let mut all = FunctionList::of_program().functions;
    if let Some(tenant) = tenant {
        all.retain(|report| tenant.record.grant.functions.iter().any(|name| name == report.name));
    }
    all.sort_by_key(|report| !runs(report));
    let rows = html! {
        @for report in &all {
            tr {
                td { (link_to(report.name, scope)) }
                td { @if runs(report) { (badge(Tone::Good, "in the chain")) } }
                td.words.quiet { (prose(report.summary)) }
            }
        }
    };
    html! {
        section.card {
            h2 { @if scope.is_cluster() { "All functions" } @else { "Allowed functions" } }
            (table("Functions", &["Function", "Use", "Purpose"], &rows))
            @if scope.is_cluster() { (command("nearstate nf list")) }
        }
    }
}

fn terms(heading: &str, terms: &[FunctionTerm]) -> Markup {
    let rows = html! {
        @for term in terms { tr { td { (term.name) } td.words.quiet { (prose(term.meaning)) } } }
    };
    card(heading, &["Name", "Meaning"], &rows)
}

/// A table below its heading, or nothing if it has no rows.
fn card(heading: &str, columns: &[&str], rows: &Markup) -> Markup {
    html! {
        @if !rows.0.is_empty() { section.card { h2 { (heading) } (table(heading, columns, rows)) } }
    }
}

fn description(report: &FunctionReport, scope: &Scope) -> Markup {
    let states = html! {
        @for state in &report.states {
            tr {
                td { (state.name) }
                td { (badge(Tone::Plain, state.class)) }
                td.words { (prose(state.meaning)) }
                td.words.quiet data-label="lifetime" { (prose(state.lifetime)) }
            }
        }
    };
    let losses = html! {
        @for loss in &report.losses {
            tr {
                td { (loss.failure) }
                td.quiet { (loss.part.unwrap_or(report.name)) }
                td.words { (prose(loss.lost)) }
            }
        }
    };
    html! {
        section.card {
            .row.spread {
                h2 { (report.name) }
                a.button.small href=(scope.path(PATH)) { "All functions" }
            }
            p { (prose(report.summary)) " Its settings are " code { "[" (report.table) "]" } "." }
            @if report.name == "meter" && scope.is_cluster() {
                p { a href="/meter" { "Packets and bytes by class" } }
            }
            @if !scope.is_own { (command(&format!("nearstate nf show {}", report.name))) }
        }
        (terms("Parts", &report.parts))
        (card("State", &["Entry", "Class", "Content", "Lifetime"], &states))
        (card("Failures", &["What fails", "Part", "What is lost"], &losses))
        (terms("What it counts", &report.counters))
        (terms("Why it drops packets", &report.reasons))
    }
}

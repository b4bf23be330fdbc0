//! The firewall's rules with their counters, and the named sets.

use super::filters::ROWS;
use crate::clock::now_ms;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, badge, missing, table};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{RuleList, SetList, SetSummary};
use nearstate_text::grouped;
use serde::Deserialize;

const PATH: &str = "/rules";
const PAGE: Page = Page {
    section: PATH,
    title: "Rules",
    lead: "The first rule that matches decides. It counts allowed flows, or denied packets.",
    is_live: false,
};

/// The fields in the address.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Choice {
    filter: String,
    /// The position of the first shown rule.
    from: usize,
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let choice = match viewer.query::<Choice>() {
        Ok(choice) => choice,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    let form = html! {
        (super::items::views(&viewer.scope, PATH, PATH))
        form.card action=(viewer.scope.path(PATH)) role="search" { .row {
            input.mono.grow type="search" name="filter" value=(choice.filter) aria-label="Filter"
                placeholder="words of a rule" autocapitalize="off";
            button.solid { "Filter" }
        } }
    };
    viewer.respond_below(PAGE, form, content(&viewer, &choice).await)
}

async fn content(viewer: &Viewer, choice: &Choice) -> Result<Markup, Problem> {
    let Viewer { api, caller, client, scope, .. } = viewer;
    let (list, SetList { sets: named, .. }) =
        api.paced(caller, async { tokio::try_join!(client.rules(), client.sets()) }).await??;
    let mut list = caller.shown(list);
    list.keep_matching(&choice.filter);
    list.rules.retain(|rule| rule.position >= choice.from);
    Ok(html! { (rules(&list, choice, scope)) @if !named.is_empty() { (sets(&named, scope)) } })
}

fn rules(list: &RuleList, choice: &Choice, scope: &Scope) -> Markup {
    let rows = html! {
        @for listed in list.rules.iter().take(ROWS) {
            tr {
                td.number { (listed.position) }
                td.words.mono { (listed.rule) }
                td.number { (listed.count.map(grouped).unwrap_or_default()) }
            }
        }
    };
    let page = |from: usize| {
        scope.address(PATH, &[("filter", &choice.filter), ("from", &from.to_string())])
    };
    html! {
        section.card {
            h2 { "Firewall" }
            (missing(&list.no_answer, &[]))
            @if let Some(first) = list.rules.first() {
                (table("Rules", &["Position#", "Rule", "Count#"], &rows))
                @if first.count.is_none() {
                    p.quiet { "For counts, name a rule or set " code { "count_rules = true" } "." }
                }
            } @else { p.empty { "There is no such rule." } }
            .row.spread {
                (scope.command("nearstate rules"))
                .row {
                    @if choice.from > 1 { a.button.small href=(page(1)) { "First page" } }
                    @if let Some(next) = list.rules.get(ROWS) {
                        a.button.small href=(page(next.position)) { "Next page" }
                    }
                }
            }
        }
    }
}

fn sets(all: &[SetSummary], scope: &Scope) -> Markup {
    let rows = html! {
        @for set in all {
            @let name = format!("@{}", set.name);
            tr {
                td.mono { a href=(scope.address(PATH, &[("filter", &name)])) { (name) } }
                td { (set.kind) }
                td.number { (grouped(set.size as u64)) }
                td.words.quiet {
                    @for source in set.file.iter().chain(&set.feeds.words(now_ms())) {
                        div { (source) }
                    }
                    @if let Some(why) = &set.feeds.problem {
                        (badge(Tone::Warn, "download fails")) " " (why)
                    }
                }
            }
        }
    };
    html! {
        section.card {
            h2 { "Sets" }
            (table("Sets", &["Set", "Kind", "Elements#", "Source"], &rows))
            (scope.command("nearstate sets list"))
        }
    }
}

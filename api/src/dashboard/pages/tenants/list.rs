//! All tenants, with their entries and their usage of this month.

use crate::access::Admitted;
use crate::dashboard::layout::Page;
use crate::dashboard::pages::filters::ROWS;
use crate::dashboard::parts::{
    Tone, address, badge, bytes, command, fill, missing, notice, prose, table,
};
use crate::dashboard::viewer::Viewer;
use crate::problem::Problem;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{
    TenantList, TenantReport, UsageCounts, UsagePeriod, UsageSheet, UsageStep,
};
use nearstate_text::grouped;
use serde::Deserialize;

pub(super) const PATH: &str = "/tenants";
pub(super) const PAGE: Page = Page {
    section: PATH,
    title: "Tenants",
    lead: "Each tenant has its own networks, chain and quotas. Usage is that of this month in UTC.",
    is_live: false,
};

/// The fields in the address.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Choice {
    filter: String,
    /// The name of the first shown tenant.
    from: String,
}

impl Choice {
    fn admits(&self, tenant: &TenantReport) -> bool {
        let text = self.filter.trim();
        let is_named = tenant.name.contains(text)
            || tenant.addresses.iter().any(|address| address.starts_with(text))
            || tenant.vlans.iter().any(|vlan| vlan.to_string() == text);
        is_named && tenant.name >= self.from
    }
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let choice = match viewer.query::<Choice>() {
        Ok(choice) => choice,
        Err(problem) => return viewer.respond(PAGE, Err(problem)),
    };
    let form = html! {
        form.card action=(PATH) role="search" { .row {
            input.mono.grow type="search" name="filter" value=(choice.filter)
                aria-label="Name, address or VLAN" placeholder="name, address or VLAN";
            button.solid { "Filter" }
        } }
    };
    viewer.respond_below(PAGE, form, content(&viewer, &choice).await)
}

async fn content(viewer: &Viewer, choice: &Choice) -> Result<Markup, Problem> {
    let Viewer { api, caller, client, .. } = viewer;
    let list = api.paced(caller, client.tenants(None)).await??;
    let all = Admitted { caller: caller.clone(), name: None, own: None };
    let sheet = api.usage(&all, &UsagePeriod::default(), UsageStep::Period).await?;
    Ok(html! {
        (tenants(&list, &sheet, choice))
        @if viewer.may_change() { (super::forms::forms(&Default::default())) }
    })
}

fn tenants(list: &TenantList, sheet: &UsageSheet, choice: &Choice) -> Markup {
    let shown: Vec<_> = list.tenants.iter().filter(|it| choice.admits(it)).take(ROWS + 1).collect();
    let rows = html! {
        @for tenant in shown.iter().take(ROWS) {
            @let line = sheet.lines.iter().find(|line| line.tenant == tenant.name);
            (row(tenant, line.map(|line| line.counts).unwrap_or_default()))
        }
    };
    let headings = ["Tenant", "Functions", "Addresses", "Entries", "Out#", "In#", "Flows#"];
    let page = |from: &str| address(PATH, &[("filter", &choice.filter), ("from", from)]);
    html! {
        @for (name, why) in &list.unreadable {
            (notice(Tone::Bad, &format!("This node cannot read the tenant {name}: {why}")))
        }
        section.card {
            .row.spread {
                h2 { (grouped(list.tenants.len() as u64)) " in all" }
                a.button.small href="/v1/usage?format=csv" { "Usage as CSV" }
            }
            (missing(&list.no_answer, &[]))
            @if list.tenants.is_empty() {
                p.empty { (prose("There are no tenants. `nearstate tenant add` adds one.")) }
            } @else if shown.is_empty() {
                p.empty { "No tenant matches." }
            } @else {
                (table("Tenants", &headings, &rows))
            }
            .row.spread {
                (command("nearstate tenant list"))
                .row {
                    @if !choice.from.is_empty() { a.button.small href=(page("")) { "First page" } }
                    @if let Some(next) = shown.get(ROWS) {
                        a.button.small href=(page(&next.name)) { "Next page" }
                    }
                }
            }
        }
    }
}

fn row(tenant: &TenantReport, usage: UsageCounts) -> Markup {
    html! {
        tr {
            th scope="row" {
                a href={ (PATH) "/" (tenant.name) } { (tenant.name) }
                @if !tenant.problems.is_empty() { " " (badge(Tone::Bad, "not fully served")) }
            }
            td.quiet { (tenant.functions.join(", ")) }
            td.mono {
                @if let [first, more @ ..] = tenant.addresses.as_slice() {
                    (first) @if !more.is_empty() { " +" (more.len()) }
                }
            }
            td.wide data-label="entries" { (fill(tenant.entries, tenant.quota.entries.into())) }
            td.number data-label="out" { (bytes(usage.bytes_out)) }
            td.number data-label="in" { (bytes(usage.bytes_in)) }
            td.number data-label="flows" { (grouped(usage.flows)) }
        }
    }
}

//! Rebalances the cluster and drains nodes. A preview comes before each order.

use super::filters::malformed;
use super::nodes::name_order;
use crate::access::Role;
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{Tone, address, amount, command, gauge, notice, points, table};
use crate::dashboard::viewer::{Viewer, fields};
use crate::problem::Problem;
use axum::body::Bytes;
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{DrainReport, Handover, RebalancePlan};
use nearstate_text::{counted, grouped};
use serde::Deserialize;

const MAP: &str = "/map";
const REBALANCE: Page = Page {
    section: MAP,
    title: "Rebalance",
    lead: "Evens out the measured packets and entries. Slots move while packets flow.",
    is_live: false,
};
const DRAIN: Page = Page {
    section: MAP,
    title: "Drain",
    lead: "A drained node hands its shards to the others, so that it can be stopped at any time.",
    is_live: true,
};

#[derive(Deserialize)]
struct PlanField {
    /// The plan of the preview as JSON, so that the order is what the operator has seen.
    plan: String,
}

#[derive(Deserialize)]
struct NodeField {
    node: String,
}

pub(in crate::dashboard) async fn plan_rebalance(viewer: Viewer) -> Response {
    let Viewer { api, caller, .. } = &viewer;
    let content = async {
        caller.require(Role::Operator)?;
        Ok(rebalance_preview(&api.paced(caller, api.client().plan_rebalance()).await??))
    };
    viewer.respond(REBALANCE, content.await)
}

pub(in crate::dashboard) async fn rebalance(viewer: Viewer, body: Bytes) -> Response {
    let Viewer { api, caller, .. } = &viewer;
    let done = async {
        caller.require(Role::Operator)?;
        let PlanField { plan } = fields(&body)?;
        let plan: RebalancePlan = serde_json::from_str(&plan).map_err(malformed)?;
        let action = format!("rebalance: {}", steps(&plan));
        api.audited(caller, &action, async { Ok(api.client().rebalance(&plan).await?) }).await
    };
    viewer.lead_to(MAP, REBALANCE, done.await)
}

pub(in crate::dashboard) async fn plan_drain(viewer: Viewer) -> Response {
    let report = async {
        let NodeField { node } = viewer.query()?;
        Ok::<_, Problem>(viewer.api.client().plan_drain(&node).await?)
    };
    let report = report.await;
    let is_live = report.as_ref().is_ok_and(|report| report.is_drained && !report.is_done);
    let content = report.map(|report| drain_preview(&report, viewer.may_change()));
    viewer.respond(Page { is_live, ..DRAIN }, content)
}

pub(in crate::dashboard) async fn drain(viewer: Viewer, body: Bytes) -> Response {
    let Viewer { api, caller, .. } = &viewer;
    let done = async {
        caller.require(Role::Operator)?;
        let NodeField { node } = fields(&body)?;
        let order = async { Ok(api.client().drain(&node).await?) };
        api.audited(caller, &format!("drain {node}"), order).await
    };
    let done = done.await;
    let progress = |report: &DrainReport| address("/map/drain", &[("node", &report.node)]);
    viewer.lead_to(&done.as_ref().map_or(MAP.to_owned(), progress), DRAIN, done)
}

pub(in crate::dashboard) async fn undrain(viewer: Viewer, body: Bytes) -> Response {
    let Viewer { api, caller, .. } = &viewer;
    let done = async {
        caller.require(Role::Operator)?;
        let NodeField { node } = fields(&body)?;
        let order = async { Ok(api.client().undrain(&node).await?) };
        api.audited(caller, &format!("undrain {node}"), order).await
    };
    viewer.lead_to(MAP, DRAIN, done.await)
}

fn steps(plan: &RebalancePlan) -> String {
    let steps = [
        (plan.new_shards.len(), "shard", "add"),
        (plan.handovers.len(), "shard", "hand over"),
        (plan.slots_to_move(), "slot", "move"),
    ];
    let steps = steps.iter().filter(|(count, ..)| *count > 0);
    let words = steps.map(|(count, noun, verb)| format!("{} to {verb}", counted(*count, noun)));
    words.collect::<Vec<_>>().join(", ")
}

fn handover(what: &str, Handover { shard, from, to, .. }: &Handover) -> String {
    format!("{what} shard-{shard} goes from {from} to {to}.")
}

fn rebalance_preview(plan: &RebalancePlan) -> Markup {
    let rates = plan.nodes.iter().flat_map(|it| [it.now.packets_per_s, it.expected.packets_per_s]);
    let most = rates.max().unwrap_or(0).max(1) as f64;
    let packets = |rate: u64| gauge(rate as f64 / most, &amount(rate as f64));
    let change =
        |now: u64, then: u64| html! { span.quiet { (grouped(now)) " → " } (grouped(then)) };
    let mut nodes: Vec<_> = plan.nodes.iter().collect();
    nodes.sort_by_key(|node| name_order(&node.name));
    let rows = html! {
        @for node in nodes {
            tr {
                th scope="row" { (node.name) }
                td.wide.plain data-label="packets/s now" { (packets(node.now.packets_per_s)) }
                td.wide data-label="packets/s expected" { (packets(node.expected.packets_per_s)) }
                td.number data-label="entries" { (change(node.now.entries, node.expected.entries)) }
                td.number data-label="slots" {
                    (change(node.now.slots.into(), node.expected.slots.into()))
                }
            }
        }
    };
    let headings = ["Node", "Packets/s now", "Packets/s expected", "Entries#", "Slots#"];
    let added = plan.new_shards.iter().map(|shard| format!("The cluster adds shard-{shard}."));
    let handovers = plan.handovers.iter().map(|it| handover("The ownership of", it));
    let moves = plan.moves.iter().map(|it| {
        format!("From shard-{} to shard-{}: {}.", it.from, it.to, counted(it.slots.len(), "slot"))
    });
    let lines: Vec<_> = added.chain(handovers).chain(moves).chain(plan.notes.clone()).collect();
    html! {
        section.card {
            div {
                h2 { @if plan.is_empty() { "Nothing needs to move" } @else { (steps(plan)) } }
                @if let Some((now, then)) = plan.busiest_now().zip(plan.busiest_expected()) {
                    p.quiet {
                        (format!("The busiest node has {now:.2} times the mean of the packets"))
                        @if !plan.is_empty() { (format!(", and would have {then:.2}")) } "."
                    }
                }
            }
            (table("Nodes", &headings, &rows))
            (points(&lines))
            form.row method="post" action="/map/rebalance" {
                @if !plan.is_empty() {
                    input type="hidden" name="plan" value=(serde_json::json!(plan));
                    button.solid { "Rebalance" }
                }
                a.button href="/map/rebalance" { "Measure again" }
                a.button href=(MAP) { "Back to the map" }
            }
            (command("nearstate rebalance --dry-run"))
        }
    }
}

fn drain_preview(report: &DrainReport, may_change: bool) -> Markup {
    let DrainReport { node, .. } = report;
    let handovers = report.handovers.iter().map(|it| handover("The ownership of", it));
    let replicas = report.replica_moves.iter().map(|it| handover("A replica of", it));
    let lines: Vec<String> = handovers.chain(replicas).collect();
    let order = if report.is_drained { "undrain" } else { "drain" };
    html! {
        section.card {
            h2 role="status" {
                @match (report.is_drained, report.is_done) {
                    (false, _) => { "What a drain of " (node) " would do" }
                    (true, false) => { (node) " is being drained" }
                    (true, true) => { (node) " is drained" }
                }
            }
            (points(&lines))
            @for warning in &report.warnings { (notice(Tone::Warn, warning)) }
            form.row method="post" action={ "/map/" (order) } {
                input type="hidden" name="node" value=(node);
                button.solid disabled[!may_change] {
                    @if report.is_drained { "Undrain " } @else { "Drain " } (node)
                }
                a.button href=(MAP) { "Back to the map" }
            }
            (command(&format!("nearstate {order} {node}")))
        }
    }
}

//! "Why was this packet dropped?": the state of a flow, and the way of its next packet.

use crate::dashboard::layout::Page;
use crate::dashboard::parts::{NO_FIGURE, Tone, badge, duration, listing, missing, table};
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::{Problem, ProblemKind};
use axum::response::Response;
use maud::{Markup, html};
use nearstate_control::{FlowDrop, FlowError, FlowReport, NamedFlow, TracedPacket};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::extension::reason_named;
use nearstate_placement::Side;
use nearstate_placement::steering::ip_protocol::Named;
use serde::Deserialize;
use std::net::SocketAddr;

const PATH: &str = "/why";
const PAGE: Page = Page {
    section: PATH,
    title: "Why was this packet dropped?",
    lead: "A node traces a packet through its rules and its state. Nothing is sent or changed.",
    is_live: false,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Packet {
    protocol: String,
    source: String,
    destination: String,
    /// The side of the source, or empty if the cluster is to find it.
    side: String,
}

/// The address of this page for a packet.
pub(super) fn about(
    scope: &Scope,
    protocol: u8,
    source: SocketAddr,
    destination: Option<SocketAddr>,
    side: &str,
) -> String {
    let destination = destination.map(|end| end.to_string()).unwrap_or_default();
    let name = Named(protocol).to_string();
    let source = source.to_string();
    let name = if NamedFlow::parse_protocol(&name).is_ok() { name } else { protocol.to_string() };
    let fields =
        [("protocol", &*name), ("source", &source), ("destination", &destination), ("side", side)];
    scope.address(PATH, &fields)
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    match viewer.query::<Packet>() {
        Ok(packet) => viewer.respond_below(
            PAGE,
            form(&packet, &viewer.scope),
            explain(&viewer, &packet).await,
        ),
        Err(problem) => viewer.respond(PAGE, Err(problem)),
    }
}

async fn explain(viewer: &Viewer, packet: &Packet) -> Result<Markup, Problem> {
    if packet.source.is_empty() {
        return Ok(html! {
            p.quiet {
                "Or select one of the "
                a href=(viewer.scope.path("/drops")) { "last dropped packets" } "."
            }
        });
    }
    let wrong = |field: &'static str| {
        move |error: FlowError| Problem::new(ProblemKind::Malformed, format!("{field}: {error}"))
    };
    let protocol = packet.protocol.trim().to_lowercase();
    let protocol = NamedFlow::parse_protocol(&protocol).map_err(wrong("protocol"))?;
    let source = NamedFlow::parse_endpoint(packet.source.trim()).map_err(wrong("source"))?;
    let destination = Some(packet.destination.trim()).filter(|text| !text.is_empty());
    let destination =
        destination.map(NamedFlow::parse_endpoint).transpose().map_err(wrong("destination"))?;
    let side = match packet.side.as_str() {
        "inside" => Some(Side::Inside),
        "outside" => Some(Side::Outside),
        _ => None,
    };
    let flow = NamedFlow::new(protocol, source, destination);
    let flow = viewer.tenant.as_ref().map_or(flow, |tenant| flow.with_tenant(tenant.id()));
    let report = viewer.paced_for_tenants(viewer.client.explain_from(flow, side)).await??;
    let report = viewer.caller.shown(report);
    let ends = destination.map_or(source.to_string(), |other| format!("{source} {other}"));
    let side = side.map_or(String::new(), |_| format!(" --side {}", packet.side));
    Ok(html! {
        (view(&report))
        @let protocol = packet.protocol.trim();
        (viewer.scope.command(&format!("nearstate explain {protocol} {ends}{side}")))
    })
}

fn form(packet: &Packet, scope: &Scope) -> Markup {
    let protocol = if packet.protocol.is_empty() { "tcp" } else { &packet.protocol };
    let end = |label: &str, name: &str, value: &str, example: &str| {
        html! {
            label.field.grow {
                span { (label) }
                input.mono name=(name) value=(value) placeholder=(example)
                    required[name == "source"] autocapitalize="off" spellcheck="false";
            }
        }
    };
    html! {
        form.card action=(scope.path(PATH)) { .fields {
            label.field {
                span { "Protocol" }
                input.mono name="protocol" value=(protocol) size="7" required autocapitalize="off";
            }
            (end("Source, with or without its port", "source", &packet.source, "10.0.0.5"))
            (end("Destination", "destination", &packet.destination, "192.0.2.1:443"))
            label.field {
                span { "Arrives from" }
                select name="side" {
                    option value="" { "either side" }
                    @for side in ["inside", "outside"] {
                        option selected[packet.side == side] { (side) }
                    }
                }
            }
            button.solid { "Explain" }
        } }
    }
}

fn view(report: &FlowReport) -> Markup {
    html! {
        (missing(&report.found.no_answer, &[]))
        @for (at, packet) in report.packets.iter().enumerate() { (trace(packet, at == 0)) }
        @if !report.dropped.is_empty() {
            section.card { h2 { "Last dropped packets of the flow" } (drops(&report.dropped)) }
        }
        section.card { h2 { "State of the flow" } (entries(report)) }
    }
}

/// The reason of a drop. Only the text of a trace has it, under its released name.
fn drop_reason<'a>(mut lines: impl Iterator<Item = &'a str>) -> Option<DropReason> {
    let name = lines.find_map(|line| line.strip_prefix("dropped "))?.trim();
    DropReason::ALL.iter().copied().find(|reason| reason.name() == name)
}

fn trace(packet: &TracedPacket, is_first: bool) -> Markup {
    let lines = || packet.trace.iter().flat_map(|step| step.lines());
    let reason = drop_reason(lines());
    let rule = lines().find_map(|line| line.strip_prefix("  rule    number "));
    let rule = rule.filter(|_| reason == Some(DropReason::RuleDenied));
    let own = lines().find_map(|line| line.strip_prefix("  reason  ")?.split([' ', ':']).next());
    let term = own.and_then(reason_named).or_else(|| reason_named(reason?.name()));
    let tone = match (packet.leaves, reason) {
        (Some(_), _) => Tone::Good,
        (None, Some(_)) => Tone::Bad,
        (None, None) => Tone::Warn,
    };
    let tone_of = |line: &str| match line.split_whitespace().take(2).collect::<Vec<_>>()[..] {
        ["dropped" | "reason" | "rule", ..] | ["says", "drop,"] | ["owner", "refuses"] => {
            Some(Tone::Bad)
        }
        ["leaves", ..] => Some(Tone::Good),
        _ => None,
    };
    html! {
        section.card {
            .verdict.(tone) {
                (tone.icon())
                div {
                    h2 {
                        @if is_first { "The packet " } @else { "The reply " }
                        @match (packet.leaves, term) {
                            (Some(_), _) => "passes",
                            (None, Some(term)) => { "is dropped: " (term.name) }
                            (None, None) => "does not leave",
                        }
                    }
                    @if let Some(term) = term { p { (term.meaning) } }
                    @if let Some(rule) = rule { p { "It is rule " code { (rule) } } }
                    p.quiet.small { "Traced: " (packet.packet) }
                }
            }
            details open[is_first] { summary.small { "Each step" } (listing(lines(), tone_of)) }
        }
    }
}

fn drops(drops: &[FlowDrop]) -> Markup {
    let rows = html! {
        @for drop in drops {
            tr {
                td.quiet { (duration(drop.ago_ms)) " ago" }
                td { (badge(Tone::Warn, &drop.reason)) }
                td.mono { (drop.source) " → " (drop.destination) }
                td { (drop.node) }
            }
        }
    };
    table("Dropped packets", &["When", "Reason", "Packet", "Node"], &rows)
}

fn entries(report: &FlowReport) -> Markup {
    if report.found.entries.is_empty() {
        return html! { p.quiet { "No node that answers holds an entry of this flow." } };
    }
    let rows = html! {
        @for copies in report.found.by_key() {
            @let newest = copies.newest;
            @let left_ms = copies.left_ms;
            tr {
                td.words { (newest.entry.about) br; span.quiet { (newest.entry.says) } }
                td { "slot " (newest.entry.slot) " of " (newest.entry.shard) }
                td {
                    @if newest.entry.is_current { (newest.node) }
                    @else { (badge(Tone::Bad, "no owner")) }
                }
                td.number data-label="copies" { (copies.all.len()) }
                td data-label="ends if idle for" {
                    @if let Some(left_ms) = left_ms { (duration(left_ms)) } @else { (NO_FIGURE) }
                }
            }
        }
    };
    html! {
        @if let Some(flow) = report.behind_nat { p { "Behind the NAT it is " code { (flow) } "." } }
        (table("Entries", &["Entry", "Place", "Owner", "Copies#", "Ends if idle for"], &rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::trace::TraceRecord;

    #[test]
    fn the_reason_is_found_in_the_text_of_each_drop() {
        for reason in DropReason::ALL {
            let line = TraceRecord::Dropped(*reason).to_string();
            assert_eq!(drop_reason(["packet", &line].into_iter()), Some(*reason));
        }
    }
}

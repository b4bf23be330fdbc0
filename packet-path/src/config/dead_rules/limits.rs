//! Finds limits of the firewall for flows that never reach it, or are all denied.

use super::{ALL_COMPARISONS_MAX, Cause, Cover, Family, Flows, Shape, unreachable_flows, why_dead};
use crate::config::chain::ChainConfig;
use crate::nf::rules::selector::PROTOCOL;
use crate::nf::rules::{Action, FullRule, Selector, Span};
use crate::packet::headers::tcp;
use nearstate_placement::Side;

/// Returns a warning for each limit that can never match.
pub(super) fn warnings(chain: &ChainConfig, rules: &[FullRule]) -> Vec<String> {
    let section = chain.firewall.as_ref().filter(|it| !it.limits.is_empty());
    let Some((section, Ok(sets))) = section.map(|it| (it, chain.sets())) else { return Vec::new() };
    // Helpers and an adopting firewall admit flows that no rule allows.
    let follows_rules = section.adopts_open_flows != Some(true)
        && !chain.function_names().iter().any(|name| matches!(*name, "ftp" | "tftp"));
    let shapes: Vec<_> = rules.iter().map(|rule| (rule.action, Shape::of(rule))).collect();
    let mut spent = 0;
    let warnings = section.limits.iter().filter_map(|limit| {
        let selector = Selector::parse(&limit.selector, &sets).ok()?;
        let shape =
            Shape::of_selector(&selector, false).filter(|_| spent <= ALL_COMPARISONS_MAX)?;
        let mut covers = unreachable_flows(chain);
        if follows_rules {
            covers.extend(denied_flows(chain, &shapes, &shape.boxes));
        }
        let why = why_dead(&shape.boxes, &covers, &mut spent)?;
        Some(format!(
            "firewall limit {:?} ('{}') can never match: {why}",
            limit.name, limit.selector
        ))
    });
    warnings.collect()
}

/// Returns flows that are denied before any rule may allow one of the `limited` flows.
fn denied_flows(
    chain: &ChainConfig,
    rules: &[(Action, Option<Shape>)],
    limited: &[Flows],
) -> Vec<Cover> {
    let mut denied = Vec::new();
    for (number, (action, shape)) in (1..).zip(rules) {
        let cause = Cause::Rule(number);
        let boxes = shape.iter().flat_map(|shape| &shape.boxes);
        let covers: Vec<_> = boxes.map(|flows| Cover { flows: *flows, cause }).collect();
        let is_near = limited.iter().any(|flows| !flows.overlapping(&covers).is_empty());
        match (action, shape) {
            (Action::Deny, Some(Shape { is_exact: true, .. })) if is_near => denied.extend(covers),
            (Action::Deny, _) => {}
            (_, Some(_)) if !is_near => {}
            _ => return denied,
        }
    }
    // Without a rule, only IPsec over IPv6 comes in, and what hosts have requested by PCP.
    if !chain.pcp.enabled || chain.nat.is_none() && chain.nat64.is_none() {
        let tcp = Span { first: tcp::PROTOCOL.into(), last: tcp::PROTOCOL.into() };
        let [v4, v6] = [Family::V4, Family::V6].map(|family| family.all(Side::Outside));
        let cause = Cause::NotAllowed;
        denied.extend([v4, v6.with(PROTOCOL, tcp)].map(|flows| Cover { flows, cause }));
    }
    denied
}

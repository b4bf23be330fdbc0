//! The keywords that describe a rule, and those that test its flow.

use super::classes::Classes;
use super::conditions::{self, Effect};
use super::draft::Draft;
use super::header::applications;
use super::problem::{Parsed, Problem, quoted};
use super::rule::{
    Flowbit, FlowbitChange, FlowbitTest, Scope, UNKNOWN_CLIENT, UNKNOWN_FLOW, application_bit,
    traits,
};
use super::values::{first_word, negation, number, parts, unescaped, unquoted};
use crate::alert::{Target, Threshold, ThresholdKind, Track};

/// Most pairs of `metadata` in a rule.
const METADATA_MAX: usize = 64;

/// Applies the keyword. Returns false if it is of another kind.
pub(super) fn apply(
    draft: &mut Draft<'_>,
    keyword: &str,
    value: &str,
    classes: &Classes,
) -> Parsed<bool> {
    let info = &mut draft.info;
    match keyword {
        "msg" => info.message = unescaped(unquoted(value)?),
        "sid" if info.sid != 0 => return Err(Problem::syntax("the rule has a second sid")),
        "sid" => info.sid = number(value.trim_matches('"'))?,
        "gid" => info.gid = number(value.trim_matches('"'))?,
        "rev" => info.rev = number(value.trim_matches('"'))?,
        "priority" => draft.priority = Some(number(value)?),
        "classtype" => {
            let class = classes.get(&value.to_ascii_lowercase());
            (info.category, info.severity) = (class.description, class.priority);
        }
        "reference" => info.references.push(unescaped(value)),
        "metadata" => {
            for (key, value) in parts(value).map(first_word).filter(|pair| !pair.1.is_empty()) {
                if info.metadata.len() == METADATA_MAX {
                    return Err(Problem::unsupported(format!("over {METADATA_MAX} metadata")));
                }
                info.metadata.push((key.to_owned(), value.to_owned()));
            }
        }
        "target" => info.target = Some(target(value)?),
        "threshold" | "detection_filter" if info.threshold.is_some() => {
            return Err(Problem::unsupported("a second threshold or detection_filter"));
        }
        "threshold" => info.threshold = Some(threshold(value, None)?),
        "detection_filter" => {
            info.threshold = Some(threshold(value, Some(ThresholdKind::DetectionFilter))?);
        }
        "noalert" | "alert" => draft.is_silent = keyword == "noalert",
        // The choice of the first test never changes a result.
        "prefilter" => {}
        "bypass" => draft.effects.push(Effect::Bypass),
        "flowint" => conditions::flowint(draft, value)?,
        "xbits" => conditions::xbits(draft, value)?,
        "flow" => parts(value).try_for_each(|part| flow(draft, part))?,
        "flowbits" => flowbits(draft, value)?,
        "app-layer-protocol" => {
            let (is_negated, name) = negation(value);
            let named = match &*name.to_ascii_lowercase() {
                "failed" => UNKNOWN_CLIENT | UNKNOWN_FLOW,
                name => applications(name)?,
            };
            draft.tests_detection = true;
            let others = !named & !application_bit(None);
            draft.gate.applications &= if is_negated { others } else { named };
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn target(value: &str) -> Parsed<Target> {
    match value {
        "src_ip" => Ok(Target::Source),
        "dest_ip" => Ok(Target::Destination),
        _ => Err(Problem::expected("src_ip or dest_ip", value)),
    }
}

pub(super) fn threshold(value: &str, mut kind: Option<ThresholdKind>) -> Parsed<Threshold> {
    let mut track = None;
    let mut count = None;
    let mut seconds = None;
    for part in parts(value) {
        match first_word(part) {
            ("type", "limit") if kind.is_none() => kind = Some(ThresholdKind::Limit),
            ("type", "threshold") if kind.is_none() => kind = Some(ThresholdKind::Threshold),
            ("type", "both") if kind.is_none() => kind = Some(ThresholdKind::Both),
            ("type", "backoff") => return Err(Problem::unsupported("the type `backoff`")),
            ("track", "by_src") => track = Some(Track::BySource),
            ("track", "by_dst") => track = Some(Track::ByDestination),
            ("track", "by_both") => track = Some(Track::ByBoth),
            ("track", "by_rule") => track = Some(Track::ByRule),
            ("track", "by_flow") => track = Some(Track::ByFlow),
            ("count", digits) => count = Some(number(digits)?),
            ("seconds", digits) => seconds = Some(number(digits)?),
            _ => return Err(Problem::expected("a type, track, count or seconds", part)),
        }
    }
    match (kind, track, count, seconds) {
        (Some(kind), Some(track), Some(count @ 1..), Some(seconds)) => {
            Ok(Threshold::new(kind, track, count, seconds))
        }
        _ => Err(Problem::syntax("a threshold needs type, track, seconds and a count above 0")),
    }
}

fn flow(draft: &mut Draft<'_>, part: &str) -> Parsed<()> {
    match &*part.to_ascii_lowercase() {
        "to_server" | "from_client" => draft.allow(traits::DIRECTIONS, traits::TO_SERVER),
        "to_client" | "from_server" => draft.allow(traits::DIRECTIONS, traits::TO_CLIENT),
        "established" => draft.allow(traits::STATES, traits::ESTABLISHED),
        "not_established" => draft.allow(traits::STATES, traits::NOT_ESTABLISHED),
        "stateless" => draft.is_stateless = true,
        "only_stream" => draft.scope = Some(Scope::Stream),
        "no_stream" => draft.scope = Some(Scope::Packet),
        "only_frag" | "no_frag" => return Err(Problem::unsupported(quoted(part))),
        _ => return Err(Problem::expected("a direction or a state of the flow", part)),
    }
    Ok(())
}

fn flowbits(draft: &mut Draft<'_>, value: &str) -> Parsed<()> {
    let (command, names) = value.split_once(',').unwrap_or((value, ""));
    let bit = |name: &str| match name.trim() {
        name if name.is_empty() || name.contains(['|', ',']) => {
            Err(Problem::expected("the name of a flowbit", name))
        }
        name => Ok(Flowbit::named(name)),
    };
    match command.trim() {
        "noalert" => draft.is_silent = true,
        "set" => draft.flowbit_changes.push(FlowbitChange::Set(bit(names)?)),
        "unset" => draft.flowbit_changes.push(FlowbitChange::Unset(bit(names)?)),
        "toggle" => draft.flowbit_changes.push(FlowbitChange::Toggle(bit(names)?)),
        command @ ("isset" | "isnotset") => {
            let bits = names.split('|').map(bit).collect::<Parsed<_>>()?;
            draft.flowbit_tests.push(FlowbitTest { bits, is_set: command == "isset" });
        }
        other => return Err(Problem::expected("set, unset, toggle, isset or isnotset", other)),
    }
    Ok(())
}

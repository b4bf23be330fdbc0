//! Reads the lines of `threshold.config`, which withhold the alerts of loaded rules.

use super::SetId;
use super::keywords::threshold;
use super::problem::{Parsed, Problem};
use super::rule::Rule;
use super::sets::{Kind, Sets};
use super::values::{first_word, number};
use crate::alert::{Action, Target, Threshold};
use std::sync::Arc;

/// Withholds the alerts for some addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suppression {
    /// `None` stands for either end.
    pub(crate) end: Option<Target>,
    pub(crate) addresses: SetId,
}

enum Measure {
    Suppress(Suppression),
    Threshold(Threshold),
}

/// One line. The number 0 stands for all groups or rules.
pub(super) struct Tuning {
    pub(super) gid: u32,
    pub(super) sid: u32,
    measure: Measure,
}

/// Takes the value of the next part, which must have this key.
fn value_of<'a>(key: &str, rest: &mut &'a str) -> Parsed<&'a str> {
    let part;
    // A list of addresses has commas itself.
    (part, *rest) = rest.split_once(',').filter(|_| key != "ip").unwrap_or((rest, ""));
    let (found, value) = first_word(part.trim());
    if found == key { Ok(value) } else { Err(Problem::expected(key, part.trim())) }
}

fn suppression(mut rest: &str, sets: &mut Sets<'_>) -> Parsed<Suppression> {
    if rest.trim().is_empty() {
        return Ok(Suppression { end: None, addresses: SetId::ANY });
    }
    let end = match value_of("track", &mut rest)? {
        "by_src" => Some(Target::Source),
        "by_dst" => Some(Target::Destination),
        "by_either" => None,
        other => return Err(Problem::expected("by_src, by_dst or by_either", other)),
    };
    let addresses = sets.parse(value_of("ip", &mut rest)?, Kind::Addresses)?.exact;
    Ok(Suppression { end, addresses })
}

impl Tuning {
    pub(super) fn parse(line: &str, sets: &mut Sets<'_>) -> Parsed<Self> {
        let (command, mut rest) = first_word(line.split('#').next().unwrap_or_default().trim());
        let gid = number(value_of("gen_id", &mut rest)?)?;
        let sid = number(value_of("sig_id", &mut rest)?)?;
        let measure = match command {
            "suppress" => Measure::Suppress(suppression(rest, sets)?),
            "threshold" | "event_filter" => Measure::Threshold(threshold(rest, None)?),
            "rate_filter" => return Err(Problem::unsupported("`rate_filter`")),
            _ => return Err(Problem::expected("suppress or threshold", command)),
        };
        Ok(Self { gid, sid, measure })
    }

    /// A threshold for all rules leaves those alone that have one.
    pub(super) fn apply(&self, rule: &mut Rule) {
        match self.measure {
            _ if ![0, rule.info.gid].contains(&self.gid) => {}
            Measure::Suppress(it) => rule.suppressions.push(it),
            Measure::Threshold(_) if rule.info.action == Action::Pass && rule.is_silent => {}
            Measure::Threshold(_) if self.sid == 0 && rule.info.threshold.is_some() => {}
            Measure::Threshold(it) => Arc::make_mut(&mut rule.info).threshold = Some(it),
        }
    }
}

//! The ordered rules of a firewall, and the search for the first one that matches.

use super::domains::DomainTest;
use super::index::Index;
use super::selector::{LargeSet, Point, Selector};
use super::sets::Sets;
use super::words::without_comment;
use super::{Action, RULES_MAX, Rule, RuleError, RuleSetError};
use crate::nf::decisions::RuleNumber;
use crate::nf::topology::Zones;
use nearstate_placement::{FlowTuple, Side};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most plain rules for which a search from the start is faster than the index.
const SHORT_MAX: usize = 16;
/// Most large sets for which a burst prepares its searches. The first rules get them.
const WARMED_MAX: usize = 4;
/// Most characters of a wrong rule that an error quotes.
const QUOTED_MAX: usize = 256;

/// A rule with everything that the language can say.
#[derive(Debug, PartialEq, Eq)]
pub struct FullRule {
    pub(crate) selector: Selector,
    pub(crate) domains: Option<DomainTest>,
    pub(crate) action: Action,
    /// Whether the sender of a denied packet gets an answer.
    pub(crate) rejects: bool,
    pub(crate) logs: bool,
    /// Whether it names types of ICMP. Its selector cannot tell `echo-request` from all ICMP.
    pub(super) names_types: bool,
    pub(super) name: Option<String>,
    pub(super) text: String,
    pub(crate) plain: Option<Box<Rule>>,
}

impl FullRule {
    /// Returns the rule as it was written, without its comment and with single spaces.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the rule as a trace shows it.
    pub(crate) fn shown(&self) -> String {
        self.plain.as_ref().map_or_else(|| self.text.clone(), ToString::to_string)
    }

    fn denies_by_domain(&self) -> bool {
        self.domains.is_some() && self.action == Action::Deny
    }

    /// Returns the word behind `name`.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the label of the rule's counter: its name, or else its text.
    #[must_use]
    pub fn label(&self) -> &str {
        self.name().unwrap_or(&self.text)
    }
}

/// The rule that decides on a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RuleMatch {
    pub(crate) number: RuleNumber,
    pub(crate) action: Action,
}

const _: () = assert!(RULES_MAX < u16::MAX as usize, "each rule has a number");

/// Rules in the order in which they are checked.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RuleSet {
    plain: Vec<Rule>,
    /// Whether `plain` is too long for a search, lacks rules, or would have to know zones.
    needs_index: bool,
    zones: Option<Arc<Zones>>,
    shared: Arc<Indexed>,
}

#[derive(Debug, Default)]
struct Indexed {
    rules: Vec<FullRule>,
    index: Index,
    large_sets: Vec<LargeSet>,
}

impl PartialEq for Indexed {
    /// Ignores how the rules are spelled.
    fn eq(&self, other: &Self) -> bool {
        fn meaning(rule: &FullRule) -> impl PartialEq {
            (&rule.selector, &rule.domains, rule.action, rule.rejects, rule.logs, &rule.name)
        }
        self.rules.iter().map(meaning).eq(other.rules.iter().map(meaning))
    }
}

impl Eq for Indexed {}

impl RuleSet {
    /// Parses the lines of a list that names no sets. [`crate::ChainConfig::rule_set`] knows sets.
    ///
    /// # Errors
    /// Names the first wrong line, and the wrong word in it.
    pub fn parse<T: AsRef<str>>(lines: &[T]) -> Result<Self, RuleSetError> {
        Self::parse_with(lines, &Sets::default())
    }

    pub(crate) fn parse_with<T: AsRef<str>>(
        lines: &[T],
        sets: &Sets,
    ) -> Result<Self, RuleSetError> {
        if lines.len() > RULES_MAX {
            return Err(RuleSetError::TooMany(lines.len()));
        }
        let mut rules = Vec::with_capacity(lines.len());
        let mut names = BTreeMap::new();
        for (number, line) in (1..).zip(lines.iter().map(AsRef::as_ref)) {
            let wrong = |error| RuleSetError::Rule {
                number,
                text: line.chars().take(QUOTED_MAX).collect(),
                error,
            };
            let rule = FullRule::parse(line, sets).map_err(wrong)?;
            if let Some(other) = rule.name.clone().and_then(|name| names.insert(name, number)) {
                return Err(wrong(RuleError::NameTaken(other)));
            }
            rules.push(rule);
        }
        let index = Index::new(&rules.iter().map(|rule| &rule.selector).collect::<Vec<_>>());
        let plain: Vec<Rule> = rules.iter().filter_map(|it| it.plain.as_deref().copied()).collect();
        let zones = sets.zones().map(|it| Arc::clone(&it.zones));
        let needs_index = zones.is_some() || rules.len() > plain.len().min(SHORT_MAX);
        let mut large_sets = Vec::new();
        for set in rules.iter().flat_map(|rule| rule.selector.large_sets()) {
            if large_sets.len() < WARMED_MAX && !large_sets.contains(&set) {
                large_sets.push(set);
            }
        }
        let shared = Arc::new(Indexed { rules, index, large_sets });
        Ok(Self { plain, needs_index, zones, shared })
    }

    /// Returns the zones of the chain, if it has any.
    #[inline]
    pub(crate) const fn zones(&self) -> Option<&Arc<Zones>> {
        self.zones.as_ref()
    }

    /// Returns whether a lateral flow stays within one zone, or `None` for other flows.
    #[inline(always)]
    pub(crate) fn stays_in_zone(&self, tuple: &FlowTuple) -> Option<bool> {
        let zones = self.zones.as_ref()?;
        let from = &tuple.source.address;
        let to = &tuple.destination.address;
        zones.lateral_side(from, to).map(|_| zones.of(from) == zones.of(to))
    }

    /// Whether a line of a file has a rule, and not only a comment.
    pub(crate) fn is_rule(line: &str) -> bool {
        !without_comment(line).trim().is_empty()
    }

    /// Returns the decision of the first rule that matches this packet, or `None` if no rule
    /// matches.
    #[must_use]
    pub fn decide(&self, side: Side, tuple: &FlowTuple) -> Option<Action> {
        self.first_match(side, tuple).map(|found| found.action)
    }

    /// Returns the first rule that matches this packet.
    #[inline]
    pub(crate) fn first_match(&self, side: Side, tuple: &FlowTuple) -> Option<RuleMatch> {
        if self.needs_index {
            return self.match_by_index(side, tuple);
        }
        let (at, rule) = self.plain.iter().enumerate().find(|(_, it)| it.matches(side, tuple))?;
        Some(RuleMatch { number: RuleNumber::at(at), action: rule.action })
    }

    #[inline(never)]
    fn match_by_index(&self, side: Side, tuple: &FlowTuple) -> Option<RuleMatch> {
        self.match_of(&Point::of_flow(side, tuple))
    }

    /// Returns the first rule that matches a point.
    #[inline]
    pub(crate) fn match_of(&self, point: &Point) -> Option<RuleMatch> {
        let at = self.position(point)?;
        if self.all()[at].domains.is_some() {
            return self.match_before_domain(point, at);
        }
        Some(self.match_at(at))
    }

    pub(crate) fn match_at(&self, at: usize) -> RuleMatch {
        RuleMatch { number: RuleNumber::at(at), action: self.all()[at].action }
    }

    /// Lets a flow open by the rule `first`, which has domains, if any domain could allow it.
    #[inline(never)]
    fn match_before_domain(&self, point: &Point, first: usize) -> Option<RuleMatch> {
        let found = self.match_at(self.position_among(point, |it| !it.denies_by_domain())?);
        let opening = RuleMatch { number: RuleNumber::at(first), action: Action::Allow };
        Some(if found.action == Action::Allow { opening } else { found })
    }

    /// Loads the parts of large sets that these flows need, so that their waits for memory overlap.
    #[inline]
    pub(crate) fn warm(&self, flows: impl Iterator<Item = Point> + Clone) {
        for set in &self.shared.large_sets {
            flows.clone().for_each(|point| set.warm(&point));
        }
    }

    /// Returns the position of the first rule that matches.
    pub(crate) fn position(&self, point: &Point) -> Option<usize> {
        self.shared.index.first(point, |at| self.all()[at].selector.holds(point))
    }

    /// Does the same among the chosen rules.
    pub(crate) fn position_among(
        &self,
        point: &Point,
        is_chosen: impl Fn(&FullRule) -> bool,
    ) -> Option<usize> {
        let matches = |rule: &FullRule| is_chosen(rule) && rule.selector.holds(point);
        self.shared.index.first(point, |at| matches(&self.all()[at]))
    }

    /// Names the rule at a position, for a trace.
    pub(crate) fn words_for(&self, at: usize) -> String {
        format!("rule number {}: {}", at + 1, self.all()[at].text)
    }

    /// Decides on a flow from outside by those rules that apply to every source.
    pub(crate) fn decide_for_any_source(&self, tuple: &FlowTuple) -> Option<Action> {
        let point = Point::of_flow(Side::Outside, tuple);
        let found = self
            .position_among(&point, |it| it.selector.has_any_source() && !it.denies_by_domain());
        found.map(|at| self.all()[at].action)
    }

    /// Returns the rules that a [`Rule`] can express, in order. [`RuleSet::all`] has all.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        &self.plain
    }

    /// Returns all rules in order.
    #[must_use]
    pub fn all(&self) -> &[FullRule] {
        &self.shared.rules
    }
}

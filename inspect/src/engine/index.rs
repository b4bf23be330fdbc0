//! The tables that lead from literals to rules: one for each buffer and direction.

use super::groups::Groups;
use super::patterns::{Chooser, PATTERN_BYTES_MAX, Pattern};
use super::view::View;
use crate::alert::Action;
use crate::buffer::{Application, Buffer};
use crate::input::Direction;
use crate::literals::{Literal, Literals};
use crate::rules::RuleSet;
use crate::rules::rule::{
    Gate, Rule, Scope, Section, UNKNOWN_FLOW, application_bit, direction_trait, traits,
};

/// A rule in a table. The gate is a copy, so most rules are refused without a further load.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) gate: Gate,
    pub(super) rule: u32,
    /// Whether the rule may match anew while its literal lies in older bytes.
    pub(super) looks_back: bool,
}

impl Member {
    fn new(index: usize, rule: &Rule) -> Self {
        let is_short = |section: &Section| {
            section.transforms.is_empty()
                && section.plain_content().is_some_and(|it| it.bytes.len() <= PATTERN_BYTES_MAX)
        };
        let is_local = rule.scope == Scope::Packet
            || matches!(&*rule.sections, [section] if is_short(section));
        Self { gate: rule.gate, rule: index as u32, looks_back: !is_local }
    }
}

/// The literals of one buffer, and the rules of each.
pub(super) struct Table {
    pub(super) buffer: Option<Buffer>,
    pub(super) literals: Literals,
    /// Where the members of each literal start, and where the last ones end.
    starts: Vec<u32>,
    members: Vec<Member>,
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    pattern: Pattern<'a>,
    member: Member,
}

impl Table {
    /// The entries are sorted by their patterns, and have one buffer.
    fn new(entries: &[Entry<'_>]) -> Self {
        let mut literals = Vec::new();
        let mut starts = vec![0];
        let mut end = 0;
        for equal in entries.chunk_by(|one, other| one.pattern == other.pattern) {
            let Pattern { bytes, is_caseless, .. } = equal[0].pattern;
            literals.push(Literal { bytes, is_caseless });
            end += equal.len() as u32;
            starts.push(end);
        }
        let members = entries.iter().map(|entry| entry.member).collect();
        let buffer = entries.first().and_then(|entry| entry.pattern.buffer);
        Self { buffer, literals: Literals::new(&literals), starts, members }
    }

    pub(super) fn members(&self, literal: u32) -> &[Member] {
        let literal = literal as usize;
        &self.members[self.starts[literal] as usize..self.starts[literal + 1] as usize]
    }

    fn memory_bytes(&self) -> usize {
        self.literals.memory_bytes() + size_of_val(&*self.starts) + size_of_val(&*self.members)
    }
}

/// What the rules of a stage are tried on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Tcp,
    OtherPacket,
    Head,
    Body,
}

impl Stage {
    const ALL: [Self; 4] = [Self::Tcp, Self::OtherPacket, Self::Head, Self::Body];

    fn has(self, rule: &Rule) -> bool {
        match (self, rule.scope) {
            (Self::Head, Scope::Head) | (Self::Body, Scope::Body) => true,
            (Self::Head | Self::Body, _) | (_, Scope::Head | Scope::Body) => false,
            (Self::Tcp, _) => rule.gate.traits & traits::TCP != 0,
            (Self::OtherPacket, _) => rule.gate.traits & traits::TRANSPORTS != traits::TCP,
        }
    }
}

/// The rules of one stage and direction.
pub(super) struct Shelf {
    pub(super) tables: Vec<Table>,
    /// The rules without a literal.
    pub(super) groups: Groups,
}

pub(super) struct Index {
    shelves: [[Shelf; 2]; Stage::ALL.len()],
    /// Whether a rule for streams needs to know where a message may start.
    pub(super) needs_turns: bool,
    /// Whether a rule for streams waits for the application.
    pub(super) needs_application: bool,
    /// Whether a rule without contents raises alerts, which only the names in messages explain.
    pub(super) needs_names: bool,
    /// Whether a rule depends on a failure of the detection.
    pub(super) needs_failures: bool,
    pub(super) needs_quic: bool,
}

impl Index {
    pub(super) fn new(set: &RuleSet) -> Self {
        let chooser = Chooser::new(&set.rules);
        let patterns: Vec<_> = set.rules.iter().map(|rule| chooser.choose(rule)).collect();
        let shelf = |stage: Stage, direction| {
            let mut entries = Vec::new();
            let mut others = Vec::new();
            for (index, (rule, pattern)) in set.rules.iter().zip(&patterns).enumerate() {
                if stage.has(rule) && rule.gate.traits & direction_trait(direction) != 0 {
                    let member = Member::new(index, rule);
                    match *pattern {
                        Some(pattern) => entries.push(Entry { pattern, member }),
                        None => others.push(member),
                    }
                }
            }
            entries.sort_by_key(|entry| entry.pattern);
            let buffers = entries.chunk_by(|one, other| one.pattern.buffer == other.pattern.buffer);
            Shelf { tables: buffers.map(Table::new).collect(), groups: Groups::new(others, set) }
        };
        let directions = [Direction::ToServer, Direction::ToClient];
        let of_streams = || set.rules.iter().filter(|rule| rule.scope.is_of_streams());
        let of_applications = || set.rules.iter().filter(|rule| rule.gate.needs_application());
        let is_plain =
            |rule: &&Rule| !rule.is_silent && rule.sections.is_empty() && rule.fields.is_empty();
        let quic = application_bit(Some(Application::Quic)) | UNKNOWN_FLOW;
        let mut naming = of_applications().chain(set.rules.iter().filter(is_plain));
        Self {
            needs_names: set.rules.iter().any(|rule| is_plain(&rule)),
            needs_failures: of_applications().any(|it| {
                it.info.action == Action::Pass || it.gate.applications & UNKNOWN_FLOW != 0
            }),
            needs_quic: naming
                .any(|it| it.gate.applications & quic != 0 && it.gate.traits & traits::UDP != 0),
            shelves: Stage::ALL.map(|stage| directions.map(|direction| shelf(stage, direction))),
            needs_turns: of_streams().filter_map(Rule::payload).any(|section| section.is_anchored),
            needs_application: of_streams().any(|rule| rule.gate.needs_application()),
        }
    }

    pub(super) fn shelf(&self, stage: Stage, view: &View<'_>) -> &Shelf {
        &self.shelves[stage as usize][view.packet.direction as usize]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let of_shelf = |shelf: &Shelf| {
            shelf.groups.memory_bytes()
                + shelf.tables.iter().map(Table::memory_bytes).sum::<usize>()
        };
        self.shelves.as_flattened().iter().map(of_shelf).sum()
    }
}

//! The packets that a rule names: a set of numbers in each of five dimensions.

use super::ranges::{IPV4, Ranges, Span, merged};
use super::zones::{Direction, Passage};
use crate::packet::headers::ipv4::PROTOCOL_ICMP;
use crate::packet::headers::ipv6::PROTOCOL_ICMPV6;
use nearstate_placement::{FlowTuple, Side};
use std::sync::Arc;

/// The dimension with the protocol of a flow, or an [`IcmpAnswer`].
pub(crate) const PROTOCOL: usize = 0;
pub(crate) const SOURCE: usize = 1;
pub(crate) const DESTINATION: usize = 2;
pub(crate) const SOURCE_PORT: usize = 3;
pub(crate) const DESTINATION_PORT: usize = 4;
pub(super) const DIMENSIONS: usize = 5;

/// The numbers of all protocols.
pub(super) const PROTOCOLS: Span = Span::up_to(255);
/// Most ranges of an outline.
const OUTLINE_SPANS_MAX: usize = 16;

/// An ICMP message that belongs to an open flow. Its number follows those of the protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IcmpAnswer {
    EchoReply = 256,
    Unreachable,
    TooBig,
    TimeExceeded,
    ParameterProblem,
}

/// A packet as rules see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) side: Side,
    pub(crate) numbers: [u128; DIMENSIONS],
}

impl Point {
    /// Returns the point of a flow's first packet.
    #[inline]
    pub(crate) fn of_flow(side: Side, tuple: &FlowTuple) -> Self {
        let FlowTuple { protocol, source, destination } = tuple;
        let numbers = [
            protocol_number(*protocol),
            source.address.bits(),
            destination.address.bits(),
            source.port.into(),
            destination.port.into(),
        ];
        Self { side, numbers }
    }

    /// Returns the point of an ICMP message between the same ends.
    pub(crate) const fn answering(mut self, answer: IcmpAnswer) -> Self {
        self.numbers[PROTOCOL] = answer as u128;
        self
    }
}

/// Returns the number of a protocol. No rule tells ICMPv6 from ICMP.
pub(super) const fn protocol_number(protocol: u8) -> u128 {
    (if protocol == PROTOCOL_ICMPV6 { PROTOCOL_ICMP } else { protocol }) as u128
}

/// The numbers that a rule names in one dimension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Span(Span),
    /// Rules share the ranges of a set, however large it is.
    Union {
        parts: Box<[Arc<Ranges>]>,
        is_negated: bool,
    },
}

impl Field {
    pub(super) fn new(spans: Vec<Span>, mut sets: Vec<Arc<Ranges>>, is_negated: bool) -> Self {
        match spans[..] {
            [only] if sets.is_empty() && !is_negated => return Self::Span(only),
            [] => {}
            _ => sets.push(Arc::new(Ranges::new(spans))),
        }
        Self::Union { parts: sets.into(), is_negated }
    }

    #[inline]
    pub(super) fn holds(&self, number: u128) -> bool {
        match self {
            Self::Span(span) => span.holds(number),
            Self::Union { parts, is_negated } => {
                parts.iter().any(|part| part.holds(number)) != *is_negated
            }
        }
    }

    fn outline(&self) -> Outline {
        let (parts, is_negated) = match self {
            Self::Span(span) => return Outline { spans: vec![*span], is_exact: true },
            Self::Union { parts, is_negated } => (parts, *is_negated),
        };
        let is_exact = parts.iter().map(|it| it.spans.len()).sum::<usize>() <= OUTLINE_SPANS_MAX;
        let all = merged(parts.iter().flat_map(|part| coarse(&part.spans)).collect());
        let spans = match (is_negated, is_exact) {
            (false, _) => coarse(&all).collect(),
            (true, true) => Span::ALL.without(all),
            (true, false) => vec![Span::ALL],
        };
        Outline { spans, is_exact }
    }
}

/// Joins neighbours among sorted ranges until few are left.
fn coarse(spans: &[Span]) -> impl Iterator<Item = Span> {
    let groups = spans.chunks(spans.len().div_ceil(OUTLINE_SPANS_MAX).max(1));
    groups.map(|group| Span { first: group[0].first, last: group[group.len() - 1].last })
}

/// A few sorted ranges that contain all numbers of a field.
pub(crate) struct Outline {
    pub(crate) spans: Vec<Span>,
    /// Whether they contain no other numbers.
    pub(crate) is_exact: bool,
}

impl Outline {
    /// Returns the outline of the numbers that both have.
    fn within(&self, other: &Self) -> Self {
        let mut spans = Vec::new();
        for own in &self.spans {
            spans.extend(other.spans.iter().filter_map(|span| own.within(*span)));
        }
        Self { spans, is_exact: self.is_exact && other.is_exact }
    }
}

/// A large set, and the number that a rule looks up in it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LargeSet {
    side: Option<Side>,
    dimension: usize,
    ranges: Arc<Ranges>,
}

impl LargeSet {
    /// Prepares the search for a packet, if that comes from the rule's side.
    #[inline(always)]
    pub(super) fn warm(&self, point: &Point) {
        if self.side.is_none_or(|side| side == point.side) {
            self.ranges.warm(point.numbers[self.dimension]);
        }
    }
}

/// A rule without its action, such as `in tcp from @office to any port 80,443`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(super) direction: Direction,
    pub(super) fields: [Field; DIMENSIONS],
}

impl Selector {
    /// Returns the ways by which selected flows may pass the chain.
    pub(crate) fn passages(&self) -> Vec<Passage> {
        self.direction.passages()
    }

    /// Whether this selects a packet that came in on this side with this tuple.
    #[inline]
    pub(crate) fn matches(&self, side: Side, tuple: &FlowTuple) -> bool {
        self.holds(&Point::of_flow(side, tuple))
    }

    #[inline]
    pub(super) fn holds(&self, point: &Point) -> bool {
        self.direction.holds(point)
            && self.fields.iter().zip(&point.numbers).all(|(field, number)| field.holds(*number))
    }

    /// Returns the large sets that this names.
    pub(super) fn large_sets(&self) -> impl Iterator<Item = LargeSet> {
        self.fields.iter().enumerate().flat_map(move |(dimension, field)| {
            let parts = if let Field::Union { parts, .. } = field { &parts[..] } else { &[] };
            let large = parts.iter().filter(|part| part.is_large()).cloned();
            large.map(move |ranges| LargeSet { side: self.direction.side(), dimension, ranges })
        })
    }

    pub(crate) fn outlines(&self) -> [Outline; DIMENSIONS] {
        let mut outlines = self.fields.each_ref().map(Field::outline);
        if let Direction::Between(pair) = &self.direction {
            for (dimension, zones) in [SOURCE, DESTINATION].into_iter().zip(&pair.ends) {
                outlines[dimension] = outlines[dimension].within(&zones.outline());
            }
        }
        outlines
    }

    /// Returns the side of all selected packets, if they have only one.
    pub(crate) const fn side(&self) -> Option<Side> {
        self.direction.side()
    }

    /// Whether this names a type of ICMP that belongs to open flows.
    pub(crate) fn names_answers(&self) -> bool {
        let mut all = IcmpAnswer::EchoReply as u128..=IcmpAnswer::ParameterProblem as u128;
        all.any(|answer| self.fields[PROTOCOL].holds(answer))
    }

    /// Whether this selects all sources of an IP version.
    pub(super) fn has_any_source(&self) -> bool {
        let is_whole = |span: &Span| {
            span.within(IPV4) == Some(IPV4) || span.holds(IPV4.last + 1) && span.last == u128::MAX
        };
        self.fields[SOURCE_PORT] == Field::Span(Span::ALL)
            && match &self.fields[SOURCE] {
                Field::Span(span) => is_whole(span),
                Field::Union { parts, is_negated } => {
                    !is_negated && parts.iter().filter_map(|it| it.spans.last()).any(is_whole)
                }
            }
    }
}

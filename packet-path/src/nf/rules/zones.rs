//! Zones in rules: the addresses of each zone, and the flows that a direction selects.
//!
//! **Invariant:** The side that a lateral packet counts as never decides which rule matches. Test:
//! `flows_between_all_zones_follow_the_model`.

use super::element::Element;
use super::ranges::{IPV4, Ranges, Span};
use super::selector::{DESTINATION, Field, Point, SOURCE};
use crate::nf::topology::{ZoneId, Zones};
use nearstate_placement::Side;
use nearstate_store::Address;
use std::sync::Arc;

/// How a flow passes the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    /// From this side to the other one.
    From(Side),
    /// Between two networks of one side.
    Lateral,
}

/// The first part of a selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// `in` or `out` in a chain without zones.
    From(Side),
    /// `in` or `out` in a chain with zones.
    Across(Side, Arc<Zones>),
    /// `from zone` and `to zone`.
    Between(Box<ZonePair>),
}

/// The zones that a selector names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ZonePair {
    /// The addresses of the sources' and of the destinations' zones.
    pub(super) ends: [Field; 2],
    passages: Vec<Passage>,
}

fn address(number: u128) -> Address {
    Address::from_octets(number.to_be_bytes())
}

impl Direction {
    /// Returns the side of all selected packets, if they have only one.
    pub(super) const fn side(&self) -> Option<Side> {
        match self {
            Self::From(side) | Self::Across(side, _) => Some(*side),
            Self::Between(_) => None,
        }
    }

    pub(super) fn passages(&self) -> Vec<Passage> {
        match self {
            Self::From(side) | Self::Across(side, _) => vec![Passage::From(*side)],
            Self::Between(pair) => pair.passages.clone(),
        }
    }

    #[inline]
    pub(super) fn holds(&self, point: &Point) -> bool {
        let from = point.numbers[SOURCE];
        let to = point.numbers[DESTINATION];
        match self {
            Self::From(side) => *side == point.side,
            Self::Across(side, zones) => {
                *side == point.side && zones.lateral_side(&address(from), &address(to)).is_none()
            }
            Self::Between(pair) => pair.ends[0].holds(from) && pair.ends[1].holds(to),
        }
    }
}

/// The zones that one end of a rule lists. An empty, negated list stands for all.
pub(super) struct ZoneList {
    pub(super) listed: Vec<ZoneId>,
    pub(super) is_negated: bool,
}

/// The zones of a chain, each as a set of addresses.
#[derive(Debug)]
pub(super) struct ZoneSets {
    pub(super) zones: Arc<Zones>,
    ranges: Vec<Arc<Ranges>>,
}

impl ZoneSets {
    pub(super) fn new(zones: Zones) -> Self {
        // The zone is the same for all addresses between two edges of networks.
        let networks = zones.prefixes().iter().map(|prefix| Element::Prefix(*prefix).span());
        let mut edges: Vec<u128> =
            networks.chain([IPV4, Span::ALL]).flat_map(Span::edges).collect();
        edges.sort_unstable();
        edges.dedup();
        let mut spans = vec![Vec::new(); usize::from(zones.outside().0) + 1];
        for (at, first) in edges.iter().copied().enumerate() {
            let last = edges.get(at + 1).map_or(u128::MAX, |next| next - 1);
            spans[usize::from(zones.of(&address(first)).0)].push(Span { first, last });
        }
        let ranges = spans.into_iter().map(|spans| Arc::new(Ranges::new(spans))).collect();
        Self { zones: Arc::new(zones), ranges }
    }

    pub(super) fn named(&self, name: &str) -> Result<ZoneId, String> {
        let missing = || format!("there is no zone '{name}': add a [[chain.zone]] with this name");
        self.zones.named(name).ok_or_else(missing)
    }

    /// Returns the direction from the first list of zones to the second one.
    pub(super) fn between(&self, lists: &[ZoneList; 2]) -> Direction {
        let [from, to] = lists;
        let leads = |one: Side, other: Side| self.has_side(from, one) && self.has_side(to, other);
        let sides = [Side::Inside, Side::Outside];
        let across = sides.into_iter().filter(|side| leads(*side, side.opposite()));
        let mut passages: Vec<Passage> = across.map(Passage::From).collect();
        if sides.into_iter().any(|side| leads(side, side)) {
            passages.push(Passage::Lateral);
        }
        Direction::Between(Box::new(ZonePair {
            ends: [self.field(from), self.field(to)],
            passages,
        }))
    }

    fn has_side(&self, list: &ZoneList, side: Side) -> bool {
        let mut all = (0..=self.zones.outside().0).map(ZoneId);
        all.any(|id| {
            self.zones.get(id).side == side && list.listed.contains(&id) != list.is_negated
        })
    }

    fn field(&self, list: &ZoneList) -> Field {
        let sets = list.listed.iter().map(|id| Arc::clone(&self.ranges[usize::from(id.0)]));
        Field::new(Vec::new(), sets.collect(), list.is_negated)
    }
}

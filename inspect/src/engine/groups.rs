//! Finds the rules without a literal by a port or a network, so that a packet meets few of them.

use super::index::Member;
use super::view::View;
use crate::rules::rule::{Field, FieldTest, Gate, Interval, Rule, Scope};
use crate::rules::{RuleSet, Set, SetId};
use std::collections::BTreeMap;

/// Most ports under which a rule is listed, and most networks beyond one for each of its ranges.
const SPARE_KEYS_MAX: usize = 16;
/// Most keys of all rules. Further rules are tried on each packet.
const KEYS_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    DestinationPort,
    SourcePort,
    DestinationNetwork,
    SourceNetwork,
}

impl Part {
    const ALL: [Self; 4] =
        [Self::DestinationPort, Self::SourcePort, Self::DestinationNetwork, Self::SourceNetwork];

    fn set(self, gate: &Gate) -> SetId {
        match self {
            Self::DestinationPort => gate.destination.ports,
            Self::SourcePort => gate.source.ports,
            Self::DestinationNetwork => gate.destination.addresses,
            Self::SourceNetwork => gate.source.addresses,
        }
    }

    fn of(self, view: &View<'_>) -> u128 {
        match self {
            Self::DestinationPort => view.destination.port.into(),
            Self::SourcePort => view.source.port.into(),
            Self::DestinationNetwork => view.destination.address,
            Self::SourceNetwork => view.source.address,
        }
    }

    fn opposite(self) -> Self {
        Self::ALL[self as usize ^ 1]
    }

    /// Returns the port, or the first 16 bits of IPv4, or the first 32 bits of IPv6.
    fn key(self, number: u128) -> u64 {
        match self {
            Self::DestinationPort | Self::SourcePort => number as u64,
            // The keys of IPv4 lie above all others, so a range across its border has too many.
            _ if number >> 32 == 0xFFFF => (number >> 16) as u64 | 1 << 40,
            _ => (number >> 96) as u64,
        }
    }

    /// Returns the keys of a set, unless they are many.
    fn keys(self, set: &Set) -> Option<Vec<u64>> {
        let is_port = matches!(self, Self::DestinationPort | Self::SourcePort);
        let most = SPARE_KEYS_MAX + if is_port { 0 } else { set.spans().len() };
        let mut keys = Vec::new();
        for span in set.spans() {
            let first = self.key(span.first);
            let last = self.key(span.last);
            let hides_ipv4 = !is_port && first == 0;
            if hides_ipv4 || last.checked_sub(first)? >= (most - keys.len()) as u64 {
                return None;
            }
            keys.extend(first..=last);
        }
        keys.dedup();
        Some(keys)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Listing {
    key: u64,
    member: u32,
}

/// Rules that one test of a field can refuse together.
struct Bunch {
    test: Option<FieldTest>,
    members: Vec<Member>,
}

/// Returns a test of the rule that many rules share.
fn shared_test(rule: &Rule) -> Option<FieldTest> {
    let interval = Interval { low: 1, high: u32::MAX, is_negated: false };
    let has_payload = FieldTest { field: Field::PayloadBytes, mask: u32::MAX, interval };
    let needs_payload =
        !rule.sections.is_empty() && !matches!(rule.scope, Scope::Head | Scope::Body);
    rule.fields.first().copied().or(needs_payload.then_some(has_payload))
}

#[derive(Default)]
pub(super) struct Groups {
    /// The rules that no key narrows.
    general: Vec<Bunch>,
    listed: Vec<Member>,
    /// For each part, sorted.
    listings: [Vec<Listing>; Part::ALL.len()],
}

impl Groups {
    pub(super) fn new(members: Vec<Member>, set: &RuleSet) -> Self {
        let RuleSet { rules, sets, .. } = set;
        let mut general = BTreeMap::<_, Vec<_>>::new();
        let mut groups = Self::default();
        let mut room = KEYS_MAX;
        for member in members {
            let mut keys_of = |part: Part| {
                let set = &sets[part.set(&member.gate).0 as usize];
                room = room.checked_sub(set.spans().len())?;
                Some((part, part.keys(set)?))
            };
            let Some((part, keys)) = Part::ALL.into_iter().find_map(&mut keys_of) else {
                general.entry(shared_test(&rules[member.rule as usize])).or_default().push(member);
                continue;
            };
            room = room.saturating_sub(keys.len());
            let listings =
                keys.iter().map(|&key| Listing { key, member: groups.listed.len() as u32 });
            if member.gate.is_symmetric {
                groups.listings[part.opposite() as usize].extend(listings.clone());
            }
            groups.listings[part as usize].extend(listings);
            groups.listed.push(member);
        }
        groups.general.extend(general.into_iter().map(|(test, members)| Bunch { test, members }));
        for listings in &mut groups.listings {
            listings.sort_unstable();
            listings.dedup();
            listings.shrink_to_fit();
        }
        groups
    }

    /// Visits the rules that may fit the packet. A symmetric rule may come twice.
    pub(super) fn for_each(&self, view: &View<'_>, mut visit: impl FnMut(&Member)) {
        for bunch in self.general.iter().filter(|it| it.test.is_none_or(|test| view.has(&test))) {
            bunch.members.iter().for_each(&mut visit);
        }
        for (part, listings) in Part::ALL.into_iter().zip(&self.listings) {
            let key = part.key(part.of(view));
            let from = &listings[listings.partition_point(|listing| listing.key < key)..];
            for listing in from.iter().take_while(|listing| listing.key == key) {
                visit(&self.listed[listing.member as usize]);
            }
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let listings = self.listings.iter().map(|listings| size_of_val(&**listings));
        let general = self.general.iter().map(|it| size_of::<Bunch>() + size_of_val(&*it.members));
        size_of_val(&*self.listed) + listings.chain(general).sum::<usize>()
    }
}

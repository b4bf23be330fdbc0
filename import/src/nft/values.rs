//! Reads the values in conditions: addresses, ports, protocols, and lists and sets of them.

use super::Set;
use super::syntax::Node;
use crate::Host;
use crate::filter::Site;
use crate::filter::program::NamedSet;
use crate::filter::ranges::{Ranges, Span, number_of};
use crate::filter::region::Budget;
use crate::report::Report;
use core::cell::RefCell;
use ipnet::IpNet;
use std::borrow::Cow;
use std::collections::BTreeMap;

const PROTOCOLS: [(&str, u8); 20] = [
    ("icmp", 1),
    ("igmp", 2),
    ("ipencap", 4),
    ("tcp", 6),
    ("udp", 17),
    ("dccp", 33),
    ("ipv6", 41),
    ("gre", 47),
    ("esp", 50),
    ("ah", 51),
    ("icmpv6", 58),
    ("ipv6-icmp", 58),
    ("ospf", 89),
    ("ipip", 94),
    ("pim", 103),
    ("comp", 108),
    ("vrrp", 112),
    ("l2tp", 115),
    ("sctp", 132),
    ("udplite", 136),
];
/// Words after which an element has only its options.
const ELEMENT_OPTIONS: [&str; 4] = ["comment", "timeout", "expires", "counter"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Address,
    Port,
    Protocol,
}

/// What the rules of one table can name.
pub(super) struct Context<'a> {
    pub(super) site: &'a Site,
    pub(super) host: &'a dyn Host,
    pub(super) budget: &'a Budget,
    pub(super) chains: BTreeMap<&'a str, usize>,
    pub(super) sets: [&'a BTreeMap<String, Set>; 2],
    /// The values of the sets that rules have named.
    pub(super) used: RefCell<BTreeMap<(String, Kind), Option<Ranges>>>,
}

/// Splits a list at its commas. A block within it stands for its own elements.
pub(super) fn elements_in(nodes: &[Node]) -> Vec<Vec<Node>> {
    let mut all = Vec::new();
    for element in nodes.split(|it| it.word() == ",") {
        match element {
            [] => {}
            [Node::Block(lines)] => all
                .extend(elements_in(&Vec::from_iter(lines.iter().flat_map(|it| it.nodes.clone())))),
            _ => all.push(element.to_vec()),
        }
    }
    all
}

/// Returns an element as one text, so that `1 - 5` is `1-5`.
pub(super) fn joined(element: &[Node]) -> Option<String> {
    let own = Vec::from_iter(element.iter().take_while(|it| !ELEMENT_OPTIONS.contains(&it.word())));
    let is_one = own.iter().skip(1).step_by(2).all(|it| matches!(it.word(), "-" | "/" | ":"));
    own.into_iter().map(|it| it.text().filter(|_| is_one)).collect()
}

pub(super) fn protocol(name: &str) -> Option<u128> {
    let named = PROTOCOLS.iter().find(|it| it.0 == name).map(|it| it.1);
    named.or(name.parse().ok()).map(u128::from)
}

impl<'a> Context<'a> {
    fn set(&self, name: &str) -> Option<&'a Set> {
        self.sets.iter().find_map(|it| it.get(name))
    }

    /// Returns the elements of a value, also of `@name`.
    pub(super) fn elements(&self, value: &[Node]) -> Option<Cow<'a, [Vec<Node>]>> {
        let all = match value.first()?.word().strip_prefix('@') {
            Some(name) => Cow::Borrowed(&self.set(name)?.elements[..]),
            None => Cow::Owned(elements_in(value)),
        };
        self.budget.spend(16 * all.len()).ok().map(|()| all)
    }

    pub(super) fn texts(&self, value: &[Node]) -> Option<Vec<String>> {
        self.elements(value)?.iter().map(|it| joined(it)).collect()
    }

    pub(super) fn ranges(&self, kind: Kind, value: &[Node]) -> Option<Ranges> {
        let read = || self.texts(value)?.iter().map(|it| self.span(kind, it)).collect();
        match value.first()?.word().strip_prefix('@') {
            Some(name) => {
                self.used.borrow_mut().entry((name.to_owned(), kind)).or_insert_with(read).clone()
            }
            None => read(),
        }
    }

    pub(super) fn span(&self, kind: Kind, text: &str) -> Option<Span> {
        let one = |text: &str| match kind {
            Kind::Address => text.trim_matches(['[', ']']).parse().ok().map(number_of),
            Kind::Port => text.parse().ok().or_else(|| self.host.port(text)).map(u128::from),
            Kind::Protocol => protocol(text),
        };
        if let Some((address, mask)) = text.split_once('/').filter(|_| kind == Kind::Address) {
            let masked = || IpNet::with_netmask(address.parse().ok()?, mask.parse().ok()?).ok();
            return text.parse().ok().or_else(masked).map(|it| Span::of_network(&it));
        }
        one(text).map(Span::one).or_else(|| {
            let (first, last) = text.split_once('-')?;
            Some(Span { first: one(first)?, last: one(last)? }).filter(|it| it.first <= it.last)
        })
    }

    pub(super) fn named_sets(&self, report: &mut Report) -> Vec<NamedSet> {
        let mut all = Vec::new();
        for ((name, kind), values) in self.used.take() {
            let Some((set, values)) = self.set(&name).zip(values) else { continue };
            if values.is_empty() {
                report.differs(&set.origin.place, "the set is empty, so its rules are left out");
            } else if set.is_dynamic {
                report
                    .differs(&set.origin.place, "the settings keep its present elements for good");
            }
            all.extend(
                (kind != Kind::Protocol).then(|| NamedSet { origin: set.origin.clone(), values }),
            );
        }
        all
    }
}

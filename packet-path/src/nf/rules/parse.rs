//! The grammar of rules and selectors.

use super::domains::{DomainTest, Domains, patterns_of};
use super::element::{Element, Kind};
use super::list::FullRule;
use super::ranges::{Ranges, Span};
use super::selector::{Field, IcmpAnswer, PROTOCOLS, Selector, protocol_number};
use super::sets::{Sets, check_name};
use super::words::{Words, without_comment};
use super::zones::{Direction, ZoneList, ZoneSets};
use super::{Action, Rule, RuleEnd, RuleError, RuleProtocol};
use crate::packet::headers::ipv4::PROTOCOL_ICMP;
use crate::packet::headers::{tcp, udp};
use nearstate_placement::Side;
use nearstate_placement::steering::ip_protocol;
use std::sync::Arc;

const ICMP: Span = Span::one(PROTOCOL_ICMP as u128);
const WITH_PORTS: [Span; 2] = [Span::one(tcp::PROTOCOL as u128), Span::one(udp::PROTOCOL as u128)];
const ICMP_TYPES: [(&str, Span); 6] = [
    ("echo-request", ICMP),
    ("echo-reply", Span::one(IcmpAnswer::EchoReply as u128)),
    ("destination-unreachable", Span::one(IcmpAnswer::Unreachable as u128)),
    ("packet-too-big", Span::one(IcmpAnswer::TooBig as u128)),
    ("time-exceeded", Span::one(IcmpAnswer::TimeExceeded as u128)),
    ("parameter-problem", Span::one(IcmpAnswer::ParameterProblem as u128)),
];

impl Selector {
    /// Parses a rule without its action and its options.
    pub(crate) fn parse(text: &str, sets: &Sets) -> Result<Self, RuleError> {
        let mut parser = Parser { words: Words::of(text)?, sets, is_plain: true };
        let selector = parser.conditions()?.selector();
        if selector.names_answers() {
            return Err(parser.words.wrong("type", "only firewall rules select answers of ICMP"));
        }
        parser.words.finish("expected 'from', 'to' or 'port'").map(|()| selector)
    }
}

impl FullRule {
    pub(super) fn parse(text: &str, sets: &Sets) -> Result<Self, RuleError> {
        let mut parser = Parser { words: Words::of(text)?, sets, is_plain: true };
        let rejects = parser.words.take("reject");
        let action = if rejects {
            Action::Deny
        } else {
            let actions = [("allow", Action::Allow), ("deny", Action::Deny)];
            parser.words.choose(&actions, "'allow', 'deny' or 'reject'", "a rule begins with")?
        };
        let conditions = parser.conditions()?;
        let domains = parser.domains(&conditions.protocols, action)?;
        let mut logs = parser.words.take("log");
        let name = parser.name()?;
        logs |= parser.words.take("log");
        parser
            .words
            .finish("expected 'from', 'to' or 'port', and at the end 'domain', 'log' or 'name'")?;
        let is_plain = parser.is_plain && !rejects && !logs && name.is_none();
        let side = conditions.direction.side().filter(|_| is_plain);
        let plain = side.map(|side| Box::new(conditions.plain(action, side)));
        let text = without_comment(text).split_whitespace().collect::<Vec<_>>().join(" ");
        let names_types = conditions.names_types;
        let selector = conditions.selector();
        Ok(Self { selector, domains, action, rejects, logs, names_types, name, text, plain })
    }
}

/// The addresses or ports of one end.
struct List {
    items: Vec<Item>,
    is_negated: bool,
}

enum Item {
    Element(Element),
    Set(Arc<Ranges>),
}

impl List {
    /// Returns the element of a list that has nothing else.
    fn only(&self) -> Option<Element> {
        match self.items[..] {
            [Item::Element(element)] if !self.is_negated => Some(element),
            _ => None,
        }
    }

    fn field(self) -> Field {
        let mut spans = Vec::new();
        let mut sets = Vec::new();
        for item in self.items {
            match item {
                Item::Element(element) => spans.extend(element.spans()),
                Item::Set(set) => sets.push(set),
            }
        }
        Field::new(spans, sets, self.is_negated)
    }
}

/// A source or destination. `None` stands for any.
#[derive(Default)]
struct End {
    addresses: Option<List>,
    ports: Option<List>,
}

impl End {
    fn plain(&self) -> RuleEnd {
        let mut end = RuleEnd::default();
        for element in self.addresses.iter().chain(&self.ports).filter_map(List::only) {
            match element {
                Element::Prefix(prefix) => end.prefix = Some(prefix),
                Element::Ports { first, last } => end.ports = Some((first, last)),
                Element::Addresses { .. } => {}
            }
        }
        end
    }
}

struct Conditions {
    direction: Direction,
    protocols: Vec<Span>,
    names_types: bool,
    source: End,
    destination: End,
}

impl Conditions {
    fn selector(self) -> Selector {
        let field = |list: Option<List>| list.map_or(Field::Span(Span::ALL), List::field);
        let fields = [
            Field::new(self.protocols, Vec::new(), false),
            field(self.source.addresses),
            field(self.destination.addresses),
            field(self.source.ports),
            field(self.destination.ports),
        ];
        Selector { direction: self.direction, fields }
    }

    fn plain(&self, action: Action, side: Side) -> Rule {
        let protocol = match self.protocols[..] {
            [one] if one != PROTOCOLS => RuleProtocol::of(one.first as u8),
            _ => RuleProtocol::Any,
        };
        let [source, destination] = [&self.source, &self.destination].map(End::plain);
        Rule { action, side, protocol, source, destination }
    }
}

struct Parser<'a> {
    words: Words<'a>,
    sets: &'a Sets,
    /// Whether a [`Rule`] can express the words so far.
    is_plain: bool,
}

impl Parser<'_> {
    fn conditions(&mut self) -> Result<Conditions, RuleError> {
        const ORDER: &str = "use 'from' and 'to' once each, 'from' before 'to'";
        let direction = self.direction()?;
        let protocols = self.protocols()?;
        let mut all = Conditions {
            direction,
            protocols,
            names_types: false,
            source: End::default(),
            destination: End::default(),
        };
        let mut last_end = None;
        loop {
            let keyword = ["from", "to", "port", "type"].into_iter().find(|it| self.words.take(it));
            match (keyword, last_end) {
                (None, _) => return Ok(all),
                (Some("from"), None) => all.source.addresses = self.addresses()?,
                (Some("to"), None | Some("from")) => {
                    all.destination.addresses = self.addresses()?
                }
                (Some("port"), Some("from")) => self.ports(&all.protocols, &mut all.source)?,
                (Some("port"), _) => self.ports(&all.protocols, &mut all.destination)?,
                (Some("type"), _) => all.protocols = self.icmp_types(&all.protocols)?,
                (Some(word), _) => return Err(self.words.wrong(word, ORDER)),
            }
            all.names_types |= keyword == Some("type");
            last_end = keyword.filter(|word| matches!(*word, "from" | "to")).or(last_end);
        }
    }

    fn direction(&mut self) -> Result<Direction, RuleError> {
        const NO_ZONES: &str = "the direction is 'in' or 'out'; 'from zone' needs [[chain.zone]]";
        let sets = self.sets;
        if self.words.take("from") {
            let zones = sets.zones().ok_or_else(|| self.words.wrong("from", NO_ZONES))?;
            let from = self.zone_list(zones)?;
            self.words.choose(&[("to", ())], "'to zone'", "after the first zones comes")?;
            let to = self.zone_list(zones)?;
            return Ok(zones.between(&[from, to]));
        }
        let sides = [("in", Side::Outside), ("out", Side::Inside)];
        let Some(zones) = sets.zones() else {
            let side = self.words.choose(&sides, "'in' or 'out'", "the direction is")?;
            return Ok(Direction::From(side));
        };
        let side = self.words.choose(&sides, "'in', 'out' or 'from zone'", "the direction is")?;
        Ok(Direction::Across(side, Arc::clone(&zones.zones)))
    }

    fn zone_list(&mut self, zones: &ZoneSets) -> Result<ZoneList, RuleError> {
        self.words.choose(&[("zone", ())], "'zone'", "before the names of zones comes")?;
        if self.words.take("any") {
            return Ok(ZoneList { listed: Vec::new(), is_negated: true });
        }
        let is_negated = self.words.take_negation();
        let listed = self.words.list("'any' or the name of a zone", |word| zones.named(word))?;
        Ok(ZoneList { listed, is_negated })
    }

    fn protocols(&mut self) -> Result<Vec<Span>, RuleError> {
        const KNOWN: &str = "the protocol is 'any', 'tcp', 'udp', 'icmp', 'gre', 'esp', 'ah', \
            'sctp', 'ipip', '6in4', or 'proto' and a number";
        if self.words.take("any") {
            return Ok(vec![PROTOCOLS]);
        }
        let is_negated = self.words.take_negation();
        let numbers = if self.words.take("proto") {
            let number = |word: &str| word.parse().map_err(|_| "protocols are 0 to 255".to_owned());
            self.words.list("the number of a protocol", number)?
        } else {
            self.words.list("a protocol", |word| {
                let named = ip_protocol::number(&word.to_ascii_lowercase());
                named.or_else(|| word.parse().ok()).ok_or_else(|| KNOWN.to_owned())
            })?
        };
        self.is_plain &= numbers.len() == 1 && !is_negated;
        let spans = numbers.into_iter().map(protocol_number).map(Span::one).collect();
        Ok(if is_negated { PROTOCOLS.without(spans) } else { spans })
    }

    fn icmp_types(&mut self, protocols: &[Span]) -> Result<Vec<Span>, RuleError> {
        if protocols != [ICMP] {
            return Err(self.words.wrong("type", "only 'icmp' has types, in one list"));
        }
        self.is_plain = false;
        let is_negated = self.words.take_negation();
        let named = self.words.list("a type of ICMP", |word| {
            let found = ICMP_TYPES.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
            found.map(|(_, span)| *span).ok_or_else(|| {
                let names = ICMP_TYPES.map(|(name, _)| name).join(", ");
                format!("write one of {names}; nodes forward no other type")
            })
        })?;
        let all = ICMP_TYPES.into_iter().map(|(_, span)| span);
        Ok(all.filter(|span| named.contains(span) != is_negated).collect())
    }

    fn addresses(&mut self) -> Result<Option<List>, RuleError> {
        if self.words.take("any") {
            return Ok(None);
        }
        self.list(Kind::Addresses, "'any', an address or a prefix").map(Some)
    }

    fn ports(&mut self, protocols: &[Span], end: &mut End) -> Result<(), RuleError> {
        if !protocols.iter().all(|protocol| WITH_PORTS.contains(protocol)) {
            return Err(self.words.wrong("port", "only 'tcp' and 'udp' have ports"));
        }
        if end.ports.is_some() {
            return Err(self.words.wrong("port", "this end already has ports"));
        }
        end.ports = Some(self.list(Kind::Ports, "a port or a range of ports")?);
        Ok(())
    }

    fn list(&mut self, kind: Kind, expected: &'static str) -> Result<List, RuleError> {
        let is_negated = self.words.take_negation();
        let items = self.words.list(expected, |word| item(kind, word, self.sets))?;
        let list = List { items, is_negated };
        self.is_plain &= matches!(list.only(), Some(Element::Prefix(_) | Element::Ports { .. }));
        Ok(list)
    }

    fn domains(
        &mut self,
        protocols: &[Span],
        action: Action,
    ) -> Result<Option<DomainTest>, RuleError> {
        if !self.words.take("domain") {
            return Ok(None);
        }
        if !protocols.iter().all(|protocol| WITH_PORTS.contains(protocol)) {
            return Err(self.words.wrong("domain", "only 'tcp' and 'udp' have domains"));
        }
        self.is_plain = false;
        let is_negated = self.words.take_negation();
        let lists = match self.words.take("any") {
            true => Vec::new(),
            false => self.words.list("'any' or a domain", |word| domains(word, self.sets))?,
        };
        let needs_answer = self.words.take("resolved");
        if needs_answer && (is_negated || action == Action::Deny) {
            return Err(self.words.wrong("resolved", "it needs 'allow' and a list without 'not'"));
        }
        Ok(Some(DomainTest { lists, is_negated, needs_answer }))
    }

    fn name(&mut self) -> Result<Option<String>, RuleError> {
        if !self.words.take("name") {
            return Ok(None);
        }
        let name = self.words.next("the rule's name")?.trim_matches(['"', '\'']);
        check_name(name).map_err(|why| self.words.wrong(name, why))?;
        Ok(Some(name.to_owned()))
    }
}

fn domains(word: &str, sets: &Sets) -> Result<Arc<Domains>, String> {
    let Some(name) = word.strip_prefix('@') else {
        let is_keyword =
            ["any", "log", "name", "resolved"].iter().any(|it| word.eq_ignore_ascii_case(it));
        if is_keyword || !word.contains('.') && sets.get(word).is_ok() {
            return Err(format!("expected a domain; a set is written @{word}, and a host {word}."));
        }
        let included = patterns_of(word)?.iter().collect();
        return Ok(Domains { included, ..Domains::default() }.into());
    };
    let set = Some(sets.get(name)?).filter(|set| set.kind == Some(Kind::Domains));
    Ok(set.ok_or("this place needs a set with `domains = true`")?.domains.clone())
}

fn item(kind: Kind, word: &str, sets: &Sets) -> Result<Item, String> {
    let Some(name) = word.strip_prefix('@') else {
        let with_hint = |why| sets.get(word).map_or(why, |_| format!("a set is written @{word}"));
        return Element::parse_as(kind, word).map(Item::Element).map_err(with_hint);
    };
    let set = sets.get(name)?;
    match set.kind {
        Some(other) if other != kind => {
            Err(format!("the set has {}, and this place needs {}", other.name(), kind.name()))
        }
        _ => Ok(Item::Set(set.ranges.clone())),
    }
}

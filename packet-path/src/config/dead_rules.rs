//! Finds firewall rules and limits that can never match, so that operators get a warning.
//!
//! For each IP version, the flows that a rule names are boxes with five dimensions: protocol,
//! addresses and ports. A rule is dead if other boxes cover its own: those of earlier rules, and
//! those of flows that never reach the firewall. This module is pure.
//!
//! **Invariant:** A rule that can match gets no warning. Test:
//! `exactly_the_rules_that_decide_on_no_flow_are_reported`.

pub(super) mod forwards;
mod limits;
pub(super) mod pools;

use crate::config::chain::{ChainConfig, FunctionName};
use crate::nf::rules::selector::{DESTINATION, DESTINATION_PORT, PROTOCOL, SOURCE};
use crate::nf::rules::{Element, FullRule, IPV4, Passage, Point, RuleSet, Selector, Span};
use crate::packet::prefix::Prefix;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use nearstate_placement::Side;
use nearstate_store::Address;
use std::collections::BTreeSet;

/// Comparisons of boxes for one rule and IP version. The search can take exponential time, so a
/// rule that needs more counts as alive.
const COMPARISONS_MAX: usize = 1 << 21;
/// Earlier rules that one warning names.
const NAMED_MAX: usize = 5;
/// Comparisons of boxes for all rules. The rules after that count as alive.
const ALL_COMPARISONS_MAX: usize = 1 << 24;
/// Boxes of one rule and IP version. A rule with more is not judged.
const BOXES_MAX: usize = 32;
/// Warnings for one list of rules.
const WARNINGS_MAX: usize = 100;

/// Returns a warning for each firewall rule that can never match, up to 100, and for each such
/// limit. Returns none for invalid rules.
#[must_use]
pub fn warnings(chain: &ChainConfig) -> Vec<String> {
    chain.rule_set().map(|rules| of_rules(chain, &rules)).unwrap_or_default()
}

/// Does the same with the chain's rules at hand.
pub(super) fn of_rules(chain: &ChainConfig, rules: &RuleSet) -> Vec<String> {
    let mut covers = unreachable_flows(chain);
    let unreachable = covers.len();
    let mut warnings = Vec::new();
    let mut spent = 0;
    for (at, rule) in rules.all().iter().enumerate() {
        let Some(Shape { boxes, is_exact }) = Shape::of(rule) else { continue };
        // The index shows for most rules that they decide on a flow, without a look at the others.
        let is_decided = |flow: Flows| {
            rules.position(&flow.first_point()) == Some(at)
                && flow.overlapping(&covers[..unreachable]).is_empty()
        };
        let is_alive = boxes.iter().flat_map(|flows| flows.corners()).any(is_decided);
        let number = at + 1;
        if !is_alive && let Some(why) = why_dead(&boxes, &covers, &mut spent) {
            let text = rule.text();
            warnings.push(format!("firewall rule {number} ('{text}') can never match: {why}"));
        } else if is_exact {
            let cause = Cause::Rule(number);
            covers.extend(boxes.into_iter().map(|flows| Cover { flows, cause }));
        }
        if warnings.len() == WARNINGS_MAX || spent > ALL_COMPARISONS_MAX {
            break;
        }
    }
    warnings.extend(limits::warnings(chain, rules.all()));
    warnings
}

/// Boxes with all flows that a rule names.
struct Shape {
    boxes: Vec<Flows>,
    /// Whether they have no other flows. Those of a large set do.
    is_exact: bool,
}

impl Shape {
    /// Returns `None` for a rule that is not judged, such as one with a set that is still empty.
    fn of(rule: &FullRule) -> Option<Self> {
        let shape = Self::of_selector(&rule.selector, rule.plain.is_some())?;
        Some(Self { is_exact: shape.is_exact && rule.domains.is_none(), ..shape })
    }

    fn of_selector(selector: &Selector, is_plain: bool) -> Option<Self> {
        let outlines = selector.outlines();
        let is_exact = outlines.iter().all(|outline| outline.is_exact);
        let spans = outlines.map(|outline| outline.spans);
        let count: usize = spans.iter().map(Vec::len).product();
        let passages = selector.passages();
        if count == 0 && is_plain {
            // A single prefix is empty only if it is IPv4-mapped.
            let mapped = passages.iter().map(|it| Family::V6.passing(*it).with(SOURCE, IPV4));
            return Some(Self { boxes: mapped.collect(), is_exact });
        }
        if !(1..=BOXES_MAX).contains(&count) || selector.names_answers() {
            return None;
        }
        let of_passage = |passage: Passage| Family::ALL.map(|family| family.passing(passage));
        let mut boxes: Vec<Flows> = passages.into_iter().flat_map(of_passage).collect();
        for (dimension, spans) in spans.iter().enumerate() {
            let pairs = boxes.iter().flat_map(|flows| spans.iter().map(move |span| (flows, span)));
            boxes = pairs.filter_map(|(flows, span)| flows.narrowed(dimension, *span)).collect();
        }
        Some(Self { boxes, is_exact })
    }
}

/// Returns why no flow of these boxes reaches their rule, or `None` if one may.
fn why_dead(boxes: &[Flows], covers: &[Cover], spent: &mut usize) -> Option<String> {
    if boxes.is_empty() {
        return Some("its source and its destination have different IP versions".to_owned());
    }
    let mut causes = BTreeSet::new();
    for flows in boxes {
        causes.append(&mut covering(*flows, covers, spent)?);
    }
    if causes.len() > 1 {
        // Rules for `::/0` leave this gap, which no operator means.
        causes.remove(&Cause::MappedAddress);
    }
    let mut reasons: Vec<String> = causes.iter().filter_map(Cause::words).map(From::from).collect();
    let rules = causes.iter().filter_map(|cause| match cause {
        Cause::Rule(number) => Some(number.to_string()),
        _ => None,
    });
    match &rules.collect::<Vec<_>>()[..] {
        [] => {}
        [one] => reasons.push(format!("rule {one} decides on its flows first")),
        all => {
            let (named, more) = all.split_at(all.len().min(NAMED_MAX));
            let more = if more.is_empty() { "" } else { " and others" };
            reasons.push(format!("rules {}{more} decide on its flows first", named.join(", ")));
        }
    }
    Some(reasons.join("; "))
}

/// Returns the causes of boxes that together contain all of these flows, if it finds some.
fn covering(flows: Flows, covers: &[Cover], spent: &mut usize) -> Option<BTreeSet<Cause>> {
    let mut causes = BTreeSet::new();
    *spent += covers.len();
    let give_up = *spent + COMPARISONS_MAX;
    let mut pieces = vec![(flows, flows.overlapping(covers))];
    while let Some((piece, near)) = pieces.pop() {
        if let Some(whole) = near.iter().find(|cover| cover.flows.contains(&piece)) {
            causes.insert(whole.cause);
            continue;
        }
        // The box in the middle halves a sorted list of ports or prefixes.
        let parts = piece.split_by(&near.get(near.len() / 2)?.flows)?;
        *spent += 3 * near.len();
        if *spent > give_up {
            return None;
        }
        pieces.extend(parts.map(|part| (part, part.overlapping(near.iter().copied()))));
    }
    Some(causes)
}

/// Flows that later rules never see.
struct Cover {
    flows: Flows,
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    SourceNotInside,
    SourceInside,
    ExternalAddress,
    Service,
    MappedAddress,
    NotAllowed,
    /// An earlier rule, counted from 1.
    Rule(usize),
}

impl Cause {
    const fn words(&self) -> Option<&'static str> {
        Some(match self {
            Self::SourceNotInside => "flows that go `out` have a source that `chain.inside` lists",
            Self::SourceInside => "flows that come `in` have no source that `chain.inside` lists",
            Self::ExternalAddress => {
                "the firewall sees inside addresses and ports, and not the NAT's external ones"
            }
            Self::Service => "the firewall sees the backend of a flow, and not its service",
            Self::MappedAddress => "rules see an IPv4 address as such, and not in ::ffff:0:0/96",
            Self::NotAllowed => "no rule lets its flows in",
            Self::Rule(_) => return None,
        })
    }
}

/// Returns the flows that other parts of the chain drop or translate before the firewall.
fn unreachable_flows(chain: &ChainConfig) -> Vec<Cover> {
    let mut covers = Vec::new();
    let mut add = |cause, flows| covers.push(Cover { flows, cause });
    for side in [Side::Inside, Side::Outside] {
        for end in [SOURCE, DESTINATION] {
            add(Cause::MappedAddress, Family::V6.all(side).with(end, IPV4));
        }
    }
    // Packets from inside pass the functions in their order, and the others in the reverse one.
    let is_innermost = chain.functions.first() == Some(&FunctionName::Firewall);
    let translated = chain.nat64.as_ref().map(|nat| nat.prefix.embed(Ipv4Addr::UNSPECIFIED));
    for family in Family::ALL {
        let inside = chain.inside.iter().filter(|it| Family::of(it.address()) == family);
        // NAT64 gives packets from outside a source with its prefix after the check of sources.
        for prefix in inside.clone().filter(|it| translated.is_none_or(|one| !it.holds(&one))) {
            add(Cause::SourceInside, family.all(Side::Outside).with(SOURCE, span_of(prefix)));
        }
        let inside: Vec<Span> = inside.map(span_of).collect();
        // Without a prefix of an IP version, all its sources pass.
        if is_innermost && !inside.is_empty() {
            for gap in family.addresses().without(inside) {
                add(Cause::SourceNotInside, family.all(Side::Inside).with(SOURCE, gap));
            }
        }
    }
    let nat = chain.nat.iter().map(|nat| (&nat.addresses, &nat.static_mappings));
    let nat64 = chain.nat64.iter().map(|nat| (&nat.addresses, &nat.static_mappings));
    for (addresses, mappings) in nat.chain(nat64) {
        for range in addresses {
            let span = span_of(&range.prefix());
            add(Cause::ExternalAddress, Family::V4.all(Side::Outside).with(DESTINATION, span));
        }
        for mapping in mappings.iter().filter(|it| it.external != it.inside) {
            let protocol = mapping.protocol.map(|protocol| protocol.number());
            let flows = Flows::inbound(protocol, mapping.external.address, None);
            let (first, last) =
                mapping.external_ports().ports().unwrap_or(0..=u16::MAX).into_inner();
            let ports = Span { first: first.into(), last: last.into() };
            add(Cause::ExternalAddress, flows.with(DESTINATION_PORT, ports));
        }
    }
    if let Some(balancer) = chain.load_balancer.as_ref().filter(|_| is_innermost) {
        let backends = balancer.service.iter().flat_map(|service| &service.backends);
        let backends: BTreeSet<SocketAddr> = backends.map(|backend| backend.endpoint).collect();
        for service in balancer.service.iter().filter(|it| !backends.contains(&it.address)) {
            let protocol = Some(service.protocol.number());
            let flows =
                Flows::inbound(protocol, service.address.ip(), Some(service.address.port()));
            add(Cause::Service, flows);
        }
    }
    covers
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    V4,
    V6,
}

impl Family {
    const ALL: [Self; 2] = [Self::V4, Self::V6];

    const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    fn addresses(self) -> Span {
        if self == Self::V4 { IPV4 } else { Span::ALL }
    }

    /// Returns all flows of this IP version that go from a side to the other one.
    fn all(self, side: Side) -> Flows {
        self.passing(Passage::From(side))
    }

    fn passing(self, passage: Passage) -> Flows {
        let ports = Span::up_to(u16::MAX.into());
        let spans = [Span::up_to(u8::MAX.into()), self.addresses(), self.addresses(), ports, ports];
        Flows { passage, family: self, spans }
    }
}

fn span_of(prefix: &Prefix) -> Span {
    Element::Prefix(*prefix).span()
}

/// A box of flows.
#[derive(Clone, Copy)]
struct Flows {
    passage: Passage,
    family: Family,
    spans: [Span; 5],
}

impl Flows {
    /// Returns the flows from outside to an endpoint. `None` stands for any protocol or port.
    fn inbound(protocol: Option<u8>, address: IpAddr, port: Option<u16>) -> Self {
        let all = Family::of(address).all(Side::Outside);
        let flows = all.with(DESTINATION, Span::one(Address::from(address).bits()));
        let flows = protocol.map_or(flows, |it| flows.with(PROTOCOL, Span::one(it.into())));
        port.map_or(flows, |port| flows.with(DESTINATION_PORT, Span::one(port.into())))
    }

    const fn with(mut self, dimension: usize, span: Span) -> Self {
        self.spans[dimension] = span;
        self
    }

    /// Returns the flows of this box in a range, if there are any.
    fn narrowed(self, dimension: usize, span: Span) -> Option<Self> {
        let is_foreign = self.family == Family::V6 && span.within(IPV4) == Some(span);
        span.within(self.spans[dimension])
            .filter(|_| !is_foreign)
            .map(|it| self.with(dimension, it))
    }

    /// Returns the first and the last flow.
    fn corners(self) -> [Self; 2] {
        let ends = [self.spans.map(|span| span.first), self.spans.map(|span| span.last)];
        ends.map(|numbers| Self { spans: numbers.map(Span::one), ..self })
    }

    fn first_point(self) -> Point {
        // No rule tells the sides of lateral flows apart.
        let side = if let Passage::From(side) = self.passage { side } else { Side::Inside };
        Point { side, numbers: self.spans.map(|span| span.first) }
    }

    /// Whether this box contains one that overlaps it.
    fn contains(&self, other: &Self) -> bool {
        let mut pairs = self.spans.iter().zip(&other.spans);
        pairs.all(|(own, other)| own.first <= other.first && other.last <= own.last)
    }

    fn overlapping<'a>(&self, covers: impl IntoIterator<Item = &'a Cover>) -> Vec<&'a Cover> {
        let overlaps = |Cover { flows, .. }: &&Cover| {
            let mut pairs = self.spans.iter().zip(&flows.spans);
            (self.passage, self.family) == (flows.passage, flows.family)
                && pairs.all(|(own, other)| own.first <= other.last && other.first <= own.last)
        };
        covers.into_iter().filter(overlaps).collect()
    }

    /// Cuts this box at a face of one that overlaps it. The second part is outside of that one.
    /// Returns `None` if that one contains this box.
    fn split_by(self, other: &Self) -> Option<[Self; 2]> {
        self.spans.iter().zip(&other.spans).enumerate().find_map(|(dimension, (own, other))| {
            let parts = if own.first < other.first {
                [Span { first: other.first, ..*own }, Span { last: other.first - 1, ..*own }]
            } else if other.last < own.last {
                [Span { last: other.last, ..*own }, Span { first: other.last + 1, ..*own }]
            } else {
                return None;
            };
            Some(parts.map(|span| self.with(dimension, span)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cluster_document::ClusterDocument;
    use crate::nf::rules::RuleSet;
    use nearstate_placement::FlowTuple;
    use nearstate_store::Endpoint;
    use proptest::prelude::*;
    use proptest::sample::select;

    const ALONE: &str = "functions = [\"firewall\"]";
    const NAT: &str = "functions = [\"firewall\", \"nat\"]\ninside = [\"10.0.0.0/8\"]\n\
        [chain.nat]\naddresses = [\"198.19.0.0/24\"]";
    const BALANCER: &str = "functions = [\"firewall\", \"load-balancer\"]\n\
        [[chain.load_balancer.service]]\nprotocol = \"tcp\"\naddress = \"203.0.113.80:443\"\n\
        backends = [{ endpoint = \"10.0.1.1:8443\" }]";

    fn check<T: AsRef<str>>(head: &str, rules: impl IntoIterator<Item = T>) -> Vec<String> {
        let mut chain = ClusterDocument::parse(&format!("[chain]\n{head}")).unwrap().chain;
        let rules = rules.into_iter().map(|rule| rule.as_ref().to_owned());
        chain.firewall.get_or_insert_default().rules = rules.collect();
        warnings(&chain)
    }

    #[test]
    fn a_dead_rule_is_named_with_its_cause() {
        for (head, rules, cause) in [
            (ALONE, "allow out any, deny out tcp port 25", "rule 1 decides"),
            (ALONE, "deny in icmp, allow in tcp, deny in proto 58", "rule 1 decides"),
            (ALONE, "deny in udp port 1-9, deny in udp port 10, allow in udp port 5-10", "1, 2"),
            (ALONE, "deny in any to 0.0.0.0/0, deny in any to ::/0, allow in tcp", "rules 1, 2"),
            (ALONE, "allow in tcp from 192.0.2.0/24 to 2001:db8::1", "different IP versions"),
            (ALONE, "allow in tcp to ::ffff:10.0.0.5", "::ffff:0:0/96"),
            (NAT, "deny out any from 192.168.0.0/16", "have a source"),
            (NAT, "allow in tcp from 10.1.0.0/16", "have no source"),
            (NAT, "allow in tcp to 198.19.0.1 port 443", "external ones"),
            (NAT, "deny out any from 10.0.0.0/8, allow out any to 8.8.8.8", "lists; rule 1"),
            (BALANCER, "allow in tcp to 203.0.113.80 port 443", "not its service"),
        ] {
            let found = check(head, rules.split(", "));
            let (number, last) = (1..).zip(rules.split(", ")).last().unwrap();
            let begins = format!("firewall rule {number} ('{last}') can never match: ");
            assert!(found.len() == 1 && found[0].starts_with(&begins), "{rules}: {found:?}");
            assert!(found[0].contains(cause), "{rules}: {found:?}");
        }
    }

    #[test]
    fn a_rule_that_some_flow_reaches_gets_no_warning() {
        let nat64 = "functions = [\"firewall\", \"nat64\"]\ninside = [\"::/0\"]\n\
            [chain.nat64]\naddresses = [\"198.19.0.0/24\"]";
        let reversed =
            BALANCER.replace("\"firewall\", \"load-balancer\"", "\"load-balancer\", \"firewall\"");
        for (head, rules) in [
            (ALONE, "deny out tcp port 25, allow out any, deny in any"),
            (ALONE, "deny in any from 0.0.0.0/0, allow in tcp"),
            (ALONE, "deny in any from ::/0, allow in tcp"),
            (NAT, "deny out any from 2001:db8::/32, deny out any from 8.0.0.0/6"),
            (NAT, "allow in tcp from 198.19.0.0/24, deny out any to 198.19.0.1"),
            (BALANCER, "allow in tcp to 10.0.1.1 port 8443, allow in udp to 203.0.113.80"),
            (nat64, "allow in tcp from 64:ff9b::/96"),
            (&reversed, "allow in tcp to 203.0.113.80 port 443"),
        ] {
            assert_eq!(check(head, rules.split(", ")), [""; 0], "{rules}");
        }
    }

    #[test]
    fn a_dead_limit_is_named_with_its_cause() {
        let helped = "functions = ['firewall', 'ftp']";
        for (head, rules, selector, cause) in [
            (BALANCER, "allow in tcp", "in tcp to 203.0.113.80 port 443", "not its service"),
            (NAT, "allow in tcp", "in tcp to 198.19.0.1", "external ones"),
            (ALONE, "deny out tcp port 25, allow out any", "out tcp port 25", "rule 1 decides"),
            (ALONE, "allow in tcp port 443", "in tcp port 22", "no rule lets"),
            (ALONE, "allow in tcp from 192.0.2.1, deny in any", "in tcp port 22", ""),
            (ALONE, "deny out tcp port 25", "out tcp", ""),
            (ALONE, "allow in tcp", "in udp port 500", ""),
            (BALANCER, "allow in tcp", "in tcp to 10.0.1.1 port 8443", ""),
            (helped, "allow in tcp port 21", "in tcp port 2000", ""),
        ] {
            let limit = format!("name = 'a'\nmatch = '{selector}'\nper = 'all'\nconnections = 1");
            let head = format!("{head}\n[[chain.firewall.limit]]\n{limit}");
            let found = check(&head, rules.split(", ")).concat();
            assert_eq!(found.starts_with("firewall limit \"a\""), !cause.is_empty(), "{selector}");
            assert!(found.contains(cause), "{selector}: {found}");
        }
    }

    #[test]
    fn long_lists_are_checked() {
        const RULES: usize = 2048;
        let last = RULES - 1;
        let ports = (1..=last).map(|port| format!("allow in tcp port {port}"));
        let found = check(ALONE, ports.chain([format!("deny in tcp port 1-{last}")]));
        assert!(found.len() == 1 && found[0].contains("1, 2, 3, 4, 5 and others"), "{found:?}");
        // Each rule crosses three quarters of the others, which cuts it into very many pieces.
        let crossing = (1..=RULES / 4).flat_map(|at| {
            let ends = ["from any port", "to any port", "from 2001:db8::", "to 2001:db8::"];
            ends.map(|end| format!("deny in tcp {}{at}", end.replace("port", "port ")))
        });
        assert_eq!(check(ALONE, crossing), [""; 0]);
    }

    fn rule() -> impl Strategy<Value = String> {
        let prefix =
            || select(&["any", "0.0.0.0/0", "10.0.0.0/31", "10.0.0.0", "10.0.0.1", "::/0"]);
        let ports = || select(&["", "port 1", "port 2", "port 1-2"]);
        (select(&["any", "tcp", "udp"]), prefix(), ports(), prefix(), ports()).prop_map(
            |(protocol, from, from_ports, to, to_ports)| match protocol {
                "any" => format!("deny in any from {from} to {to}"),
                _ => format!("deny in {protocol} from {from} {from_ports} to {to} {to_ports}"),
            },
        )
    }

    /// Returns one flow of each class that the generated rules tell apart.
    fn all_flows() -> Vec<FlowTuple> {
        let v4 = [0, 1, 2].map(|last| Address::v4([10, 0, 0, last]));
        let mut flows = Vec::new();
        for addresses in [&v4[..], &[Address::from_octets([0x20; 16])]] {
            let ends = |&address| [1, 2, 3].map(|port| Endpoint { address, port });
            let ends: Vec<Endpoint> = addresses.iter().flat_map(ends).collect();
            for (&source, protocol) in ends.iter().flat_map(|end| [6, 17, 50].map(|it| (end, it))) {
                let to = |&destination| FlowTuple { protocol, source, destination };
                flows.extend(ends.iter().map(to));
            }
        }
        flows
    }

    proptest! {
        #[test]
        fn exactly_the_rules_that_decide_on_no_flow_are_reported(
            texts in prop::collection::vec(rule(), 1..24),
        ) {
            let rules = RuleSet::parse(&texts).unwrap();
            let first_match =
                |flow| rules.rules().iter().position(|rule| rule.matches(Side::Outside, &flow));
            let alive: BTreeSet<usize> = all_flows().into_iter().filter_map(first_match).collect();
            let dead: Vec<usize> = (0..texts.len()).filter(|at| !alive.contains(at)).collect();
            let number = |line: &String| line.split(' ').nth(2).unwrap().parse::<usize>().unwrap();
            let reported = check(ALONE, &texts).into_iter().map(|line| number(&line) - 1);
            prop_assert_eq!(reported.collect::<Vec<_>>(), dead);
        }
    }
}

//! Reads the conditions of a rule. Each function returns `None` for words that it does not know.

use super::syntax::Node;
use super::values::{Context, Kind, protocol};
use crate::filter::program::{Rule, Stage};
use crate::filter::ranges::Ranges;
use crate::filter::region::{Field, ICMP, ICMPV6, Region, TCP, UDP};

const TCP_FLAGS: [&str; 8] = ["fin", "syn", "rst", "psh", "ack", "urg", "ecn", "cwr"];
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// What a condition looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Number(Field, Kind),
    /// Either port. Only iptables has this.
    AnyPort,
    Interface(Field),
    Family,
    State,
    Status,
    Direction,
    IcmpType(u128),
    AddressType(Field),
    PacketType,
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    subject: Subject,
    /// The packets that have the header.
    implied: Region,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Equal,
    Unequal,
    Below,
    AtMost,
    Above,
    AtLeast,
}

/// Takes these keywords, if the nodes begin with them.
pub(super) fn take(nodes: &mut &[Node], keywords: &str) -> bool {
    let mut rest = *nodes;
    let fits = keywords.split(' ').all(|it| rest.split_off_first().map(Node::word) == Some(it));
    *nodes = if fits { rest } else { nodes };
    fits
}

/// Takes one value: an element, a range, a concatenation, a list or a set.
pub(super) fn take_value<'a>(nodes: &mut &'a [Node]) -> Option<&'a [Node]> {
    let links = nodes
        .iter()
        .skip(1)
        .step_by(2)
        .take_while(|it| matches!(it.word(), "," | "-" | "." | "/" | "|" | ":"));
    nodes.split_off(..1 + 2 * links.count())
}

fn of_protocols(numbers: &[u128]) -> Region {
    Region::of(Field::Protocol, &Ranges::of(numbers.iter().copied()))
}

impl Relation {
    pub(super) fn take(nodes: &mut &[Node]) -> Option<Self> {
        let relation = match nodes.first()?.word() {
            "==" | "eq" => Self::Equal,
            "!=" | "ne" | "!" => Self::Unequal,
            "<" | "lt" => Self::Below,
            "<=" | "le" => Self::AtMost,
            ">" | "gt" => Self::Above,
            ">=" | "ge" => Self::AtLeast,
            _ => return None,
        };
        nodes.split_off_first().map(|_| relation)
    }

    fn select(self, values: Ranges) -> Option<Ranges> {
        let bound = values.numbers().next();
        Some(match self {
            Self::Equal => values,
            Self::Unequal => values.not(),
            Self::Below => Ranges::between(bound?, u128::MAX).not(),
            Self::AtMost => Ranges::between(0, bound?),
            Self::Above => Ranges::between(0, bound?).not(),
            Self::AtLeast => Ranges::between(bound?, u128::MAX),
        })
    }

    fn is_equal(self) -> Option<bool> {
        matches!(self, Self::Equal | Self::Unequal).then_some(self == Self::Equal)
    }
}

impl Key {
    fn take(nodes: &mut &[Node]) -> Option<Self> {
        take(nodes, "meta");
        let header = nodes.split_off_first()?.word();
        let subject = match header {
            "iif" | "iifname" => Subject::Interface(Field::FromZone),
            "oif" | "oifname" => Subject::Interface(Field::ToZone),
            "l4proto" => Subject::Number(Field::Protocol, Kind::Protocol),
            "nfproto" | "protocol" => Subject::Family,
            "pkttype" => Subject::PacketType,
            _ => match (header, nodes.split_off_first()?.word()) {
                ("ip" | "ip6", "saddr") => Subject::Number(Field::Source, Kind::Address),
                ("ip" | "ip6", "daddr") => Subject::Number(Field::Destination, Kind::Address),
                ("ip", "protocol") | ("ip6", "nexthdr") => {
                    Subject::Number(Field::Protocol, Kind::Protocol)
                }
                ("tcp" | "udp" | "th", "sport") => Subject::Number(Field::SourcePort, Kind::Port),
                ("tcp" | "udp" | "th", "dport") => Subject::Number(Field::Port, Kind::Port),
                ("th", "port") => Subject::AnyPort,
                ("icmp" | "icmpv6", "type") => Subject::IcmpType(protocol(header)?),
                ("ct", "state") => Subject::State,
                ("ct", "status") => Subject::Status,
                ("ct", "direction") => Subject::Direction,
                ("fib", "daddr") if take(nodes, "type") => Subject::AddressType(Field::Destination),
                ("fib", "saddr") if take(nodes, "type") => Subject::AddressType(Field::Source),
                _ => return None,
            },
        };
        let implied = match header {
            "ip" => Region::of_family(&Ranges::ipv4()),
            "ip6" => Region::of_family(&Ranges::ipv6()),
            _ => protocol(header).map_or_else(Region::all, |it| of_protocols(&[it])),
        };
        Some(Self { subject, implied })
    }

    /// Takes a key, or several with dots between them.
    pub(super) fn take_all(nodes: &mut &[Node]) -> Option<Vec<Self>> {
        let mut all = vec![Self::take(nodes)?];
        while take(nodes, ".") {
            all.push(Self::take(nodes)?);
        }
        Some(all)
    }
}

impl Context<'_> {
    /// Takes a condition, and adds it to a rule.
    pub(super) fn condition(&self, nodes: &mut &[Node], rule: &mut Rule) -> Option<()> {
        if take(nodes, "tcp flags") {
            return self
                .narrow(rule, &[of_protocols(&[TCP])])
                .and_then(|()| tcp_flags(nodes, rule));
        }
        // Nodes drop the packets that fail this check of their source.
        if take(nodes, "fib saddr . iif oif") || take(nodes, "fib saddr . mark . iif oif") {
            let is_equal = Relation::take(nodes).unwrap_or(Relation::Equal).is_equal()?;
            let is_missing = take(nodes, "missing") || take(nodes, "0");
            rule.stages.retain(|_| is_missing != is_equal);
            return (is_missing || take(nodes, "exists")).then_some(());
        }
        // With these signs nftables compares all bits of the status.
        if take(nodes, "ct status != dnat") || take(nodes, "ct status == dnat") {
            return None;
        }
        let keys = Key::take_all(nodes)?;
        let relation = Relation::take(nodes).unwrap_or(Relation::Equal);
        let value = take_value(nodes)
            .filter(|it| !matches!(it[0].word(), "vmap" | "map" | "set" | "&" | "and"))?;
        if let [key] = &keys[..] {
            return self.compare(key, relation, value, rule);
        }
        keys.iter().try_for_each(|it| self.narrow(rule, core::slice::from_ref(&it.implied)))?;
        let mut matching = Vec::new();
        for element in self.elements(value)?.iter() {
            let one = self.with_element(&keys, element, rule)?;
            let is_plain = (&one.stages, one.is_forward, &one.doubt)
                == (&rule.stages, rule.is_forward, &rule.doubt);
            rule.stranger = one.stranger;
            matching.extend(is_plain.then_some(one.regions)?);
        }
        rule.regions = if relation.is_equal()? {
            matching
        } else {
            self.budget.difference(rule.regions.clone(), &matching).ok()?
        };
        Some(())
    }

    /// Returns the rule for the packets that have one element of a set or map.
    pub(super) fn with_element(&self, keys: &[Key], element: &[Node], rule: &Rule) -> Option<Rule> {
        let parts = Vec::from_iter(element.split(|it| it.word() == "."));
        let mut rule = (parts.len() == keys.len()).then(|| rule.clone())?;
        keys.iter()
            .zip(parts)
            .try_for_each(|(key, part)| self.compare(key, Relation::Equal, part, &mut rule))?;
        Some(rule)
    }

    pub(super) fn narrow(&self, rule: &mut Rule, regions: &[Region]) -> Option<()> {
        self.budget.product(&rule.regions, regions).ok().map(|both| rule.regions = both)
    }

    fn compare(
        &self,
        key: &Key,
        relation: Relation,
        value: &[Node],
        rule: &mut Rule,
    ) -> Option<()> {
        self.narrow(rule, core::slice::from_ref(&key.implied))?;
        let with_ports = of_protocols(&[TCP, UDP]);
        let has_ports = rule.regions.iter().all(|it| with_ports.covers(it));
        let select = |kind| relation.select(self.ranges(kind, value)?);
        match key.subject {
            Subject::Number(_, Kind::Port) | Subject::AnyPort if !has_ports => None,
            Subject::Number(field, kind) => self.narrow(rule, &[Region::of(field, &select(kind)?)]),
            Subject::AnyPort => {
                let ports = select(Kind::Port)?;
                let both = [Field::Port, Field::SourcePort].map(|it| Region::of(it, &ports));
                both.chunks(if relation.is_equal()? { 2 } else { 1 })
                    .try_for_each(|it| self.narrow(rule, it))
            }
            subject => {
                let commas = |it: &Node| {
                    if it.word() == "|" { Node::Word(",".to_owned()) } else { it.clone() }
                };
                let texts = self.texts(&Vec::from_iter(value.iter().map(commas)))?;
                self.compare_names(
                    subject,
                    relation.is_equal()?,
                    &Vec::from_iter(texts.iter().map(String::as_str)),
                    rule,
                )
            }
        }
    }

    fn compare_names(
        &self,
        subject: Subject,
        is_equal: bool,
        names: &[&str],
        rule: &mut Rule,
    ) -> Option<()> {
        let among = |known: &str| names.iter().all(|it| known.split(' ').any(|word| word == *it));
        let select = |values: Ranges| if is_equal { values } else { values.not() };
        let mut keep = |has: &dyn Fn(Stage) -> bool| rule.stages.retain(|it| has(*it) == is_equal);
        match subject {
            Subject::Interface(field) if names.iter().all(|it| it.parse::<u32>().is_err()) => {
                let named = self.site.named(names);
                let mut zones = select(named.zones);
                if named.splits_outside {
                    rule.doubt = Some("which outside interface a flow uses".to_owned());
                    zones = zones.or(&Ranges::of([0]));
                }
                rule.stranger = named.stranger.or(rule.stranger.take());
                self.narrow(rule, &[Region::of(field, &zones)])?;
            }
            Subject::Family if among("ip ip6 ipv4 ipv6") => {
                let of_name =
                    |it: &&str| if it.ends_with('6') { Ranges::ipv6() } else { Ranges::ipv4() };
                let named =
                    names.iter().map(of_name).fold(Ranges::default(), |all, it| all.or(&it));
                self.narrow(rule, &[Region::of_family(&select(named))])?;
            }
            Subject::AddressType(field) if among("local broadcast multicast anycast") => {
                let own = if names.contains(&"local") {
                    self.site.own_addresses()
                } else {
                    Ranges::default()
                };
                self.narrow(rule, &[Region::of(field, &select(own))])?;
            }
            Subject::State if among("new established related invalid untracked") => {
                keep(&|it| names.contains(&state(it)))
            }
            Subject::Status if names == ["dnat"] && rule.is_forward.is_none() => {
                rule.is_forward = Some(is_equal)
            }
            Subject::Status if names == ["confirmed"] => keep(&|it| it != Stage::First),
            Subject::Direction if among("original reply") => {
                keep(&|it| {
                    names.contains(&if matches!(it, Stage::First | Stage::Later) {
                        "original"
                    } else {
                        "reply"
                    })
                });
            }
            Subject::PacketType if among("host unicast broadcast multicast other") => {
                keep(&|_| names.contains(&"host") || names.contains(&"unicast"));
            }
            Subject::IcmpType(protocol)
                if names
                    .iter()
                    .all(|it| it.parse::<u8>().is_ok() || it.starts_with(char::is_alphabetic)) =>
            {
                keep(&|stage| icmp_names(protocol, stage).iter().any(|it| names.contains(it)));
            }
            _ => return None,
        }
        Some(())
    }
}

const fn state(stage: Stage) -> &'static str {
    match stage {
        Stage::First => "new",
        Stage::Answer | Stage::Later => "established",
        _ => "related",
    }
}

/// Returns the name and the number of the ICMP type at a stage.
fn icmp_names(protocol: u128, stage: Stage) -> [&'static str; 2] {
    let stage = if (protocol, stage) == (ICMP, Stage::TooBig) { Stage::Unreachable } else { stage };
    let numbers = if protocol == ICMPV6 {
        ["128", "129", "128", "1", "2", "3", "4"]
    } else {
        ["8", "0", "8", "3", "3", "11", "12"]
    };
    [stage.icmp_type(), numbers[stage as usize]]
}

fn flag_bits(nodes: &mut &[Node]) -> Option<u8> {
    let is_enclosed = take(nodes, "(");
    let mut bits = 0;
    loop {
        let word = nodes.split_off_first()?.text()?;
        let number =
            || word.strip_prefix("0x").map_or(word.parse(), |it| u8::from_str_radix(it, 16)).ok();
        bits |= TCP_FLAGS.iter().position(|it| *it == word).map(|at| 1 << at).or_else(number)?;
        if !take(nodes, "|") && !take(nodes, ",") {
            return (!is_enclosed || take(nodes, ")")).then_some(bits);
        }
    }
}

/// Tests the flags of a handshake. Nodes themselves drop segments with impossible flags.
fn tcp_flags(nodes: &mut &[Node], rule: &mut Rule) -> Option<()> {
    let mut mask = if take(nodes, "&") { Some(flag_bits(nodes)?) } else { None };
    let has_none = take(nodes, "!");
    let relation = Relation::take(nodes);
    let bits = flag_bits(nodes)?;
    if take(nodes, "/") {
        mask = Some(flag_bits(nodes)?);
    }
    let wanted = relation.unwrap_or(Relation::Equal).select(Ranges::of([bits.into()]))?;
    let fits = |flags: u8| match (mask, relation) {
        (None, None) => (flags & bits == 0) == has_none,
        _ => wanted.has((flags & mask.unwrap_or(u8::MAX)).into()),
    };
    // Later segments may also have FIN, RST or PSH.
    let later = [ACK, ACK | 1, ACK | 4, ACK | 8].map(fits);
    rule.stages.retain(|stage| match stage {
        Stage::First => fits(SYN),
        Stage::Answer => fits(SYN | ACK),
        _ => later.contains(&true),
    });
    if later.contains(&false) && rule.stages.contains(&Stage::Later) {
        rule.doubt = Some("the flags of later segments".to_owned());
    }
    Some(())
}

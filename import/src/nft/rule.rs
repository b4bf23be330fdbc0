//! Reads one rule of nftables. A map gives a rule for each of its elements.

use super::conditions::{Key, take, take_value};
use super::syntax::{Node, Statement, spelled};
use super::values::{Context, Kind, joined};
use crate::ImportError;
use crate::filter::program::{Action, Origin, Rule, Stage};
use crate::filter::ranges::Ranges;
use crate::filter::region::Region;
use std::rc::Rc;

/// Words of a rule, outside its braces.
const WORDS_MAX: usize = 4096;
/// A condition after one of these words is a part of another expression.
const PREFIXES: [&str; 13] = [
    ".", "original", "reply", "set", "to", "ct", "ip", "ip6", "saddr", "daddr", "vxlan", "geneve",
    "gre",
];
/// Statements that may end a packet's way. If one is not understood, the rule denies.
const FINAL: [&str; 15] = [
    "drop",
    "reject",
    "jump",
    "goto",
    "vmap",
    "queue",
    "notrack",
    "tproxy",
    "synproxy",
    "fwd",
    "redirect",
    "dnat",
    "snat",
    "masquerade",
    "xt",
];

pub(super) fn compile(
    statement: &Statement,
    chain: &str,
    context: &Context<'_>,
) -> Result<Vec<Rule>, ImportError> {
    let Statement { place, comments, nodes } = statement;
    if nodes.len() > WORDS_MAX {
        return Err(place.error("the rule is too long: put its lists between braces"));
    }
    let (mut rest, label) = match &nodes[..] {
        [rest @ .., key, label] if key.word() == "comment" => {
            (rest, label.text().filter(|it| !it.is_empty()))
        }
        all => (all, None),
    };
    let name = label.map_or_else(|| format!("{chain}-{}", place.line), str::to_owned);
    let comments = comments.iter().cloned().chain(label.map(str::to_owned)).collect();
    let mut rule = Rule::new(Origin { place: place.clone(), name, comments, ..Origin::default() });
    let mut unknown: Vec<Node> = Vec::new();
    let mut is_within = false;
    let mut ended = None;
    while ended.is_none()
        && let Some(first) = rest.first()
    {
        let mut tried = rule.clone();
        let [mut as_end, mut as_part] = [rest; 2];
        ended = (!is_within)
            .then(|| context.ending(&mut as_end, &rule))
            .flatten()
            .filter(|_| as_end.is_empty());
        if ended.is_some() || skip_harmless(&mut rest, &mut rule) {
            is_within = false;
        } else if !is_within
            && !has_open_end(&unknown)
            && context.condition(&mut as_part, &mut tried).is_some()
        {
            rule = tried;
            rest = as_part;
        } else if FINAL.contains(&first.word()) || matches!(first.word(), "accept" | "return") {
            // What follows does not select packets.
            unknown.extend_from_slice(rest);
            rule.action = Some(Action::Drop);
            break;
        } else {
            is_within = PREFIXES.contains(&first.word());
            unknown.extend(rest.split_off_first().cloned());
        }
    }
    context.budget.spend(1)?;
    let is_understood = ended.is_some() || rule.logs && rule.action.is_none();
    let mut all = ended.unwrap_or_else(|| vec![rule]);
    if !unknown.is_empty() {
        let words = Some(format!("`{}`", spelled(&unknown)));
        let changes =
            unknown.iter().any(|it| matches!(it.word(), "set" | "add" | "update" | "dup"));
        let rewrites = unknown.windows(2).any(|it| {
            matches!([it[0].word(), it[1].word()], ["saddr" | "daddr" | "sport" | "dport", "set"])
        });
        for rule in &mut all {
            // Later rules would see other values.
            rule.action = if rewrites { Some(Action::Drop) } else { rule.action };
            rule.doubt.clone_from(&words);
            rule.effect = words.clone().filter(|_| changes || !is_understood);
        }
    }
    Ok(all)
}

/// Whether an unknown expression may go on with words that look like a condition.
fn has_open_end(unknown: &[Node]) -> bool {
    unknown.iter().any(|it| matches!(it.word(), "fib" | "ipsec"))
}

impl Rule {
    fn new(origin: Origin) -> Self {
        Self {
            origin: Rc::new(origin),
            regions: vec![Region::all()],
            stages: Stage::ALL.to_vec(),
            is_forward: None,
            doubt: None,
            stranger: None,
            effect: None,
            logs: false,
            action: None,
        }
    }
}

/// Takes a statement that decides nothing.
fn skip_harmless(nodes: &mut &[Node], rule: &mut Rule) -> bool {
    let options: &[&str] = if take(nodes, "counter") {
        &["name", "packets", "bytes"]
    } else if take(nodes, "log") {
        rule.logs = true;
        &[
            "prefix",
            "level",
            "group",
            "snaplen",
            "queue-threshold",
            "flags tcp",
            "flags ip",
            "flags",
        ]
    } else if take(nodes, "flow") {
        &["add", "offload"]
    } else {
        return ["tcp option maxseg size set rt mtu", "meta nftrace set 1", "continue"]
            .iter()
            .any(|it| take(nodes, it));
    };
    while options.iter().any(|it| take(nodes, it)) {
        take_value(nodes);
    }
    true
}

/// Splits an element of a map at its colon.
fn split_pair(element: &[Node]) -> Option<[Vec<Node>; 2]> {
    let is_end = |it: &Node| it.word().ends_with(':') && !it.word().ends_with("::");
    let (key, value) = element.split_at(element.iter().position(is_end)? + 1);
    let mut key = key.to_vec();
    let last = key.pop()?.word().trim_end_matches(':').to_owned();
    key.extend((!last.is_empty()).then_some(Node::Word(last)));
    Some([key, value.to_vec()])
}

impl Context<'_> {
    /// Takes the statement that ends a rule.
    fn ending(&self, nodes: &mut &[Node], rule: &Rule) -> Option<Vec<Rule>> {
        let with = |action| Some(vec![Rule { action: Some(action), ..rule.clone() }]);
        match nodes.first()?.word() {
            "reject" => {
                let resets = take(nodes, "reject with tcp reset");
                let mut all = with(Action::Reject)?;
                if resets {
                    self.condition(&mut &super::syntax::words("l4proto tcp")[..], &mut all[0])?;
                }
                *nodes = &[];
                Some(all)
            }
            "masquerade" => {
                // Ports are the NAT's free choice.
                *nodes = &[];
                with(Action::Masquerade)
            }
            "dnat" | "snat" => self.translation(nodes, rule),
            "accept" | "drop" | "return" | "jump" | "goto" => {
                with(self.verdict(std::mem::take(nodes))?)
            }
            _ => self.map(nodes, "vmap", rule, &|value, rule| {
                let goes_on = matches!(value, [it] if it.word() == "continue");
                Some(Rule {
                    action: if goes_on { None } else { Some(self.verdict(value)?) },
                    ..rule
                })
            }),
        }
    }

    fn verdict(&self, nodes: &[Node]) -> Option<Action> {
        let chain = |name: &Node| self.chains.get(name.text()?).copied();
        match (nodes.first()?.word(), &nodes[1..]) {
            ("accept", []) => Some(Action::Accept),
            ("drop", []) => Some(Action::Drop),
            ("return", []) => Some(Action::Return),
            ("jump", [name]) => chain(name).map(Action::Jump),
            ("goto", [name]) => chain(name).map(Action::Goto),
            _ => None,
        }
    }

    fn map(
        &self,
        nodes: &mut &[Node],
        keyword: &str,
        rule: &Rule,
        complete: &dyn Fn(&[Node], Rule) -> Option<Rule>,
    ) -> Option<Vec<Rule>> {
        nodes.iter().find(|it| it.word() == keyword)?;
        let keys = Key::take_all(nodes).filter(|_| take(nodes, keyword))?;
        let of_element = |element: &Vec<Node>| {
            // `*` stands for all other values, and not for each name of an interface.
            let [key, value] = split_pair(element).filter(|_| element[0].word() != "*")?;
            complete(&value, self.with_element(&keys, &key, rule)?)
        };
        self.elements(nodes.split_off(..1)?)?.iter().map(of_element).collect()
    }

    fn translation(&self, nodes: &mut &[Node], rule: &Rule) -> Option<Vec<Rule>> {
        let is_dnat = nodes.split_off_first()?.word() == "dnat";
        ["ip to", "ip6 to", "ip addr . port to", "to"].iter().find(|it| take(nodes, it));
        let complete = |target: &[Node], mut rule: Rule| {
            let parts: Option<Vec<_>> = target.split(|it| it.word() == ".").map(joined).collect();
            let text = parts?.join(":");
            let (addresses, ports) = match self.span(Kind::Address, &text) {
                Some(addresses) => (addresses, None),
                None => text.rsplit_once(':').and_then(|(addresses, ports)| {
                    Some((
                        self.span(Kind::Address, addresses)?,
                        Some(self.span(Kind::Port, ports)?),
                    ))
                })?,
            };
            let family = [Ranges::ipv4(), Ranges::ipv6()]
                .into_iter()
                .find(|it| it.covers(&Ranges::from_iter([addresses])))?;
            self.narrow(&mut rule, &[Region::of_family(&family)])?;
            let dnat = (addresses.first == addresses.last)
                .then_some(Action::Dnat { address: addresses.first, ports });
            let snat = ports.is_none_or(|it| it.first < it.last).then_some(Action::Snat(addresses));
            Some(Rule { action: Some(if is_dnat { dnat? } else { snat? }), ..rule })
        };
        let all = match nodes.iter().any(|it| it.word() == "map") {
            true => self.map(nodes, "map", rule, &complete)?,
            false => vec![complete(take_value(nodes)?, rule.clone())?],
        };
        while ["random", "fully-random", "persistent", ","].iter().any(|it| take(nodes, it)) {}
        Some(all)
    }
}

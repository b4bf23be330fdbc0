//! Turns the output of `iptables-save`, `ip6tables-save` and `ipset save` into tables of nftables.

use super::syntax::{Node, Statement, words};
use super::{Attachment, Chain, Ruleset, Set, Table, TableName};
use crate::source::Line;
use crate::{ImportError, Source};

const BUILT_IN: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];
/// Modules that test nothing without an option.
const MODULES: [&str; 14] = [
    "tcp",
    "udp",
    "icmp",
    "icmp6",
    "icmpv6",
    "multiport",
    "iprange",
    "state",
    "conntrack",
    "comment",
    "addrtype",
    "pkttype",
    "set",
    "rpfilter",
];
/// Targets after which a packet meets the next rule.
const CHANGING: [&str; 12] = [
    "MARK", "CONNMARK", "TOS", "DSCP", "TTL", "HL", "CLASSIFY", "SET", "TEE", "TCPMSS", "CT", "ECN",
];
const UNKNOWN: &str = "iptables-save writes no such line: import its output instead";

/// An option with its arguments.
struct Flag<'a> {
    is_negated: bool,
    name: &'a str,
    values: Vec<&'a str>,
}

fn family_of(source: &Source, lines: &[Line]) -> &'static str {
    let is_ipv6 = |word: &String| {
        let address = word.split('/').next().unwrap_or_default();
        address.parse::<std::net::Ipv6Addr>().is_ok() || ["ipv6-icmp", "icmpv6"].contains(&address)
    };
    let name = source.name.rsplit('/').next().unwrap_or_default();
    let seems_ipv6 = source.text.contains("by ip6tables")
        || name.contains("ip6")
        || name.ends_with("v6")
        || lines.iter().flat_map(|it| &it.words).any(is_ipv6);
    if seems_ipv6 && !source.text.contains("by iptables") { "ip6" } else { "ip" }
}

impl Ruleset {
    pub(crate) fn read_iptables(&mut self, source: &Source) -> Result<(), ImportError> {
        let lines = source.lines(None)?;
        let mut family = family_of(source, &lines);
        let mut open: Option<TableName> = None;
        for line in &lines {
            let all = line.words();
            // A rule may begin with its counters.
            match (&all[usize::from(all[0].starts_with('['))..], &open) {
                ([table], None) if table.starts_with('*') => {
                    let says = |text: &str| line.comments.iter().any(|it| it.contains(text));
                    family = if says("by ip6tables") {
                        "ip6"
                    } else if says("by iptables") {
                        "ip"
                    } else {
                        family
                    };
                    let name = TableName { family: family.to_owned(), name: (*table).to_owned() };
                    if self.tables.insert(name.clone(), built_in(table, line)).is_some() {
                        return Err(line.place.error(
                            "the table stands twice: if this one is for IPv6, name its \
                             file rules.v6",
                        ));
                    }
                    self.saved.entry(family).or_insert_with(|| line.place.clone());
                    open = Some(name);
                }
                (["COMMIT"], Some(_)) => open = None,
                (all, Some(name)) => {
                    self.tables.entry(name.clone()).or_default().add_line(all, family, line)?
                }
                (all, None) => self.add_ipset_line(all, line)?,
            }
        }
        open.map_or(Ok(()), |_| {
            Err(source.error("its last table lacks COMMIT, so it may be cut off"))
        })
    }

    fn add_ipset_line(&mut self, all: &[&str], line: &Line) -> Result<(), ImportError> {
        match all {
            ["create", name, options @ ..] => {
                let statement = Statement { place: line.place.clone(), ..Statement::default() };
                let mut set = Set {
                    is_dynamic: options.contains(&"timeout"),
                    ..Set::new((*name).to_owned(), &statement)
                };
                let mask = options.iter().find(|it| matches!(**it, "netmask" | "bitmask"));
                set.elements.extend(mask.map(|it| vec![Node::Foreign((*it).to_owned())]));
                self.shared_sets.insert((*name).to_owned(), set);
            }
            ["add", name, element, options @ ..] => {
                let set =
                    self.shared_sets.get_mut(*name).ok_or_else(|| line.place.error(UNKNOWN))?;
                let node = if options.contains(&"nomatch") { Node::Foreign } else { Node::Quoted };
                set.elements.push(vec![node((*element).to_owned())]);
            }
            _ => return Err(line.place.error(UNKNOWN)),
        }
        Ok(())
    }
}

fn built_in(table: &str, line: &Line) -> Table {
    let priority = match table {
        "*raw" => -300,
        "*mangle" => -150,
        _ => 0,
    };
    let chain = |name: &str| {
        let attachment = Attachment {
            is_nat: table == "*nat",
            hook: name.to_lowercase(),
            priority,
            devices: Vec::new(),
        };
        (
            name.to_owned(),
            Chain { attachment: Some(attachment), place: line.place.clone(), ..Chain::default() },
        )
    };
    Table { chains: BUILT_IN.map(chain).into(), ..Table::default() }
}

impl Table {
    fn add_line(&mut self, all: &[&str], family: &str, line: &Line) -> Result<(), ImportError> {
        let Line { place, comments, .. } = line;
        let (name, policy) = match all {
            [name, policy, ..] if name.starts_with(':') => (&name[1..], *policy),
            ["-P", name, policy] => (*name, *policy),
            ["-N", name] => (*name, "-"),
            [verb @ ("-A" | "--append" | "-I"), name, rest @ ..] => {
                let position = rest.first().and_then(|it| it.parse::<usize>().ok());
                let flags = flags(&rest[usize::from(position.is_some())..])
                    .ok_or_else(|| place.error(UNKNOWN))?;
                let rule = Statement {
                    place: place.clone(),
                    comments: comments.clone(),
                    nodes: self.rule(&flags, family),
                };
                let rules = &mut self
                    .chains
                    .get_mut(*name)
                    .ok_or_else(|| place.error("its chain is not declared"))?
                    .rules;
                let at = if *verb == "-I" {
                    position.unwrap_or(1).saturating_sub(1)
                } else {
                    usize::MAX
                };
                rules.insert(at.min(rules.len()), rule);
                return Ok(());
            }
            _ => return Err(place.error(UNKNOWN)),
        };
        let chain = self.chains.entry(name.to_owned()).or_default();
        chain.drops = !matches!(policy, "ACCEPT" | "-");
        chain.place = place.clone();
        Ok(())
    }

    fn rule(&self, flags: &[Flag<'_>], family: &str) -> Vec<Node> {
        let value = |names: &[&str]| {
            flags.iter().find(|it| names.contains(&it.name)).map(|it| it.values.join(" "))
        };
        let is_of_target = |name: &str| {
            [
                "--to",
                "--reject-with",
                "--clamp-mss-to-pmtu",
                "--persistent",
                "--checksum-fill",
                "--comment",
                "--invert",
                "-c",
                "-j",
                "--jump",
                "-g",
                "--goto",
            ]
            .contains(&name)
                || ["--to-", "--log-", "--nflog-", "--ulog-", "--random"]
                    .iter()
                    .any(|it| name.starts_with(it))
        };
        let mut all = Vec::new();
        for flag in flags.iter().filter(|it| !is_of_target(it.name)) {
            let text = || {
                format!(
                    "{}{} {}",
                    if flag.is_negated { "! " } else { "" },
                    flag.name,
                    flag.values.join(" ")
                )
            };
            all.extend(
                flag.condition(family)
                    .unwrap_or_else(|| vec![Node::Foreign(text().trim().to_owned())]),
            );
            if flag.values == ["rpfilter"] {
                all.extend(words("fib saddr . iif oif"));
                all.extend(words(value(&["--invert"]).map_or("exists", |_| "missing")));
            }
        }
        let with =
            |keywords: &str, text: String| [words(keywords), vec![Node::Quoted(text)]].concat();
        let to = || value(&["--to", "--to-source", "--to-destination"]).unwrap_or_default();
        let target = value(&["-j", "--jump"]).unwrap_or_default();
        all.extend(match target.as_str() {
            "" => value(&["-g", "--goto"]).map(|it| with("goto", it)).unwrap_or_default(),
            "ACCEPT" | "DROP" | "RETURN" | "REJECT" | "MASQUERADE" | "REDIRECT" | "NOTRACK" => {
                words(&target.to_lowercase())
            }
            "DNAT" => with("dnat to", to()),
            "SNAT" => with("snat to", to()),
            "LOG" | "NFLOG" | "ULOG" => words("log"),
            "TCPMSS" if value(&["--clamp-mss-to-pmtu"]).is_some() => return words("counter"),
            "CHECKSUM" | "TRACE" | "FLOWOFFLOAD" => return words("counter"),
            "CT" if value(&["--notrack"]).is_some() => words("notrack"),
            name if self.chains.contains_key(name) => with("jump", target),
            name if CHANGING.contains(&name) => vec![Node::Foreign(format!("-j {name}"))],
            _ => with("xt target", target),
        });
        all.extend(value(&["--comment"]).into_iter().flat_map(|it| with("comment", it)));
        all
    }
}

fn flags<'a>(all: &[&'a str]) -> Option<Vec<Flag<'a>>> {
    let mut flags: Vec<Flag<'_>> = Vec::new();
    let mut is_negated = false;
    for word in all {
        let takes_text = |it: &Flag<'_>| {
            it.values.is_empty()
                && ["-comment", "-prefix", "-string"].iter().any(|end| it.name.ends_with(end))
        };
        if flags.last().is_some_and(takes_text) || !(word.starts_with('-') || *word == "!") {
            let flag = flags.last_mut()?;
            // Old versions wrote the negation after the option.
            flag.is_negated |= std::mem::take(&mut is_negated);
            flag.values.push(word);
        } else if *word == "!" {
            is_negated = true;
        } else {
            flags.push(Flag {
                is_negated: std::mem::take(&mut is_negated),
                name: word,
                values: Vec::new(),
            });
        }
    }
    // Ports need their protocol first.
    flags.sort_by_key(|it| !matches!(it.name, "-p" | "--protocol"));
    Some(flags)
}

impl Flag<'_> {
    fn condition(&self, family: &str) -> Option<Vec<Node>> {
        let relation = if self.is_negated { "!=" } else { "==" };
        let test = |key: &str, list: &str, element: fn(&str) -> String| {
            let elements = list.split(',').map(|it| vec![Node::Quoted(element(it))]);
            Some([words(key), words(relation), vec![Node::set(elements)]].concat())
        };
        let lower = str::to_lowercase;
        let interface =
            |it: &str| it.strip_suffix('+').map_or(it.to_owned(), |it| format!("{it}*"));
        let flags = |list: &str| {
            lower(list).replace("all", "0x3f").replace("none", "0").replace(',', " | ")
        };
        match (self.name, &self.values[..]) {
            ("-m" | "--match", [module]) if MODULES.contains(module) => Some(Vec::new()),
            ("-p" | "--protocol", ["all" | "0"]) | ("--icmp-type", ["any" | "255"])
                if !self.is_negated =>
            {
                Some(Vec::new())
            }
            ("-p" | "--protocol", [it]) => test("l4proto", it, lower),
            ("-s" | "--source" | "--src" | "--src-range", [it]) => {
                test(&format!("{family} saddr"), it, lower)
            }
            ("-d" | "--destination" | "--dst" | "--dst-range", [it]) => {
                test(&format!("{family} daddr"), it, lower)
            }
            ("-i" | "--in-interface", [it]) => test("iifname", it, interface),
            ("-o" | "--out-interface", [it]) => test("oifname", it, interface),
            ("--sport" | "--sports" | "--source-port" | "--source-ports", [it]) => {
                test("th sport", it, ports)
            }
            ("--dport" | "--dports" | "--destination-port" | "--destination-ports", [it]) => {
                test("th dport", it, ports)
            }
            ("--ports", [it]) => test("th port", it, ports),
            ("--ctstate", ["DNAT"]) => test("ct status", "dnat", lower),
            ("--state" | "--ctstate", [it]) => test("ct state", it, lower),
            ("--ctdir", [it]) => test("ct direction", it, lower),
            ("--icmp-type", [it]) if is_whole_type(it) => test("icmp type", it, lower),
            ("--icmpv6-type", [it]) if is_whole_type(it) => test("icmpv6 type", it, lower),
            ("--dst-type", [it]) => test("fib daddr type", it, lower),
            ("--src-type", [it]) => test("fib saddr type", it, lower),
            ("--pkt-type", [it]) => test("pkttype", it, lower),
            ("--syn", []) => Some(words(&format!("tcp flags & 0x17 {relation} syn"))),
            ("--tcp-flags", [mask, set]) => {
                Some(words(&format!("tcp flags & {} {relation} {}", flags(mask), flags(set))))
            }
            ("--match-set", [name, end @ ("src" | "dst")]) => Some(
                [
                    words(&format!("{family} {}addr {relation}", &end[..1])),
                    vec![Node::Word(format!("@{name}"))],
                ]
                .concat(),
            ),
            _ => None,
        }
    }
}

/// Other names of iptables may stand for single codes, or for a ping.
fn is_whole_type(name: &str) -> bool {
    name.parse::<u8>().is_ok()
        || crate::filter::program::Stage::ALL.iter().any(|it| it.icmp_type() == name)
}

fn ports(text: &str) -> String {
    match text.split_once(':') {
        None => text.to_owned(),
        Some(("", last)) => format!("0-{last}"),
        Some((first, "")) => format!("{first}-65535"),
        Some((first, last)) => format!("{first}-{last}"),
    }
}

//! Turns HAProxy's rules about the addresses of clients into rules of the firewall.

use super::Listener;
use super::service::Service;
use crate::Place;
use crate::filter::ranges::{Ranges, Span, number_of};
use crate::filter::region::{Field, Region};
use crate::report::Report;
use crate::source::Line;
use crate::toml_text::{Names, quoted};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Words of the ACLs and rules of one section.
const WORDS_MAX: usize = 4096;

/// The ACLs and rules of one section.
#[derive(Default)]
pub(super) struct Clients<'a> {
    /// `None` for an ACL that tests anything else.
    named: BTreeMap<&'a str, Option<Ranges>>,
    /// An `accept` ends only the rules of its own phase.
    accepted: BTreeMap<&'a str, Ranges>,
    words: usize,
    pub(super) denied: Ranges,
}

fn sources(test: &[&str]) -> Option<Ranges> {
    let span = |it: &&str| {
        let network = it.parse().or_else(|_| it.parse::<IpAddr>().map(Into::into));
        network.ok().map(|it| Span::of_network(&it))
    };
    test.strip_prefix(&["src"])?.iter().map(span).collect()
}

impl<'a> Clients<'a> {
    /// Returns `None` for a line that tests more than the client's address, or is no rule.
    pub(super) fn read(&mut self, line: &'a Line) -> Option<()> {
        let words = Some(line.words()).filter(|it| ["acl", "tcp-request"].contains(&it[0]))?;
        self.words += words.len();
        match words[..] {
            _ if self.words > WORDS_MAX => None,
            ["acl", name, ref test @ ..] => {
                let known = self.named.entry(name).or_insert_with(|| Some(Ranges::default()));
                *known = known.take().zip(sources(test)).map(|(a, b)| a.or(&b));
                known.as_ref().map(drop)
            }
            [_, phase, action @ ("accept" | "reject" | "silent-drop"), ref rest @ ..] => {
                let clients = match rest {
                    [] => Ranges::default().not(),
                    ["if", terms @ ..] => self.any_of(terms)?,
                    ["unless", terms @ ..] => self.any_of(terms)?.not(),
                    _ => return None,
                };
                let accepted = self.accepted.entry(phase).or_default();
                match action {
                    "accept" => *accepted = accepted.or(&clients),
                    _ => self.denied = self.denied.or(&clients.without(accepted)),
                }
                Some(())
            }
            _ => None,
        }
    }

    fn any_of(&self, words: &[&str]) -> Option<Ranges> {
        let mut groups = words.split(|it| *it == "||" || it.eq_ignore_ascii_case("or"));
        groups.try_fold(Ranges::default(), |any, it| Some(any.or(&self.all_of(it)?)))
    }

    fn all_of(&self, mut words: &[&str]) -> Option<Ranges> {
        let mut all = Ranges::default().not();
        let mut is_negated = false;
        while let Some(word) = words.split_off_first() {
            let name = word.trim_start_matches('!');
            is_negated ^= (word.len() - name.len()) % 2 == 1;
            let term = match name {
                "" => continue,
                "{" => {
                    let test = words.split_off(..=words.iter().position(|it| *it == "}")?)?;
                    sources(&test[..test.len() - 1])?
                }
                _ => self.named.get(name)?.clone()?,
            };
            all = if std::mem::take(&mut is_negated) { all.without(&term) } else { all.and(&term) };
        }
        Some(all)
    }
}

/// The flows of a service as the firewall sees them, and the clients that it denies.
pub(super) struct Guard {
    name: String,
    place: Place,
    flows: Region,
    denied: Ranges,
}

fn ports(list: &str) -> impl Iterator<Item = Span> {
    list.split(',').filter_map(|it| {
        let (first, last) = it.split_once('-').unwrap_or((it, it));
        let [first, last] = [first, last].map(|it| it.parse().ok());
        Some(Span { first: first?, last: last? }).filter(|it| it.first <= it.last)
    })
}

impl Guard {
    pub(super) fn of(service: &Service, listener: &Listener) -> Self {
        let family = if listener.address.is_ipv4() { Ranges::ipv4() } else { Ranges::ipv6() };
        let backends = service.backends.iter();
        let hosts: Option<Vec<_>> = backends.clone().map(|it| it.address.map(number_of)).collect();
        let ports = backends
            .flat_map(|it| ports(if it.port.is_empty() { &listener.ports } else { &it.port }));
        let mut flows = Region::of(Field::Source, &family).with(Field::Port, ports.collect());
        if let Some(hosts) = hosts {
            flows = flows.with(Field::Destination, Ranges::of(hosts));
        }
        Self {
            name: service.name.clone(),
            place: listener.place.clone(),
            flows,
            denied: service.denied.and(&family),
        }
    }

    fn rule(&self, names_hosts: bool) -> String {
        let list = |all: &Ranges, text: fn(Span) -> String| {
            Vec::from_iter(all.spans().iter().copied().map(text)).join(",")
        };
        let allowed = self.flows[Field::Source].without(&self.denied);
        let mut rule = match (1..self.denied.spans().len()).contains(&allowed.spans().len()) {
            true => format!("reject in tcp from not {}", list(&allowed, Span::address_text)),
            false => format!("reject in tcp from {}", list(&self.denied, Span::address_text)),
        };
        rule += &match !names_hosts || self.flows.is_free(Field::Destination) {
            true if self.flows[Field::Source] == Ranges::ipv4() => " to 0.0.0.0/0".to_owned(),
            true => " to ::/0".to_owned(),
            false => format!(" to {}", list(&self.flows[Field::Destination], Span::address_text)),
        };
        rule + " port " + &list(&self.flows[Field::Port], Span::number_text)
    }
}

/// Returns the table of the firewall, if a service denies any client.
pub(super) fn firewall(all: &[Guard], report: &mut Report) -> Option<String> {
    let mut names = Names::default();
    let mut rules = String::new();
    for guard in all.iter().filter(|it| !it.denied.is_empty()) {
        if guard.flows[Field::Port].is_empty() {
            report.refuse(&guard.place, "the rule for its clients needs backends");
            continue;
        }
        let wider = all.iter().filter(|it| !it.denied.covers(&guard.denied));
        // Without their addresses, the rule also holds for later backends.
        let at_port = guard.flows.ignoring(&[Field::Destination]);
        let names_hosts = wider.clone().any(|it| it.flows.meets(&at_port));
        for other in wider.filter(|it| it.flows.meets(&guard.flows)) {
            let why = format!(
                "its backends may be those of {}, so it denies those clients too",
                guard.name
            );
            report.refuse(&other.place, &why);
        }
        let name = names.take(&format!("{}-clients", guard.name));
        rules += &format!("  {},\n", quoted(format!("{} name {name}", guard.rule(names_hosts))));
    }
    (!rules.is_empty())
        .then(|| format!("\n[chain.firewall]\nrules = [\n{rules}  \"allow in any\",\n]\n"))
}

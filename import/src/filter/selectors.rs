//! Writes regions in the syntax of rules, and collects the sets that these name.

use super::program::NamedSet;
use super::ranges::{Ranges, Span};
use super::region::{Field, ICMP, ICMPV6, Region};
use super::site::{OUTSIDE, Site};
use crate::toml_text::Names;
use std::collections::HashMap;

/// A longer list becomes a set, so that four lists fit into one rule.
const LIST_BYTES_MAX: usize = 120;

pub(super) struct WrittenSet {
    pub(super) name: String,
    pub(super) comments: Vec<String>,
    pub(super) elements: Vec<String>,
}

pub(super) struct Selectors<'a> {
    site: &'a Site,
    given: &'a [NamedSet],
    names: Names,
    /// The position of each set's values in `sets`.
    known: HashMap<Ranges, usize>,
    pub(super) sets: Vec<WrittenSet>,
}

impl<'a> Selectors<'a> {
    pub(super) fn new(site: &'a Site, given: &'a [NamedSet]) -> Self {
        Self { site, given, names: Names::default(), known: HashMap::new(), sets: Vec::new() }
    }

    /// Returns rules without their action. `types` replaces the protocol by these ICMP types.
    pub(super) fn of(&mut self, region: &Region, types: &[&str]) -> Vec<String> {
        let mut all = Vec::new();
        for region in self.by_direction(region) {
            for region in self.by_family(&region) {
                let protocol = match types {
                    [] => protocols(&region[Field::Protocol]),
                    _ => format!("icmp type {}", types.join(",")),
                };
                all.push(format!("{} {protocol}{}", self.direction(&region), self.ends(&region)));
            }
        }
        all
    }

    fn by_direction(&self, region: &Region) -> Vec<Region> {
        let from = |zone: u128| {
            region
                .clone()
                .within(Field::FromZone, &Ranges::of([zone]))
                .within(Field::ToZone, &Ranges::of([1 - zone]))
        };
        if self.site.zones.len() > 2 { vec![region.clone()] } else { vec![from(1), from(OUTSIDE)] }
    }

    /// Rules have one word for the ICMP of both IP versions.
    fn by_family(&self, region: &Region) -> Vec<Region> {
        let both = Ranges::of([ICMP, ICMPV6]);
        let protocols = &region[Field::Protocol];
        let families = Vec::from_iter(self.site.families.iter().filter(|it| it.forwards(region)));
        if families.len() == 2 && protocols.has(ICMP) == protocols.has(ICMPV6) {
            return vec![region.clone()];
        }
        let parts = families.iter().filter_map(|family| {
            let own = protocols.and(&family.protocols);
            let own = if own.meets(&both) { own.or(&both) } else { own };
            region.clone().with(Field::Protocol, own).and(&Region::of_family(&family.addresses))
        });
        parts.collect()
    }

    fn direction(&self, region: &Region) -> String {
        let zones = |field: Field| {
            let names = |is_in: bool| {
                let all =
                    (0..).zip(&self.site.zones).filter(|(at, _)| region[field].has(*at) == is_in);
                Vec::from_iter(all.map(|(_, zone)| zone.name.as_str()))
            };
            match [names(true), names(false)] {
                [_, others] if others.is_empty() => "any".to_owned(),
                [own, others] if others.len() + 1 < own.len() => {
                    format!("not {}", others.join(","))
                }
                [own, _] => own.join(","),
            }
        };
        match self.site.zones.len() {
            2 if region[Field::FromZone].has(OUTSIDE) => "in".to_owned(),
            2 => "out".to_owned(),
            _ => format!("from zone {} to zone {}", zones(Field::FromZone), zones(Field::ToZone)),
        }
    }

    fn ends(&mut self, region: &Region) -> String {
        let [source, destination] = [&region[Field::Source], &region[Field::Destination]];
        let families = self.site.families.iter().map(|it| &it.addresses);
        let among = |it: &Ranges| {
            Ranges::from_iter(
                families.clone().filter(|all| all.meets(it)).flat_map(Ranges::spans).copied(),
            )
        };
        let any = among(&Ranges::default().not());
        // One end is enough to name the IP version.
        let to = self.addresses(destination, &region[Field::ToZone], &among(source));
        let is_positive = to.as_ref().is_some_and(|it| !it.starts_with("not "));
        let possible = if is_positive { among(destination) } else { any };
        let from = self.addresses(source, &region[Field::FromZone], &possible);
        let [source_port, port] = [Field::SourcePort, Field::Port].map(|field| {
            let all = Region::all();
            (!region.is_free(field)).then(|| self.shorter(&region[field], &all[field], port_texts))
        });
        let from = from.or(source_port.as_ref().map(|_| "any".to_owned()));
        let to = to.or(from.as_ref().and(port.as_ref()).map(|_| "any".to_owned()));
        let parts = [("from", from), ("port", source_port), ("to", to), ("port", port)];
        parts.into_iter().filter_map(|(word, list)| Some(format!(" {word} {}", list?))).collect()
    }

    fn addresses(&mut self, values: &Ranges, zones: &Ranges, possible: &Ranges) -> Option<String> {
        let is_any = values.covers(&self.site.addresses_of(zones).and(possible));
        (!is_any).then(|| self.shorter(&values.and(possible), possible, address_texts))
    }

    /// Writes the values, or `not` and the others.
    fn shorter(
        &mut self,
        values: &Ranges,
        possible: &Ranges,
        texts: fn(&Ranges) -> Vec<String>,
    ) -> String {
        let others = possible.without(values);
        let is_given = |values: &Ranges| self.given.iter().any(|it| it.values == *values);
        let is_shorter = others.spans().len() < values.spans().len() && *values != Ranges::ipv6();
        match !is_given(values) && (is_given(&others) || is_shorter) {
            true => format!("not {}", self.list(&others, texts)),
            false => self.list(values, texts),
        }
    }

    fn list(&mut self, values: &Ranges, texts: fn(&Ranges) -> Vec<String>) -> String {
        if !self.known.contains_key(values) {
            let elements = texts(values);
            let given = self.given.iter().find(|it| it.values == *values).map(|it| &it.origin);
            if given.is_none() && elements.join(",").len() <= LIST_BYTES_MAX {
                return elements.join(",");
            }
            let name = self.names.take(given.map_or("list", |it| &it.name));
            let comments = given.map(|it| it.comments.clone()).unwrap_or_default();
            self.known.insert(values.clone(), self.sets.len());
            self.sets.push(WrittenSet { name, comments, elements });
        }
        format!("@{}", self.sets[self.known[values]].name)
    }
}

fn port_texts(values: &Ranges) -> Vec<String> {
    values.spans().iter().copied().map(Span::number_text).collect()
}

fn address_texts(values: &Ranges) -> Vec<String> {
    let mut ipv6 = values.and(&Ranges::ipv6());
    if ipv6 == Ranges::ipv6() {
        ipv6 = Ranges::default().not();
    }
    values
        .and(&Ranges::ipv4())
        .spans()
        .iter()
        .chain(ipv6.spans())
        .copied()
        .map(Span::address_text)
        .collect()
}

fn protocols(values: &Ranges) -> String {
    const NAMES: [(u128, &str); 7] =
        [(1, "icmp"), (6, "tcp"), (17, "udp"), (47, "gre"), (50, "esp"), (51, "ah"), (132, "sctp")];
    let name = |number: u128| {
        NAMES
            .iter()
            .find(|it| it.0 == number)
            .map_or_else(|| number.to_string(), |it| it.1.to_owned())
    };
    let names = |it: &Ranges| Vec::from_iter(it.numbers().filter(|it| *it != ICMPV6).map(name));
    match [values, &Region::all()[Field::Protocol].without(values)].map(names) {
        [_, others] if others.is_empty() => "any".to_owned(),
        [own, others] if others.len() < own.len() => format!("not {}", others.join(",")),
        [own, _] => own.join(","),
    }
}

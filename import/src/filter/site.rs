//! The interfaces of the old gateway as zones. All outside interfaces form one zone.

use super::ranges::{Ranges, Span, number_of};
use super::region::{Field, ICMP, ICMPV6, Region};
use crate::toml_text::Names;
use crate::{ImportError, Link, Options};
use ipnet::IpNet;

pub(super) const OUTSIDE: u128 = 0;

pub(super) struct Zone {
    pub(super) name: String,
    pub(super) links: Vec<Link>,
    pub(super) networks: Vec<IpNet>,
    pub(super) addresses: Ranges,
}

/// An IP version that an inside zone has.
pub(super) struct Family {
    pub(super) addresses: Ranges,
    /// All protocols but the ICMP of the other version.
    pub(super) protocols: Ranges,
    /// The addresses of each zone.
    zones: Vec<Ranges>,
}

pub(crate) struct Site {
    pub(super) zones: Vec<Zone>,
    pub(super) families: Vec<Family>,
}

/// The zones that a list of interfaces names.
pub(crate) struct NamedZones {
    pub(crate) zones: Ranges,
    /// Whether it names some outside interfaces, and not the others.
    pub(crate) splits_outside: bool,
    /// The first name that is no interface of the site.
    pub(crate) stranger: Option<String>,
}

impl Site {
    pub(crate) fn new(Options { inside, outside, .. }: &Options) -> Result<Self, ImportError> {
        let networks = |it: &Link| {
            let all = it.addresses.iter().chain(&it.routed).map(IpNet::trunc);
            Vec::from_iter(std::collections::BTreeSet::from_iter(all))
        };
        if outside.is_empty()
            || inside.is_empty()
            || inside.iter().any(|it| networks(it).is_empty())
        {
            let example = "--inside eth1=10.0.0.1/24 --outside eth0=192.0.2.2/24";
            return Err(ImportError::Options(format!(
                "name the old gateway's interfaces, as in {example}"
            )));
        }
        let mut names = Names::default();
        ["any", "not"].iter().for_each(|word| drop(names.take(word)));
        let addresses = Ranges::default().not();
        let mut zones = vec![Zone {
            name: names.take("outside"),
            links: outside.clone(),
            networks: Vec::new(),
            addresses,
        }];
        for (at, link) in inside.iter().enumerate() {
            let name = names.take(&if at == 0 {
                "inside".to_owned()
            } else {
                link.name.replace(['.', '_'], "-")
            });
            zones.push(Zone {
                name,
                links: vec![link.clone()],
                networks: networks(link),
                addresses: Ranges::default(),
            });
        }
        let mut owned = Vec::new();
        (0..)
            .zip(&zones)
            .for_each(|(at, zone)| owned.extend(zone.networks.iter().map(|it| (*it, at))));
        owned.sort_by_key(|(network, _)| network.prefix_len());
        for (network, owner) in owned {
            let taken = Ranges::from_iter([Span::of_network(&network)]);
            zones.iter_mut().for_each(|it| it.addresses = it.addresses.without(&taken));
            let zone: &mut Zone = &mut zones[owner];
            zone.addresses = zone.addresses.or(&taken);
        }
        let family = |(addresses, foreign): (Ranges, u128)| Family {
            protocols: Ranges::of([foreign]).not(),
            zones: zones.iter().map(|it| it.addresses.and(&addresses)).collect(),
            addresses,
        };
        let mut families =
            Vec::from([(Ranges::ipv4(), ICMPV6), (Ranges::ipv6(), ICMP)].map(family));
        families.retain(|family| family.zones[1..].iter().any(|it| !it.is_empty()));
        Ok(Self { zones, families })
    }

    pub(crate) fn named(&self, patterns: &[&str]) -> NamedZones {
        let fits = |link: &Link, pattern: &str| {
            pattern.strip_suffix('*').map_or(link.name == pattern, |it| link.name.starts_with(it))
        };
        let is_named = |link: &Link| patterns.iter().any(|it| fits(link, it));
        let zones = (0..).zip(&self.zones).filter(|(_, zone)| zone.links.iter().any(is_named));
        let zones = Ranges::of(zones.map(|(at, _)| at));
        let is_known = |pattern: &str| pattern == "lo" || self.links().any(|it| fits(it, pattern));
        NamedZones {
            splits_outside: zones.has(OUTSIDE) && !self.zones[0].links.iter().all(is_named),
            stranger: patterns.iter().find(|it| !is_known(it)).map(|it| (*it).to_owned()),
            zones,
        }
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.zones.iter().flat_map(|zone| &zone.links)
    }

    pub(crate) fn own_addresses(&self) -> Ranges {
        Ranges::of(self.links().flat_map(|it| &it.addresses).map(|it| number_of(it.addr())))
    }

    /// Returns the gateway's IPv4 addresses outside. Linux masquerades with the first.
    pub(super) fn external(&self) -> impl Iterator<Item = u128> {
        let all = self.zones[0].links.iter().flat_map(|it| &it.addresses).map(IpNet::addr);
        all.filter(|it| it.is_ipv4()).map(number_of)
    }

    /// Returns the zone of an address.
    pub(super) fn zones_of(&self, address: u128) -> Ranges {
        let zones = (0..).zip(&self.zones).filter(|(_, zone)| zone.addresses.has(address));
        Ranges::of(zones.map(|(at, _)| at))
    }

    /// Returns the addresses of some zones, in the IP versions of the site.
    pub(super) fn addresses_of(&self, zones: &Ranges) -> Ranges {
        let all = self.families.iter().flat_map(|it| (0..).zip(&it.zones));
        all.filter(|(at, _)| zones.has(*at)).flat_map(|(_, it)| it.spans()).copied().collect()
    }

    /// Whether the gateway forwards any of these flows from one zone to another.
    pub(crate) fn forwards(&self, region: &Region) -> bool {
        self.families.iter().any(|family| family.forwards(region))
    }
}

impl Family {
    pub(crate) fn forwards(&self, region: &Region) -> bool {
        let zones = |zone: Field, address: Field| {
            let all = (0..).zip(&self.zones);
            let fitting =
                all.filter(move |(at, it)| region[zone].has(*at) && it.meets(&region[address]));
            fitting.map(|(at, _)| at).take(2)
        };
        region[Field::Protocol].meets(&self.protocols)
            && zones(Field::FromZone, Field::Source)
                .any(|from| zones(Field::ToZone, Field::Destination).any(|to| to != from))
    }
}

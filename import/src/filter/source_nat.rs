//! Turns the decisions of source NAT into addresses, named pools and exemptions.

use super::decisions::{Combiner, Decision};
use super::forwards::Forward;
use super::program::{Action, Origin};
use super::ranges::{Ranges, Span};
use super::region::{Field, Region};
use super::site::{OUTSIDE, Site};
use crate::ImportError;
use crate::report::Report;
use std::rc::Rc;

pub(super) struct Pool {
    pub(super) addresses: Span,
    /// They overlap with those of no other pool.
    pub(super) flows: Vec<Region>,
    pub(super) origin: Rc<Origin>,
}

#[derive(Default)]
pub(super) struct SourceNat {
    /// The last one needs no name.
    pub(super) pools: Vec<Pool>,
    /// The settings translate these zones, on their way to these destinations.
    pub(super) zones: Ranges,
    pub(super) destinations: Ranges,
    /// Denies the flows that the settings would translate in another way than the original.
    pub(super) guard: Vec<Decision>,
}

fn outbound() -> Region {
    let outside = Ranges::of([OUTSIDE]);
    Region::of_family(&Ranges::ipv4())
        .with(Field::FromZone, outside.not())
        .with(Field::ToZone, outside)
}

fn addresses_of(action: Action, site: &Site) -> Result<Option<Span>, &'static str> {
    match action {
        Action::Snat(addresses) => Ok(Some(addresses)),
        Action::Masquerade if site.zones[0].links.len() > 1 => {
            Err("several outside interfaces need uplinks: import a copy of the file with \
                 only one, and add the others to the settings")
        }
        Action::Masquerade => match site.external().next() {
            None => Err("the outside interface has no IPv4 address: give it with --outside"),
            address => Ok(address.map(Span::one)),
        },
        _ => Ok(None),
    }
}

impl SourceNat {
    pub(super) fn of(
        snat: &[Decision],
        forwards: &[Forward],
        combiner: Combiner<'_>,
        report: &mut Report,
    ) -> Result<Self, ImportError> {
        let Combiner { site, budget } = combiner;
        let mut nat = Self::default();
        let mut left = vec![outbound()];
        let mut plain = Vec::new();
        for (at, decision) in snat.iter().enumerate() {
            let mut flows = budget.product(&left, core::slice::from_ref(&decision.region))?;
            budget.subtract(&mut left, &decision.region)?;
            let origin = decision.origin.clone().unwrap_or_default();
            let addresses = addresses_of(decision.action, site)
                .map_err(|why| report.refuse(&origin.place, why));
            let Ok(addresses) = addresses else {
                nat.guard
                    .extend(flows.into_iter().map(|it| Decision::new(it, Action::Drop, &origin)));
                continue;
            };
            remove_whole_hosts(&mut flows, addresses, forwards, combiner, report)?;
            let Some(addresses) = addresses else {
                plain.append(&mut flows);
                continue;
            };
            for other in budget.difference(vec![decision.region.clone()], &[outbound()])? {
                if !combiner.is_hidden(&other, snat[..at].iter())? {
                    report.refuse(
                        &origin.place,
                        "settings translate only IPv4 from inside to outside, so its \
                         other flows keep their source",
                    );
                }
            }
            nat.add(Pool { addresses, flows, origin }, site);
        }
        let translated = outbound()
            .with(Field::FromZone, nat.zones.clone())
            .with(Field::Destination, nat.destinations.clone());
        if let Some(last) = nat.pools.last() {
            let name = "untranslated".to_owned();
            let comments =
                vec!["The old gateway sends these flows on without translation.".to_owned()];
            let origin = Rc::new(Origin {
                name,
                comments,
                place: last.origin.place.clone(),
                ..Origin::default()
            });
            let mut denied = budget.product(&plain, &[translated])?;
            let hosts = site.own_addresses().not();
            denied.retain(|it| site.forwards(&it.clone().within(Field::Source, &hosts)));
            nat.guard.extend(denied.into_iter().map(|it| Decision::new(it, Action::Drop, &origin)));
        }
        Ok(nat)
    }

    fn add(&mut self, mut pool: Pool, site: &Site) {
        for flows in &pool.flows {
            let sends = |zone: &u128| {
                site.forwards(&flows.clone().within(Field::FromZone, &Ranges::of([*zone])))
            };
            self.zones = self.zones.or(&Ranges::of((1..site.zones.len() as u128).filter(sends)));
            self.destinations = self.destinations.or(&flows[Field::Destination]);
        }
        if !pool.flows.is_empty() {
            let same = self.pools.extract_if(.., |it| it.addresses == pool.addresses);
            pool.flows.extend(Vec::from_iter(same.flat_map(|it| it.flows)));
            self.pools.push(pool);
        }
    }

    /// Names the forwards that give a server's own flows another source than the original does.
    pub(super) fn report_own_flows(&self, forwards: &[Forward], site: &Site, report: &mut Report) {
        let has_exempt = self.untranslated().meets(&site.zones[0].addresses);
        for forward in forwards {
            let has_nat = self.zones.meets(&site.zones_of(forward.inside));
            let difference = match forward.ports {
                Some(_) if !has_nat => {
                    "flows that the server opens from this port get the external endpoint too"
                }
                None if has_exempt => {
                    "the server keeps its address in networks without translation"
                }
                _ => continue,
            };
            report.differs(&forward.origin.place, difference);
        }
    }

    /// Returns the destinations that a NAT leaves out. Without pools, its zones do that instead,
    /// because forwards translate no answers to these destinations.
    pub(super) fn untranslated(&self) -> Ranges {
        match self.pools.is_empty() {
            true => Ranges::default(),
            false => Ranges::ipv4().without(&self.destinations),
        }
    }

    /// Returns the answers of translated flows, as they arrive.
    pub(super) fn answers(&self) -> Region {
        let addresses = self.pools.iter().map(|it| it.addresses).collect();
        Region::of(Field::FromZone, &Ranges::of([OUTSIDE]))
            .with(Field::Source, self.destinations.clone())
            .with(Field::Destination, addresses)
    }
}

/// A host with a whole external address also leaves by it.
fn remove_whole_hosts(
    flows: &mut Vec<Region>,
    addresses: Option<Span>,
    forwards: &[Forward],
    Combiner { site, budget }: Combiner<'_>,
    report: &mut Report,
) -> Result<(), ImportError> {
    for forward in forwards.iter().filter(|it| it.ports.is_none()) {
        let host = Region::of(Field::Source, &Ranges::of([forward.inside]));
        let has_host = flows.iter().filter_map(|it| it.and(&host)).any(|it| site.forwards(&it));
        if has_host && addresses != Some(Span::one(forward.external)) {
            report.refuse(
                &forward.origin.place,
                "the server's own flows get this external address too, unlike before",
            );
        }
        budget.subtract(flows, &host)?;
    }
    flows.retain(|it| site.forwards(it));
    Ok(())
}

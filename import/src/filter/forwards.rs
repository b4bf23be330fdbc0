//! Turns the decisions of destination NAT into port forwards.

use super::decisions::{Decision, narrowed};
use super::program::{Action, Origin};
use super::ranges::{Ranges, Span};
use super::region::{Budget, Field, Region, TCP, UDP};
use super::site::{OUTSIDE, Site};
use crate::ImportError;
use crate::report::Report;
use std::rc::Rc;

/// The static mappings that a NAT can have.
const FORWARDS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ForwardedPorts {
    pub(super) protocol: u128,
    pub(super) external: Span,
    pub(super) first_inside: u128,
}

impl ForwardedPorts {
    pub(super) const fn protocol_name(self) -> &'static str {
        if self.protocol == TCP { "tcp" } else { "udp" }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Forward {
    pub(super) external: u128,
    pub(super) inside: u128,
    /// `None` for a whole address.
    pub(super) ports: Option<ForwardedPorts>,
    pub(super) action: Action,
    pub(super) origin: Rc<Origin>,
}

impl Forward {
    /// Returns its flows as they arrive.
    pub(super) fn before(&self) -> Region {
        let all = Region::of(Field::FromZone, &Ranges::of([OUTSIDE]))
            .within(Field::Source, &Ranges::ipv4());
        let all = all.with(Field::Destination, Ranges::of([self.external]));
        let Some(ports) = self.ports else { return all };
        all.with(Field::Protocol, Ranges::of([ports.protocol]))
            .with(Field::Port, Ranges::from_iter([ports.external]))
    }

    /// Returns some of those flows as the firewall sees them.
    pub(super) fn after(&self, flows: &Region) -> Region {
        let moved = |port| self.ports.map_or(port, |it| port - it.external.first + it.first_inside);
        redirected(flows, self.inside, moved)
    }

    /// Undoes [`Self::after`].
    pub(super) fn called(&self, flows: &Region) -> Region {
        let moved = |port| self.ports.map_or(port, |it| port - it.first_inside + it.external.first);
        redirected(flows, self.external, moved)
    }

    /// Returns a filter for the flows that the original does not send to this server.
    pub(super) fn guard(
        &self,
        dnat: &[Decision],
        budget: &Budget,
    ) -> Result<Vec<Decision>, ImportError> {
        let judge = |it: Decision| {
            let action = if it.action == self.action { Action::Accept } else { Action::Drop };
            Decision::new(self.after(&it.region), action, &self.origin)
        };
        Ok(narrowed(dnat, &self.before(), budget)?.into_iter().map(judge).collect())
    }
}

fn redirected(flows: &Region, address: u128, moved: impl Fn(u128) -> u128) -> Region {
    let ports = flows[Field::Port].spans().iter();
    let ports = ports.map(|it| Span { first: moved(it.first), last: moved(it.last) });
    flows.clone().with(Field::Destination, Ranges::of([address])).with(Field::Port, ports.collect())
}

/// Whether a decision only lets more clients use some forwards.
fn repeats(Decision { region, action, .. }: &Decision, all: &[Forward]) -> bool {
    let same = all.iter().filter(|it| it.action == *action);
    let same = Vec::from_iter(same.map(|it| it.before().ignoring(&[Field::FromZone])));
    Budget::default().difference(vec![region.clone()], &same).is_ok_and(|it| it.is_empty())
}

pub(super) fn forwards(dnat: &[Decision], site: &Site, report: &mut Report) -> Vec<Forward> {
    let mut all: Vec<Forward> = Vec::new();
    let mut refused = Vec::new();
    for decision in dnat.iter().filter(|it| !it.accepts()) {
        let Some(origin) = &decision.origin else { continue };
        let found = match all.len() < FORWARDS_MAX {
            true => of_decision(decision, origin, site),
            false => Err("a NAT has at most 1,024 forwards"),
        };
        for new in found.map_err(|why| refused.push((decision, why))).unwrap_or_default() {
            let arriving = new.before();
            match all.iter().find(|it| it.external == new.external && it.before().meets(&arriving))
            {
                None => all.push(new),
                Some(old) if old.action == new.action && old.before().covers(&arriving) => {}
                Some(_) => report
                    .refuse(&origin.place, "an earlier forward has some of its external ports"),
            }
        }
    }
    for (decision, why) in refused.into_iter().filter(|it| !repeats(it.0, &all)) {
        decision.origin.iter().for_each(|it| report.refuse(&it.place, why));
    }
    all
}

fn of_decision(
    decision: &Decision,
    origin: &Rc<Origin>,
    site: &Site,
) -> Result<Vec<Forward>, &'static str> {
    let Decision { region, action, .. } = decision;
    // The filter takes the other verdicts.
    let Action::Dnat { address: inside, ports } = *action else { return Ok(Vec::new()) };
    let outside = site.zones[0].addresses.and(&Ranges::ipv4());
    if !Ranges::ipv4().has(inside) {
        return Err("settings have no NAT from IPv6 to IPv6");
    } else if outside.has(inside) || site.own_addresses().has(inside) {
        return Err("a forward must lead to an inside host");
    } else if !region[Field::FromZone].has(OUTSIDE) || !region[Field::Source].meets(&outside) {
        return Err("settings redirect flows from inside only by a forward from outside");
    }
    let mut external = region[Field::Destination].and(&outside);
    if external.numbers().nth(FORWARDS_MAX).is_some() {
        external = external.and(&Ranges::of(site.external()));
    }
    let ports = match region.is_free(Field::Protocol) && ports.is_none() {
        true if site.external().next().is_some_and(|it| external.has(it)) => {
            return Err("the address of the NAT cannot go to one host as a whole: name its ports");
        }
        true => vec![None],
        false => ports_of(region, ports)?.into_iter().map(Some).collect(),
    };
    let forward = |external, ports| Forward {
        external,
        inside,
        ports,
        action: *action,
        origin: origin.clone(),
    };
    let all =
        external.numbers().flat_map(|address| ports.iter().map(move |it| forward(address, *it)));
    let all = Vec::from_iter(all.take(FORWARDS_MAX + 1));
    match all.len() {
        0 => Err("it has no outside address: give that of the gateway with --outside"),
        1..=FORWARDS_MAX => Ok(all),
        _ => Err("it needs more than 1,024 forwards"),
    }
}

fn ports_of(region: &Region, target: Option<Span>) -> Result<Vec<ForwardedPorts>, &'static str> {
    if !Ranges::of([TCP, UDP]).covers(&region[Field::Protocol]) || region.is_free(Field::Port) {
        return Err("a forward has ports of TCP or UDP, or a whole address");
    }
    let called = &region[Field::Port];
    let mut all = Vec::new();
    for protocol in region[Field::Protocol].numbers() {
        let to = |external: Span, first_inside| ForwardedPorts { protocol, external, first_inside };
        // Linux keeps a port that lies in the target's range.
        match target.filter(|it| !Ranges::from_iter([*it]).covers(called)) {
            None => all.extend(called.spans().iter().map(|it| to(*it, it.first))),
            Some(Span { first, last }) if first == last => {
                all.extend(
                    called.numbers().take(FORWARDS_MAX + 1).map(|it| to(Span::one(it), first)),
                );
            }
            Some(_) => return Err("Linux takes any port of that range: name one port"),
        }
    }
    Ok(all)
}

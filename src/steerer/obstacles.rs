//! Decides which nodes get packets, and what the steerer says about the others.

use super::SteererPlan;
use super::health::Health;
use super::links::{Fault, Faults};
use nearstate_placement::Map;
use nearstate_placement::steering::steering_table::SteeringTable;
use nearstate_store::SlotId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What keeps packets from nodes that are alive.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// The faults of the steerer's own interfaces.
    pub(super) faults: Faults,
    /// What the members have told.
    pub(super) health: Health,
}

/// Packets that are not steered.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Packets {
    From(String),
    To(String),
}

impl fmt::Display for Packets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::From(interface) => write!(f, "packets from `{interface}`"),
            Self::To(node) => write!(f, "packets to node `{node}`"),
        }
    }
}

/// What the steerer has said, so that it says each change once.
#[derive(Debug, Default)]
pub(super) struct Notices {
    reasons: BTreeMap<Packets, String>,
    /// The owners without an interface in the plan.
    unlisted: BTreeSet<String>,
}

impl Notices {
    /// Returns a line for each change since the last call.
    pub(super) fn news(&mut self, plan: &SteererPlan, map: &Map, now: &Obstacles) -> Vec<String> {
        let reasons = now.reasons(plan, map);
        let ended = self.reasons.keys().filter(|packets| !reasons.contains_key(packets));
        let mut lines: Vec<_> = ended.map(|it| format!("the steerer now steers {it}")).collect();
        for (packets, why) in &reasons {
            if self.reasons.get(packets) != Some(why) {
                lines.push(format!("the steerer steers no {packets}: {why}"));
            }
        }
        self.reasons = reasons;
        for node in now.owner_names(map).flatten().collect::<BTreeSet<_>>() {
            if !plan.to.contains_key(node) && self.unlisted.insert(node.to_owned()) {
                lines.push(format!(
                    "the steerer steers no packets to node `{node}`, which owns slots: give --to \
                     {node}=INTERFACE"
                ));
            }
        }
        lines
    }
}

impl Obstacles {
    /// For each slot, the position of its owner in the plan's list of interfaces, starting at 1; 0
    /// means that the packets are not steered.
    pub(super) fn owners(&self, plan: &SteererPlan, map: &Map) -> Vec<u32> {
        let usable = (1..).zip(&plan.to).filter(|(_, (node, to))| self.of(node, to).is_none());
        let places: BTreeMap<_, _> = usable.map(|(place, (node, _))| (&**node, place)).collect();
        self.owner_names(map)
            .map(|name| *name.and_then(|it| places.get(it)).unwrap_or(&0))
            .collect()
    }

    /// Tells why interfaces and nodes of the plan are out of use.
    fn reasons(&self, plan: &SteererPlan, map: &Map) -> BTreeMap<Packets, String> {
        let from = plan.from.iter().filter_map(|from| {
            // No packets arrive on an interface that is down.
            let fault = self.faults.get(from).filter(|fault| **fault != Fault::Down)?;
            Some((Packets::From(from.clone()), format!("the interface {fault}")))
        });
        let to = plan.to.iter().filter_map(|(node, to)| {
            let why = if map.members.iter().any(|member| member.name == *node) {
                self.of(node, to)?
            } else {
                "no member has this name; compare --to with `nearstate status`".to_owned()
            };
            Some((Packets::To(node.clone()), why))
        });
        from.chain(to).collect()
    }

    /// Tells why the node behind an interface gets no packets.
    fn of(&self, node: &str, interface: &str) -> Option<String> {
        let own = self.faults.get(interface).map(|fault| format!("`{interface}` {fault}"));
        own.or_else(|| self.health.down.contains(node).then(|| "it has an interface down".into()))
    }

    /// The name of each slot's owner.
    fn owner_names<'a>(&self, map: &'a Map) -> impl Iterator<Item = Option<&'a str>> {
        let table = SteeringTable::avoiding(map, &self.health.drained);
        (0..map.slots)
            .map(move |slot| Some(&*map.member(table.owner_of(SlotId(slot as u16))?)?.name))
    }
}

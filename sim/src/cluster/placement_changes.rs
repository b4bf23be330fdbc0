//! Changes domains, drains and chosen owners during load and faults. The nodes follow them.

use crate::cluster::{Cluster, Phase, shards};
use crate::log;
use crate::processes::maps;
use crate::processes::process::Process;
use nearstate_placement::planning::difference::MapDifference;
use nearstate_placement::planning::forecast::settled_map;
use nearstate_placement::planning::preferences::{ChosenOwners, Preferences};
use nearstate_store::NodeId;

/// One of this many administrator steps changes a preference.
const CHANGES_ONE_OF: u64 = 15;
/// The failure domains.
const DOMAINS: [&str; 3] = ["a", "b", "c"];

impl Cluster {
    /// Occasionally tells a node to record another preference.
    pub(crate) fn change_placement(&mut self) {
        let is_time = self.changes_placement && self.phase == Phase::Faults;
        if !is_time || self.dice.below(CHANGES_ONE_OF) > 0 {
            return;
        }
        let map = self.simulation.common.maps.newest();
        let names: Vec<String> = map.hosts().map(|member| member.name.clone()).collect();
        if names.is_empty() {
            return;
        }
        let mut any_name = || names[self.dice.below(names.len() as u64) as usize].clone();
        let mut chosen = ChosenOwners::default();
        chosen.nodes = names.iter().cloned().collect();
        chosen.owners = shards().map(|_| any_name()).collect();
        let name = any_name();
        let domain = DOMAINS[self.dice.below(DOMAINS.len() as u64) as usize];
        let (text, change) = match self.dice.below(5) {
            0 => (format!("{name} is drained"), Some(Preferences::set_drained(&name, true))),
            1 | 2 => (format!("{name} is undrained"), Some(Preferences::set_drained(&name, false))),
            3 => {
                let change = Preferences::default().set_domain(&map, &name, Some(domain));
                (format!("{name} is in the domain {domain}"), change)
            }
            _ => {
                let text = format!("the chosen owners are {}", chosen.owners.join(", "));
                (text, Some(Preferences::set_chosen(&chosen)))
            }
        };
        let processes = self.simulation.processes().map(|(_, process)| process);
        let processes: Vec<&Process> = processes.filter(|process| process.has_started()).collect();
        let any = self.dice.below(processes.len().max(1) as u64) as usize;
        if let Some((process, change)) = processes.get(any).zip(change) {
            log::note_for(NodeId(0), format!("{} is told that {text}", process.node()));
            process.send(change.encode());
        }
    }

    /// Describes what the planner still has to do: for the preferences, or else for evenness.
    pub(super) fn missing_in_placement(&self) -> Option<String> {
        let map = self.map();
        if !self.changes_placement {
            return maps::unevenness(&map);
        }
        let all = self.members().filter_map(|(_, process)| process.records());
        let preferences = Preferences::read(&*all.max_by_key(|records| records.revision())?);
        let left = MapDifference::between(&map, &settled_map(&map, &preferences));
        (!left.is_empty()).then(|| format!("the map does not follow the preferences: {left}"))
    }
}

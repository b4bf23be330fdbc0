//! Decides whether a node may form a cluster, from what it finds at the addresses of other nodes.
//!
//! Two clusters of one name would use the same addresses and ports. So a node forms one only if it
//! knows that there is none: at each address either nothing listens, or a node is still starting
//! and has no state either. If the node was in a cluster before, each other member of that cluster
//! must confirm this, at its old address or at a new one. Pure.

use crate::config::host_names::HostName;
use nearstate_placement::limits::REPLACED_MAX;
use nearstate_placement::messages::questions::{Neighbour, Presence};
use nearstate_placement::system::settings::LEVEL;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// What was found at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Nothing listens there.
    Nothing,
    /// A node that is not a member yet.
    Starting(Presence),
    /// A member of a cluster.
    Member(Presence),
    /// No answer, or one that cannot be read. A member may be there.
    Unclear(String),
    /// A process that accepts connections and sends nothing. It is a member that hangs, or a node
    /// of the first release that is still starting.
    Silent(String),
    /// A node with another key or version, or another program. It may be a member, and will not
    /// answer later either.
    Incompatible(String),
}

impl Finding {
    /// Returns the answer of the node that was found, if one has answered.
    pub(crate) const fn presence(&self) -> Option<&Presence> {
        match self {
            Self::Starting(presence) | Self::Member(presence) => Some(presence),
            _ => None,
        }
    }
}

/// All findings, by address.
pub(crate) type Findings = BTreeMap<SocketAddr, Finding>;

/// Returns the nodes that are still starting.
fn starting_nodes(findings: &Findings) -> impl Iterator<Item = &Presence> {
    findings.values().filter_map(|found| match found {
        Finding::Starting(presence) => Some(presence),
        _ => None,
    })
}

/// Whether a starting node is of an earlier release. Releases up to 0.3.0 tell no level until then.
pub(crate) fn has_older_joiner(findings: &Findings) -> bool {
    starting_nodes(findings).any(|presence| presence.level < LEVEL)
}

/// Returns the members that starting nodes remember.
pub(crate) fn reported_members(findings: &Findings) -> impl Iterator<Item = &Neighbour> {
    starting_nodes(findings).flat_map(|presence| &presence.members)
}

/// Addresses where nothing has listened since the search began. A process that starts there later
/// and sends nothing is a node of the first release that is still starting. It has no state yet.
#[derive(Debug, Default)]
pub(crate) struct UnusedAddresses(BTreeSet<SocketAddr>);

impl UnusedAddresses {
    /// Records the findings. Corrects those of silent processes by earlier findings.
    pub(crate) fn record(&mut self, findings: &mut Findings) {
        for (address, found) in findings {
            match found {
                Finding::Nothing => _ = self.0.insert(*address),
                Finding::Silent(_) if self.0.contains(address) => {
                    *found = Finding::Starting(Presence::default());
                }
                _ => _ = self.0.remove(address),
            }
        }
    }
}

/// The cluster that a node was in before it lost its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormerCluster {
    /// Lineage of the cluster.
    pub(crate) lineage: u64,
    /// Its other members. `None` if they are not known.
    pub(crate) others: Option<Vec<Neighbour>>,
}

/// A cluster that replaces one that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Successor {
    /// Lineage of the cluster.
    pub(crate) lineage: u64,
    /// The clusters that it replaces.
    pub(crate) replaces: Vec<u64>,
}

impl FormerCluster {
    /// Returns the replacement of this cluster, if this one has ended. Either a member of the new
    /// cluster says so, or each member of the old one has lost its state or is in another cluster
    /// now.
    pub(crate) fn successor(&self, findings: &Findings) -> Option<Successor> {
        let members = || {
            findings.values().filter_map(|found| match found {
                Finding::Member(presence) if presence.lineage != 0 => Some(presence),
                _ => None,
            })
        };
        if members().any(|member| member.lineage == self.lineage) {
            return None;
        }
        let told = members().find(|member| member.replaces.contains(&self.lineage));
        let found = told.or_else(|| members().next().filter(|_| self.is_forgotten(findings)))?;
        let mut replaces = vec![self.lineage];
        add_all(&mut replaces, &found.replaces);
        Some(Successor { lineage: found.lineage, replaces })
    }

    fn is_forgotten(&self, findings: &Findings) -> bool {
        let has_forgotten = |other: &Neighbour| match self.find(other, findings) {
            Some(Finding::Starting(presence)) => !presence.has_memory,
            Some(Finding::Member(presence)) => presence.lineage != self.lineage,
            _ => false,
        };
        self.others.as_ref().is_some_and(|others| others.iter().all(has_forgotten))
    }

    /// Returns what has become of a member: the node with its name at any address, otherwise what
    /// is at its last address. A starting node there may be the member under a new name.
    fn find<'a>(&self, member: &Neighbour, findings: &'a Findings) -> Option<&'a Finding> {
        let has_name = |found: &&Finding| found.presence().is_some_and(|it| it.name == member.name);
        let is_known = |name: &str| self.others.iter().flatten().any(|other| other.name == name);
        let may_be_member = |found: &&Finding| match found {
            Finding::Starting(other) => !is_known(&other.name),
            // Release 0.1.0 tells no name.
            Finding::Member(other) => other.name.is_empty(),
            _ => true,
        };
        let at_last_address = findings.get(&member.address).filter(may_be_member);
        findings.values().find(has_name).or(at_last_address)
    }
}

/// Adds the missing lineages, up to the maximum number.
fn add_all(lineages: &mut Vec<u64>, more: &[u64]) {
    for lineage in more {
        if *lineage != 0 && !lineages.contains(lineage) && lineages.len() < REPLACED_MAX {
            lineages.push(*lineage);
        }
    }
}

/// A node that may form a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Founder {
    /// Name of the node and random number of its process. Of two founders the one with the lower
    /// rank forms the cluster.
    pub(crate) rank: (String, u64),
    /// The cluster that the node was in.
    pub(crate) former: Option<FormerCluster>,
    /// Clusters that are known to have ended.
    pub(crate) replaces: Vec<u64>,
    /// Configured addresses of other nodes.
    pub(crate) seeds: Vec<SocketAddr>,
    /// Configured host names of other nodes that have no address now.
    pub(crate) unknown: Vec<HostName>,
    /// Whether a majority of the configured nodes must be present.
    pub(crate) waits_for_majority: bool,
    /// The members that the node knew last, including itself.
    pub(crate) last_members: Vec<Neighbour>,
    /// Whether an operator has said that nodes which do not answer have ended.
    pub(crate) starts_anew: bool,
}

/// The next step of a founder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Joins a cluster that is alive.
    Join,
    /// Tells other founders that it is about to form a cluster, and searches again.
    Claim,
    /// Forms a cluster that replaces these.
    Form(Vec<u64>),
    /// Searches again later.
    Wait(Wait),
}

/// Why a founder waits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wait {
    /// Addresses where a silent member may be, with the error of each.
    pub(crate) silent: BTreeMap<SocketAddr, String>,
    /// The other reasons, for operators.
    pub(crate) reasons: Vec<String>,
    /// Whether the founder still tells others that it is about to form a cluster.
    pub(crate) claims: bool,
    /// Whether it has found a node that will not answer later either.
    pub(crate) is_blocked: bool,
}

impl Wait {
    /// Returns all reasons as text.
    pub(crate) fn words(&self) -> String {
        self.reasons.iter().chain(self.silent.values()).cloned().collect::<Vec<_>>().join("; ")
    }
}

impl Founder {
    /// Returns the members that this node or another starting one remembers.
    fn known_members<'a>(&'a self, findings: &'a Findings) -> impl Iterator<Item = &'a Neighbour> {
        self.last_members.iter().chain(reported_members(findings))
    }

    /// Returns the names of the members that have started again with their files. If those are a
    /// majority, their cluster has ended, and the name is enough for the others.
    fn returned_members<'a>(&'a self, findings: &'a Findings) -> BTreeSet<&'a String> {
        let known: BTreeSet<_> = self.known_members(findings).map(|it| &it.name).collect();
        let returned = |needs_files: bool| -> BTreeSet<_> {
            let others = starting_nodes(findings).filter(|it| !needs_files || it.lineage != 0);
            let own = (!needs_files || !self.last_members.is_empty()).then_some(&self.rank.0);
            others.map(|it| &it.name).chain(own).filter(|name| known.contains(name)).collect()
        };
        let with_files = returned(true);
        if with_files.len() * 2 > known.len() { returned(false) } else { with_files }
    }

    /// Removes the findings at addresses that members have left: each member that was there has
    /// started elsewhere. Such an address may be silent or in other hands for good.
    pub(crate) fn ignore_vacated(&self, findings: &mut Findings) {
        let returned = self.returned_members(findings);
        let mut is_vacated = BTreeMap::new();
        for member in self.known_members(findings) {
            *is_vacated.entry(member.address).or_insert(true) &= returned.contains(&member.name);
        }
        findings.retain(|address, found| {
            is_vacated.get(address) != Some(&true)
                || self.seeds.contains(address)
                || match found {
                    Finding::Starting(_) => true,
                    Finding::Member(member) => self.belongs_with(member),
                    _ => false,
                }
        });
    }

    /// Whether a member's cluster may be the one that this node was in, or its replacement.
    fn belongs_with(&self, member: &Presence) -> bool {
        self.former.as_ref().is_none_or(|FormerCluster { lineage, .. }| {
            [0, *lineage].contains(&member.lineage) || member.replaces.contains(lineage)
        })
    }

    /// Decides from the findings at the seeds and at all known members. `claims` says whether other
    /// founders could see the claim of this one when the search began.
    pub(crate) fn decide(&self, claims: bool, findings: &Findings) -> Step {
        if self.finds_cluster(findings) {
            return Step::Join;
        }
        let mut wait = Wait::default();
        for (address, found) in findings {
            self.add_reason(*address, found, &mut wait);
        }
        if self.starts_anew {
            wait.silent.clear();
        } else {
            self.add_missing_members(findings, &mut wait);
            wait.reasons.extend(self.unknown.iter().map(|name| {
                format!("{name}, a seed, has no address yet, and a member may be there")
            }));
            self.add_missing_majority(findings, &mut wait);
        }
        let rivals = self.yielding_founders(findings);
        if !(wait.reasons.is_empty() && wait.silent.is_empty()) {
            return Step::Wait(wait);
        }
        if claims && !rivals.is_empty() {
            // The others see this claim and withdraw theirs. Until then one of them may have missed
            // it.
            return Step::Wait(Wait { reasons: rivals, claims, ..wait });
        }
        // Also without findings: a name for all nodes may soon lead another founder to this one.
        if !claims {
            return Step::Claim;
        }
        let mut replaces = Vec::new();
        add_all(&mut replaces, &self.former.iter().map(|it| it.lineage).collect::<Vec<_>>());
        add_all(&mut replaces, &self.replaces);
        for presence in starting_nodes(findings) {
            add_all(&mut replaces, &[presence.lineage]);
            add_all(&mut replaces, &presence.replaces);
        }
        Step::Form(replaces)
    }

    /// Whether a cluster that this node belongs to is alive.
    fn finds_cluster(&self, findings: &Findings) -> bool {
        let mut members = findings.values().filter_map(|found| match found {
            Finding::Member(presence) => Some(presence.lineage),
            _ => None,
        });
        match &self.former {
            None => members.next().is_some(),
            Some(former) => {
                // A member without a lineage is in a cluster that is just being formed.
                members.any(|lineage| lineage == 0 || lineage == former.lineage)
                    || former.successor(findings).is_some()
            }
        }
    }

    fn yields_to(&self, other: &Presence) -> bool {
        (&other.name, other.nonce) < (&self.rank.0, self.rank.1)
    }

    /// Returns the founders that claim to form a cluster, but must leave it to this one.
    fn yielding_founders(&self, findings: &Findings) -> Vec<String> {
        let rivals = findings.iter().filter_map(|(address, found)| match found {
            Finding::Starting(other) if other.claims && !self.yields_to(other) => {
                Some(may_form(*address, other))
            }
            _ => None,
        });
        rivals.collect()
    }

    /// Adds the reason why one finding keeps this node from forming a cluster, if it does.
    fn add_reason(&self, address: SocketAddr, found: &Finding, wait: &mut Wait) {
        match found {
            Finding::Nothing => {}
            Finding::Starting(other) if other.has_memory => {
                wait.reasons.push(format!("{} at {address} returns with its state", other.name));
            }
            Finding::Starting(other) if other.claims && self.yields_to(other) => {
                wait.reasons.push(may_form(address, other));
            }
            Finding::Starting(_) => {}
            Finding::Member(_) => {
                wait.is_blocked = true;
                wait.reasons.push(format!(
                    "{address} belongs to another cluster of this name than the one that this node \
                     was in"
                ));
            }
            Finding::Unclear(why) | Finding::Silent(why) => {
                wait.silent.insert(address, why.clone());
            }
            Finding::Incompatible(why) => {
                wait.is_blocked = true;
                wait.reasons.push(why.clone());
            }
        }
    }

    /// Adds the members of the former cluster that have not returned. Where nothing listens now, a
    /// member may still return with its state.
    fn add_missing_members(&self, findings: &Findings, wait: &mut Wait) {
        let Some(former) = &self.former else { return };
        match &former.others {
            Some(others) => {
                let is_missing = |other: &&Neighbour| {
                    matches!(former.find(other, findings), None | Some(Finding::Nothing))
                };
                let missing = others.iter().filter(is_missing);
                wait.reasons.extend(missing.map(|Neighbour { name, address }| {
                    format!("{name} at {address} was a member and has not come back")
                }));
            }
            None => {
                let is_missing = |seed: &&SocketAddr| findings.get(seed) == Some(&Finding::Nothing);
                wait.reasons.extend(
                    self.seeds
                        .iter()
                        .filter(is_missing)
                        .map(|seed| format!("{seed} may have been a member and has not come back")),
                );
            }
        }
    }

    fn add_missing_majority(&self, findings: &Findings, wait: &mut Wait) {
        if !self.waits_for_majority {
            return;
        }
        let is_there =
            |seed: &&SocketAddr| matches!(findings.get(seed), Some(Finding::Starting(_)));
        let there = self.seeds.iter().filter(is_there).count() + 1;
        let named = self.seeds.len() + self.unknown.len() + 1;
        if there * 2 <= named {
            wait.reasons.push(format!(
                "{there} of the {named} nodes that `start.form` names, and {} are needed \
                 (`wait-for-majority`)",
                named / 2 + 1
            ));
        }
    }
}

fn may_form(address: SocketAddr, other: &Presence) -> String {
    format!("{} at {address} is about to form it", other.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: u64 = 7;
    const NEW: u64 = 8;

    fn at(node: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], node))
    }

    fn neighbour(node: u16) -> Neighbour {
        Neighbour { name: format!("n{node}"), address: at(node) }
    }

    fn presence(node: u16, lineage: u64) -> Presence {
        Presence { name: format!("n{node}"), lineage, ..Presence::default() }
    }

    fn starting(node: u16) -> Finding {
        Finding::Starting(presence(node, 0))
    }

    fn forgot(node: u16) -> Finding {
        Finding::Starting(presence(node, OLD))
    }

    fn member(node: u16, lineage: u64) -> Finding {
        Finding::Member(Presence { is_member: true, has_memory: true, ..presence(node, lineage) })
    }

    fn claims(node: u16) -> Finding {
        Finding::Starting(Presence { claims: true, ..presence(node, 0) })
    }

    /// Returns n2, which has n1 and n3 as seeds.
    fn founder(former: Option<Option<&[u16]>>) -> Founder {
        let others = |nodes: &[u16]| nodes.iter().copied().map(neighbour).collect();
        Founder {
            rank: ("n2".to_owned(), 5),
            former: former.map(|nodes| FormerCluster { lineage: OLD, others: nodes.map(others) }),
            replaces: Vec::new(),
            seeds: vec![at(1), at(3)],
            unknown: Vec::new(),
            waits_for_majority: false,
            last_members: Vec::new(),
            starts_anew: false,
        }
    }

    fn findings<const N: usize>(found: [(u16, Finding); N]) -> Findings {
        found.into_iter().map(|(node, found)| (at(node), found)).collect()
    }

    /// Returns what a founder does with these findings: `Ok` for a step, `Err` with the reasons to
    /// wait.
    fn step(founder: &Founder, first: Finding, third: Finding) -> Result<Step, String> {
        match founder.decide(true, &findings([(1, first), (3, third)])) {
            Step::Wait(wait) => Err(wait.words()),
            step => Ok(step),
        }
    }

    #[test]
    fn a_new_node_forms_only_where_nothing_listens_or_nodes_are_only_starting() {
        let founder = founder(None);
        let step = |found: Finding| step(&founder, Finding::Nothing, found);
        assert_eq!(step(Finding::Nothing), Ok(Step::Form(vec![])));
        assert_eq!(step(starting(3)), Ok(Step::Form(vec![])));
        assert_eq!(step(forgot(3)), Ok(Step::Form(vec![OLD])), "that one has ended");
        assert_eq!(step(member(3, OLD)), Ok(Step::Join));
        assert_eq!(step(member(3, 0)), Ok(Step::Join), "it is just being formed");
        assert_eq!(step(Finding::Unclear("silence".into())), Err("silence".into()));
        assert_eq!(step(Finding::Incompatible("another key".into())), Err("another key".into()));
        let returns = Finding::Starting(Presence { has_memory: true, ..presence(3, OLD) });
        assert!(step(returns).unwrap_err().contains("returns with its state"));
    }

    #[test]
    fn where_a_seeds_name_has_no_address_a_cluster_may_exist() {
        let founder = Founder { unknown: vec!["n4:1".parse().unwrap()], ..founder(None) };
        let step = |found: Finding| step(&founder, Finding::Nothing, found);
        assert!(step(Finding::Nothing).unwrap_err().contains("n4:1, a seed, has no address yet"));
        assert_eq!(step(member(3, OLD)), Ok(Step::Join), "a live one is still found");
    }

    #[test]
    fn a_silent_process_counts_as_starting_only_where_nothing_listened_before() {
        let mut unused = UnusedAddresses::default();
        let silent = || Finding::Silent("says nothing".into());
        let mut look = |found| {
            let mut findings = findings([(1, found)]);
            unused.record(&mut findings);
            findings.remove(&at(1)).unwrap()
        };
        assert_eq!(look(silent()), silent(), "a member may hang there");
        assert_eq!(look(Finding::Nothing), Finding::Nothing);
        let is_starting = || Finding::Starting(Presence::default());
        assert_eq!([look(silent()), look(silent())], [is_starting(), is_starting()]);
        assert_eq!(look(member(1, OLD)), member(1, OLD));
        assert_eq!(look(silent()), silent());
    }

    #[test]
    fn only_incompatible_nodes_block_a_founder() {
        let is_blocked = |found| match founder(None).decide(false, &findings([(1, found)])) {
            Step::Wait(wait) => wait.is_blocked,
            other => panic!("{other:?}"),
        };
        assert!(is_blocked(Finding::Incompatible("another version".into())));
        assert!(!is_blocked(Finding::Unclear("silence".into())));
    }

    #[test]
    fn a_cluster_is_formed_in_place_of_another_once_each_member_has_lost_its_memory() {
        let known = founder(Some(Some(&[1, 3])));
        assert_eq!(step(&known, forgot(1), forgot(3)), Ok(Step::Form(vec![OLD])));
        assert_eq!(step(&known, forgot(1), starting(3)), Ok(Step::Form(vec![OLD])));
        let said = step(&known, forgot(1), Finding::Nothing).unwrap_err();
        assert!(said.contains("n3 at 127.0.0.1:3 was a member and has not come back"), "{said}");
        assert_eq!(step(&known, member(1, OLD), Finding::Nothing), Ok(Step::Join));
        // Nodes that were no members need not be there.
        let without_third = founder(Some(Some(&[1])));
        assert_eq!(step(&without_third, forgot(1), Finding::Nothing), Ok(Step::Form(vec![OLD])));
        let alone = founder(Some(Some(&[])));
        assert_eq!(step(&alone, Finding::Nothing, Finding::Nothing), Ok(Step::Form(vec![OLD])));
        // The members are not known, so the seeds count as members.
        let unknown = founder(Some(None));
        assert!(step(&unknown, forgot(1), Finding::Nothing).unwrap_err().contains("may have been"));
        assert_eq!(step(&unknown, forgot(1), forgot(3)), Ok(Step::Form(vec![OLD])));
    }

    #[test]
    fn another_cluster_is_joined_only_if_it_replaces_the_former_one() {
        let known = founder(Some(Some(&[1, 3])));
        let said = step(&known, member(1, NEW), Finding::Nothing).unwrap_err();
        assert!(said.contains("another cluster of this name"), "{said}");
        // Each member of the old cluster has lost its state, or a member of the new one reports it.
        assert_eq!(step(&known, member(1, NEW), forgot(3)), Ok(Step::Join));
        let replaces = Presence { replaces: vec![OLD], ..presence(1, NEW) };
        let tells = Finding::Member(replaces);
        assert_eq!(step(&known, tells.clone(), Finding::Nothing), Ok(Step::Join));
        let former = known.former.unwrap();
        let successor = Successor { lineage: NEW, replaces: vec![OLD] };
        let found = |third| former.successor(&findings([(1, tells.clone()), (3, third)]));
        assert_eq!(found(Finding::Nothing), Some(successor));
        assert_eq!(found(member(3, OLD)), None, "the old one lives");
    }

    #[test]
    fn of_two_founders_that_see_each_other_one_forms() {
        let founder = founder(None);
        let wait = |claims, found| match founder.decide(claims, &findings([(1, found)])) {
            Step::Wait(wait) => Some(wait.claims),
            Step::Claim | Step::Form(_) => None,
            Step::Join => panic!("there is no cluster"),
        };
        assert_eq!(founder.decide(false, &findings([(3, Finding::Nothing)])), Step::Claim);
        assert_eq!(founder.decide(false, &Findings::new()), Step::Claim, "n1 may start soon");
        assert_eq!(founder.decide(true, &Findings::new()), Step::Form(vec![]));
        assert_eq!(wait(true, claims(1)), Some(false), "n1 comes before n2: it gives way");
        assert_eq!(wait(false, claims(1)), Some(false));
        assert_eq!(wait(true, claims(3)), Some(true), "n3 may not have seen its claim yet");
        assert_eq!(wait(false, claims(3)), None);
        // There are other reasons to wait, so other founders may form the cluster.
        let unclear = || Finding::Unclear("silence".into());
        assert_eq!(wait(true, unclear()), Some(false));
        let both = findings([(1, unclear()), (3, claims(3))]);
        assert!(matches!(founder.decide(true, &both), Step::Wait(wait) if !wait.claims));
    }

    /// Returns what n2 does at a new address, with n1 and n3 as seeds at the addresses 11 and 13.
    fn step_after_move<const N: usize>(found: [(u16, Finding); N]) -> Result<Step, String> {
        let founder = Founder {
            seeds: vec![at(11), at(13)],
            last_members: [1, 2, 3].map(neighbour).to_vec(),
            ..founder(Some(Some(&[1, 3])))
        };
        let mut findings = findings(found);
        founder.ignore_vacated(&mut findings);
        match founder.decide(true, &findings) {
            Step::Wait(wait) => Err(wait.words()),
            step => Ok(step),
        }
    }

    #[test]
    fn the_old_address_of_a_member_counts_until_it_returns_elsewhere() {
        let silent = || Finding::Unclear("silence".into());
        let with = |old, new| {
            step_after_move([(1, silent()), (2, silent()), (3, old), (11, forgot(1)), (13, new)])
        };
        let stranger = Finding::Incompatible("another cluster".into());
        for old in [Finding::Nothing, silent(), stranger, member(9, NEW)] {
            assert_eq!(with(old.clone(), forgot(3)), Ok(Step::Form(vec![OLD])), "{old:?}");
            assert!(with(old.clone(), Finding::Nothing).is_err(), "{old:?}");
        }
        assert_eq!(with(member(3, OLD), forgot(3)), Ok(Step::Join), "the old process lives");
    }

    #[test]
    fn a_name_alone_stands_for_a_member_only_if_a_majority_has_returned_with_its_files() {
        let silent = || Finding::Unclear("silence".into());
        let with = |first| step_after_move([(3, silent()), (11, first), (13, starting(3))]);
        assert_eq!(with(forgot(1)), Ok(Step::Form(vec![OLD])));
        assert_eq!(with(starting(1)), Err("silence".into()));
    }

    #[test]
    fn a_member_at_the_old_address_of_another_does_not_stand_for_both() {
        let said = step_after_move([(1, Finding::Nothing), (3, forgot(1))]).unwrap_err();
        assert!(said.contains("n3 at 127.0.0.1:3 was a member") && !said.contains("n1"), "{said}");
        assert_eq!(step_after_move([(1, forgot(3)), (3, forgot(1))]), Ok(Step::Form(vec![OLD])));
    }

    #[test]
    fn a_founder_that_starts_anew_waits_only_for_nodes_that_answer() {
        let unknown = vec!["n4:1".parse().unwrap()];
        let anew =
            Founder { starts_anew: true, waits_for_majority: true, unknown, ..founder(None) };
        let step = |found| step(&anew, Finding::Unclear("silence".into()), found);
        assert_eq!(step(Finding::Nothing), Ok(Step::Form(vec![])));
        assert_eq!(step(member(3, OLD)), Ok(Step::Join));
        assert!(step(Finding::Incompatible("another key".into())).is_err());
        let returns = Finding::Starting(Presence { has_memory: true, ..presence(3, OLD) });
        assert!(step(returns).is_err());
    }

    #[test]
    fn a_careful_founder_waits_for_a_majority() {
        let careful = Founder { waits_for_majority: true, ..founder(None) };
        let said = step(&careful, Finding::Nothing, Finding::Nothing).unwrap_err();
        assert!(said.contains("1 of the 3 nodes"), "{said}");
        assert_eq!(step(&careful, starting(1), Finding::Nothing), Ok(Step::Form(vec![])));
    }
}

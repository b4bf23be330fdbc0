//! Detects another cluster of the same name, and decides which of the two serves.
//!
//! A node forms no cluster where one may exist. But operators remove marks, and a firewall may
//! refuse connections to a live host. Two clusters of one name would give out the same addresses
//! and ports. So each member regularly asks at the addresses where it knows other nodes. When two
//! clusters meet, both log it, and the one with fewer reachable members stops serving. The edge:
//! asks, and waits.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two searches")]

use super::isolation;
use super::leaderless_shards::has_contact;
use crate::pipe::driver::Announcer;
use crate::service::join::form_or_join::Finding;
use crate::service::join::member_search;
use crate::service::join::seed_addresses::SeedAddresses;
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::{NodeState, RELEASE};
use nearstate_placement::Map;
use nearstate_placement::messages::questions::{Answer, Neighbour, Presence, Question, Rival};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::client::Wanted;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, Time};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Pause between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a contact counts. Some searches may fail.
const CONTACT_TIMEOUT_MS: u64 = 20_000;
/// Timeout for another member's report of the cluster that it has met.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// The other cluster that this node had contact with last, and when.
#[derive(Debug, Default)]
pub(crate) struct OtherCluster {
    met: Mutex<Option<(Time, Rival)>>,
    /// Notified when a member of another cluster contacts this node.
    news: Notify,
}

impl OtherCluster {
    fn lock(&self) -> MutexGuard<'_, Option<(Time, Rival)>> {
        self.met.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a node that is a member of another cluster than this lineage. Returns whether it is.
    pub(crate) fn record(&self, now: Time, lineage: u64, other: &Presence) -> bool {
        let is_rival = other.is_member && lineage != 0 && ![0, lineage].contains(&other.lineage);
        if is_rival {
            *self.lock() = Some((now, Rival::of(other)));
            self.news.notify_one();
        }
        is_rival
    }

    /// Records the other cluster that another member of this cluster has met itself.
    fn record_report(&self, now: Time, lineage: u64, rival: Option<Rival>) {
        let has_met = self.recent(now).is_some_and(|met| !met.is_hearsay);
        let rival = rival.filter(|rival| !rival.is_hearsay && rival.lineage != lineage);
        if let Some(rival) = rival.filter(|_| !has_met) {
            *self.lock() = Some((now, Rival { is_hearsay: true, ..rival }));
        }
    }

    /// Returns the other cluster, unless the contact is old or all its nodes have joined this one.
    pub(crate) fn current(&self, state: &NodeState, now: Time) -> Option<Rival> {
        self.recent(now)?;
        let cluster = &state.cluster;
        let map = cluster.view.map_with_found_addresses();
        let contacts = cluster.store().map(|store| store.peer_contacts()).unwrap_or_default();
        let heard =
            || map.alive().filter(|it| it.id == cluster.me || has_contact(it.id, now, &contacts));
        // One process listens at an address, so a member heard there is in no other cluster.
        let has_joined = |other: &Neighbour| {
            heard().any(|it| it.address == other.address && it.name == other.name)
        };
        drop(self.lock().take_if(|(_, rival)| {
            !rival.members.is_empty() && rival.members.iter().all(has_joined)
        }));
        self.recent(now)
    }

    /// Returns the other cluster if the contact is recent.
    fn recent(&self, now: Time) -> Option<Rival> {
        let met = self.lock();
        let met = met.as_ref().filter(|(at, _)| now <= at.plus_ms(CONTACT_TIMEOUT_MS));
        met.map(|(_, rival)| rival.clone())
    }
}

/// Describes this node to nodes that look for their cluster.
pub(crate) fn presence(state: &NodeState, other_cluster: &OtherCluster) -> Presence {
    let NodeState { profile, cluster, tables, .. } = state;
    let map = cluster.view.map_with_found_addresses();
    let now = boot_now();
    let contacts = cluster.store().map(|store| store.peer_contacts()).unwrap_or_default();
    Presence {
        name: profile.name.clone(),
        nonce: profile.nonce,
        is_member: true,
        has_memory: true,
        founds: false,
        claims: false,
        lineage: map.lineage,
        replaces: profile.replaces.clone(),
        members: Neighbour::of_map(&map),
        heard: isolation::count_contacts(&map, cluster.me, now, &contacts) as u32,
        rival: other_cluster.current(state, now),
        level: profile.level,
        release: RELEASE.to_owned(),
        settings: state.served().default.chain.version(),
        table_capacity: tables.room(),
        tables: tables.count(),
        timing: Some(profile.timing),
    }
}

/// Refuses a backup or new settings if another cluster serves instead of this one. Both could
/// later replace what the serving cluster has.
pub(crate) fn check_serves(state: &NodeState, other_cluster: &OtherCluster) -> Result<(), Refusal> {
    if presence(state, other_cluster).gives_way() {
        return Err(Refusal::for_good(
            "its cluster has stopped, because another cluster of this name serves: ask a node of \
             that one, which `nearstate status` names",
        ));
    }
    Ok(())
}

/// Searches for other clusters.
pub(crate) struct Watch<'a> {
    pub(crate) state: &'a NodeState,
    pub(crate) other_cluster: &'a OtherCluster,
    pub(crate) store: &'a Store,
    pub(crate) cluster: Wanted,
    /// Addresses of other nodes in the configuration.
    pub(crate) seeds: &'a SeedAddresses,
}

impl Watch<'_> {
    /// Searches regularly, and tells the router whether the node may serve. Never ends.
    pub(crate) async fn keep(&self, announcer: &Announcer) {
        let mut told = None;
        let mut lacks_chain = self.state.lacks_chain.subscribe();
        let mut records = self.state.cluster.view.follow_records();
        loop {
            let ours = presence(self.state, self.other_cluster);
            let gives_way = ours.gives_way();
            let is_silent = self.state.is_silent();
            announcer.set_standby(*lacks_chain.borrow_and_update() || gives_way || is_silent);
            let news = ours.rival.as_ref().map(|rival| (rival.lineage, gives_way));
            if news != told {
                log_change(ours.rival.as_ref(), gives_way);
                told = news;
            }
            let turn = async {
                while records.changed().await.is_ok() && self.state.is_silent() == is_silent {}
            };
            tokio::select! {
                () = tokio::time::sleep(SEARCH_INTERVAL) => self.search().await,
                () = turn => {}
                () = self.other_cluster.news.notified() => {}
                _ = lacks_chain.changed() => {}
            }
        }
    }

    async fn search(&self) {
        let Self { state, other_cluster, .. } = self;
        let map = state.cluster.view.map();
        let lineage = map.lineage;
        let me = state.cluster.me;
        let now = boot_now();
        let contacts = self.store.peer_contacts();
        let seeds = self.seeds.look_up().await.addresses();
        let addresses =
            search_addresses(&map, &seeds, |id| id == me || has_contact(id, now, &contacts));
        let question = Question::Presence { from: None };
        let mut findings = member_search::ask_all(&self.cluster, &addresses, &question).await;
        findings.retain(|address, found| match found {
            Finding::Member(other) => {
                let is_meant =
                    seeds.contains(address) || is_former_member(&map, *address, &other.name);
                is_meant && other_cluster.record(boot_now(), lineage, other)
            }
            _ => false,
        });
        if !findings.is_empty() {
            // These nodes may not know where this cluster is.
            let ours = Question::Presence {
                from: Some(Box::new(presence(self.state, self.other_cluster))),
            };
            member_search::ask_all(&self.cluster, &findings.into_keys().collect(), &ours).await;
        }
        let others = map.alive().filter(|member| member.id != me);
        let question = question.encode();
        let ask = |id| self.store.call(id, question.clone(), MEMBER_TIMEOUT);
        let asked = others.map(|other| ask(other.id));
        for answer in futures::future::join_all(asked).await.into_iter().flatten() {
            if let Ok(Answer::Presence(other)) = Answer::decode(&answer) {
                other_cluster.record_report(boot_now(), lineage, other.rival);
            }
        }
    }
}

/// Returns the addresses where members of another cluster may be: the seeds, and the addresses of
/// members without contact to this node.
fn search_addresses(
    map: &Map,
    seeds: &[SocketAddr],
    hears: impl Fn(NodeId) -> bool,
) -> BTreeSet<SocketAddr> {
    let (heard, silent): (Vec<_>, Vec<_>) = map.members.iter().partition(|it| hears(it.id));
    let mut addresses: BTreeSet<_> = silent.iter().map(|member| member.address).collect();
    addresses.extend(seeds);
    addresses.retain(|address| heard.iter().all(|member| member.address != *address));
    addresses
}

/// Whether a node of this name was a member at this address. If ports are chosen at random, another
/// cluster may by chance have the address of a node that is gone.
fn is_former_member(map: &Map, address: SocketAddr, name: &str) -> bool {
    map.members.iter().any(|member| member.address == address && member.name == name)
}

fn log_change(rival: Option<&Rival>, gives_way: bool) {
    let Some(rival) = rival else {
        tracing::info!("the other cluster of this name is gone: this one serves");
        return;
    };
    let others: Vec<_> =
        rival.members.iter().map(|it| format!("{} at {}", it.name, it.address)).collect();
    let others = others.join(", ");
    if gives_way {
        tracing::error!(
            "another cluster of this name lives ({others}), and more of its members are there: \
             this one has stopped serving packets. End all of its nodes and start them again: they \
             join the other one"
        );
    } else {
        tracing::error!(
            "another cluster of this name lives ({others}). This one serves, and the other one \
             stops. End all nodes of the other one and start them again: they join this one"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::{Member, MemberState};

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn another_cluster_is_searched_at_seeds_and_addresses_of_silent_members() {
        let member = |(id, port, state)| Member {
            id: NodeId(id),
            name: format!("n{port}"),
            address: at(port),
            ports: Vec::new(),
            state,
        };
        use MemberState::{Alive, Dead};
        // The third node has returned as the fourth.
        let members = [(1, 1, Alive), (2, 2, Alive), (3, 3, Dead), (4, 3, Alive), (5, 5, Dead)];
        let map = Map { members: members.map(member).to_vec(), ..Map::unformed() };
        let addresses = search_addresses(&map, &[at(1), at(9)], |id| [1, 4].contains(&id.0));
        assert_eq!(addresses, [2, 5, 9].map(at).into());
        assert!(is_former_member(&map, at(5), "n5") && !is_former_member(&map, at(5), "n1"));
    }

    #[test]
    fn a_direct_contact_outweighs_reports_and_expires() {
        let other_cluster = OtherCluster::default();
        let now = Time::from_ms(1_000);
        let node = |lineage, is_member| Presence { lineage, is_member, ..Presence::default() };
        for same in [node(7, true), node(0, true), node(8, false)] {
            assert!(!other_cluster.record(now, 7, &same), "{same:?} is not in another cluster");
            assert_eq!(other_cluster.recent(now), None);
        }
        let told = Rival::of(&node(9, true));
        other_cluster.record_report(now, 7, Some(Rival { is_hearsay: true, ..told.clone() }));
        assert_eq!(
            other_cluster.recent(now),
            None,
            "members would repeat it to each other for ever"
        );
        other_cluster.record_report(now, 7, Some(told.clone()));
        assert!(other_cluster.recent(now).unwrap().is_hearsay);
        assert!(other_cluster.record(now, 7, &node(8, true)));
        other_cluster.record_report(now, 7, Some(told));
        assert_eq!(other_cluster.recent(now).unwrap().lineage, 8);
        assert_eq!(other_cluster.recent(now.plus_ms(CONTACT_TIMEOUT_MS + 1)), None);
    }
}

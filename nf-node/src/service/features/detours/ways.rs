//! Decides for each shard whether its frames take a detour, and keeps the table of the ways.
//!
//! A way ends one lease after this node last heard the owner. So a dead owner swallows packets only
//! for about as long as its shard has no other owner, also if this task stands still.

use crate::packet::headers::ethernet::MacAddress;
use crate::router::detours::{DetourTable, MemberAddress, OwnerRoute};
use crate::service::messages::detours::{
    DetourQuestion, DetourReport, DetourState, OwnAddresses, ShardDetours, decode,
};
use crate::service::state::node_state::{NodeState, PipeViews};
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::map::ShardPlacement;
use nearstate_placement::planning::service::Wake;
use nearstate_placement::{Map, MemberState, Side};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{Epoch, NodeId, Time};
use std::collections::BTreeMap;

const SIDES: [Side; 2] = [Side::Inside, Side::Outside];
/// Time for which the answer to a probe counts. An idle node probes every 100 to 200 ms.
const ANSWER_MS: u64 = 500;
/// Interval between questions for the addresses of a member, and their timeout.
const ASK_MS: u64 = 1_000;
/// That interval while a member tells no address.
const ASK_AGAIN_MS: u64 = 200;
/// Interval between looks at the settings while detours are off.
const OFF_MS: u64 = 500;
/// Time for which a state must last before the log has it.
const LOG_AFTER_MS: u64 = 1_000;

/// What this node knows about an owner's address on one side.
#[derive(Clone, Copy, Debug)]
struct Evidence {
    mac: Option<MacAddress>,
    answered: Option<Time>,
    /// One lease after the owner was last heard.
    heard_until: Time,
}

/// Returns the address for detours, or why there is none.
fn judge(now: Time, evidence: Evidence) -> Result<MacAddress, DetourState> {
    let mac = evidence.mac.ok_or(DetourState::NoAddress)?;
    if now >= evidence.heard_until {
        return Err(DetourState::OwnerSilent);
    }
    let is_delivered = evidence.answered.is_some_and(|at| now < at.plus_ms(ANSWER_MS));
    is_delivered.then_some(mac).ok_or(DetourState::ProbeUnanswered)
}

/// Another member.
#[derive(Debug, Default)]
struct Peer {
    told: OwnAddresses,
    heard: Time,
    next_question: Time,
    is_asked: bool,
}

impl Peer {
    fn addresses(&self) -> impl Iterator<Item = MemberAddress> {
        let address = |(side, mac): (Side, Option<_>)| Some(MemberAddress { side, mac: mac? });
        SIDES.into_iter().zip(self.told.own_macs).filter_map(address)
    }
}

/// The state of a shard in the log, and the present one with its beginning.
#[derive(Debug)]
struct LogState {
    logged: Option<ShardDetours>,
    present: ShardDetours,
    since: Time,
}

struct Keeper<'a> {
    state: &'a NodeState,
    store: &'a Store,
    pipes: &'a PipeViews,
    table: &'a DetourTable,
    own_macs: [Option<MacAddress>; 2],
    peers: BTreeMap<NodeId, Peer>,
    /// The map of which the table has the slots.
    epoch: Option<Epoch>,
    log: BTreeMap<u16, LogState>,
}

/// Keeps the ways while the settings ask for detours. Ends when the node does.
pub(crate) async fn run(state: &NodeState, store: &Store) {
    let parts =
        state.pipes.get().and_then(|it| Some((it, it.detours.as_ref()?, it.router.as_ref()?)));
    let Some((pipes, table, router)) = parts else { return core::future::pending().await };
    let (peers, epoch, log) = Default::default();
    let own_macs = router.own_macs();
    let mut keeper = Keeper { state, store, pipes, table, own_macs, peers, epoch, log };
    let mut questions = FuturesUnordered::new();
    loop {
        let seen = state.cluster.view.changes();
        let is_on = state.served().default.chain.chain().takes_detours();
        if is_on || table.is_on() {
            for node in keeper.update(boot_now(), is_on) {
                let question = DetourQuestion::OwnAddresses {}.encode();
                let answer = state.cluster.call(node, question, Duration::from_millis(ASK_MS));
                questions.push(async move { (node, answer.await) });
            }
        }
        let pause_ms = if is_on { state.profile.timing.heartbeat_ms } else { OFF_MS };
        let mut pause = core::pin::pin!(state.cluster.view.wait(seen, pause_ms));
        loop {
            tokio::select! {
                wake = &mut pause => if wake == Wake::Stop { return } else { break },
                Some((node, answer)) = questions.next() => {
                    // An answer extends a way, which must not wait for the next heartbeat.
                    let is_heard = answer.is_some();
                    keeper.on_answer(boot_now(), node, answer);
                    if is_heard { break }
                }
            }
        }
    }
}

impl Keeper<'_> {
    /// Writes all ways. Returns the members to ask for their addresses.
    fn update(&mut self, now: Time, is_on: bool) -> Vec<NodeId> {
        let map = self.state.cluster.view.map();
        if self.epoch.replace(map.epoch) != Some(map.epoch) {
            self.follow(&map);
        }
        for (node, heard) in self.store.peer_contacts() {
            self.peers.entry(node).and_modify(|peer| peer.heard = peer.heard.max(heard));
        }
        let mut report = DetourReport { is_on, shards: Vec::new() };
        for placement in map.shards.iter().skip(1) {
            let (way, shard) = self.way_to(now, &map, placement);
            self.table.set_way(
                now,
                placement.shard,
                if is_on { way } else { OwnerRoute::default() },
            );
            report.shards.extend(is_on.then_some(shard));
        }
        self.table.set_on(is_on);
        self.log_changes(now, &map, &report);
        let asked = if is_on { self.due_questions(now, &report) } else { Vec::new() };
        self.pipes.detour_report.send_replace(report);
        asked
    }

    /// Takes the slots and the members of a new map.
    fn follow(&mut self, map: &Map) {
        self.table.set_slots(&map.slot_to_shard);
        for (_, gone) in self.peers.extract_if(.., |node, _| !map.state_of(*node).is_live()) {
            gone.addresses().for_each(|address| self.table.remove_member(address));
        }
        let me = self.state.cluster.me;
        for member in map.members.iter().filter(|it| it.state.is_live() && it.id != me) {
            self.peers.entry(member.id).or_default();
        }
    }

    fn way_to(
        &self,
        now: Time,
        map: &Map,
        placement: &ShardPlacement,
    ) -> (OwnerRoute, ShardDetours) {
        let NodeState { cluster, profile, tables, .. } = self.state;
        let has_replica = placement.replicas.contains(&cluster.me);
        // A replica knows of a new leader before the map does.
        let status = has_replica.then(|| self.store.status(placement.shard)).flatten();
        let owner = status.map_or(placement.owner.map(|(node, _)| node), |status| status.leader);
        let table = tables.get(placement.shard);
        let is_owner =
            owner == Some(cluster.me) || table.is_some_and(|table| now < table.lease.until());
        let reads_replica = self.pipes.reads_replicas
            && table.is_some_and(|table| table.reader.may_get_replica_lease());
        let peer = owner.and_then(|owner| self.peers.get(&owner));
        let state = owner.map(|owner| map.state_of(owner));
        let is_alive = matches!(state, Some(MemberState::Alive | MemberState::Leaving));
        let heard = peer.filter(|_| is_alive).map(|peer| peer.heard);
        let heard_until = heard.map_or(Time(0), |at| at.plus_ms(profile.timing.waited_ms));
        let verdicts = SIDES.map(|side| match peer {
            _ if is_owner => Err(DetourState::Owned),
            _ if reads_replica => Err(DetourState::Replica),
            None => Err(DetourState::NoOwner),
            Some(peer) => {
                let mac = self.own_macs[side as usize].and(peer.told.own_macs[side as usize]);
                let answered = mac.and_then(|mac| self.table.answered(MemberAddress { side, mac }));
                judge(now, Evidence { mac, answered, heard_until })
            }
        });
        let macs = verdicts.map(Result::ok);
        let until = if macs == [None; 2] { Time(0) } else { heard_until };
        let [inside, outside] = verdicts.map(|it| it.err().unwrap_or(DetourState::Used));
        let shard = placement.shard.0;
        let owner = owner.map(|node| node.0);
        (OwnerRoute { macs, until }, ShardDetours { shard, owner, inside, outside })
    }

    /// Returns the members to ask. An owner sends no heartbeats to nodes without a replica, so its
    /// answers are its signs of life.
    fn due_questions(&mut self, now: Time, report: &DetourReport) -> Vec<NodeId> {
        use DetourState::{OwnerSilent, ProbeUnanswered, Used};
        let heartbeat_ms = self.state.profile.timing.heartbeat_ms;
        let is_wanted = |node: NodeId| {
            let of_node = report.shards.iter().filter(|it| it.owner == Some(node.0));
            let mut states = of_node.flat_map(|it| [it.inside, it.outside]);
            states.any(|state| matches!(state, Used | OwnerSilent | ProbeUnanswered))
        };
        let mut due = Vec::new();
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.is_asked) {
            let is_quiet = now >= peer.heard.plus_ms(heartbeat_ms / 2);
            if now >= peer.next_question || is_quiet && is_wanted(*node) {
                (peer.is_asked, peer.next_question) = (true, now.plus_ms(ASK_MS));
                due.push(*node);
            }
        }
        due
    }

    fn on_answer(&mut self, now: Time, node: NodeId, answer: Option<Vec<u8>>) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.is_asked = false;
        let Some(answer) = answer else { return };
        peer.heard = now;
        let mut told: OwnAddresses = decode(&answer).unwrap_or_default();
        if told == OwnAddresses::default() {
            // A member tells no address until its pipes have started.
            peer.next_question = now.plus_ms(ASK_AGAIN_MS);
        }
        told.own_macs = told.own_macs.map(|mac| mac.filter(|mac| !mac.is_group()));
        if told != peer.told {
            peer.addresses().for_each(|address| self.table.remove_member(address));
            peer.told = told;
        }
        // An earlier member of the same name may have taken these addresses with it.
        peer.addresses().for_each(|address| self.table.add_member(address));
    }

    fn log_changes(&mut self, now: Time, map: &Map, report: &DetourReport) {
        if report.is_on == self.log.is_empty() {
            tracing::info!("detours are {}", if report.is_on { "on" } else { "off" });
            self.log.clear();
        }
        for present in report.shards.iter().copied() {
            let new = LogState { logged: None, present, since: now };
            let state = self.log.entry(present.shard).or_insert(new);
            if state.present != present {
                (state.present, state.since) = (present, now);
            } else if now >= state.since.plus_ms(LOG_AFTER_MS)
                && state.logged.replace(present) != Some(present)
            {
                tracing::info!(
                    shard = present.shard,
                    owner = present.owner.map(|owner| map.label(NodeId(owner))),
                    inside = present.inside.meaning(),
                    outside = present.outside.meaning(),
                    "the detours of a shard have changed"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_needs_an_address_a_sign_of_life_and_an_answered_probe() {
        let now = Time::from_ms(10_000);
        let mac = MacAddress([6, 0, 0, 0, 0, 1]);
        let ago = |ms: u64| Some(Time::from_ms(10_000 - ms));
        let good = Evidence { mac: Some(mac), answered: ago(0), heard_until: now.plus_ns(1) };
        for (evidence, expected) in [
            (good, Ok(mac)),
            (Evidence { answered: ago(ANSWER_MS - 1), ..good }, Ok(mac)),
            (Evidence { answered: ago(ANSWER_MS), ..good }, Err(DetourState::ProbeUnanswered)),
            (Evidence { answered: None, ..good }, Err(DetourState::ProbeUnanswered)),
            (Evidence { heard_until: now, ..good }, Err(DetourState::OwnerSilent)),
            (Evidence { mac: None, ..good }, Err(DetourState::NoAddress)),
        ] {
            assert_eq!(judge(now, evidence), expected, "{evidence:?}");
        }
    }
}

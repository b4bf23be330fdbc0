//! Asks the members of a cluster to let a node join. It first asks for the shape of their cluster.
//! It asks one seed after the other, in repeated rounds.
//!
//! It ends early if no further try can help: a member refuses for good, or no seed is in this
//! cluster. If one seed is in another cluster of the name and the others are silent until the
//! timeout, the node's own mark keeps it out, and the error says so. The edge: connects, and waits
//! between rounds. It takes nothing from a seed but the answer to its question.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two tries to join")]

use super::form::Marks;
use super::form_or_join::{FormerCluster, Successor};
use super::member_search;
use super::seed_addresses::SeedAddresses;
use crate::config::shared_settings::{JoiningLevel, SharedSettings};
use crate::service::state::error::NodeError;
use nearstate_placement::Map;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::questions::Neighbour;
use nearstate_placement::system::settings::LEVEL;
use nearstate_placement::timing_bounds::TimingBounds;
use nearstate_store::host::clock::boot_now;
use nearstate_store::net::messages::Refused;
use nearstate_store::server::client::{Client, ConnectError, Wanted};
use nearstate_store::{NodeId, Time};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// How long a node tries to join.
const JOIN_TIMEOUT_MS: u64 = 10_000;
/// How long a founder goes on once it has met only nodes that are starting too.
const NO_MEMBER_TIMEOUT_MS: u64 = 3_000;
/// Timeout for one seed.
const SEED_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a seed waits for the first map of a cluster that is just being formed.
const MAP_WAIT_MS: u32 = 500;
/// Pause between the first two rounds. Each later pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a joining node reports of itself.
pub(crate) struct JoiningNode {
    /// Name of the node.
    pub(crate) name: String,
    /// Address at which it listens.
    pub(crate) address: SocketAddr,
    /// Names of the ports that packets come through.
    pub(crate) ports: Vec<String>,
    /// Random number of its incarnation.
    pub(crate) nonce: u64,
    /// Settings that all nodes must share.
    pub(crate) settings: SharedSettings,
    /// The level of the cluster.
    pub(crate) level: u32,
    /// The node's timing.
    pub(crate) timing: TimingBounds,
}

/// The result of asking one seed.
enum SeedAnswer<T> {
    /// The requested value.
    Yes(T),
    /// A refusal that no other seed will change.
    Refused(NodeError),
    /// Another try may help.
    Retry(String),
    /// The node is no member yet.
    Starting(String),
    /// The node is to form the cluster, and has not done so yet.
    Founder(String),
    /// There was no answer in time.
    Silent(String),
    /// A member has accepted the connection, and has not answered in time.
    SlowMember(String),
    /// This seed cannot help later either. It is in another cluster, or is no node.
    Unusable(String),
    /// The seed is in another cluster of the same name.
    OtherCluster(String),
}

/// Counts the results of one round.
#[derive(Clone, Copy, Default)]
struct Round {
    asked: u32,
    /// Seeds in another cluster of this name.
    other_cluster: u32,
    /// Seeds that may be in this cluster and may help later.
    this_cluster: u32,
    /// Those of them that are no members yet.
    starting: u32,
    /// Those of them that are to form the cluster.
    founders: u32,
    /// Seeds that did not answer. They may be in this cluster.
    silent: u32,
    /// Those of them that are members.
    slow_members: u32,
}

impl Round {
    fn count<T>(&mut self, said: &SeedAnswer<T>) {
        self.asked += 1;
        self.other_cluster += u32::from(matches!(said, SeedAnswer::OtherCluster(_)));
        let is_starting = matches!(said, SeedAnswer::Starting(_) | SeedAnswer::Founder(_));
        self.this_cluster += u32::from(is_starting || matches!(said, SeedAnswer::Retry(_)));
        self.starting += u32::from(is_starting);
        self.founders += u32::from(matches!(said, SeedAnswer::Founder(_)));
        self.silent += u32::from(matches!(said, SeedAnswer::Silent(_) | SeedAnswer::SlowMember(_)));
        self.slow_members += u32::from(matches!(said, SeedAnswer::SlowMember(_)));
    }

    /// Whether no later round can help.
    const fn is_final(self) -> bool {
        self.this_cluster == 0 && self.silent == 0
    }

    /// Whether nodes have answered, and none of them is a member of a cluster.
    const fn has_only_starting_nodes(self) -> bool {
        let members = self.this_cluster - self.starting + self.slow_members + self.other_cluster;
        self.starting > 0 && members == 0
    }

    const fn are_all_in_other_cluster(self) -> bool {
        self.other_cluster == self.asked
    }
}

/// Asks seeds to let a node join.
pub(crate) struct JoinRequest {
    wanted: Wanted,
    /// The node's name.
    name: String,
    named: SeedAddresses,
    /// The seeds' addresses at the last look-up.
    addresses: Vec<SocketAddr>,
    /// The mark with the cluster that the node belonged to. The node joins no other cluster of that
    /// name, except its replacement.
    mark: Option<PathBuf>,
    /// What is known of that cluster.
    former: Option<FormerCluster>,
    /// The replacement, if that cluster has ended.
    pub(crate) successor: Option<Successor>,
    /// How long the node tries.
    pub(crate) timeout_ms: u64,
    /// Whether this node forms the cluster if there is none.
    pub(crate) is_founder: bool,
}

impl JoinRequest {
    /// Prepares to ask the seeds of a cluster. The node's own address is left out, because a node
    /// cannot let itself join.
    ///
    /// # Errors
    /// If no seed is left to ask, or the node's mark cannot be read.
    pub(crate) fn new(
        cluster: &Wanted,
        marks: &Marks<'_>,
        named: SeedAddresses,
    ) -> Result<Self, NodeError> {
        if named.names.is_empty() && named.fixed.iter().all(|seed| *seed == named.own) {
            return Err(NodeError::OnlySeed(named.own));
        }
        let (lineage, mark) = marks.lineage()?.unzip();
        let wanted = Wanted { lineage: lineage.unwrap_or(0), ..cluster.clone() };
        let former = None;
        let successor = None;
        let timeout_ms = JOIN_TIMEOUT_MS;
        let addresses = Vec::new();
        let name = marks.name.to_owned();
        let is_founder = false;
        Ok(Self { wanted, name, named, addresses, mark, former, successor, timeout_ms, is_founder })
    }

    /// Adds what is known of the cluster that the node belonged to.
    pub(crate) fn with_former_cluster(self, former: Option<FormerCluster>) -> Self {
        Self { former, ..self }
    }

    /// Returns the map of the seeds' cluster.
    pub(crate) async fn find_map(&mut self) -> Result<Map, NodeError> {
        let request = Request::GetMap { newer_than: Map::unformed().epoch, wait_ms: MAP_WAIT_MS };
        self.ask_all(&request, |answer| match answer {
            Response::Map(map) if map.is_formed() => SeedAnswer::Yes(map),
            Response::Refused { reason, .. } => SeedAnswer::Retry(reason),
            _ => SeedAnswer::Retry("the cluster has no map yet".to_owned()),
        })
        .await
    }

    /// Joins the seeds' cluster. Returns the node's id, and a map that has it.
    ///
    /// # Errors
    /// If the seeds refuse the node, or none answers in time.
    pub(crate) async fn join(
        &mut self,
        joining_node: JoiningNode,
    ) -> Result<(NodeId, Map), NodeError> {
        let JoiningNode { name, address, ports, nonce, settings, level, timing } = joining_node;
        let settings = match level {
            0 => settings.to_pairs(),
            _ => settings.to_pairs_with_level(JoiningLevel { level: LEVEL, timing }),
        };
        let request = Request::Join { name, address, ports, nonce, settings };
        self.ask_all(&request, |answer| match answer {
            Response::Joined { id, map } if map.state_of(id).is_live() => {
                SeedAnswer::Yes((id, map))
            }
            Response::Joined { .. } => SeedAnswer::Refused(NodeError::GivenUp),
            Response::Refused { reason, retry: false } => {
                SeedAnswer::Refused(NodeError::NotLetIn(reason))
            }
            Response::Refused { reason, .. } => SeedAnswer::Retry(reason),
            _ => SeedAnswer::Retry("it gave an unexpected answer".to_owned()),
        })
        .await
    }

    async fn ask_all<T>(
        &mut self,
        request: &Request,
        judge: impl Fn(Response) -> SeedAnswer<T>,
    ) -> Result<T, NodeError> {
        let request = request.encode();
        let mut give_up = boot_now().plus_ms(self.timeout_ms);
        let mut pause = PAUSE_MIN;
        let mut told_before = String::new();
        loop {
            let found = self.named.look_up().await;
            self.addresses = found.addresses();
            let unknown = found.unknown;
            if self.addresses.is_empty() && unknown.is_empty() {
                return Err(NodeError::OnlySeed(self.named.own));
            }
            let mut told: Vec<_> =
                unknown.iter().map(|name| format!("{name} has no address yet")).collect();
            let silent = unknown.len() as u32;
            let mut round = Round { asked: silent, silent, ..Round::default() };
            for seed in &self.addresses {
                let said = self.ask(*seed, &request, &judge).await;
                round.count(&said);
                match said {
                    SeedAnswer::Yes(what) => return Ok(what),
                    SeedAnswer::Refused(error) => return Err(error),
                    SeedAnswer::Unusable(why) | SeedAnswer::OtherCluster(why) => told.push(why),
                    SeedAnswer::Retry(why)
                    | SeedAnswer::Starting(why)
                    | SeedAnswer::Founder(why)
                    | SeedAnswer::SlowMember(why)
                    | SeedAnswer::Silent(why) => told.push(format!("{seed}: {why}")),
                }
            }
            give_up = self.deadline_after(round, boot_now(), give_up);
            if round.other_cluster > 0 && self.follow_successor().await {
                continue;
            }
            let told = told.join("; ");
            if round.is_final() || boot_now() >= give_up {
                return Err(self.why_not(round, told));
            }
            if told != told_before {
                tracing::info!("not let in yet, will try again: {told}");
                told_before = told;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Returns when the node gives up, after what a round has found.
    fn deadline_after(&self, round: Round, now: Time, deadline: Time) -> Time {
        if self.is_founder && round.has_only_starting_nodes() {
            // The members that the founder has found were just ending. All nodes now wait for it.
            deadline.min(now.plus_ms(NO_MEMBER_TIMEOUT_MS))
        } else if !self.is_founder && round.founders > 0 {
            // The founder may wait for other nodes, for as long as that takes.
            now.plus_ms(self.timeout_ms)
        } else {
            deadline
        }
    }

    /// Continues with the cluster that has replaced the one that the node was in, if there is one.
    async fn follow_successor(&mut self) -> bool {
        let Some(former) = self.former.take() else { return false };
        match member_search::successor(&former, &self.wanted, &self.addresses).await {
            None => {
                self.former = Some(former);
                false
            }
            Some(successor) => {
                tracing::info!(
                    "the cluster that this node was in has ended, with its state: this node joins \
                     the cluster that was formed in its place"
                );
                self.wanted.lineage = successor.lineage;
                self.successor = Some(successor);
                true
            }
        }
    }

    /// Returns why the node gives up after a round.
    fn why_not(&self, round: Round, told: String) -> NodeError {
        match &self.mark {
            Some(mark) if round.are_all_in_other_cluster() => NodeError::OtherLineage(mark.clone()),
            Some(mark) if round.this_cluster == 0 => {
                NodeError::OwnLineageSilent { mark: mark.clone(), told }
            }
            _ => NodeError::NoSeed(told),
        }
    }

    async fn ask<T>(
        &self,
        seed: SocketAddr,
        request: &[u8],
        judge: impl Fn(Response) -> SeedAnswer<T>,
    ) -> SeedAnswer<T> {
        let client = match Client::connect_to(self.wanted.clone(), seed, SEED_TIMEOUT).await {
            Ok(client) => client,
            Err(error @ ConnectError::Refused { reason: Refused::Lineage(_), .. }) => {
                return SeedAnswer::OtherCluster(error.to_string());
            }
            Err(error) if error.is_stranger() => return SeedAnswer::Unusable(error.to_string()),
            Err(error) => return SeedAnswer::Silent(error.to_string()),
        };
        // A founder waits for the members of its last cluster, and may not know where they are now.
        let own = || Neighbour { name: self.name.clone(), address: self.named.own };
        let own = self.mark.is_some().then(own);
        let is_member = client.node() != NodeId(0);
        if !is_member && member_search::is_founder(&client, own).await {
            return SeedAnswer::Founder("it is to form the cluster, and has not yet".to_owned());
        }
        let answer = client.call(request.to_vec(), SEED_TIMEOUT).await.map_err(|e| e.to_string());
        match answer.and_then(|bytes| Response::decode(&bytes).map_err(|e| e.to_string())) {
            Ok(Response::Refused { reason, retry: true }) if !is_member => {
                SeedAnswer::Starting(reason)
            }
            Ok(response) => judge(response),
            Err(why) if is_member => SeedAnswer::SlowMember(why),
            Err(why) => SeedAnswer::Silent(why),
        }
    }
}

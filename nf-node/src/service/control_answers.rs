//! Answers the control messages of peers, tools and joining nodes.

use super::control::group_status;
use super::dry_run;
use super::isolation;
use super::join::identify::Identity;
use super::live_settings::CurrentChain;
use super::other_cluster::OtherCluster;
use super::outdated_files::Witnesses;
use super::packet_sender::PacketSender;
use super::reload::ReloadRequests;
use super::settings_answers::RELEASE;
use super::state_copies::StateCopies;
use super::system_view::SystemView;
use super::timing_change::TimingRefusal;
use super::witness_records::{FILE_STATE_BYTE, FileState};
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::node::NodeConfig;
use crate::config::shared_settings::{JoiningLevel, SharedSettings};
use crate::counters::{CounterSnapshot, Counters, Event};
use crate::pipe::SteeredChain;
use crate::pipe::drop_log::DropLog;
use crate::router::Router;
use crate::state::cluster::LocalShard;
use nearstate_placement::api::{Request, Response, ShardRole, ShardStatus, StatusReport};
use nearstate_placement::backup_messages::BackupRequest;
use nearstate_placement::presence::{self, Answer, Neighbour, Presence, Question};
use nearstate_placement::settings::{JoiningMember, LEVEL};
use nearstate_placement::system::SystemCommand;
use nearstate_placement::timing_bounds::TimingBounds;
use nearstate_store::clock::boot_now;
use nearstate_store::consensus::Timing;
use nearstate_store::driver::{AppHandler, Store};
use nearstate_store::{LogIndex, NodeId, ShardId, TableReader, Time};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

/// Begins the names of counters for reads that go over TCP instead of RDMA, before the reason.
pub(super) const FALLBACK: &str = "rdma_fallback:";

/// Begins the names of a pipe's own counters, before its number.
pub(super) const PIPE: &str = "pipe:";

/// Why a joining node with other settings is refused.
const SETTINGS_DIFFER: &str = "differ from the cluster's: all nodes need the same, or this one \
               would process packets differently (only firewall rules and the \
               load balancer's services may differ, while a change goes from \
               node to node)";

/// The state from which a node answers.
pub struct Answers {
    /// This node's id.
    pub(super) node: NodeId,
    /// Random number of this node's incarnation.
    pub(super) nonce: u64,
    /// Ended clusters that this one replaces.
    pub(super) replaces: Vec<u64>,
    /// The last contact with another cluster of this name.
    pub(super) other_cluster: OtherCluster,
    /// Name of this node.
    pub(super) name: String,
    /// When this process started.
    pub(super) started: Time,
    /// The newest map.
    pub(super) view: SystemView,
    /// The store, once it has started. The store needs and keeps its handler, so this reference is
    /// weak.
    pub(super) started_store: OnceLock<Weak<Store>>,
    /// Records of other nodes' files. Set in a durable node.
    pub(super) witnesses: OnceLock<Arc<Witnesses>>,
    /// Counters of each pipe, once they run.
    pub(super) counters: OnceLock<Vec<Arc<Counters>>>,
    /// The last packets that each pipe dropped, once they run.
    pub(super) drops: OnceLock<Vec<Arc<DropLog>>>,
    /// A copy of the node's router, once the pipes run and if the node has one.
    pub(super) router: OnceLock<Router>,
    /// Exchanges packets with other nodes. Set once there is a pipe, if the chain hands packets
    /// over.
    pub(super) packet_sender: OnceLock<PacketSender>,
    /// Takes requests to read the node's files again, once the node runs.
    pub(super) reloads: OnceLock<ReloadRequests>,
    /// The copy of a shard that a backup is fetching.
    pub(super) copies: StateCopies,
    /// Tables by shard number.
    pub(super) replicas: Vec<Option<LocalShard>>,
    /// The network functions, with the steering of their packets.
    pub(super) chain: CurrentChain,
    /// Settings that a joining node must have as well.
    pub(super) settings: SharedSettings,
    /// The document with which this node forms a cluster, or raises the level of an older one.
    pub(super) first_document: OnceLock<String>,
    /// The highest level that this node knows.
    pub(super) level: u32,
    /// This node's timing.
    pub(super) timing: TimingBounds,
}

/// [`AppHandler`] of a node.
#[derive(Clone)]
pub(super) struct Handler(pub(super) Arc<Answers>);

impl AppHandler for Handler {
    fn handle(
        &self,
        from: Option<NodeId>,
        request: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send>> {
        let answers = self.0.clone();
        Box::pin(async move {
            if answers.level > 0 && presence::is_text(&request) {
                if let Ok(asked) = BackupRequest::decode(&request) {
                    return answers.backup_answer(asked).await.encode();
                }
                let answer = match Question::decode(&request) {
                    Ok(question) => answers.answer_question(question).await,
                    Err(error) => {
                        let reason = format!("this release cannot answer the question: {error}");
                        Answer::Refused { reason, retry: false }
                    }
                };
                return answer.encode();
            }
            if request.first() == Some(&FILE_STATE_BYTE) {
                return answers.answer_file_state(from, &request);
            }
            if let Some((shard, transaction)) = dry_run::read_question(&request) {
                return dry_run::answer(answers.dry_run(shard, transaction).await);
            }
            match Request::decode(&request) {
                Ok(Request::Forward(packets)) => answers.take_packets(from, &packets),
                Ok(request) => answers.answer(request).await,
                Err(error) => refused(format!("the request cannot be read: {error}"), false),
            }
            .encode()
        })
    }
}

/// Builds a refusal.
pub(super) fn refused(reason: String, retry: bool) -> Response {
    Response::Refused { reason, retry }
}

impl Answers {
    /// Creates the answers of a node that takes no packets yet. `replicas` are ordered by shard
    /// number. The system shard has no table. `chain` is the one with which the cluster was formed.
    #[must_use]
    pub fn new(
        config: &NodeConfig,
        identity: &Identity,
        view: SystemView,
        replicas: Vec<Option<LocalShard>>,
        chain: Arc<Chain>,
    ) -> Self {
        let (started, started_store, witnesses) = (boot_now(), OnceLock::new(), OnceLock::new());
        let (counters, drops, packet_sender) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        let (router, first_document) = (OnceLock::new(), OnceLock::new());
        let chain = CurrentChain::new(SteeredChain::new(chain, config.steer_seed));
        Self {
            node: identity.life.node,
            nonce: identity.life.nonce,
            replaces: identity.replaces().to_vec(),
            other_cluster: OtherCluster::default(),
            name: config.name.clone(),
            started,
            view,
            started_store,
            witnesses,
            counters,
            drops,
            router,
            packet_sender,
            reloads: OnceLock::new(),
            copies: StateCopies::default(),
            replicas,
            chain,
            settings: SharedSettings::of(config),
            first_document,
            level: LEVEL,
            timing: Timing::default().into(),
        }
    }

    /// Sets the timing of this node's store.
    #[must_use]
    pub fn with_timing(self, timing: Timing) -> Self {
        Self { timing: timing.into(), ..self }
    }

    /// Lets this node answer like a release that knows no level above this one. Simulations of
    /// upgrades use it.
    #[must_use]
    pub fn of_level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    /// Sets the chain with which this node forms a cluster, or raises the level of an older one.
    #[must_use]
    pub fn with_first_chain(self, chain: &ChainConfig) -> Self {
        self.first_document.get_or_init(|| ClusterDocument::text_of(chain));
        self
    }

    /// Describes this node to nodes that look for their cluster.
    pub(super) fn presence(&self) -> Presence {
        let (map, now) = (self.view.map(), boot_now());
        let contacts = self.store().map(|store| store.peer_contacts()).unwrap_or_default();
        Presence {
            name: self.name.clone(),
            nonce: self.nonce,
            is_member: true,
            has_memory: true,
            founds: false,
            claims: false,
            lineage: map.lineage,
            replaces: self.replaces.clone(),
            members: Neighbour::of_map(&map),
            heard: isolation::count_contacts(&map, self.node, now, &contacts) as u32,
            rival: self.other_cluster.recent(now),
            level: self.level,
            release: RELEASE.to_owned(),
            settings: self.chain.get().version(),
            table_capacity: self.table_room(),
            tables: self.count_tables(),
            timing: Some(self.timing),
        }
    }

    /// Answers a node that reports what its files hold.
    fn answer_file_state(&self, from: Option<NodeId>, request: &[u8]) -> Vec<u8> {
        match (from, self.witnesses.get(), FileState::of_question(request)) {
            (Some(node), Some(witnesses), Some(said)) => {
                witnesses.answer(self.store().as_deref(), node, &said).encode()
            }
            _ => refused("only durable nodes report their files to each other".to_owned(), false)
                .encode(),
        }
    }

    async fn answer(&self, request: Request) -> Response {
        match request {
            Request::Join { name, address, ports, nonce, settings } => {
                match self.check_joining(&name, settings).await {
                    Ok(level) => {
                        self.admit(JoiningMember { name, address, ports, nonce, level }).await
                    }
                    Err((reason, retry)) => refused(reason, retry),
                }
            }
            Request::GetMap { newer_than, wait_ms } => {
                match self.view.newer_than(newer_than, wait_ms).await {
                    Some(map) => Response::Map((*map).clone()),
                    None => Response::NoNewerMap,
                }
            }
            Request::Status => Response::Status(Box::new(self.status())),
            Request::Shard(shard) => Response::Shard(self.shard_status(boot_now(), shard)),
            Request::Trace { side, frame, passed_on, .. } => {
                let (lines, leaves) = self.trace(side, frame, passed_on).await;
                Response::Trace { lines, leaves }
            }
            Request::MoveSlots { slots, to } => {
                self.order(&SystemCommand::MoveSlots { slots, to }).await
            }
            Request::GoOnWithout { shard, gone, seen } => {
                self.go_on_without(shard, &gone, seen).await
            }
            Request::GiveUp(node) => self.give_up(node).await,
            Request::CancelMoves => self.order(&SystemCommand::CancelMoves).await,
            Request::Store(request) => Response::Store(self.store_answer(request).await),
            Request::Forward(packets) => self.take_packets(None, &packets),
            Request::Shutdown => {
                self.view.ask_to_end();
                Response::ShuttingDown
            }
        }
    }

    /// Checks the settings, the level and the timing of a joining node. Returns the level.
    async fn check_joining(
        &self,
        name: &str,
        pairs: Vec<(String, u64)>,
    ) -> Result<u32, TimingRefusal> {
        let (joining, theirs) = SharedSettings::split_level(pairs);
        let level = joining.map_or(0, |joining| joining.level);
        let needed = self.view.settings().level;
        if level < needed {
            let reason = format!(
                "the cluster is at level {needed}, and this node knows none above {level}: install \
                 the release of the other nodes (if it has that one, start it again: the level has \
                 just risen)"
            );
            return Err((reason, false));
        }
        let ours = self.settings.clone();
        let (ours, theirs) = match needed {
            0 => (ours, theirs),
            _ => (ours.without_own_choices(), theirs.without_own_choices()),
        };
        if let Some(keys) = ours.differences(&theirs) {
            return Err((format!("of its settings {keys} {SETTINGS_DIFFER}"), false));
        }
        if let Some(JoiningLevel { timing, .. }) = joining.filter(|_| needed > 0) {
            self.admit_timing(name, timing).await?;
        }
        Ok(level)
    }

    /// Returns the store while it runs.
    pub(super) fn store(&self) -> Option<Arc<Store>> {
        self.started_store.get()?.upgrade()
    }

    pub(super) fn status(&self) -> StatusReport {
        let map = self.view.map();
        let now = boot_now();
        let shards = (0..self.replicas.len() as u16).map(ShardId);
        let shards = shards.filter_map(|shard| self.shard_status(now, shard)).collect();
        let mut counters = self.pipes_counts();
        let disk = self.store().map(|store| store.disk_counts().named());
        let disk = disk.into_iter().flatten().filter(|(_, count)| *count > 0);
        counters.extend(disk.map(|(name, count)| (name.to_owned(), count)));
        let cards = self.store().map(|store| store.card_status().named());
        let cards = cards.into_iter().flatten().filter(|(_, count)| *count > 0);
        counters.extend(cards.map(|(name, count)| (format!("{FALLBACK}{name}"), count)));
        let opened = self.store().map_or(0, |store| store.card_status().opened());
        if opened > 0 {
            counters.push(("rdma_connections_opened".to_owned(), opened));
        }
        let warnings = self.port_warnings();
        if warnings > 0 {
            counters.push(("port_warnings".to_owned(), warnings));
        }
        if self.witnesses.get().is_some_and(|witnesses| witnesses.is_outdated()) {
            counters.push(("files_outdated".to_owned(), 1));
        }
        StatusReport {
            node: self.node,
            name: self.name.clone(),
            incarnation: self.node.0,
            uptime_ms: now.since_ns(self.started) / 1_000_000,
            map_epoch: map.epoch,
            shards,
            counters,
            members: self.view.member_ages(),
        }
    }

    /// Returns the counts of all pipes together. If there are several, the packets of each follow.
    fn pipes_counts(&self) -> Vec<(String, u64)> {
        let Some(pipes) = self.counters.get() else { return Vec::new() };
        let pipes: Vec<_> = pipes.iter().map(|pipe| pipe.snapshot()).collect();
        let mut counts = CounterSnapshot::of_node(&pipes).named();
        if pipes.len() > 1 {
            for (number, pipe) in pipes.iter().enumerate() {
                let events = [
                    Event::PacketsIn,
                    Event::PacketsOut,
                    Event::PortLosses,
                    Event::SecondsSaturated,
                ];
                let events = events.map(|event| (event.name(), pipe.event(event)));
                let all = events.into_iter().chain([("dropped", pipe.drops_total())]);
                counts.extend(all.map(|(name, n)| (format!("{PIPE}{number}:{name}"), n)));
            }
        }
        counts
    }

    /// Returns how often this node has warned that ports run out.
    fn port_warnings(&self) -> u64 {
        let Some(store) = self.store() else { return 0 };
        let shards = (0..self.replicas.len() as u16).map(ShardId);
        shards
            .filter_map(|shard| store.upkeep_counts(shard))
            .map(|counts| counts.port_warnings)
            .sum()
    }

    fn shard_status(&self, now: Time, shard: ShardId) -> Option<ShardStatus> {
        let store = self.store()?;
        let mut status = store.status(shard)?;
        if !store.has_part(shard) {
            // This node has left the group, so the members that it knows are outdated.
            (status.voters, status.learners) = (Vec::new(), Vec::new());
        }
        let applied = status.applied.unwrap_or(LogIndex(0));
        let lease_left_ms = (status.lease_until.since_ns(now) / 1_000_000) as u32;
        let group = group_status(self.node, now, status);
        let role = if group.is_owner {
            ShardRole::Owner
        } else if group.is_leader() {
            ShardRole::Leader
        } else if group.voters.contains(&self.node) {
            ShardRole::Follower
        } else if group.learners.contains(&self.node) {
            ShardRole::Learner
        } else {
            ShardRole::None
        };
        let reader = self.replicas.get(usize::from(shard.0))?.as_ref().map(|view| &view.reader);
        let others = group.voters.iter().chain(&group.learners).filter(|id| **id != self.node);
        let lag = if group.is_leader() {
            others.map(|id| (*id, group.lag(*id).unwrap_or(u64::MAX))).collect()
        } else {
            Vec::new()
        };
        Some(ShardStatus {
            shard,
            role,
            term: group.term,
            leader: group.leader,
            applied,
            last_log: group.last,
            lease_left_ms,
            entries: reader.map_or(0, TableReader::entries),
            capacity: store.entries_max(shard).unwrap_or(0).into(),
            voters: group.voters,
            changing: group.is_changing,
            lag,
        })
    }
}

//! State machine of the system shard: the map, the members and their ids. Only the shard's log
//! changes it.
//!
//! The machine decides no placement. It never gives out an id twice.
//!
//! **Invariant:** The map changes only as a whole, by compare-and-set on the epoch, and every
//! version keeps the rules of [`crate::system::check`]. Test:
//! `a_map_is_set_only_from_the_epoch_it_was_planned_at_and_only_within_the_rules`.
//!
//! Each change raises the epoch by one and is published to the subscribers on this node. The
//! machine also stores the cluster's [`crate::system::settings`], [`crate::system::records`] and
//! [`crate::system::pages`], which have versions of their own.

#![expect(missing_docs, reason = "rkyv's derive makes resolver fields without a text")]

pub mod check;
mod join;
mod machine;
pub mod pages;
pub mod records;
pub mod routing_log;
pub mod settings;
mod snapshot;
mod text_commands;
pub mod usage;
pub mod version_note;

use crate::archive::{self, DecodeError, limit};
use crate::limits;
use crate::map::{Map, Member, MemberState, ShardPlacement, validate_name, validate_ports};
use crate::moves::MovePhase;
use crate::system::pages::{PageWriter, Pages};
use crate::system::records::Records;
use crate::system::routing_log::{LogWriter, RoutingLog};
use crate::system::settings::{JoiningMember, LEVEL, Settings};
use nearstate_store::{Epoch, NodeId, ShardId, SlotId, Term};
use rkyv::{Archive, Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Format version of commands and replies, their first byte. Commands are stored in logs on disk.
const FORMAT: u8 = 1;

/// Commands to the system shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum SystemCommand {
    /// Forms the cluster. The first founder gets the lowest id and holds all shards alone.
    Form {
        /// The founders, normally one. Their ids are given out in order from 1; the ids and states
        /// in this list are ignored.
        members: Vec<Member>,
        /// Number of slots, a power of two.
        slots: u32,
        /// Number of flow shards.
        shards: u16,
        /// Number of replicas that each shard should have.
        replicas: u16,
        /// Random number, not 0, that becomes [`Map::lineage`].
        lineage: u64,
    },
    /// Adds a node under a new id.
    Join {
        /// Name of the node.
        name: String,
        /// Address at which peers and clients connect.
        address: SocketAddr,
        /// Packet ports: interfaces, or the file of a shared-memory port.
        ports: Vec<String>,
        /// Random number of the joining process. A retry sends the number again and gets the id of
        /// the first attempt.
        nonce: u64,
    },
    /// Reports that a node owns a shard.
    ReportOwner {
        /// The shard.
        shard: ShardId,
        /// The owner.
        node: NodeId,
        /// The term in which the owner leads.
        term: Term,
    },
    /// Changes the state of a member.
    SetMember {
        /// The member.
        id: NodeId,
        /// The new state.
        state: MemberState,
    },
    /// Replaces the map, if the map has not changed since the plan was made.
    SetMap {
        /// Epoch of the map that the plan is based on.
        expected: Epoch,
        /// The new map, with the epoch `expected + 1`.
        map: Map,
    },
    /// Orders slots to be moved to another shard.
    MoveSlots {
        /// The slots.
        slots: Vec<u16>,
        /// The target shard.
        to: ShardId,
    },
    /// Brings the first move to its next phase.
    AdvanceMove {
        /// Number of the move.
        number: u64,
        /// The phase that the move is in.
        from: MovePhase,
        /// The next phase. `None` ends the move.
        to: Option<MovePhase>,
    },
    /// Cancels all moves that have not begun to switch.
    CancelMoves,
}

impl SystemCommand {
    /// Returns the command that raises the level of a cluster while its map has this epoch. Release
    /// 0.1.0 takes it for the formation of a cluster without founders, and refuses it. So a node of
    /// that release can join at the same time: it can read the log, and the level does not rise.
    #[must_use]
    pub const fn raise_level(level: u32, Epoch(epoch): Epoch) -> Self {
        let members = Vec::new();
        Self::Form { members, slots: level, shards: 0, replicas: 0, lineage: epoch }
    }

    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        archive::encode_as(FORMAT, self)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes are no command, have another version, or exceed a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let command: Self = archive::decode_as(FORMAT, bytes, limits::COMMAND_BYTES_MAX)?;
        match &command {
            Self::Form { members, slots, shards, replicas, .. } => {
                limit("founders", members.len(), limits::REPLICAS_MAX)?;
                limit("slots", *slots as usize, limits::SLOTS_MAX)?;
                limit("flow shards", usize::from(*shards), limits::SHARDS_MAX - 1)?;
                limit("replicas", usize::from(*replicas), limits::REPLICAS_MAX)?;
                members.iter().try_for_each(crate::map::validate_member)?;
            }
            Self::Join { name, ports, .. } => {
                validate_name(name)?;
                validate_ports(ports)?;
            }
            Self::SetMap { map, .. } => map.validate()?,
            Self::MoveSlots { slots, .. } => {
                limit("slots to move", slots.len(), limits::MOVES_MAX)?;
            }
            Self::ReportOwner { .. }
            | Self::SetMember { .. }
            | Self::AdvanceMove { .. }
            | Self::CancelMoves => {}
        }
        Ok(command)
    }
}

/// Replies of the machine.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum SystemReply {
    /// The command was done, or changed nothing because its result was there already. Holds the
    /// epoch after the command.
    Done(Epoch),
    /// The node is a member. Holds its id, and the epoch after the command.
    Joined(NodeId, Epoch),
    /// The command was refused and changed nothing.
    Refused(SystemRefusal),
}

impl SystemReply {
    /// Encodes the reply for [`nearstate_store::Reply::System`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        archive::encode_as(FORMAT, self)
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// If the bytes are no reply, or have another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        archive::decode_as(FORMAT, bytes, limits::COMMAND_BYTES_MAX)
    }
}

/// Why a command was refused.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SystemRefusal {
    /// The cluster is formed already.
    #[error("the cluster is formed already; join it")]
    AlreadyFormed,
    /// The cluster is not formed yet.
    #[error("the cluster is not formed yet; try again")]
    NotFormed,
    /// The command has no founder, no flow shard, or a number of slots that is no power of two.
    #[error("a cluster needs a founder, a power of two of slots and at least one flow shard")]
    BadShape,
    /// A member of this name is alive. If that member has died, it will soon be suspected, and a
    /// retry succeeds.
    #[error("a member of this name is alive ({0}); use another name, or try again if it has died")]
    NameTaken(NodeId),
    /// The cluster has no room for another member.
    #[error("the cluster has reached its limit of members")]
    TooManyMembers,
    /// The node is not a live member.
    #[error("{0} is not a live member")]
    UnknownNode(NodeId),
    /// The shard does not exist.
    #[error("there is no {0}")]
    UnknownShard(ShardId),
    /// A later owner was reported already.
    #[error("a later owner was reported already, in {0}")]
    OldTerm(Term),
    /// The map has changed since the plan was made. The planner has to plan again.
    #[error("the map has moved on to {0}; plan again")]
    EpochMoved(Epoch),
    /// The slot does not exist, or is moving to another shard.
    #[error("{0} cannot be moved there: the slot does not exist, or is moving to another shard")]
    SlotBusy(SlotId),
    /// The target is the system shard or does not exist.
    #[error("slots cannot be moved to {0}: name a flow shard, 1 to {1}")]
    NoTarget(ShardId, u16),
    /// Too many moves are ordered.
    #[error("{0} moves are ordered, more than {1}: order fewer, or wait until some are done")]
    TooManyMoves(u32, u32),
    /// The move has reached another phase, or was cancelled.
    #[error("move {0} is in another phase, or has ended")]
    MoveWentOn(u64),
    /// The map breaks a rule.
    #[error("the map breaks a rule: {0}")]
    BadMap(String),
}

/// Called with each new map, in order.
pub type Publish = Arc<dyn Fn(Arc<Map>) + Send + Sync>;
/// Called with each change of the cluster's settings, in order.
pub type PublishSettings = Arc<dyn Fn(Arc<Settings>) + Send + Sync>;
/// Called with each change of the cluster's records, in order.
pub type PublishRecords = Arc<dyn Fn(Arc<Records>) + Send + Sync>;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
struct State {
    map: Map,
    /// The next id to give out. It only rises (P6).
    next_id: u64,
    /// Ids by the random number of the joining process, oldest first.
    joins: Vec<(u64, NodeId)>,
    /// Number of the next move.
    next_move: u64,
}

/// State machine of the system shard.
pub struct SystemMachine {
    state: State,
    settings: Settings,
    records: Records,
    /// The tasks of this node read them in place, because they are large.
    pages: watch::Sender<Pages>,
    routing_log: watch::Sender<RoutingLog>,
    snapshot: Option<(LogWriter, PageWriter)>,
    publish: Publish,
    publish_settings: Option<PublishSettings>,
    publish_records: PublishRecords,
}

impl SystemMachine {
    /// Creates the machine of a cluster that is not formed yet.
    #[must_use]
    pub fn new(publish: Publish) -> Self {
        let state = State { map: Map::unformed(), next_id: 1, joins: Vec::new(), next_move: 1 };
        let (settings, records, pages, routing_log, snapshot) = Default::default();
        let publish_records = Arc::new(drop);
        Self {
            state,
            settings,
            records,
            pages,
            routing_log,
            snapshot,
            publish,
            publish_settings: None,
            publish_records,
        }
    }

    /// Publishes changes of the cluster's settings as well.
    #[must_use]
    pub fn with_settings(self, publish: PublishSettings) -> Self {
        Self { publish_settings: Some(publish), ..self }
    }

    /// The cluster's settings.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The current map.
    #[must_use]
    pub const fn map(&self) -> &Map {
        &self.state.map
    }

    fn execute(&mut self, command: SystemCommand) -> Result<SystemReply, SystemRefusal> {
        let formed = self.state.map.is_formed();
        match command {
            SystemCommand::Form {
                members, slots: level @ 1..=LEVEL, shards: 0, lineage, ..
            } if members.is_empty() => self.raise_level(level, Epoch(lineage)),
            SystemCommand::Form { members, slots, shards, replicas, lineage } => {
                let wanted = Shape { slots, shards, replicas, lineage };
                self.form(members, wanted)
            }
            _ if !formed => Err(SystemRefusal::NotFormed),
            SystemCommand::Join { name, address, ports, nonce } => {
                self.join(JoiningMember { name, address, ports, nonce, level: 0 })
            }
            SystemCommand::ReportOwner { shard, node, term } => {
                self.report_owner(shard, node, term)
            }
            SystemCommand::SetMember { id, state } => self.set_member(id, state),
            SystemCommand::SetMap { expected, map } => self.set_map(expected, map),
            SystemCommand::MoveSlots { slots, to } => self.move_slots(&slots, to),
            SystemCommand::AdvanceMove { number, from, to } => self
                .change_moves(|map| map.advance_move(number, from, to))
                .unwrap_or(Err(SystemRefusal::MoveWentOn(number))),
            SystemCommand::CancelMoves => {
                let changed = self.change_moves(Map::cancel_moves);
                changed.unwrap_or_else(|| Ok(self.done_unchanged()))
            }
        }
    }

    fn move_slots(&mut self, slots: &[u16], to: ShardId) -> Result<SystemReply, SystemRefusal> {
        let shards = self.state.map.shards.len() as u16;
        if to == ShardId::SYSTEM || to.0 >= shards {
            return Err(SystemRefusal::NoTarget(to, shards - 1));
        }
        let mut map = self.state.map.clone();
        let next =
            map.order_moves(self.state.next_move, slots, to).map_err(SystemRefusal::SlotBusy)?;
        if map.moves.len() > limits::MOVES_MAX {
            let count = map.moves.len() as u32;
            let limit = limits::MOVES_MAX as u32;
            return Err(SystemRefusal::TooManyMoves(count, limit));
        }
        if next == self.state.next_move {
            return Ok(self.done_unchanged());
        }
        (self.state.map, self.state.next_move) = (map, next);
        self.changed();
        Ok(self.done_unchanged())
    }

    /// Changes the moves if the result keeps the rules. Returns `None` if `change` changed nothing.
    fn change_moves(
        &mut self,
        change: impl FnOnce(&mut Map) -> bool,
    ) -> Option<Result<SystemReply, SystemRefusal>> {
        let mut map = self.state.map.clone();
        if !change(&mut map) {
            return None;
        }
        map.epoch.0 += 1;
        let is_ours = |broken: &check::Violation| {
            use check::Violation as V;
            matches!(broken, V::SlotMoved(_) | V::BrokenMove(_) | V::Malformed(_))
        };
        if let Some(broken) = check::check_step(&self.state.map, &map).into_iter().find(is_ours) {
            return Some(Err(SystemRefusal::BadMap(broken.to_string())));
        }
        self.state.map = map;
        Some(Ok(self.done()))
    }

    fn form(&mut self, members: Vec<Member>, shape: Shape) -> Result<SystemReply, SystemRefusal> {
        if self.state.map.is_formed() {
            return Err(SystemRefusal::AlreadyFormed);
        }
        if members.is_empty() || shape.shards == 0 || !shape.slots.is_power_of_two() {
            return Err(SystemRefusal::BadShape);
        }
        let ids = self.state.next_id..;
        let members: Vec<Member> = members
            .into_iter()
            .zip(ids)
            .map(|(member, id)| Member { id: NodeId(id), state: MemberState::Alive, ..member })
            .collect();
        let founder = members[0].id;
        let next_id = self.state.next_id + members.len() as u64;
        let shard = |number| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![founder],
            preferred: founder,
            owner: None,
        };
        let map = Map {
            epoch: Epoch(1),
            lineage: shape.lineage,
            slots: shape.slots,
            replicas_wanted: shape.replicas.max(1),
            slot_to_shard: Map::first_slots(shape.slots, shape.shards),
            shards: (0..=shape.shards).map(shard).collect(),
            members,
            moves: Vec::new(),
        };
        if let Some(broken) = check::check_map(&map).first() {
            return Err(SystemRefusal::BadMap(broken.to_string()));
        }
        self.state.map = map;
        self.state.next_id = next_id;
        Ok(self.done())
    }

    fn report_owner(
        &mut self,
        shard: ShardId,
        node: NodeId,
        term: Term,
    ) -> Result<SystemReply, SystemRefusal> {
        if !self.state.map.state_of(node).is_live() {
            return Err(SystemRefusal::UnknownNode(node));
        }
        let placement = self
            .state
            .map
            .shards
            .get_mut(usize::from(shard.0))
            .ok_or(SystemRefusal::UnknownShard(shard))?;
        match placement.owner {
            Some(known) if known == (node, term) => return Ok(self.done_unchanged()),
            // One term has one leader. An equal term with another node is therefore outdated as
            // well.
            Some((_, known)) if known >= term => return Err(SystemRefusal::OldTerm(known)),
            _ => placement.owner = Some((node, term)),
        }
        self.changed();
        Ok(self.done_unchanged())
    }

    fn set_member(&mut self, id: NodeId, to: MemberState) -> Result<SystemReply, SystemRefusal> {
        let known = self.state.map.member(id).ok_or(SystemRefusal::UnknownNode(id))?;
        if known.state == to {
            return Ok(self.done_unchanged());
        }
        let before = self.state.clone();
        self.edit_member(id, to);
        self.state.map.epoch.0 += 1;
        // Checks only what a step of a map may do to a member. The preferred owner may stay a dead
        // node until the planner has seen the change.
        let broken = check::check_step(&before.map, &self.state.map)
            .into_iter()
            .find(|broken| !matches!(broken, check::Violation::PreferredDead(..)));
        if let Some(broken) = broken {
            self.state = before;
            return Err(SystemRefusal::BadMap(broken.to_string()));
        }
        self.publish_map();
        Ok(self.done_unchanged())
    }

    fn edit_member(&mut self, id: NodeId, to: MemberState) {
        let member = self.state.map.members.iter_mut().find(|member| member.id == id);
        member.expect("the caller has found the member").state = to;
    }

    fn set_map(&mut self, expected: Epoch, map: Map) -> Result<SystemReply, SystemRefusal> {
        let now = self.state.map.epoch;
        if now != expected {
            return Err(SystemRefusal::EpochMoved(now));
        }
        if map.epoch.0 != now.0 + 1 {
            return Err(SystemRefusal::BadMap("its epoch is not the next one".to_owned()));
        }
        if map.members.len() != self.state.map.members.len() {
            return Err(SystemRefusal::BadMap("members are added by joining only".to_owned()));
        }
        let known = &self.state.map;
        if (&map.moves, &map.slot_to_shard) != (&known.moves, &known.slot_to_shard) {
            return Err(SystemRefusal::BadMap("slots move by orders only".to_owned()));
        }
        // Replicas of earlier releases refuse such a map, so this one must too.
        let has_moved = |old: &Member| {
            let new = map.member(old.id);
            new.is_some_and(|new| (new.address, &new.ports) != (old.address, &old.ports))
        };
        if known.members.iter().any(has_moved) {
            return Err(SystemRefusal::BadMap("members move by their requests only".to_owned()));
        }
        if let Some(broken) =
            check::check_step_at(self.settings.level, &self.state.map, &map).first()
        {
            return Err(SystemRefusal::BadMap(broken.to_string()));
        }
        self.state.map = map;
        Ok(self.done())
    }

    fn changed(&mut self) {
        self.state.map.epoch.0 += 1;
        self.publish_map();
    }

    fn done(&self) -> SystemReply {
        self.publish_map();
        self.done_unchanged()
    }

    const fn done_unchanged(&self) -> SystemReply {
        SystemReply::Done(self.state.map.epoch)
    }

    fn publish_map(&self) {
        (self.publish)(Arc::new(self.state.map.clone()));
    }

    fn raise_level(&mut self, level: u32, asked: Epoch) -> Result<SystemReply, SystemRefusal> {
        let before = self.settings.level;
        let now = self.state.map.epoch;
        if !self.settings.raise(level, (asked, now)) {
            return Err(SystemRefusal::EpochMoved(now));
        }
        if self.settings.level != before {
            self.publish_all_settings();
        }
        Ok(self.done_unchanged())
    }
}

/// Parameters of a new cluster.
struct Shape {
    slots: u32,
    shards: u16,
    replicas: u16,
    lineage: u64,
}

#[cfg(test)]
mod tests;

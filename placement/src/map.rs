//! The map: slot -> shard -> owner and replicas, the members, and an epoch that only rises.
//!
//! A map is a value. A published version is never changed; each new version is published whole.
//! This module does not decide what a map should contain. Decoding checks limits and references;
//! the rules for a correct map are in [`crate::system::check`].

use crate::archive::{self, DecodeError, limit};
use crate::limits;
use crate::moves::SlotMove;
use core::fmt;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{Epoch, NodeId, ShardId, SlotId, Term};
use rkyv::{Archive, Deserialize, Serialize};
use std::net::SocketAddr;

/// State of a member, as the owner of the system shard judges it.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub enum MemberState {
    /// The member was heard from recently.
    Alive,
    /// The member has been silent for a while. It gets no packets and owns nothing, but keeps its
    /// replicas. It becomes alive again when it is heard from.
    Suspected,
    /// The member was given up. Its id never comes back (P6); a replacement gets a new id.
    Dead,
    /// The member is dead, and no group has it as a voter or replica any more.
    Retired,
    /// The member is shutting down in order. It still votes and serves, and hands over what it
    /// owns.
    Leaving,
    /// The member has handed over what it owned and has ended. Final, as [`MemberState::Dead`].
    Left,
    /// The member has left, and no group has it as a voter or replica any more.
    Departed,
}

impl MemberState {
    /// Whether the member's process may still run and take part.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspected | Self::Leaving)
    }

    /// Whether the member has ended while groups may still count it among their voters.
    #[must_use]
    pub const fn is_gone(self) -> bool {
        matches!(self, Self::Dead | Self::Left)
    }

    /// Whether no group counts the member any more. The map keeps it for reports only.
    #[must_use]
    pub const fn is_past(self) -> bool {
        matches!(self, Self::Retired | Self::Departed)
    }

    /// The state that follows when no group counts the member any more.
    #[must_use]
    pub const fn retired(self) -> Self {
        match self {
            Self::Left | Self::Departed => Self::Departed,
            _ => Self::Retired,
        }
    }

    /// Name of the state in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspected => "suspected",
            Self::Dead => "dead",
            Self::Retired => "retired",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Departed => "departed",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One incarnation of a node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Id of this incarnation.
    pub id: NodeId,
    /// Name of the node. It stays the same over incarnations.
    pub name: String,
    /// Address at which peers and clients connect.
    pub address: SocketAddr,
    /// Packet ports: interfaces, or the file of a shared-memory port. Empty for a node that replays
    /// a capture.
    pub ports: Vec<String>,
    /// State of the member.
    pub state: MemberState,
}

impl Member {
    /// Formats the member for reports: `n1 (id 3)`.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{} (id {})", self.name, self.id.0)
    }

    /// Whether the node only replays a capture. It ends with the capture, so no shard may depend on
    /// it.
    #[must_use]
    pub const fn replays_capture(&self) -> bool {
        self.ports.is_empty()
    }

    /// Whether the node must not hold replicas while other nodes can, because it replays a capture.
    pub(crate) fn is_visitor(&self) -> bool {
        self.replays_capture() && !mutant::is(Mutant::VisitorsVote)
    }
}

/// Placement of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ShardPlacement {
    /// The shard. Equal to its index in [`Map::shards`].
    pub shard: ShardId,
    /// The nodes that should hold a replica, ascending.
    pub replicas: Vec<NodeId>,
    /// The node that should own the shard, one of the replicas.
    pub preferred: NodeId,
    /// The last reported owner, and the term in which it leads. May be out of date.
    pub owner: Option<(NodeId, Term)>,
}

/// One version of the map.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// Version of the map. 0 only before the cluster is formed.
    pub epoch: Epoch,
    /// Random number of the cluster, drawn when it is formed. Distinguishes it from another cluster
    /// of the same name. Never changes; 0 only before the cluster is formed.
    pub lineage: u64,
    /// Number of slots, a power of two. 0 only before the cluster is formed.
    pub slots: u32,
    /// Number of replicas that each shard should have.
    pub replicas_wanted: u16,
    /// The shard of each slot, indexed by slot.
    pub slot_to_shard: Vec<u16>,
    /// All shards, indexed by number. The first is the system shard, which has no slots.
    pub shards: Vec<ShardPlacement>,
    /// All members, by ascending id.
    pub members: Vec<Member>,
    /// Ordered moves of slots, oldest first. The first one is under way.
    pub moves: Vec<SlotMove>,
}

impl Map {
    /// The map of a cluster that is not formed yet.
    #[must_use]
    pub const fn unformed() -> Self {
        Self {
            epoch: Epoch(0),
            lineage: 0,
            slots: 0,
            replicas_wanted: 0,
            slot_to_shard: Vec::new(),
            shards: Vec::new(),
            members: Vec::new(),
            moves: Vec::new(),
        }
    }

    /// The shard of each slot in a new cluster of `shards` flow shards: slots are dealt out in
    /// turn. Each replica's table starts with this assignment. Its log records later moves.
    #[must_use]
    pub fn first_slots(slots: u32, shards: u16) -> Vec<u16> {
        (0..slots).map(|slot| 1 + (slot % u32::from(shards)) as u16).collect()
    }

    /// Whether the cluster is formed.
    #[must_use]
    pub const fn is_formed(&self) -> bool {
        self.epoch.0 > 0
    }

    /// Encodes the map for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        archive::encode(self)
    }

    /// Decodes a map from the network.
    ///
    /// # Errors
    /// If the bytes are not a map, or a part exceeds its limit or refers to something that does not
    /// exist.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let map: Self = archive::decode(bytes, limits::MAP_BYTES_MAX)?;
        map.validate()?;
        Ok(map)
    }

    /// Checks that all parts are within their limits and all references lead to existing parts.
    ///
    /// # Errors
    /// Names the part that is wrong.
    pub fn validate(&self) -> Result<(), DecodeError> {
        limit("slots", self.slots as usize, limits::SLOTS_MAX)?;
        limit("shards", self.shards.len(), limits::SHARDS_MAX)?;
        limit("members", self.members.len(), limits::MEMBERS_MAX)?;
        limit("moves", self.moves.len(), limits::MOVES_MAX)?;
        limit("replicas wanted", self.replicas_wanted.into(), limits::REPLICAS_MAX)?;
        if self.slot_to_shard.len() != self.slots as usize {
            return Err(inconsistent(
                "the number of slots differs from the number of assigned shards",
            ));
        }
        if self.slot_to_shard.iter().any(|&shard| usize::from(shard) >= self.shards.len()) {
            return Err(inconsistent("a slot belongs to a shard that does not exist"));
        }
        let exists = |shard: ShardId| usize::from(shard.0) < self.shards.len();
        let leads =
            |m: &SlotMove| self.shard_of(m.slot).is_some() && exists(m.from) && exists(m.to);
        if !self.moves.iter().all(leads) || !self.moves.is_sorted_by(|a, b| a.number < b.number) {
            return Err(inconsistent(
                "moves are out of order, or name a slot or shard that does not exist",
            ));
        }
        for (number, placement) in self.shards.iter().enumerate() {
            limit("replicas", placement.replicas.len(), limits::REPLICAS_MAX)?;
            if usize::from(placement.shard.0) != number {
                return Err(inconsistent("shards are out of order"));
            }
        }
        self.members.iter().try_for_each(validate_member)?;
        if !self.members.is_sorted_by(|a, b| a.id < b.id) {
            return Err(inconsistent("members are out of order"));
        }
        Ok(())
    }

    /// The shard of a slot. Constant time, no allocation.
    #[must_use]
    pub fn shard_of(&self, slot: SlotId) -> Option<ShardId> {
        self.slot_to_shard.get(usize::from(slot.0)).map(|&shard| ShardId(shard))
    }

    /// The last reported owner of a slot. Constant time, no allocation.
    #[must_use]
    pub fn owner_of(&self, slot: SlotId) -> Option<NodeId> {
        self.shard(self.shard_of(slot)?)?.owner.map(|(node, _)| node)
    }

    /// The placement of a shard.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> Option<&ShardPlacement> {
        self.shards.get(usize::from(shard.0))
    }

    /// The member with an id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        let at = self.members.binary_search_by_key(&id, |member| member.id).ok()?;
        Some(&self.members[at])
    }

    /// Formats a node for reports: `n1 (id 3)`.
    #[must_use]
    pub fn label(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| format!("unknown (id {})", id.0), Member::label)
    }

    /// The state of a node. A node that is not in the map is retired.
    #[must_use]
    pub fn state_of(&self, id: NodeId) -> MemberState {
        self.member(id).map_or(MemberState::Retired, |member| member.state)
    }

    /// The newest live member of this name.
    #[must_use]
    pub fn live_member_named(&self, name: &str) -> Option<&Member> {
        self.members.iter().rev().find(|member| member.name == name && member.state.is_live())
    }

    /// The number of flow shards that a node should own.
    #[must_use]
    pub(crate) fn owned_by(&self, node: NodeId) -> usize {
        let flow = self.shards.iter().filter(|shard| shard.shard != ShardId::SYSTEM);
        flow.filter(|shard| shard.preferred == node).count()
    }

    /// Members that are alive, by ascending id.
    pub fn alive(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.state == MemberState::Alive)
    }

    /// Members that may get replicas, by ascending id: the live ones that take packets. If all live
    /// members replay captures, those.
    pub fn hosts(&self) -> impl Iterator<Item = &Member> {
        let takes_packets = |member: &Member| !member.is_visitor();
        let any = self.members.iter().any(|member| member.state.is_live() && takes_packets(member));
        self.alive().filter(move |member| !any || takes_packets(member))
    }

    /// Live members that replay captures and hold replicas although another node could hold them.
    /// These are founders.
    pub(crate) fn capture_nodes_with_replicas(&self) -> impl Iterator<Item = NodeId> {
        let has_host = self.hosts().any(|member| !member.is_visitor());
        let keeps = |id: NodeId| self.shards.iter().any(|shard| shard.replicas.contains(&id));
        let players = self.alive().filter(move |member| has_host && member.is_visitor());
        players.map(|member| member.id).filter(move |id| keeps(*id))
    }
}

/// Checks that a member from the network is within its limits.
///
/// # Errors
/// Names the part that exceeds its limit.
pub fn validate_member(member: &Member) -> Result<(), DecodeError> {
    validate_name(&member.name)?;
    validate_ports(&member.ports)
}

/// Checks the packet ports of a node.
///
/// # Errors
/// Names the part that exceeds its limit.
pub fn validate_ports(ports: &[String]) -> Result<(), DecodeError> {
    limit("ports of a node", ports.len(), limits::PORTS_MAX)?;
    ports.iter().try_for_each(|port| limit("bytes of a port", port.len(), limits::PORT_BYTES_MAX))
}

/// Checks the name of a node. Names consist of letters, digits, `-`, `_` and `.`, because they
/// become parts of log lines and file names.
///
/// # Errors
/// If the name is empty, too long, begins with a dot or has other characters.
pub fn validate_name(name: &str) -> Result<(), DecodeError> {
    limit("bytes of a name", name.len(), limits::NAME_BYTES_MAX)?;
    let plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_' | b'.');
    if name.is_empty() || name.starts_with('.') || !name.bytes().all(plain) {
        return Err(inconsistent(
            "a name consists of letters, digits, `-`, `_` and `.`, and does not begin with a dot",
        ));
    }
    Ok(())
}

fn inconsistent(what: &str) -> DecodeError {
    DecodeError::Inconsistent(what.to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A map of three nodes, two flow shards and eight slots.
    pub(crate) fn sample() -> Map {
        let member = |id: u64| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: SocketAddr::from(([127, 0, 0, 1], 9000 + id as u16)),
            ports: vec![format!("ports/n{id}")],
            state: MemberState::Alive,
        };
        let shard = |number: u16| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            preferred: NodeId(1 + u64::from(number)),
            owner: Some((NodeId(1 + u64::from(number)), Term(1))),
        };
        Map {
            epoch: Epoch(5),
            lineage: 0x1e,
            slots: 8,
            replicas_wanted: 3,
            slot_to_shard: vec![1, 2, 1, 2, 1, 2, 1, 2],
            shards: (0..3).map(shard).collect(),
            members: (1..4).map(member).collect(),
            moves: vec![],
        }
    }

    #[test]
    fn lookups_lead_from_slot_to_owner() {
        let map = sample();
        assert_eq!(map.shard_of(SlotId(3)), Some(ShardId(2)));
        assert_eq!(map.owner_of(SlotId(3)), Some(NodeId(3)));
        assert_eq!(map.owner_of(SlotId(8)), None);
        assert_eq!(map.live_member_named("n2").map(|m| m.id), Some(NodeId(2)));
        assert_eq!(map.state_of(NodeId(77)), MemberState::Retired);
    }

    #[test]
    fn a_map_survives_the_wire_at_any_alignment() {
        let map = sample();
        let mut shifted = vec![0_u8];
        shifted.extend(map.encode());
        assert_eq!(Map::decode(&shifted[1..]), Ok(map));
    }

    #[test]
    fn maps_with_dangling_references_are_refused() {
        type Edit = fn(&mut Map);
        let edits: [(&str, Edit); 9] = [
            ("a slot without a shard", |map| map.slot_to_shard.truncate(7)),
            ("a shard that does not exist", |map| map.slot_to_shard[0] = 3),
            ("shards out of order", |map| map.shards.swap(0, 1)),
            ("members out of order", |map| map.members.swap(0, 1)),
            ("a member twice", |map| map.members[1].id = NodeId(1)),
            ("a name with a slash", |map| map.members[0].name = "../n1".into()),
            ("a long name", |map| map.members[0].name = "n".repeat(33)),
            ("many replicas", |map| map.shards[1].replicas = vec![NodeId(1); 8]),
            ("many members", |map| {
                let member = map.members[0].clone();
                map.members =
                    (0..257).map(|id| Member { id: NodeId(id), ..member.clone() }).collect();
            }),
        ];
        for (name, edit) in edits {
            let mut map = sample();
            edit(&mut map);
            assert!(Map::decode(&map.encode()).is_err(), "{name}");
        }
    }

    proptest! {
        #[test]
        fn damaged_bytes_never_panic(at in 0_usize..400, bit in 0_u8..8, cut in 0_usize..400) {
            let mut bytes = sample().encode();
            let end = bytes.len().saturating_sub(cut);
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            let _ = Map::decode(&bytes[..end]);
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Map::decode(&bytes);
        }
    }
}

//! Questions to a node and its answers: how starting nodes find their cluster, and how operators
//! change it. New control messages belong here.
//!
//! The messages are JSON text. Readers ignore unknown fields, so later versions may add some. The
//! first byte is `{`, which no message of [`crate::messages::api`] begins with. Nodes that do not
//! know a message refuse it and keep the connection.

use crate::archive::{DecodeError, limit};
use crate::limits;
use crate::map::{Map, validate_name, validate_ports};
use crate::messages::reload::ReloadReport;
use crate::system::settings::{DOCUMENT_BYTES_MAX, NOTE_BYTES_MAX, SETTINGS_BYTES_MAX, Settings};
use crate::timing_bounds::TimingBounds;
use nearstate_store::pools::pool_set::ADDRESSES_OF_ALL_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

/// Most slots in one [`Question::Arrivals`].
pub const ARRIVALS_TOLD_MAX: usize = 1024;
/// Ports in one [`PortsLeft`].
pub const RESERVED_PORTS_TOLD_MAX: usize = 4096;

/// First byte of every message in text form.
const TEXT_BEGINS: u8 = b'{';

/// Requests in text form. Variants without fields have braces, so that their text is an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// Asks which cluster the node is in, or was in.
    Presence {
        /// Presence of the node that asks, if that node is a member.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<Box<Presence>>,
    },
    /// Asks for the cluster's settings as soon as they are newer than the given ones.
    Settings {
        /// Level and version that the asking node has ([`Settings::mark`]).
        newer_than: (u32, u64),
        /// Longest wait. After it the node answers [`Answer::NoNewerSettings`].
        wait_ms: u32,
    },
    /// Checks a change of the settings, and applies it unless it is only a trial.
    ApplySettings(SettingsChange),
    /// Records the new address and packet ports of a durable node that returns.
    MoveMember {
        /// The node's id.
        node: u64,
        /// Address at which peers and clients connect.
        address: SocketAddr,
        /// Packet ports, as in [`crate::Member`].
        ports: Vec<String>,
    },
    /// Changes how many replicas each shard should have.
    SetReplicas {
        /// The new number.
        wanted: u16,
    },
    /// Raises the largest number of entries of each flow shard.
    SetTableCapacity {
        /// The new number.
        entries: u32,
    },
    /// Adds flow shards.
    SetShards {
        /// The new number of flow shards.
        wanted: u16,
    },
    /// Checks the new timing of a durable node that returns, and records it.
    AdmitTiming {
        /// The node's name.
        name: String,
        /// Its timing.
        timing: TimingBounds,
    },
    /// Asks the owner of a shard for the ports in use that no host gets any longer.
    PortsLeft {
        /// The shard.
        shard: u16,
    },
    /// Tells the owner of slots how many of their packets have arrived at another node.
    Arrivals {
        /// The other node's id.
        node: u64,
        /// Slots with their packets, at most [`ARRIVALS_TOLD_MAX`].
        packets: Vec<(u16, u32)>,
    },
    /// Asks which levels the members know.
    Levels {},
    /// Raises the level of the cluster to the highest one that all members know.
    RaiseLevel {},
    /// Asks a member to read its configuration and key file again.
    Reload {},
}

/// A change of the cluster's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct SettingsChange {
    /// Number of the version that the document was made from. 0 stands for the newest one.
    pub after: u64,
    /// The operator's note.
    pub note: String,
    /// The new document.
    #[serde(with = "crate::packed_text")]
    pub document: String,
    /// Whether the node only checks and explains the change.
    pub is_trial: bool,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// Answers [`Question::Presence`].
    Presence(Presence),
    /// The cluster's settings.
    Settings(Settings),
    /// No newer settings came within the time that the question allowed.
    NoNewerSettings {},
    /// The change was applied, or can be.
    Change {
        /// The version in force.
        version: u64,
        /// What changes for packets, one line for each effect.
        effects: Vec<String>,
    },
    /// Answers [`Question::PortsLeft`].
    PortsLeft(PortsLeft),
    /// Answers [`Question::Levels`] and [`Question::RaiseLevel`].
    Levels {
        /// The level of the cluster.
        level: u32,
        /// The members that may return.
        members: Vec<MemberLevel>,
    },
    /// The order is in the map. Maps of this epoch and later show it.
    Ordered {
        /// The epoch.
        epoch: u64,
    },
    /// Answers [`Question::Reload`].
    Reload(ReloadReport),
    /// Answers [`Question::Arrivals`].
    Noted {},
    /// The request was refused and changed nothing.
    Refused {
        /// The reason, and what the operator can do.
        reason: String,
        /// Whether the same request may succeed later.
        retry: bool,
    },
}

/// The highest level that a member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct MemberLevel {
    /// The member, with its id.
    pub member: String,
    /// The level. `None` if the member does not answer.
    pub level: Option<u32>,
    /// The member's release. Empty if the member does not answer or is of release 0.1.0.
    pub release: String,
    /// Version of the settings by which the member processes packets, or 0.
    pub settings: u64,
    /// Entries for which each of the member's tables has room, or 0.
    pub table_capacity: u32,
    /// Number of the member's tables, or 0.
    pub tables: u16,
    /// The member's timing, if known.
    pub timing: Option<TimingBounds>,
}

/// Ports of a shard that mappings still use, although no host gets them any longer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct PortsLeft {
    /// Whether the node owns the shard. Otherwise the rest is empty.
    pub is_owner: bool,
    /// All closing addresses, with the number of mappings in this shard.
    pub closing: Vec<ClosingMappings>,
    /// Ports that are reserved for port forwards: protocol and external endpoint. At most
    /// [`RESERVED_PORTS_TOLD_MAX`].
    pub reserved: Vec<(u8, SocketAddrV4)>,
}

/// A closing address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ClosingMappings {
    /// The address.
    pub address: Ipv4Addr,
    /// Number of mappings that use it.
    pub mappings: u64,
}

/// Describes a node and its cluster, or the cluster that it was in before it lost its memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Presence {
    /// Name of the node.
    pub name: String,
    /// Random number of the node's process.
    pub nonce: u64,
    /// Whether the node is a member. Otherwise it is still starting.
    pub is_member: bool,
    /// Whether the node has the state of its last process, or will read that state from its disk.
    pub has_memory: bool,
    /// Whether the node may form a cluster if no cluster is alive.
    pub founds: bool,
    /// Whether the node is about to form a cluster.
    pub claims: bool,
    /// Lineage of the node's present or last cluster. 0 if the node knows none.
    pub lineage: u64,
    /// Lineages of earlier clusters that this cluster replaces.
    pub replaces: Vec<u64>,
    /// Members of the cluster, as far as the node knows.
    pub members: Vec<Neighbour>,
    /// Number of members that the node hears from, including itself.
    pub heard: u32,
    /// Another cluster of the same name that members of this cluster have met.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rival: Option<Rival>,
    /// The highest level that the node knows ([`crate::system::settings::LEVEL`]).
    pub level: u32,
    /// The node's release.
    pub release: String,
    /// Version of the settings by which the node processes packets. 0 if it processes none.
    pub settings: u64,
    /// Entries for which each of the node's tables has room. 0 if the node is not a member.
    pub table_capacity: u32,
    /// Number of the node's tables: the most flow shards that the cluster may have.
    pub tables: u16,
    /// The node's timing. `None` if the node is not a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timing: Option<TimingBounds>,
}

/// Another cluster of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Rival {
    /// Lineage of the other cluster.
    pub lineage: u64,
    /// Members of the other cluster.
    pub members: Vec<Neighbour>,
    /// Number of members of the other cluster that hear from each other.
    pub heard: u32,
    /// Whether another member met the cluster, and not the node that reports it.
    pub is_hearsay: bool,
}

impl Rival {
    /// The cluster that a member describes in its presence.
    #[must_use]
    pub fn of(member: &Presence) -> Self {
        let Presence { lineage, ref members, heard, .. } = *member;
        Self { lineage, members: members.clone(), heard, is_hearsay: false }
    }

    /// Rank of the cluster. Of two clusters with one name, the higher rank serves: first the one
    /// with a majority of its members, then the one that hears from more members, then the lower
    /// lineage.
    fn rank(&self) -> (bool, u32, Reverse<u64>) {
        let has_majority = self.heard as usize * 2 > self.members.len();
        (has_majority, self.heard, Reverse(self.lineage))
    }
}

impl Presence {
    fn validate(&self) -> Result<(), DecodeError> {
        validate_name(&self.name)?;
        limit("replaced clusters", self.replaces.len(), limits::REPLACED_MAX)?;
        validate_members(&self.members)?;
        self.rival.as_ref().map_or(Ok(()), |rival| validate_members(&rival.members))
    }

    /// Whether this cluster must stop using its addresses because the cluster that it met ranks
    /// higher.
    #[must_use]
    pub fn gives_way(&self) -> bool {
        self.rival.as_ref().is_some_and(|rival| rival.rank() > Rival::of(self).rank())
    }
}

/// A member and its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Neighbour {
    /// Name of the member.
    pub name: String,
    /// Address at which peers and clients connect.
    pub address: SocketAddr,
}

impl Neighbour {
    /// All live members of a map, without nodes that replay a capture and hold no replica. Such a
    /// node ends with its capture and holds no state that others could wait for.
    #[must_use]
    pub fn of_map(map: &Map) -> Vec<Self> {
        let keeps = |id| map.shards.iter().any(|shard| shard.replicas.contains(&id));
        let live = map.members.iter().filter(|member| member.state.is_live());
        let live = live.filter(|member| !member.replays_capture() || keeps(member.id));
        live.map(|m| Self { name: m.name.clone(), address: m.address }).collect()
    }
}

fn validate_members(members: &[Neighbour]) -> Result<(), DecodeError> {
    limit("members", members.len(), limits::MEMBERS_MAX)?;
    members.iter().try_for_each(|member| validate_name(&member.name))
}

/// Whether a message is in text form, and not a message of [`crate::messages::api`].
#[must_use]
pub fn is_text(message: &[u8]) -> bool {
    message.first() == Some(&TEXT_BEGINS)
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, DecodeError> {
    limit("bytes of a text", text.len(), limits::TEXT_MESSAGE_BYTES_MAX.max(SETTINGS_BYTES_MAX))?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}

impl Question {
    /// Encodes the request for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a request from the network.
    ///
    /// # Errors
    /// If the text is no request that this version knows.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let question = decode(text)?;
        match &question {
            Self::Presence { from } => from.as_ref().map_or(Ok(()), |from| from.validate())?,
            Self::Settings { wait_ms, .. } => {
                limit("wait_ms", *wait_ms as usize, limits::MAP_WAIT_MS_MAX as usize)?;
            }
            Self::ApplySettings(change) => {
                limit("bytes of a document", change.document.len(), DOCUMENT_BYTES_MAX)?;
                limit("bytes of a note", change.note.len(), NOTE_BYTES_MAX)?;
            }
            Self::MoveMember { ports, .. } => validate_ports(ports)?,
            Self::AdmitTiming { name, .. } => validate_name(name)?,
            Self::Arrivals { packets, .. } => limit("slots", packets.len(), ARRIVALS_TOLD_MAX)?,
            Self::SetReplicas { .. }
            | Self::SetTableCapacity { .. }
            | Self::SetShards { .. }
            | Self::PortsLeft { .. }
            | Self::Levels {}
            | Self::RaiseLevel {}
            | Self::Reload {} => {}
        }
        Ok(question)
    }
}

impl Answer {
    /// Encodes the answer for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes an answer from the network.
    ///
    /// # Errors
    /// If the text is no answer that this version knows, or exceeds a limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let answer = decode(text)?;
        match &answer {
            Self::Presence(presence) => presence.validate()?,
            Self::Settings(settings) => settings.validate()?,
            Self::Levels { members, .. } => {
                limit("members", members.len(), limits::MEMBERS_MAX)?;
            }
            Self::PortsLeft(left) => {
                limit("addresses", left.closing.len(), ADDRESSES_OF_ALL_MAX)?;
                limit("ports", left.reserved.len(), RESERVED_PORTS_TOLD_MAX)?;
            }
            Self::NoNewerSettings {}
            | Self::Change { .. }
            | Self::Ordered { .. }
            | Self::Reload(_)
            | Self::Noted {}
            | Self::Refused { .. } => {}
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::api::{Request, Response};
    use crate::{Member, MemberState, ShardPlacement};
    use nearstate_store::{NodeId, ShardId};

    fn presence() -> Presence {
        let member = |name: &str, port| Neighbour {
            name: name.to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], port)),
        };
        Presence {
            name: "n1".to_owned(),
            nonce: u64::MAX,
            lineage: u64::MAX - 1,
            replaces: vec![3],
            members: vec![member("n1", 1), member("n2", 2)],
            ..Presence::default()
        }
    }

    #[test]
    fn requests_and_answers_survive_the_wire_and_differ_from_other_messages() {
        let question = Question::Presence { from: Some(Box::new(presence())) };
        assert_eq!(Question::decode(&question.encode()), Ok(question.clone()));
        let answer = Answer::Presence(presence());
        assert_eq!(Answer::decode(&answer.encode()), Ok(answer.clone()));
        let version = 3;
        let effects = vec!["one".to_owned()];
        let questions = [
            question,
            Question::Settings { newer_than: (1, 2), wait_ms: 3 },
            Question::ApplySettings(SettingsChange::default()),
            Question::Levels {},
            Question::RaiseLevel {},
            Question::Reload {},
            Question::Arrivals { node: 2, packets: vec![(7, 100)] },
            Question::MoveMember { node: 3, address: ([127, 0, 0, 1], 1).into(), ports: vec![] },
        ];
        let answers = [
            answer,
            Answer::NoNewerSettings {},
            Answer::Noted {},
            Answer::Settings(Settings::default()),
            Answer::Change { version, effects },
            Answer::Levels { level: 1, members: vec![MemberLevel::default()] },
            Answer::Reload(ReloadReport::default()),
            Answer::Refused { reason: "later".into(), retry: true },
            Answer::Ordered { epoch: 4 },
        ];
        for (question, answer) in questions.iter().zip(&answers) {
            assert_eq!(Question::decode(&question.encode()).as_ref(), Ok(question));
            assert_eq!(Answer::decode(&answer.encode()).as_ref(), Ok(answer));
        }
        let texts =
            questions.iter().map(Question::encode).chain(answers.iter().map(Answer::encode));
        for text in texts {
            assert!(is_text(&text));
            assert!(Request::decode(&text).is_err() && Response::decode(&text).is_err());
        }
        assert!(!is_text(&Request::Status.encode()) && !is_text(&[]));
    }

    #[test]
    fn a_node_that_replays_a_capture_is_only_waited_for_if_it_keeps_a_replica() {
        let member = |id, ports: &[&str]| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            ports: ports.iter().map(|port| (*port).to_owned()).collect(),
            state: MemberState::Alive,
        };
        let shard = ShardPlacement {
            shard: ShardId(1),
            replicas: vec![NodeId(2)],
            preferred: NodeId(2),
            owner: None,
        };
        let members = vec![member(1, &["ring"]), member(2, &[]), member(3, &[])];
        let map = Map { members, shards: vec![shard], ..Map::unformed() };
        let names: Vec<_> = Neighbour::of_map(&map).into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["n1", "n2"]);
    }

    #[test]
    fn fields_of_later_versions_are_passed_over_and_missing_ones_have_their_default() {
        let text = br#"{"presence":{"name":"n1","lineage":7,"mood":{"good":true}}}"#;
        let read = Presence { name: "n1".into(), lineage: 7, ..Presence::default() };
        assert_eq!(Answer::decode(text), Ok(Answer::Presence(read)));
        let question = Question::decode(br#"{"presence":{"why":1}}"#);
        assert_eq!(question, Ok(Question::Presence { from: None }));
        assert!(Question::decode(br#"{"weather":{}}"#).is_err());
    }

    #[test]
    fn answers_beyond_the_limits_are_refused() {
        let neighbour = presence().members[0].clone();
        for wrong in [
            Presence { name: "a b".into(), ..presence() },
            Presence { replaces: vec![1; limits::REPLACED_MAX + 1], ..presence() },
            Presence { members: vec![neighbour; limits::MEMBERS_MAX + 1], ..presence() },
            Presence { name: "n".repeat(limits::TEXT_MESSAGE_BYTES_MAX), ..presence() },
        ] {
            assert!(Answer::decode(&Answer::Presence(wrong).encode()).is_err());
        }
        for end in 0..presence().name.len() {
            assert!(Answer::decode(&Answer::Presence(presence()).encode()[..end]).is_err());
        }
    }

    #[test]
    fn of_two_clusters_of_one_name_exactly_one_gives_way() {
        let cluster = |lineage, members, heard| {
            let member = presence().members[0].clone();
            Presence { lineage, members: vec![member; members], heard, ..Presence::default() }
        };
        for (winner, loser, why) in [
            (cluster(9, 2, 2), cluster(1, 1, 1), "it hears from more of its members"),
            (cluster(9, 1, 1), cluster(1, 3, 1), "the other has no majority and serves nothing"),
            (cluster(1, 2, 2), cluster(9, 2, 2), "its lineage is lower"),
        ] {
            let meets = |one: &Presence, other: &Presence| {
                Presence { rival: Some(Rival::of(other)), ..one.clone() }.gives_way()
            };
            assert!(!meets(&winner, &loser) && meets(&loser, &winner), "{why}");
            assert!(!winner.gives_way(), "it has met no other");
        }
    }
}

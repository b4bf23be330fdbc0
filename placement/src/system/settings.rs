//! The settings that all nodes of a cluster share: a document with versions, and the level of the
//! messages and stored forms that all nodes know.
//!
//! The system shard stores both. The first version is the document with which the cluster was
//! formed, and it is kept for ever: the state of a new replica begins with it. The placement
//! service does not interpret documents.
//!
//! Commands are JSON text, so that later releases can add fields. Nodes of release 0.1.0 cannot
//! read them, and must not even get one in their log. So the level rises by a command that they can
//! read and refuse ([`SystemCommand::raise_level`]), and commands in text form follow only then.
//! From then on a node joins by a command in text form, which says that it knows the level.
//!
//! **Invariant:** A document is applied only to the version that it was made from. So of two
//! operators that change the settings at the same time, one is refused. Test:
//! `of_two_changes_to_one_version_the_second_is_refused`.
//!
//! **Invariant:** The level never falls, and it rises only while the map is the one that the
//! proposing node has checked. Test: `the_level_rises_only_with_the_map_that_was_checked`.

use crate::archive::{DecodeError, limit};
use crate::limits::COUNTED_MAX;
use crate::map::{Map, validate_name, validate_ports};
use crate::packed_text::{self, TEXT_BYTES_MAX};
#[cfg(doc)]
use crate::system::SystemCommand;
use crate::system::version_note::VersionNote;
use nearstate_store::Epoch;
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use thiserror::Error;

/// The highest level that this build knows. Release 0.1.0 is level 0, 0.2.0 is level 1, and 0.3.0
/// is level 2. A feature compares the cluster's level with a constant of its own, never with this.
pub const LEVEL: u32 = 3;
/// Bytes of one document.
pub const DOCUMENT_BYTES_MAX: usize = TEXT_BYTES_MAX;
/// Bytes of one document in a message or log entry ([`crate::packed_text`]).
pub const PACKED_DOCUMENT_BYTES_MAX: usize = packed_text::PACKED_BYTES_MAX;
/// Bytes of an operator's note about a version.
pub const NOTE_BYTES_MAX: usize = 1024;
/// Versions that the history keeps, with the first one. All replicas must forget the same
/// versions, so this number and the next one may change only with a new level.
pub const VERSIONS_KEPT_MAX: usize = 64;
/// Bytes of all documents that the history keeps, besides the first and the last one. From level 3
/// on, the one before the last may exceed this.
pub const HISTORY_BYTES_MAX: usize = 512 << 10;
/// Bytes of encoded settings: two documents, the plan for external addresses, and the history.
/// Documents that cannot be compressed grow by a third, and some characters of notes by six times.
pub const SETTINGS_BYTES_MAX: usize = 3 * PACKED_DOCUMENT_BYTES_MAX
    + HISTORY_BYTES_MAX * 3 / 2
    + VERSIONS_KEPT_MAX * (6 * NOTE_BYTES_MAX + 256);
const _: () = assert!(SETTINGS_BYTES_MAX <= ANSWER_BYTES_MAX, "an answer has all settings");
const _: () = assert!(PACKED_DOCUMENT_BYTES_MAX + 6 * NOTE_BYTES_MAX + 256 <= PAYLOAD_BYTES_MAX);

/// The level from which the first version records the number with which the second was applied.
const CONTINUATION_LEVEL: u32 = 2;
/// The level from which the history keeps the version before the last one, whatever its size.
const UNDO_LEVEL: u32 = 3;
/// First byte of every command and reply in text form.
const TEXT_BEGINS: u8 = b'{';

/// One version of the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct SettingsVersion {
    /// Number of the version, from 1.
    pub number: u64,
    /// When an operator applied it, in seconds since 1970. For the first version, when the cluster
    /// got it.
    pub applied_s: u64,
    /// The operator's note, and where the document came from ([`VersionNote`]).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The document.
    #[serde(with = "packed_text")]
    pub document: String,
}

/// The level of a cluster, and all versions of its settings that are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Settings {
    /// The level of the cluster.
    pub level: u32,
    /// The first version, and the newest ones. Empty at level 0, and for a moment after the level
    /// has risen.
    pub versions: Vec<SettingsVersion>,
    /// What has become of external addresses through all versions, as text for the nodes. Empty if
    /// they have never changed.
    #[serde(with = "packed_text", skip_serializing_if = "String::is_empty")]
    pub address_plan: String,
    /// Largest number of entries of a flow shard when the cluster got its first settings.
    pub table_capacity: u32,
}

/// Commands in text form to the system shard. No log has one before the level has risen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SettingsCommand {
    /// Adds the first version, with which the cluster was formed. Ignored if there is one.
    Found {
        /// The document.
        #[serde(with = "packed_text")]
        document: String,
        /// The present time in seconds since 1970.
        #[serde(default)]
        formed_s: u64,
        /// Largest number of entries of a flow shard.
        #[serde(default)]
        table_capacity: u32,
    },
    /// Changes the address and the packet ports of a member that has returned elsewhere.
    MoveMember {
        /// The member's id.
        node: u64,
        /// Address at which peers and clients connect.
        address: SocketAddr,
        /// Packet ports, as in [`crate::Member`].
        ports: Vec<String>,
    },
    /// Adds a version.
    Apply {
        /// Number of the version that the document was made from.
        after: u64,
        /// The present time in seconds since 1970.
        applied_s: u64,
        /// The operator's note.
        note: String,
        /// The new document.
        #[serde(with = "packed_text")]
        document: String,
        /// The new plan for external addresses ([`Settings::address_plan`]).
        #[serde(default, with = "packed_text", skip_serializing_if = "String::is_empty")]
        address_plan: String,
    },
    /// Replaces the plan for external addresses. The newest version stays and gets another number,
    /// because packets are processed differently. Its earlier numbers still name it
    /// ([`Settings::position_of`]).
    PlanAddresses {
        /// Number of the version that the plan was made from.
        after: u64,
        /// The new plan.
        #[serde(with = "packed_text")]
        address_plan: String,
    },
    /// Adds a node under a new id. The reply is a [`crate::system::SystemReply`].
    Join(JoiningMember),
}

/// A node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct JoiningMember {
    /// Name of the node.
    pub name: String,
    /// Address at which peers and clients connect.
    pub address: SocketAddr,
    /// Packet ports, as in [`crate::Member`].
    pub ports: Vec<String>,
    /// Random number of the joining process.
    pub nonce: u64,
    /// The highest level that the node knows.
    pub level: u32,
}

/// The reply to a [`SettingsCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SettingsReply {
    /// The command was done.
    Done {
        /// Number of the newest version.
        version: u64,
        /// The level.
        level: u32,
    },
    /// The command was refused and changed nothing.
    Refused(SettingsRefusal),
}

/// Why a command about settings was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
pub enum SettingsRefusal {
    /// The cluster is not formed, or has no settings yet.
    #[error(
        "the cluster has no settings yet: run `nearstate upgrade confirm` once all nodes run this \
         release"
    )]
    NoSettings,
    /// Another operator has changed the settings meanwhile.
    #[error(
        "the settings were changed meanwhile, to version {0}: read them again with `nearstate \
         config show`, and repeat the change"
    )]
    Changed(u64),
    /// The node is not a live member.
    #[error("node {0} is not a live member of the cluster")]
    UnknownMember(u64),
}

impl Settings {
    /// The version in force, or `None` at level 0.
    #[must_use]
    pub fn newest(&self) -> Option<&SettingsVersion> {
        self.versions.last()
    }

    /// The version with which the cluster was formed, or `None` at level 0.
    #[must_use]
    pub fn first(&self) -> Option<&SettingsVersion> {
        self.versions.first()
    }

    /// Number of the version in force, 0 at level 0.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.newest().map_or(0, |newest| newest.number)
    }

    /// Returns level and version number. Newer settings of a cluster have a larger pair.
    #[must_use]
    pub fn mark(&self) -> (u32, u64) {
        (self.level, self.number())
    }

    /// Raises the level, unless the members have changed since a node has asked them. `asked` is
    /// the epoch of the map with those members, `now` that of the present map. Returns whether the
    /// cluster has the level.
    #[must_use]
    pub fn raise(&mut self, level: u32, (asked, now): (Epoch, Epoch)) -> bool {
        if level > self.level && asked == now {
            self.level = level;
        }
        level <= self.level
    }

    /// Executes a command. `map` is the present map.
    ///
    /// # Errors
    /// If the command does not fit the present settings or members. Nothing has changed then.
    pub fn execute(
        &mut self,
        command: SettingsCommand,
        map: &mut Map,
    ) -> Result<(), SettingsRefusal> {
        match command {
            SettingsCommand::MoveMember { node, address, ports } => {
                let mut live = map.members.iter_mut().filter(|member| member.state.is_live());
                let member = live.find(|member| member.id.0 == node);
                let member = member.ok_or(SettingsRefusal::UnknownMember(node))?;
                if (member.address, &member.ports) != (address, &ports) {
                    (member.address, member.ports) = (address, ports);
                    map.epoch.0 += 1;
                }
            }
            SettingsCommand::Found { document, formed_s, table_capacity } => {
                if self.level > 0 && self.versions.is_empty() {
                    let note = String::new();
                    let applied_s = formed_s;
                    let first = SettingsVersion { number: 1, applied_s, note, document };
                    self.table_capacity = table_capacity;
                    self.versions.push(first);
                }
            }
            SettingsCommand::Apply { after, applied_s, note, document, address_plan } => {
                let number = self.check_newest(after)? + 1;
                self.versions.push(SettingsVersion { number, applied_s, note, document });
                self.address_plan = address_plan;
                self.forget_old();
            }
            SettingsCommand::PlanAddresses { after, address_plan } => {
                let number = self.check_newest(after)? + 1;
                if self.versions.len() == 2 {
                    self.record_continuation(self.applied_as(1));
                }
                // The first version keeps its number.
                let newest = self.versions.get_mut(1..).and_then(<[_]>::last_mut);
                newest.ok_or(SettingsRefusal::Changed(after))?.number = number;
                self.address_plan = address_plan;
            }
            SettingsCommand::Join(_) => unreachable!("the machine adds members"),
        }
        Ok(())
    }

    /// Checks that a change was made from the newest version. Returns its number.
    fn check_newest(&self, after: u64) -> Result<u64, SettingsRefusal> {
        match self.number() {
            0 => Err(SettingsRefusal::NoSettings),
            newest if newest == after => Ok(newest),
            newest => Err(SettingsRefusal::Changed(newest)),
        }
    }

    /// Returns the number with which the version at this position was applied. Its present number
    /// is higher if the plan for external addresses has advanced since.
    ///
    /// # Panics
    /// If there is no version at the position.
    #[must_use]
    pub fn applied_as(&self, position: usize) -> u64 {
        let number = self.versions[position].number;
        match position {
            0 => number,
            1 => VersionNote::parse(&self.versions[0].note).continues_at.unwrap_or_else(|| {
                // Level 1 does not record which versions it forgets. It has forgotten none if the
                // history is far from its limits.
                let bytes: usize = self.versions.iter().map(|it| it.document.len()).sum();
                let has_room =
                    self.versions.len() < VERSIONS_KEPT_MAX && bytes < HISTORY_BYTES_MAX / 2;
                if has_room { self.versions[0].number + 1 } else { number }
            }),
            _ => self.versions[position - 1].number + 1,
        }
    }

    /// Returns the position of the kept version that has or had this number.
    #[must_use]
    pub fn position_of(&self, number: u64) -> Option<usize> {
        let position = self.versions.iter().position(|version| number <= version.number)?;
        (self.applied_as(position) <= number).then_some(position)
    }

    /// Returns the position of the version that brought the document at this position. Versions
    /// for shards, capacity and timing repeat the document before them.
    #[must_use]
    pub fn position_of_change(&self, position: usize) -> usize {
        let repeats = |at: &usize| self.versions[*at].document == self.versions[at - 1].document;
        (1..=position).rev().find(|at| !repeats(at)).unwrap_or(0)
    }

    /// Whether the document of the version with this number has been in force ever since.
    #[must_use]
    pub fn is_in_force(&self, number: u64) -> bool {
        let since = |at| at >= self.position_of_change(self.versions.len() - 1);
        self.position_of(number).is_some_and(since)
    }

    /// Records the number with which the second kept version was applied. The numbers before it
    /// belong to forgotten versions.
    fn record_continuation(&mut self, number: u64) {
        if self.level >= CONTINUATION_LEVEL {
            let first = &mut self.versions[0];
            let note = VersionNote::parse(&first.note);
            first.note = VersionNote { continues_at: Some(number), ..note }.encode();
        }
    }

    /// Removes the oldest versions above the limits, except the first one.
    fn forget_old(&mut self) {
        let kept_min = usize::from(self.level >= UNDO_LEVEL);
        let excess = |versions: &[SettingsVersion]| {
            let between = versions.get(1..versions.len() - 1).unwrap_or_default();
            let bytes: usize = between.iter().map(|version| version.document.len()).sum();
            let is_over = versions.len() > VERSIONS_KEPT_MAX || bytes > HISTORY_BYTES_MAX;
            between.len() > kept_min && is_over
        };
        while excess(&self.versions) {
            let forgotten = self.versions.remove(1);
            self.record_continuation(forgotten.number + 1);
        }
    }

    /// Returns bytes that are equal on all replicas with equal settings, for hashes.
    #[must_use]
    pub fn to_hash(&self) -> Vec<u8> {
        let mut bytes = self.level.to_le_bytes().to_vec();
        for SettingsVersion { number, applied_s, note, document } in &self.versions {
            for number in [*number, *applied_s, note.len() as u64, document.len() as u64] {
                bytes.extend_from_slice(&number.to_le_bytes());
            }
            bytes.extend_from_slice(note.as_bytes());
            bytes.extend_from_slice(document.as_bytes());
        }
        bytes
    }

    /// Encodes the settings for snapshots and messages.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes settings.
    ///
    /// # Errors
    /// If the text is not valid, or a part exceeds its limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let settings: Self = decode(text)?;
        settings.validate()?;
        Ok(settings)
    }

    /// Checks that all parts are within their limits.
    ///
    /// # Errors
    /// Names the part that is wrong.
    pub fn validate(&self) -> Result<(), DecodeError> {
        limit("level", self.level as usize, LEVEL as usize)?;
        limit("versions", self.versions.len(), VERSIONS_KEPT_MAX)?;
        if self.level == 0 && *self != Self::default() {
            return Err(inconsistent("a cluster has settings from level 1 on"));
        }
        limit("number of a version", self.number() as usize, COUNTED_MAX as usize)?;
        for version in &self.versions {
            check_parts(&version.document, &version.note)?;
        }
        check_plan(&self.address_plan)?;
        if !self.versions.is_sorted_by(|one, next| one.number < next.number) {
            return Err(inconsistent("versions are out of order"));
        }
        Ok(())
    }
}

fn inconsistent(what: &str) -> DecodeError {
    DecodeError::Inconsistent(what.to_owned())
}

fn check_parts(document: &str, note: &str) -> Result<(), DecodeError> {
    limit("bytes of a document", document.len(), DOCUMENT_BYTES_MAX)?;
    limit("bytes of a note", note.len(), NOTE_BYTES_MAX)
}

fn check_plan(address_plan: &str) -> Result<(), DecodeError> {
    limit("bytes of a plan for addresses", address_plan.len(), TEXT_BYTES_MAX)
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, DecodeError> {
    limit("bytes of settings", text.len(), SETTINGS_BYTES_MAX)?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}

impl SettingsCommand {
    /// Whether a log entry of the system shard is such a command.
    #[must_use]
    pub fn is_one(payload: &[u8]) -> bool {
        payload.first() == Some(&TEXT_BEGINS)
    }

    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the text is no command that this release knows, or exceeds a limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let command: Self = decode(text)?;
        match &command {
            Self::Found { document, .. } => check_parts(document, "")?,
            Self::MoveMember { ports, .. } => validate_ports(ports)?,
            Self::Apply { note, document, address_plan, .. } => {
                check_parts(document, note)?;
                check_plan(address_plan)?;
            }
            Self::PlanAddresses { address_plan, .. } => check_plan(address_plan)?,
            Self::Join(JoiningMember { name, ports, .. }) => {
                validate_name(name)?;
                validate_ports(ports)?;
            }
        }
        Ok(command)
    }
}

impl SettingsReply {
    /// Encodes the reply.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// If the text is no reply that this release knows.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        decode(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn found(document: &str) -> SettingsCommand {
        SettingsCommand::Found { document: document.into(), formed_s: 5, table_capacity: 64 }
    }

    fn apply(after: u64, document: &str) -> SettingsCommand {
        let note = "why".into();
        let document = document.into();
        let address_plan = "p".into();
        SettingsCommand::Apply { after, applied_s: 9, note, document, address_plan }
    }

    fn plan(after: u64, text: &str) -> SettingsCommand {
        SettingsCommand::PlanAddresses { after, address_plan: text.into() }
    }

    fn run(settings: &mut Settings, command: SettingsCommand) -> Result<(), SettingsRefusal> {
        settings.execute(command, &mut Map::unformed())
    }

    fn founded() -> Settings {
        let mut settings = Settings { level: 1, ..Settings::default() };
        run(&mut settings, found("first")).unwrap();
        settings
    }

    #[test]
    fn the_level_rises_only_with_the_map_that_was_checked() {
        let mut settings = Settings::default();
        assert!(!settings.raise(1, (Epoch(3), Epoch(4))));
        assert_eq!(settings, Settings::default());
        assert!(settings.raise(1, (Epoch(4), Epoch(4))));
        assert!(settings.raise(1, (Epoch(4), Epoch(5))), "it has risen already");
        assert_eq!(settings.mark(), (1, 0));
        assert_eq!(run(&mut settings, apply(0, "x")), Err(SettingsRefusal::NoSettings));
        assert_eq!(Settings::decode(&settings.encode()), Ok(settings.clone()));
        for document in ["first", "other"] {
            assert_eq!(run(&mut settings, found(document)), Ok(()));
        }
        assert_eq!(settings.mark(), (1, 1));
        assert_eq!(settings.first().map(|first| &*first.document), Some("first"));
    }

    #[test]
    fn of_two_changes_to_one_version_the_second_is_refused() {
        let mut settings = founded();
        assert_eq!(run(&mut settings, apply(1, "a")), Ok(()));
        assert_eq!(run(&mut settings, apply(1, "b")), Err(SettingsRefusal::Changed(2)));
        let newest = settings.newest().unwrap();
        assert_eq!((newest.number, &*newest.document, newest.applied_s), (2, "a", 9));
    }

    #[test]
    fn a_plan_for_addresses_gives_the_newest_version_another_number() {
        let mut settings = founded();
        let refused = Err(SettingsRefusal::Changed(1));
        assert_eq!(run(&mut settings, plan(1, "q")), refused, "it is the first one");
        run(&mut settings, apply(1, "a")).unwrap();
        run(&mut settings, plan(2, "q")).unwrap();
        assert_eq!(run(&mut settings, plan(2, "r")), Err(SettingsRefusal::Changed(3)));
        assert_eq!((settings.versions.len(), settings.number()), (2, 3));
        assert_eq!(settings.address_plan, "q");
        let in_force = [1, 2, 3, 4].map(|number| settings.is_in_force(number));
        assert_eq!(in_force, [false, true, true, false], "2 has the same document");
    }

    #[test]
    fn a_number_names_its_version_as_long_as_that_is_kept() {
        let document = |settings: &Settings, number| {
            settings.position_of(number).map(|at| settings.versions[at].document.clone())
        };
        let large = "x".repeat(HISTORY_BYTES_MAX + 1);
        let mut settings = Settings { level: CONTINUATION_LEVEL, ..founded() };
        for command in [apply(1, &large), plan(2, "q"), plan(3, "r")] {
            run(&mut settings, command).unwrap();
        }
        assert!((2..=4).all(|number| document(&settings, number).as_ref() == Some(&large)));
        // The large document is forgotten, and the last version only repeats the one before.
        for command in [apply(4, "a"), plan(5, "s"), apply(6, "b"), plan(7, "t"), apply(8, "b")] {
            run(&mut settings, command).unwrap();
        }
        let found = (0..=10).map(|number| document(&settings, number).unwrap_or_default());
        let expected = ["", "first", "", "", "", "a", "a", "b", "b", "b", ""];
        assert_eq!(found.collect::<Vec<_>>(), expected);
        let in_force: Vec<u64> = (0..=10).filter(|it| settings.is_in_force(*it)).collect();
        assert_eq!(in_force, [7, 8, 9]);
    }

    #[test]
    fn the_history_keeps_the_first_version_and_the_newest_ones() {
        let mut settings = founded();
        for after in 1..200 {
            run(&mut settings, apply(after, "small")).unwrap();
        }
        assert_eq!((settings.versions.len(), settings.number()), (VERSIONS_KEPT_MAX, 200));
        assert_eq!((settings.versions[0].number, settings.versions[1].number), (1, 138));
        assert_eq!((settings.position_of(137), &*settings.versions[0].note), (None, ""));
        let large = "x".repeat(HISTORY_BYTES_MAX / 2);
        for after in 200..206 {
            run(&mut settings, apply(after, &large)).unwrap();
        }
        let kept: Vec<u64> = settings.versions.iter().map(|version| version.number).collect();
        assert_eq!(kept, [1, 204, 205, 206], "two fit between the first and the last");
        assert_eq!(Settings::decode(&settings.encode()), Ok(settings));
    }

    #[test]
    fn the_last_change_of_the_largest_document_can_be_undone_from_level_3_on() {
        for (level, kept) in [(UNDO_LEVEL - 1, vec![1, 4]), (UNDO_LEVEL, vec![1, 3, 4])] {
            let mut settings = Settings { level, ..founded() };
            for after in 1..4 {
                run(&mut settings, apply(after, &after.to_string().repeat(DOCUMENT_BYTES_MAX)))
                    .unwrap();
            }
            assert_eq!(Vec::from_iter(settings.versions.iter().map(|it| it.number)), kept);
            assert_eq!(Settings::decode(&settings.encode()), Ok(settings));
        }
    }

    #[test]
    fn texts_beyond_the_limits_and_unknown_ones_are_refused() {
        let long = "x".repeat(DOCUMENT_BYTES_MAX + 1);
        assert!(SettingsCommand::decode(&apply(1, &long).encode()).is_err());
        assert!(SettingsCommand::decode(&plan(1, &long).encode()).is_err());
        let later = Settings { level: LEVEL + 1, ..founded() };
        assert!(Settings::decode(&later.encode()).is_err(), "of a later release");
        assert!(SettingsCommand::decode(br#"{"dance":{}}"#).is_err());
        let joining = JoiningMember {
            name: "n2".into(),
            address: SocketAddr::from(([192, 0, 2, 1], 1)),
            ports: vec!["eth0".into()],
            nonce: u64::MAX,
            level: 1,
        };
        let joining = |name: &str| {
            SettingsCommand::Join(JoiningMember { name: name.into(), ..joining.clone() })
        };
        assert!(SettingsCommand::decode(&joining("a b").encode()).is_err());
        for command in [found("first"), apply(1, "a\n\"b\""), plan(1, "{}"), joining("n2")] {
            let text = command.encode();
            assert!(SettingsCommand::is_one(&text));
            assert_eq!(SettingsCommand::decode(&text), Ok(command));
        }
        let reply = SettingsReply::Refused(SettingsRefusal::Changed(4));
        assert_eq!(SettingsReply::decode(&reply.encode()), Ok(reply));
    }

    proptest! {
        #[test]
        fn damaged_texts_never_panic(at in any::<usize>(), bit in 0_u8..8, cut in 0_usize..64) {
            let mut text = apply(7, "rules = []").encode();
            let at = at % text.len();
            let end = text.len().saturating_sub(cut);
            text[at] ^= 1 << bit;
            let _ = SettingsCommand::decode(&text[..end]);
            let _ = Settings::decode(&text[..end]);
        }
    }
}

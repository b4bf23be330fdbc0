//! Records of what the files of other nodes hold.
//!
//! A host may be restored to an older copy of its disk: a backup, or a snapshot of a virtual
//! machine. The files of its node are intact then, but lack votes and entries that the node has
//! acknowledged. So every durable node reports to the others what its disk certainly holds, and
//! they record it. A node that returns reports first. If another node knows of newer state, the
//! files are an older copy (promise P6).
//!
//! ```text
//! question   FILE_STATE_BYTE, 1 (version), a file state
//! answer     FILE_STATE_BYTE, 1 (version), 1 if the node counts as a witness and else 0, a file
//!            state: the one that was recorded of the asking node before
//! file state starts 4, process 8, number of shards 2, then of each: shard 2, term 8, end 8
//! records    number of nodes 2, then of each: node 8, a file state
//! ```
//!
//! Numbers are little-endian. Pure. Decoding returns a value or nothing.

use nearstate_placement::Map;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{NodeId, ShardId, Term};
use std::collections::BTreeMap;

/// First byte of these messages. Those of [`nearstate_placement::messages::api`] have their version
/// there. A node that does not know this byte answers that it cannot read the message.
pub const FILE_STATE_BYTE: u8 = 0xa7;
const VERSION: u8 = 1;
const _: () = assert!(FILE_STATE_BYTE != nearstate_placement::messages::api::API_VERSION);
/// Maximum number of recorded nodes: as many as a cluster knows, and those that have just joined.
const NODES_MAX: usize = 2 * nearstate_placement::limits::MEMBERS_MAX;
/// Maximum number of shards in a file state.
const SHARDS_MAX: usize = nearstate_store::server::driver::SHARDS_MAX;

/// What a disk holds of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardState {
    /// Term of the last vote.
    pub term: Term,
    /// Index after the last entry. A reported state counts committed entries only.
    pub end: u64,
}

/// Identifies one of a node's processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// Number of processes that have used these files, including this one. It is on the disk before
    /// it is reported.
    pub starts: u32,
    /// Random number of this process. A process that starts with an older copy may have the same
    /// `starts` as an earlier one.
    pub nonce: u64,
}

/// What a node's disk certainly holds. It only grows, as long as the files are the node's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileState {
    /// The newest process that is known.
    pub process: Process,
    /// State of each shard.
    pub shards: BTreeMap<ShardId, ShardState>,
}

impl FileState {
    /// Adds what another state of the same node holds.
    pub fn merge(&mut self, other: &Self) {
        if other.process.starts > self.process.starts {
            self.process = other.process;
        }
        for (shard, ShardState { term, end }) in &other.shards {
            let known = self.shards.entry(*shard).or_default();
            *known = ShardState { term: known.term.max(*term), end: known.end.max(*end) };
        }
    }

    /// Whether this recorded state is newer than `files`, those of the process that asks.
    #[must_use]
    pub fn is_newer_than(&self, files: &Self) -> bool {
        if mutant::is(Mutant::TrustsOldFiles) {
            return false;
        }
        let known = self.process;
        let asks = files.process;
        let is_another = known.starts == asks.starts && known.nonce != asks.nonce;
        let has_more = |(shard, known): (&ShardId, &ShardState)| {
            files.shards.get(shard).is_some_and(|it| known.term > it.term || known.end > it.end)
        };
        known.starts > asks.starts
            || (is_another && known.starts > 0)
            || self.shards.iter().any(has_more)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.process.starts.to_le_bytes());
        out.extend_from_slice(&self.process.nonce.to_le_bytes());
        out.extend_from_slice(&(self.shards.len() as u16).to_le_bytes());
        for (shard, ShardState { term, end }) in &self.shards {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&term.0.to_le_bytes());
            out.extend_from_slice(&end.to_le_bytes());
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let starts = u32::from_le_bytes(take(bytes)?);
        let process = Process { starts, nonce: u64::from_le_bytes(take(bytes)?) };
        let count = usize::from(u16::from_le_bytes(take(bytes)?));
        let shards = (0..count).map(|_| {
            let shard = ShardId(u16::from_le_bytes(take(bytes)?));
            let term = Term(u64::from_le_bytes(take(bytes)?));
            Some((shard, ShardState { term, end: u64::from_le_bytes(take(bytes)?) }))
        });
        if count > SHARDS_MAX {
            return None;
        }
        Some(Self { process, shards: shards.collect::<Option<_>>()? })
    }

    /// Encodes the message that reports this state.
    #[must_use]
    pub fn question(&self) -> Vec<u8> {
        let mut out = vec![FILE_STATE_BYTE, VERSION];
        self.encode(&mut out);
        out
    }

    /// Decodes such a message.
    #[must_use]
    pub fn of_question(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(&[FILE_STATE_BYTE, VERSION])?;
        Self::decode(&mut rest).filter(|_| rest.is_empty())
    }
}

/// The answer to a node that reports its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Whether the answering node counts as a witness: its own files are not known to be old.
    pub is_witness: bool,
    /// The recorded state of the asking node.
    pub known: FileState,
}

impl Answer {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FILE_STATE_BYTE, VERSION, u8::from(self.is_witness)];
        self.known.encode(&mut out);
        out
    }

    /// Decodes such a message. A node that does not know these messages has no records, but counts
    /// as a witness, because it may be the only other node.
    #[must_use]
    pub fn decode(message: &[u8]) -> Self {
        let read = || {
            let mut rest = message.strip_prefix(&[FILE_STATE_BYTE, VERSION])?;
            let [is_witness] = take(&mut rest)?;
            let known = FileState::decode(&mut rest).filter(|_| rest.is_empty())?;
            Some(Self { is_witness: is_witness != 0, known })
        };
        read().unwrap_or(Self { is_witness: true, known: FileState::default() })
    }
}

/// Records of all other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WitnessRecords(BTreeMap<NodeId, FileState>);

impl WitnessRecords {
    /// Returns the recorded state of a node.
    #[must_use]
    pub fn known(&self, node: NodeId) -> FileState {
        self.0.get(&node).cloned().unwrap_or_default()
    }

    /// Records the state that a node has reported. Returns whether that was new.
    pub fn record(&mut self, node: NodeId, said: &FileState) -> bool {
        if self.0.len() >= NODES_MAX && !self.0.contains_key(&node) {
            return false;
        }
        let before = self.known(node);
        let known = self.0.entry(node).or_default();
        known.merge(said);
        *known != before
    }

    /// Forgets the nodes that the map has as gone for good. Their ids are not used again.
    pub fn forget_gone(&mut self, map: &Map) {
        // The map may lack the nodes that joined last.
        let newest = map.members.iter().map(|member| member.id).max();
        self.0.retain(|node, _| Some(*node) > newest || map.state_of(*node).is_live());
    }

    /// Encodes the file, without a checksum.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = (self.0.len() as u16).to_le_bytes().to_vec();
        for (node, state) in &self.0 {
            out.extend_from_slice(&node.0.to_le_bytes());
            state.encode(&mut out);
        }
        out
    }

    /// Decodes the file.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let count = usize::from(u16::from_le_bytes(take(&mut bytes)?));
        let nodes = (0..count).map(|_| {
            let node = NodeId(u64::from_le_bytes(take(&mut bytes)?));
            Some((node, FileState::decode(&mut bytes)?))
        });
        let nodes = nodes.collect::<Option<_>>();
        nodes.filter(|_| bytes.is_empty() && count <= NODES_MAX).map(Self)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// How long a node that returns waits for the remaining answers once enough have come.
pub(crate) const GRACE_MS: u64 = 250;

/// Whether enough other replicas of a shard have answered: a majority together with this node. The
/// remaining ones had [`GRACE_MS`] to answer.
pub(crate) fn has_enough_answers(others: &[NodeId], heard: &[NodeId], waited_ms: u64) -> bool {
    let count = others.iter().filter(|node| heard.contains(node)).count();
    (count + 1) * 2 > others.len() + 1 && waited_ms >= GRACE_MS
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::{Member, MemberState};

    fn file_state(shards: &[(u16, u64, u64)]) -> FileState {
        let held = |&(shard, term, end): &(u16, u64, u64)| {
            (ShardId(shard), ShardState { term: Term(term), end })
        };
        let process = Process { starts: 4, nonce: 77 };
        FileState { process, shards: shards.iter().map(held).collect() }
    }

    #[test]
    fn a_record_is_newer_than_an_older_copy_of_the_files() {
        let mut records = WitnessRecords::default();
        assert!(records.record(NodeId(3), &file_state(&[(0, 2, 10), (1, 2, 50)])));
        assert!(
            !records.record(NodeId(3), &file_state(&[(0, 1, 10), (1, 2, 7)])),
            "the record is newer"
        );
        assert!(records.record(NodeId(3), &file_state(&[(1, 3, 7)])));
        let known = records.known(NodeId(3));
        assert_eq!(known, file_state(&[(0, 2, 10), (1, 3, 50)]));
        assert!(!known.is_newer_than(&known));
        assert!(
            !known.is_newer_than(&file_state(&[(0, 5, 11), (1, 3, 50)])),
            "the files are newer"
        );
        assert!(known.is_newer_than(&file_state(&[(0, 2, 10), (1, 2, 50)])), "a vote");
        assert!(known.is_newer_than(&file_state(&[(0, 2, 9), (1, 3, 50)])), "an entry");
        assert!(
            !FileState::default().is_newer_than(&file_state(&[(0, 0, 0)])),
            "there is no record"
        );
    }

    /// Covers a node that wrote nothing between the copy and its last report.
    #[test]
    fn a_record_of_a_later_process_reveals_an_older_copy() {
        let process = |starts, nonce| FileState {
            process: Process { starts, nonce },
            ..file_state(&[(0, 2, 10)])
        };
        let mut records = WitnessRecords::default();
        records.record(NodeId(3), &process(5, 50));
        assert!(!records.known(NodeId(3)).is_newer_than(&process(5, 50)), "it reports again");
        assert!(!records.known(NodeId(3)).is_newer_than(&process(6, 60)), "it returns");
        // The copy is of the fourth process, or of an earlier one.
        for old in [process(5, 51), process(4, 52)] {
            assert!(records.known(NodeId(3)).is_newer_than(&old));
            records.record(NodeId(3), &old);
            assert!(records.known(NodeId(3)).is_newer_than(&old), "it reports again");
        }
    }

    #[test]
    fn messages_and_records_survive_encoding_and_damaged_ones_are_refused() {
        let said = file_state(&[(0, 2, 10), (1, u64::MAX, 50)]);
        assert_eq!(FileState::of_question(&said.question()), Some(said.clone()));
        let answer = Answer { is_witness: false, known: said.clone() };
        assert_eq!(Answer::decode(&answer.encode()), answer);
        let mut records = WitnessRecords::default();
        for node in 1..=NODES_MAX as u64 + 1 {
            assert_eq!(records.record(NodeId(node), &said), node <= NODES_MAX as u64);
        }
        assert_eq!(WitnessRecords::decode(&records.encode()), Some(records));
        let bytes = said.question();
        for length in 0..bytes.len() {
            assert_eq!(FileState::of_question(&bytes[..length]), None);
        }
        assert_eq!(FileState::of_question(&[bytes, vec![0]].concat()), None);
        assert_eq!(FileState::of_question(&[&said.question()[..14], &[0xff, 0xff]].concat()), None);
        assert_eq!(WitnessRecords::decode(&[9]), None);
    }

    #[test]
    fn nodes_that_are_gone_for_good_are_forgotten() {
        let member = |(id, state)| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: ([127, 0, 0, 1], 1).into(),
            ports: Vec::new(),
            state,
        };
        let states = [(1, MemberState::Alive), (2, MemberState::Retired), (4, MemberState::Alive)];
        let map = Map { members: states.map(member).to_vec(), ..Map::unformed() };
        let mut records = WitnessRecords::default();
        let said = file_state(&[(0, 1, 1)]);
        for node in 1..=5 {
            records.record(NodeId(node), &said);
        }
        records.forget_gone(&map);
        let known: Vec<u64> = records.0.keys().map(|node| node.0).collect();
        assert_eq!(known, [1, 4, 5], "3 has been gone for so long that the map has forgotten it");
    }

    #[test]
    fn nodes_that_do_not_know_the_message_refuse_it_and_have_no_records() {
        use nearstate_placement::messages::api::{Request, Response};
        assert!(Request::decode(&file_state(&[]).question()).is_err());
        let refusal = Response::Refused { reason: "cannot be read".into(), retry: false };
        let answer = Answer::decode(&refusal.encode());
        assert!(answer.is_witness && answer.known == FileState::default());
    }

    #[test]
    fn a_majority_is_enough_once_the_others_had_time_to_answer() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let is_so = |others: &[u64], heard: &[u64], waited_ms| {
            has_enough_answers(&nodes(others), &nodes(heard), waited_ms)
        };
        assert!(is_so(&[], &[], GRACE_MS), "it is the only replica");
        assert!(!is_so(&[2, 3], &[3], GRACE_MS - 1));
        assert!(is_so(&[2, 3], &[3], GRACE_MS) && !is_so(&[2, 3], &[4], GRACE_MS));
        assert!(!is_so(&[2], &[], GRACE_MS) && !is_so(&[2, 3, 4, 5], &[2], GRACE_MS));
    }
}

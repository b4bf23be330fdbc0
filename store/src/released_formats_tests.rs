//! Compares all formats of this crate with files of the first release. Nodes of both releases
//! exchange and store them, so each value must keep its bytes.
//!
//! Module paths are those of the release, so that this file also compiles there:
//! `tests/golden/cc20270/README.md` says how the files were made.

use crate::batch::{decode_batch, encode_batch};
use crate::disk::format::{self, Body, Entry, HEADER_BYTES, Header, LogState, Place, Record};
use crate::disk::snapshot_file::{self, SnapshotHead, SnapshotWriter};
use crate::disk::{Identity, model_disk::ModelDisk};
use crate::flow::move_steps::{MoveEntry, MovedEntry, Piece, Step};
use crate::host::files::ReadFiles;
use crate::net::frame::{self, Frame, FrameDecoder, FrameKind};
use crate::net::messages::{
    Append, Appended, AskVote, Ballot, EntryBody, Found, Grant, HandOver, Hello, LogEntry, Members,
    NotServed, Payload, Position, Reading, Readings, Refused, Request, Response, SnapshotChunk,
    Voted, Welcome, WireReply,
};
use crate::table::reader::RegionIdentity;
use crate::transaction::{Batch, SeenNote};
use crate::{
    Condition, Endpoint, Fill, FlowMachine, FlowMachineConfig, Key, LogIndex, Machine, NodeId,
    Outcome, PoolId, PoolSpec, Refusal, Region, ShardId, SlotId, SlotSet, Table, Take, Tally,
    TenantId, Transaction, TransactionId, Value, Version, Wish, Write,
};
use core::net::Ipv4Addr;
use rkyv::util::AlignedVec;
use std::path::Path;
use std::sync::Arc;

const POOL: PoolId = PoolId(4);
const SHARD: ShardId = ShardId(1);
const LEADER: Ballot = Ballot { term: 7, node: 2, committed: true };

/// Checks that this build writes the same bytes as the release, and returns them.
fn released(name: &str, written: &[u8]) -> Vec<u8> {
    released_alike(name, written, <[u8]>::to_vec)
}

/// Does the same as [`released`], but compares both in a normal form.
fn released_alike(name: &str, written: &[u8], normal: fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/cc20270");
    let stored = std::fs::read(files.join(name)).unwrap();
    assert!(
        normal(&stored) == normal(written),
        "{name}: the release wrote other bytes than this build"
    );
    stored
}

/// Compares messages with a file, in which each message has its own frame. Returns the messages of
/// the file.
fn released_messages(name: &str, written: &[AlignedVec]) -> Vec<AlignedVec> {
    let mut frames = Vec::new();
    let kinds = [FrameKind::Hello, FrameKind::Request, FrameKind::Response, FrameKind::Seal];
    for ((body, id), kind) in written.iter().zip(0..).zip(kinds.into_iter().cycle()) {
        frame::encode(kind, id, body, &mut frames);
    }
    let mut decoder = FrameDecoder::new();
    decoder.feed(&released(name, &frames));
    let read: Vec<Frame> = core::iter::from_fn(|| decoder.next_frame().unwrap()).collect();
    let heads = read.iter().map(|frame| (frame.id, frame.kind));
    assert!(heads.eq((0..written.len() as u64).zip(kinds.into_iter().cycle())));
    read.into_iter().map(|frame| frame.body).collect()
}

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

fn key(number: u16) -> Key {
    let address = Ipv4Addr::new(10, 0, 0, 1).into();
    let outside = if number.is_multiple_of(2) {
        Endpoint::v4([192, 0, 2, 1], 443)
    } else {
        Endpoint::new([0x2001, 0xdb8, 0, 0, 0, 0, 0, 9].into(), 443)
    };
    Key::new(1, 17, TenantId(3), (Endpoint::new(address, number), outside))
}

fn value(number: u64) -> Value {
    Value([number, 0, 1 << 40, 0, 0, number * 3, 0, u64::MAX])
}

fn put(number: u16, ttl_s: u32) -> Write {
    Write::Put { key: key(number), value: value(number.into()), fill: Fill::default(), ttl_s }
}

fn take(dice: u32, wish: Wish) -> Write {
    let holder = Endpoint::v4([10, 0, 0, 1], 0).address.octets();
    Write::Take(Take { pool: POOL, protocol: 17, holder, like_port: 7, dice, wish })
}

fn transaction(serial: u64, conditions: &[Condition], writes: &[Write]) -> Transaction {
    Transaction {
        id: TransactionId { client: 5 << 16, serial },
        slot: SlotId(1),
        conditions: conditions.iter().copied().collect(),
        writes: writes.iter().copied().collect(),
    }
}

/// Batches with all conditions, writes and fields. They leave entries, ports in use and a resting
/// port.
fn batches() -> Vec<Batch> {
    let fill = Fill { key_at: Some(16), value_at: Some(8) };
    let filled = |number| Write::Put { key: key(number), value: value(1), fill, ttl_s: 300 };
    let counted = Write::Add { key: key(2), at: 56, amount: -3 };
    // The port that the second transaction takes, and the key of its entry.
    let taken = Endpoint::v4([198, 19, 0, 1], 1225);
    let taken_key = Key::new(1, 17, TenantId(3), (taken, key(4).ends().1));
    let returned = Write::Return { pool: POOL, protocol: 17, endpoint: [198, 19, 0, 1, 4, 201] };
    let seen = SeenNote { key: key(1), age_ms: 70_000, tally: Tally::new(3, 4_500) };
    let first = vec![
        transaction(1, &[Condition::Absent(key(1))], &[put(1, 0), put(2, 120), put(3, 40)]),
        transaction(2, &[], &[take(99, Wish::Any), filled(4)]),
        transaction(3, &[Condition::Absent(key(1))], &[put(1, 1)]),
        transaction(4, &[], &[take(7, Wish::Rather([198, 19, 0, 1, 9, 9])), filled(5)]),
        transaction(5, &[], &[take(7, Wish::Only([0, 0, 0, 0, 0, 80])), filled(6)]),
    ];
    let conditions = [Condition::Present(key(2)), Condition::Version(key(2), Version(2))];
    let second = vec![
        transaction(6, &conditions, &[Write::Touch(key(1)), counted, Write::Delete(key(3))]),
        transaction(7, &[Condition::Expired(key(1), Version(1))], &[Write::Delete(key(1))]),
        transaction(8, &[Condition::Present(taken_key)], &[Write::Delete(taken_key), returned]),
    ];
    vec![
        Batch { time_ms: 1_000, transactions: first, seen: vec![] },
        Batch { time_ms: 80_000, transactions: second, seen: vec![seen] },
    ]
}

fn machine() -> FlowMachine {
    const CAPACITY: u32 = 12;
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: SHARD };
    let table = Table::format(region, identity, CAPACITY, 1).unwrap();
    let mut slots = SlotSet::none(504);
    (0..3).for_each(|slot| slots.insert(SlotId(slot)));
    let pools = vec![PoolSpec::new(POOL, vec![Ipv4Addr::new(198, 19, 0, 1)], 504, 1).unwrap()];
    FlowMachine::new(FlowMachineConfig { table, slots, pools })
}

fn steps() -> Vec<MoveEntry> {
    let entry = MovedEntry { key: key(1), value: value(1), version: Version(2), ttl_s: 3 };
    let refused = Outcome::Refused(Refusal::QuotaReached);
    let outcomes = [Outcome::Committed(LogIndex(1)), Outcome::ConditionFailed(2), refused];
    let id = |serial| TransactionId { client: 1, serial };
    let piece = Piece {
        mutations: 9,
        entries: vec![entry],
        removed: vec![key(2)],
        outcomes: (1..).map(id).zip(outcomes).collect(),
        pools: vec![1, 2, 3],
    };
    let attempt = 5;
    let slot = SlotId(1);
    let steps = [
        Step::Begin { attempt, slot },
        Step::Piece { attempt, place: 0, piece: piece.clone() },
        Step::Show { attempt, pieces: 1, last: piece },
        Step::Adopt { attempt },
        Step::GiveUp { slot },
        Step::Seal { slot, to: ShardId(2) },
        Step::Close { slot },
        Step::Unseal { slot },
        Step::Drop { keys: vec![key(1)], is_last: true },
    ];
    let entry = |(number, step)| MoveEntry { time_ms: 1_000 + number, number, step };
    (1..).zip(steps).map(entry).collect()
}

fn members() -> Members {
    Members { configs: vec![vec![1, 2], vec![2, 3]], nodes: vec![1, 2, 3, 4] }
}

fn requests() -> Vec<Request> {
    let candidate = Ballot { committed: false, ..LEADER };
    let last_log = Some(at(6, 10));
    let ask = AskVote { ballot: candidate, last_log, transfer: true, pre: false, orphaned: true };
    let payload = EntryBody::Payload(Payload::copy_of(&encode_batch(&batches()[0])));
    let bodies = [EntryBody::Blank, payload, EntryBody::Members(members())];
    let entries = (11..).zip(bodies).map(|(index, body)| LogEntry { at: at(7, index), body });
    let append = Append {
        ballot: LEADER,
        prev: last_log,
        entries: entries.collect(),
        commit: Some(at(6, 9)),
    };
    let chunk = SnapshotChunk {
        ballot: LEADER,
        transfer: 1,
        last_log,
        members_at: Some(at(1, 0)),
        members: members(),
        total: 1000,
        crc: 5,
        offset: 990,
        bytes: vec![8; 10],
    };
    let note = SeenNote { key: key(1), age_ms: 2, tally: Tally::new(3, 4) };
    vec![
        Request::Vote(SHARD, ask),
        Request::Append(SHARD, append),
        Request::Snapshot(SHARD, chunk),
        Request::HandOver(SHARD, HandOver { ballot: LEADER, to: 3, last_log }),
        Request::Propose(SHARD, vec![7; 9]),
        Request::Transactions(SHARD, batches()[0].transactions.iter().collect()),
        Request::ReadLease(SHARD),
        Request::Reads(SHARD, vec![(SlotId(1), key(1)), (SlotId(2), key(2))]),
        Request::App(vec![1, 2]),
        Request::Seen(SHARD, vec![note]),
        Request::CanLead(SHARD),
    ]
}

fn responses() -> Vec<Response> {
    let refusals = [
        Refusal::TableFull,
        Refusal::PoolEmpty,
        Refusal::QuotaReached,
        Refusal::NotThisSlot,
        Refusal::IdForgotten,
        Refusal::Malformed,
        Refusal::VersionsUsedUp,
    ];
    let others =
        [Outcome::Committed(LogIndex(4)), Outcome::ConditionFailed(1), Outcome::Elsewhere(SHARD)];
    let outcomes: Vec<_> = others.into_iter().chain(refusals.map(Outcome::Refused)).collect();
    let found = Found { value: value(1), version: Version(8), slot: SlotId(1) };
    let found = vec![
        Reading::Absent,
        Reading::Found(found),
        Reading::NotHere(None),
        Reading::NotHere(Some(ShardId(2))),
    ];
    let last_log = Some(at(1, 2));
    let not_served = [
        NotServed::NotOwner(4),
        NotServed::Busy,
        NotServed::Unknown,
        NotServed::NoSuchShard,
        NotServed::Malformed,
        NotServed::Stopped,
        NotServed::DiskFull,
    ];
    let responses = [
        Response::Vote(Voted { ballot: LEADER, granted: true, last_log }),
        Response::Append(Appended::Success),
        Response::Append(Appended::Partial(last_log)),
        Response::Append(Appended::Conflict),
        Response::Append(Appended::Newer(LEADER)),
        Response::Snapshot(Some(LEADER)),
        Response::Snapshot(None),
        Response::HandOver(true),
        Response::Proposed(WireReply::None),
        Response::Proposed(WireReply::Outcomes(outcomes.clone())),
        Response::Proposed(WireReply::System(vec![1])),
        Response::Outcomes(outcomes),
        Response::ReadLease(Grant { path: "/dev/shm/x".into(), generation: 3, left_ns: 9 }),
        Response::Reads(Readings { found, left_ns: 5 }),
        Response::App(vec![6]),
        Response::Noted,
        Response::CanLead(true),
    ];
    responses.into_iter().chain(not_served.map(Response::NotServed)).collect()
}

#[test]
fn batches_keep_their_form() {
    for (number, batch) in batches().iter().enumerate() {
        let file = released(&format!("batch-5-{number}"), &encode_batch(batch));
        assert_eq!(decode_batch(&file).as_ref(), Ok(batch));
    }
}

/// Returns a flow snapshot with its entries sorted, and without their checksum. Their order is that
/// of the table's cells, which differs between replicas.
fn in_key_order(snapshot: &[u8]) -> Vec<u8> {
    const ENTRY_BYTES: usize = 120;
    let length_at = |at: usize| u64::from_le_bytes(*snapshot[at..].first_chunk().unwrap()) as usize;
    // The header has 16 bytes. A section has a number, a length, its content and a checksum.
    let second_section = 16 + 12 + length_at(16 + 4) + 4;
    let (front, rest) = snapshot.split_at(second_section + 12 + 8);
    let (entries, rest) = rest.split_at(length_at(second_section + 12) * ENTRY_BYTES);
    let mut entries: Vec<&[u8]> = entries.chunks(ENTRY_BYTES).collect();
    entries.sort_unstable();
    [front, &entries.concat(), &rest[4..]].concat()
}

/// Replicas of both releases apply the same log, so their states must be equal, too.
#[test]
fn flow_shards_apply_old_batches_as_before_and_read_old_snapshots() {
    let mut machine = machine();
    for (index, batch) in (1..).zip(batches()) {
        machine.apply(LogIndex(index), &encode_batch(&batch));
    }
    let file = released_alike("flow-snapshot-5", &machine.snapshot(), in_key_order);
    let mut again = self::machine();
    again.install(&file).unwrap();
    let entry = |machine: &FlowMachine, number| machine.reader().get(&key(number));
    assert_eq!(entry(&again, 1).map(|entry| entry.value), Some(value(1)));
    for number in 0..7 {
        assert_eq!(entry(&again, number), entry(&machine, number), "{number}");
    }
    assert_eq!(again.pool_counts(), machine.pool_counts());
    assert_eq!(in_key_order(&again.snapshot()), in_key_order(&file));
}

#[test]
fn steps_of_moves_keep_their_form() {
    let written: Vec<_> = steps().iter().map(|step| aligned(&step.encode())).collect();
    let files = released_messages("move-steps-6", &written);
    let read: Vec<_> = files.iter().map(|file| MoveEntry::decode(file).unwrap()).collect();
    assert_eq!(read, steps());
}

fn aligned(bytes: &[u8]) -> AlignedVec {
    let mut aligned = AlignedVec::new();
    aligned.extend_from_slice(bytes);
    aligned
}

#[test]
fn messages_between_stores_keep_their_form() {
    let written: Vec<_> = requests().iter().map(|request| request.encode().unwrap()).collect();
    let files = released_messages("store-requests-8", &written);
    let read: Vec<_> = files.iter().map(|file| Request::decode(file).unwrap()).collect();
    assert_eq!(read, requests());
    let written: Vec<_> = responses().iter().map(|response| response.encode().unwrap()).collect();
    let files = released_messages("store-responses-8", &written);
    let read: Vec<_> = files.iter().map(|file| Response::decode(file).unwrap()).collect();
    assert_eq!(read, responses());
}

#[test]
fn greetings_keep_their_form() {
    let hello = Hello { cluster: 1, lineage: 5, from: 2, to: 3, nonce: 4 };
    let refusals = [
        Refused::Cluster(9),
        Refused::Lineage(9),
        Refused::WrongNode(9),
        Refused::Reincarnated,
        Refused::Retired,
        Refused::Direction,
        Refused::Full,
        Refused::NoKey,
        Refused::OtherKey,
        Refused::Keyless,
    ];
    let accepted = core::iter::once(Welcome::Accepted(hello));
    let welcomes: Vec<_> = accepted.chain(refusals.map(Welcome::Refused)).collect();
    let written = welcomes.iter().map(|welcome| welcome.encode().unwrap());
    let written: Vec<_> = core::iter::once(hello.encode().unwrap()).chain(written).collect();
    let files = released_messages("greetings-8", &written);
    assert_eq!(Hello::decode(&files[0]), Ok(hello));
    let read: Vec<_> = files[1..].iter().map(|file| Welcome::decode(file).unwrap()).collect();
    assert_eq!(read, welcomes);
}

const IDENTITY: Identity =
    Identity { cluster: 7, lineage: 99, life: 5, node: NodeId(3), shard: SHARD };

#[test]
fn log_segments_keep_their_form() {
    let state = LogState {
        vote: Some(LEADER),
        committed: Some(at(6, 9)),
        purged: None,
        last: Some(at(6, 10)),
        first: 3,
    };
    let payload = Arc::new(aligned(&encode_batch(&batches()[0])));
    let entry = |index, body| Record::Entry(Entry { at: at(7, index), body });
    let records = [
        Record::Base(state),
        Record::Vote(LEADER),
        entry(11, Body::Blank),
        entry(12, Body::Payload(payload)),
        entry(13, Body::Members(members())),
        Record::Committed(Some(at(7, 12))),
        Record::Truncate(Some(at(7, 12))),
        Record::Purge(at(6, 10)),
        Record::Closed,
    ];
    let header = Header { identity: IDENTITY, number: 2, first_serial: 40 };
    let place = |serial| Place { serial, durable: serial - 1 };
    let mut written = header.encode().to_vec();
    for (serial, record) in (40..).zip(&records) {
        format::encode(header.seed(), place(serial), record, &mut written);
    }
    let file = released("log-segment-2", &written);
    assert_eq!(Header::decode(&file), Ok(header));
    let mut rest = &file[HEADER_BYTES..];
    for (serial, record) in (40..).zip(records) {
        let (found, read, length) = format::decode(header.seed(), rest).unwrap();
        assert_eq!((found, read), (place(serial), record));
        rest = &rest[length..];
    }
    assert!(rest.is_empty());
}

#[test]
fn snapshot_files_keep_their_form() {
    let mut disk = ModelDisk::new(1);
    let last_log = Some(at(7, 12));
    let members_at = Some(at(1, 0));
    let head = SnapshotHead { last_log, members_at, members: members() };
    SnapshotWriter::new(disk.clone(), IDENTITY, 4).save(&head, b"content").unwrap();
    let name = "snapshot-0000000000000005";
    let file = released("snapshot-file-2", &disk.read(name, 1 << 10).unwrap());
    let read = snapshot_file::decode(name, &file).unwrap();
    assert_eq!(read, (IDENTITY, 5, head, &b"content"[..]));
}

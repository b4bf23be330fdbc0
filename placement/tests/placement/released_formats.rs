//! Compares the messages, commands and snapshots of this crate with files of the first release.
//! Nodes of both releases exchange and store them, so each value must keep its bytes.
//!
//! This file also compiles in the release: `golden/cc20270/README.md` says how the files were made.

use nearstate_placement::messages::api::{
    ForwardedPacket, MemberAge, Request, Response, ShardRole, ShardStatus, StatusReport,
};
use nearstate_placement::messages::store_api::{
    DroppedPacket, FlowEnd, HeldEntry, HeldPool, HeldPools, HeldTimer, Leaving, PortHolder,
    PortUse, ScanPiece, StateHash, StoreRequest, StoreResponse, StoreStat, TableStat,
};
use nearstate_placement::system::{SystemCommand, SystemMachine, SystemRefusal, SystemReply};
use nearstate_placement::{Map, Member, MemberState, MovePhase, ShardPlacement, Side, SlotMove};
use nearstate_store::net::frame::{FrameDecoder, FrameKind, encode};
use nearstate_store::{
    Endpoint, Epoch, Key, LogIndex, Machine, NodeId, PoolId, ShardId, SlotId, TenantId, Term,
    Value, Version,
};
use std::path::Path;
use std::sync::Arc;

/// Checks that this build writes the same bytes as the release, and returns them.
fn released(name: &str, written: &[u8]) -> Vec<u8> {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/cc20270");
    let stored = std::fs::read(files.join(name)).unwrap();
    assert!(stored == written, "{name}: the release wrote other bytes than this build");
    stored
}

/// Compares messages with a file, in which each message has its own frame. Returns the messages of
/// the file.
fn released_messages(name: &str, written: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    written.zip(0..).for_each(|(body, id)| encode(FrameKind::Request, id, &body, &mut frames));
    let mut decoder = FrameDecoder::new();
    decoder.feed(&released(name, &frames));
    core::iter::from_fn(|| decoder.next_frame().unwrap()).map(|frame| frame.body.to_vec()).collect()
}

fn key() -> Key {
    let ends = (Endpoint::v4([10, 0, 0, 1], 2000), Endpoint::v4([192, 0, 2, 1], 443));
    Key::new(1, 6, TenantId(3), ends)
}

fn end(port: u16) -> FlowEnd {
    FlowEnd { address: [7; 16], port }
}

fn member(id: u64, state: MemberState) -> Member {
    let address = match id % 2 {
        0 => ([192, 0, 2, id as u8], 7001).into(),
        _ => ([0x2001, 0xdb8, 0, 0, 0, 0, 0, id as u16], 7001).into(),
    };
    Member { id: NodeId(id), name: format!("n{id}"), address, ports: vec!["eth0".into()], state }
}

fn map() -> Map {
    use MemberState::{Alive, Dead, Departed, Leaving, Left, Retired, Suspected};
    let states = [Alive, Suspected, Dead, Retired, Leaving, Left, Departed];
    let shard = |number: u16| ShardPlacement {
        shard: ShardId(number),
        replicas: vec![NodeId(1), NodeId(2)],
        preferred: NodeId(1),
        owner: (number != 1).then_some((NodeId(2), Term(5))),
    };
    let phases =
        [MovePhase::Copying, MovePhase::Switching, MovePhase::Dropping, MovePhase::Cancelling];
    let slot_move = |(number, phase)| SlotMove {
        number,
        slot: SlotId(number as u16),
        from: ShardId(1 + number as u16 % 2),
        to: ShardId(2 - number as u16 % 2),
        phase,
    };
    Map {
        epoch: Epoch(9),
        lineage: 0x1234_5678_9abc_def0,
        slots: 4,
        replicas_wanted: 3,
        slot_to_shard: vec![1, 2, 1, 2],
        shards: (0..3).map(shard).collect(),
        members: (1..).zip(states).map(|(id, state)| member(id, state)).collect(),
        moves: (0..).zip(phases).map(slot_move).collect(),
    }
}

fn requests() -> Vec<Request> {
    let packet = ForwardedPacket { side: Side::Outside, bytes: vec![7; 60] };
    let of_store = [
        StoreRequest::Stat(ShardId(1)),
        StoreRequest::Scan { shard: ShardId(1), from: 2, entries: 3, slot: Some(SlotId(4)) },
        StoreRequest::Get(vec![key()]),
        StoreRequest::Hash(ShardId(1)),
        StoreRequest::Pools(ShardId(1)),
        StoreRequest::Refusals,
        StoreRequest::Drops { protocol: 17, ends: vec![end(1), end(2)] },
        StoreRequest::End { shard: ShardId(1), keys: vec![key()] },
    ];
    let others = [
        Request::Join {
            name: "n1".into(),
            address: member(1, MemberState::Alive).address,
            ports: vec!["eth0".into(), "eth1".into()],
            nonce: 3,
            settings: vec![("chain.functions".into(), 4)],
        },
        Request::GetMap { newer_than: Epoch(4), wait_ms: 1_000 },
        Request::Status,
        Request::Shard(ShardId(3)),
        Request::Trace {
            side: Side::Inside,
            tenant: TenantId(2),
            frame: vec![7; 60],
            passed_on: true,
        },
        Request::Shutdown,
        Request::MoveSlots { slots: vec![1, 2], to: ShardId(2) },
        Request::CancelMoves,
        Request::GoOnWithout { shard: ShardId(1), gone: vec![NodeId(2)], seen: Term(8) },
        Request::GiveUp(NodeId(2)),
        Request::Forward(vec![packet]),
    ];
    others.into_iter().chain(of_store.map(Request::Store)).collect()
}

fn store_responses() -> Vec<StoreResponse> {
    let table = TableStat {
        entries: 1,
        capacity: 2,
        overflow: 3,
        overflow_places: 4,
        displacements: 5,
        distances: vec![6, 7],
        probes: vec![8],
        bytes: 9,
        memory: "huge pages".into(),
        unreadable: 10,
        misplaced: 11,
    };
    let stat = StoreStat {
        last_log: LogIndex(1),
        applied: LogIndex(2),
        outcomes_remembered: 3,
        decisions: vec![("committed".into(), 4)],
        lease_left_ms: 5,
        is_durable: true,
        disk_is_full: false,
        table: Some(table),
    };
    let entry = HeldEntry {
        shard: ShardId(1),
        is_current: true,
        key: key(),
        value: Value([1, 2, 3, 4, 5, 6, 7, 8]),
        version: Version(9),
        slot: SlotId(10),
        timer: Some(HeldTimer { ttl_s: 11, idle_ms: 12 }),
    };
    let pool = HeldPool {
        pool: PoolId(1),
        blocks: 2,
        blocks_held: 3,
        fullest: (4, 5),
        blocks_per_holder_max: 6,
        live: [7, 8, 9],
        resting: [10, 11, 12],
    };
    let holder = PortHolder { pool: PoolId(1), holder: [2; 16], blocks: 3, live: 4, resting: 5 };
    let dropped = DroppedPacket {
        ago_ms: 1,
        side: Side::Inside,
        source: end(2),
        destination: end(3),
        reason: "no-state".into(),
    };
    let ports = Some(PortUse { live: 1, resting: 2, leaks: false });
    let pools = vec![pool];
    let holders = vec![holder];
    vec![
        StoreResponse::Stat(Some(Box::new(stat))),
        StoreResponse::Scan(Some(ScanPiece { entries: vec![entry], next: Some(3) })),
        StoreResponse::Get(vec![HeldEntry { timer: None, ..entry }]),
        StoreResponse::Hash(Some(StateHash { applied: LogIndex(1), hash: 2, ports })),
        StoreResponse::Pools(Some(HeldPools {
            is_current: true,
            pools,
            holders,
            holders_count: 2,
        })),
        StoreResponse::Refusals(vec![("no-key".into(), 1)]),
        StoreResponse::Drops(vec![dropped]),
        StoreResponse::Ended(true),
    ]
}

fn shard_status(role: ShardRole) -> ShardStatus {
    ShardStatus {
        shard: ShardId(1),
        role,
        term: Term(2),
        leader: Some(NodeId(3)),
        applied: LogIndex(4),
        last_log: LogIndex(5),
        lease_left_ms: 6,
        entries: 7,
        capacity: 8,
        voters: vec![NodeId(9), NodeId(10)],
        changing: true,
        lag: vec![(NodeId(11), 12)],
    }
}

fn responses() -> Vec<Response> {
    use ShardRole::{Follower, Leader, Learner, None as NoRole, Owner};
    let age = MemberAge { node: NodeId(1), state: MemberState::Left, for_ms: 7, is_exact: true };
    let report = StatusReport {
        node: NodeId(2),
        name: "n2".into(),
        incarnation: 3,
        uptime_ms: 4,
        map_epoch: Epoch(5),
        shards: [NoRole, Learner, Follower, Leader, Owner].map(shard_status).into(),
        counters: vec![("packets_in".into(), 6)],
        members: vec![age],
    };
    let leaves = Some(Leaving { side: Side::Outside, source: end(2), destination: end(4) });
    let others = [
        Response::Joined { id: NodeId(4), map: map() },
        Response::Map(map()),
        Response::NoNewerMap,
        Response::Status(Box::new(report)),
        Response::Shard(Some(shard_status(Owner))),
        Response::Trace { lines: vec!["one".into(), "two".into()], leaves },
        Response::ShuttingDown,
        Response::Ordered(Epoch(7)),
        Response::Taken,
        Response::Refused { reason: "later".into(), retry: true },
    ];
    others.into_iter().chain(store_responses().into_iter().map(Response::Store)).collect()
}

/// Commands that a new cluster accepts in this order, except for the last one.
fn commands() -> Vec<SystemCommand> {
    let members = vec![member(1, MemberState::Alive)];
    let join = |id, nonce| {
        let Member { name, address, ports, .. } = member(id, MemberState::Alive);
        SystemCommand::Join { name, address, ports, nonce }
    };
    let owner = |shard| SystemCommand::ReportOwner { shard, node: NodeId(1), term: Term(2) };
    let advance = |from, to| SystemCommand::AdvanceMove { number: 1, from, to };
    vec![
        SystemCommand::Form { members, slots: 4, shards: 2, replicas: 3, lineage: 77 },
        join(2, 10),
        join(3, 11),
        owner(ShardId(0)),
        owner(ShardId(2)),
        SystemCommand::MoveSlots { slots: vec![0, 2], to: ShardId(2) },
        advance(MovePhase::Copying, Some(MovePhase::Switching)),
        advance(MovePhase::Switching, Some(MovePhase::Dropping)),
        advance(MovePhase::Dropping, None),
        SystemCommand::CancelMoves,
        SystemCommand::SetMember { id: NodeId(3), state: MemberState::Suspected },
        join(3, 12),
        SystemCommand::SetMap { expected: Epoch(9), map: map() },
    ]
}

fn replies() -> Vec<SystemReply> {
    let refusals = [
        SystemRefusal::AlreadyFormed,
        SystemRefusal::NotFormed,
        SystemRefusal::BadShape,
        SystemRefusal::NameTaken(NodeId(1)),
        SystemRefusal::TooManyMembers,
        SystemRefusal::UnknownNode(NodeId(1)),
        SystemRefusal::UnknownShard(ShardId(1)),
        SystemRefusal::OldTerm(Term(1)),
        SystemRefusal::EpochMoved(Epoch(1)),
        SystemRefusal::SlotBusy(SlotId(1)),
        SystemRefusal::NoTarget(ShardId(1), 2),
        SystemRefusal::TooManyMoves(1, 2),
        SystemRefusal::MoveWentOn(1),
        SystemRefusal::BadMap("it is empty".into()),
    ];
    let done = [SystemReply::Done(Epoch(1)), SystemReply::Joined(NodeId(2), Epoch(3))];
    done.into_iter().chain(refusals.map(SystemReply::Refused)).collect()
}

#[test]
fn control_messages_keep_their_form() {
    let files = released_messages("control-requests-9", requests().iter().map(Request::encode));
    let read: Vec<_> = files.iter().map(|bytes| Request::decode(bytes).unwrap()).collect();
    assert_eq!(read, requests());
    let files = released_messages("control-responses-9", responses().iter().map(Response::encode));
    let read: Vec<_> = files.iter().map(|bytes| Response::decode(bytes).unwrap()).collect();
    assert_eq!(read, responses());
}

#[test]
fn commands_of_the_system_shard_keep_their_form() {
    let written = commands();
    let files = released_messages("system-commands-1", written.iter().map(SystemCommand::encode));
    let read: Vec<_> = files.iter().map(|bytes| SystemCommand::decode(bytes).unwrap()).collect();
    assert_eq!(read, written);
    let files = released_messages("system-replies-1", replies().iter().map(SystemReply::encode));
    let read: Vec<_> = files.iter().map(|bytes| SystemReply::decode(bytes).unwrap()).collect();
    assert_eq!(read, replies());
}

/// Replicas of both releases apply the same log, so their states must be equal, too.
#[test]
fn the_system_shard_applies_old_commands_as_before_and_reads_old_snapshots() {
    let mut machine = SystemMachine::new(Arc::new(|_| {}));
    for (index, command) in (1..).zip(commands()) {
        machine.apply(LogIndex(index), &command.encode());
    }
    let file = released("system-snapshot-3", &machine.snapshot());
    let mut again = SystemMachine::new(Arc::new(|_| {}));
    again.install(&file).unwrap();
    assert_eq!(again.map(), machine.map());
    let map = machine.map();
    assert_eq!((map.lineage, map.slot_to_shard.as_slice()), (77, &[2, 2, 1, 2][..]));
    let names: Vec<_> = map.members.iter().map(Member::label).collect();
    assert_eq!(names, ["n1 (id 1)", "n2 (id 2)", "n3 (id 3)", "n3 (id 4)"]);
    assert_eq!(again.snapshot(), file);
}

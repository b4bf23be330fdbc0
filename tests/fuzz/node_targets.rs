//! Fuzz targets of a node: its files, the messages of the system shard, and the shared memory of
//! its packet port.

use crate::engine::{Recode, Target, read_each, read_twice};
use crate::seal;
use nearstate_nf_node::Port;
use nearstate_nf_node::frame::{Burst, FramePool};
use nearstate_nf_node::port::shm::{ShmPeer, ShmPort};
use nearstate_nf_node::service::dry_run;
use nearstate_nf_node::service::join::cluster_mark;
use nearstate_nf_node::service::join::identity_file::Life;
use nearstate_nf_node::service::kernel_flow::{KernelAnswer, KernelQuestion};
use nearstate_nf_node::service::placement::{PlacementAnswer, PlacementQuestion};
use nearstate_nf_node::service::routing_state::{RoutingQuestion, RoutingState};
use nearstate_nf_node::service::witness_records::{
    self, FileState, Process, ShardState, WitnessRecords,
};
use nearstate_nf_node::service::{
    DetourReport, NodeSteering, recode_drained_ports, recode_saved_settings,
};
use nearstate_nf_node::trace::DryRun;
use nearstate_placement::messages::questions::{Answer, Neighbour, Presence, Question, Rival};
use nearstate_placement::messages::reload::ReloadReport;
use nearstate_placement::moves::MovePhase;
use nearstate_placement::system::pages::PageChange;
use nearstate_placement::system::records::RecordChange;
use nearstate_placement::system::routing_log::Append;
use nearstate_placement::system::settings::{JoiningMember, SettingsCommand};
use nearstate_placement::system::usage::UsageReport;
use nearstate_placement::system::{SystemCommand, SystemMachine, SystemRefusal, SystemReply};
use nearstate_placement::{Member, MemberState, Side};
use nearstate_store::consensus::Timing;
use nearstate_store::flow::move_steps::{MoveReply, Obstacle};
use nearstate_store::{
    Condition, Endpoint, Epoch, Key, LogIndex, Machine, NodeId, Refusal, Region, ShardId, SlotId,
    TenantId, Term, Transaction, TransactionId, Write,
};
use std::sync::Arc;

type Samples = Vec<(&'static str, Vec<u8>)>;

/// Commands and replies of the system shard, and replies to move steps. The first byte selects the
/// kind.
pub(crate) const SYSTEM: Target = Target {
    name: "system",
    samples: system_samples,
    is_fresh: false,
    read: read_system,
    seal: seal::nothing,
};

const COMMAND: u8 = 0;
const REPLY: u8 = 1;
const MOVE_REPLY: u8 = 2;

fn member(name: &str) -> Member {
    let address = ([127, 0, 0, 1], 7001).into();
    let ports = vec!["/a/ring".to_owned()];
    Member { id: NodeId(0), name: name.to_owned(), address, ports, state: MemberState::Alive }
}

fn form() -> SystemCommand {
    let members = vec![member("n1")];
    SystemCommand::Form { members, slots: 8, shards: 2, replicas: 3, lineage: 9 }
}

fn join() -> SystemCommand {
    let Member { name, address, ports, .. } = member("n2");
    SystemCommand::Join { name, address, ports, nonce: 7 }
}

/// A cluster of two nodes with pending moves.
fn machine() -> SystemMachine {
    let mut machine = SystemMachine::new(Arc::new(drop));
    let commands = [form(), join(), SystemCommand::MoveSlots { slots: vec![0, 2], to: ShardId(2) }];
    for (index, command) in (1..).map(LogIndex).zip(commands) {
        machine.apply(index, &command.encode());
    }
    machine
}

fn system_samples() -> Samples {
    let command = |command: SystemCommand| [&[COMMAND], &command.encode()[..]].concat();
    let reply = |reply: SystemReply| [&[REPLY], &reply.encode()[..]].concat();
    let moved = |reply: MoveReply| [&[MOVE_REPLY], &reply.encode()[..]].concat();
    let machine = machine();
    let mut map = machine.map().clone();
    let expected = map.epoch;
    map.epoch.0 += 1;
    let node = NodeId(2);
    let shard = ShardId(1);
    let number = machine.map().moves[0].number;
    let advance = SystemCommand::AdvanceMove {
        number,
        from: MovePhase::Copying,
        to: Some(MovePhase::Switching),
    };
    let note = "why".into();
    let document = "[chain]\nfunctions = [\"nat\"]\n".into();
    let address_plan = String::new();
    let apply = SettingsCommand::Apply { after: 1, applied_s: 7, note, document, address_plan };
    let SystemCommand::Join { name, address, ports, nonce } = join() else { unreachable!() };
    let joining = JoiningMember { name, address, ports, nonce, level: 1 };
    let joining = SettingsCommand::Join(joining);
    vec![
        ("form", command(form())),
        ("join", command(join())),
        ("owner", command(SystemCommand::ReportOwner { shard, node, term: Term(4) })),
        ("member", command(SystemCommand::SetMember { id: node, state: MemberState::Suspected })),
        ("map", command(SystemCommand::SetMap { expected, map })),
        ("move", command(SystemCommand::MoveSlots { slots: vec![1, 3], to: ShardId(2) })),
        ("advance", command(advance)),
        ("cancel", command(SystemCommand::CancelMoves)),
        ("raise-level", command(SystemCommand::raise_level(1, expected))),
        ("found", [&[COMMAND], &found().encode()[..]].concat()),
        ("join-text", [&[COMMAND], &joining.encode()[..]].concat()),
        ("apply", [&[COMMAND], &apply.encode()[..]].concat()),
        ("done", reply(SystemReply::Done(Epoch(5)))),
        ("joined", reply(SystemReply::Joined(node, Epoch(5)))),
        ("refused", reply(SystemReply::Refused(SystemRefusal::BadMap("a rule".into())))),
        ("move-over", moved(MoveReply::Over { holds: true })),
        ("move-impossible", moved(MoveReply::Impossible(Obstacle::NotHeld))),
    ]
}

fn read_settings(body: &[u8]) -> bool {
    let command = SettingsCommand::decode(body);
    assert_eq!(SystemMachine::check(body).is_ok(), command.is_ok());
    let Ok(command) = command else { return false };
    assert_eq!(SettingsCommand::decode(&command.encode()), Ok(command));
    let mut machine = machine_with_settings();
    machine.apply(LogIndex(9), body);
    let mut other = SystemMachine::new(Arc::new(drop));
    other.install(&machine.snapshot()).expect("its own snapshot");
    assert_eq!(other.state_hash(), machine.state_hash());
    true
}

/// A formed cluster at the highest level.
fn machine_with_settings() -> SystemMachine {
    let mut machine = machine();
    let raise = SystemCommand::raise_level(1, machine.map().epoch);
    machine.apply(LogIndex(7), &raise.encode());
    machine.apply(LogIndex(8), &found().encode());
    assert_eq!(machine.settings().number(), 1);
    machine
}

fn found() -> SettingsCommand {
    let document = "[chain]\nfunctions = [\"firewall\"]\n".into();
    SettingsCommand::Found { document, formed_s: 3, table_capacity: 64 }
}

/// Whether another target reads this kind of log entry.
fn has_own_target(body: &[u8]) -> bool {
    RecordChange::is_one(body)
        || PageChange::decode(body).is_ok()
        || UsageReport::decode(body).is_ok()
        || Append::decode(body).is_some()
}

fn read_system(bytes: &[u8]) -> bool {
    match bytes.split_first() {
        Some((&COMMAND, body)) if has_own_target(body) => false,
        Some((&COMMAND, body)) if SettingsCommand::is_one(body) => read_settings(body),
        Some((&COMMAND, body)) => {
            let command = SystemCommand::decode(body);
            assert_eq!(SystemMachine::check(body).is_ok(), command.is_ok());
            let Ok(command) = command else { return false };
            assert_eq!(SystemCommand::decode(&command.encode()), Ok(command));
            // After any command the machine still works, and its snapshot can be installed.
            for mut machine in [SystemMachine::new(Arc::new(drop)), machine()] {
                machine.apply(LogIndex(9), body);
                let mut other = SystemMachine::new(Arc::new(drop));
                other.install(&machine.snapshot()).expect("its own snapshot");
                assert_eq!(other.state_hash(), machine.state_hash());
            }
            true
        }
        Some((&REPLY, body)) => SystemReply::decode(body)
            .is_ok_and(|reply| SystemReply::decode(&reply.encode()) == Ok(reply)),
        Some((&MOVE_REPLY, body)) => {
            MoveReply::decode(body).is_some_and(|reply| *reply.encode() == *body)
        }
        _ => false,
    }
}

/// The system shard's snapshot, from another node or from a disk.
pub(crate) const SYSTEM_SNAPSHOTS: Target = Target {
    name: "system-snapshots",
    samples: system_snapshot_samples,
    is_fresh: false,
    read: read_system_snapshot,
    seal: seal::system_snapshot,
};

fn system_snapshot_samples() -> Samples {
    let empty = SystemMachine::new(Arc::new(drop)).snapshot();
    let settled = machine_with_settings().snapshot();
    let records = crate::record_targets::machine().snapshot();
    vec![
        ("unformed", empty),
        ("two", machine().snapshot()),
        ("settled", settled),
        ("records", records),
        ("routing-log", crate::routing_log_targets::machine().snapshot()),
    ]
}

pub(crate) fn read_system_snapshot(bytes: &[u8]) -> bool {
    let mut machine = machine();
    let before = machine.state_hash();
    if machine.install(bytes).is_err() {
        assert_eq!(machine.state_hash(), before, "a refused snapshot changes nothing");
        return false;
    }
    let installed = machine.state_hash();
    let again = machine.snapshot();
    machine.install(&again).expect("its own snapshot");
    assert_eq!(machine.state_hash(), installed, "its own snapshot is its state");
    for (index, command) in (9..).map(LogIndex).zip([join(), SystemCommand::CancelMoves]) {
        machine.apply(index, &command.encode());
    }
    true
}

/// The identity file of a durable node.
pub(crate) const IDENTITIES: Target = Target {
    name: "identities",
    samples: identity_samples,
    is_fresh: false,
    read: |bytes| {
        Life::decode(bytes).is_some_and(|life| Life::decode(&life.encode()) == Some(life))
    },
    seal: seal::identity,
};

fn identity_samples() -> Samples {
    let life = Life {
        node: NodeId(3),
        nonce: u64::MAX,
        lineage: 17,
        listen: ([127, 0, 0, 1], 7001).into(),
        ports: vec!["/a/ring".into(), "another".into()],
        slots: 64,
        shards: 2,
        starts: 7,
        forming: false,
    };
    let v6 = Life { listen: ([0; 8], 1).into(), ports: Vec::new(), forming: true, ..life.clone() };
    vec![("third", life.encode()), ("founder", v6.encode())]
}

/// Marker files of nodes that have formed or joined a cluster.
pub(crate) const MARKS: Target = Target {
    name: "marks",
    samples: || vec![("mark", cluster_mark::encode(0x00c0_ffee).into_bytes())],
    is_fresh: false,
    read: |bytes| {
        cluster_mark::decode(bytes).is_ok_and(|lineage| {
            assert!(lineage != 0, "0 is no lineage");
            cluster_mark::decode(cluster_mark::encode(lineage).as_bytes()) == Ok(lineage)
        })
    },
    seal: seal::nothing,
};

/// Logs of containers, as a Docker Engine sends them to the orchestrator.
pub(crate) const CONTAINER_LOGS: Target = Target {
    name: "container_logs",
    samples: || vec![("two-streams", b"\x01\0\0\0\0\0\0\x03ab\n\x02\0\0\0\0\0\0\x01c".to_vec())],
    is_fresh: false,
    read: |bytes| nearstate_orchestrator::container_log_text(bytes).is_some(),
    seal: seal::nothing,
};

/// Messages between nodes that may belong to different clusters. The first byte separates questions
/// from answers.
pub(crate) const PRESENCES: Target = Target {
    name: "presences",
    samples: presence_samples,
    is_fresh: false,
    read: |bytes| match bytes.split_first() {
        Some((b'?', text)) => Question::decode(text)
            .is_ok_and(|question| Question::decode(&question.encode()) == Ok(question)),
        Some((b'!', text)) => {
            Answer::decode(text).is_ok_and(|answer| Answer::decode(&answer.encode()) == Ok(answer))
        }
        _ => false,
    },
    seal: seal::nothing,
};

fn presence_samples() -> Samples {
    let member = Neighbour { name: "n1".into(), address: ([127, 0, 0, 1], 7001).into() };
    let rival = Rival { lineage: 9, members: vec![], heard: 2, is_hearsay: false };
    let presence = Presence {
        table_capacity: 64,
        tables: 2,
        timing: Some(Timing::default().into()),
        name: "n1".into(),
        nonce: u64::MAX,
        is_member: true,
        has_memory: true,
        founds: false,
        claims: false,
        lineage: 7,
        replaces: vec![3],
        members: vec![member],
        heard: 1,
        rival: Some(rival),
        level: 1,
        release: "1.2.3".into(),
        settings: 4,
    };
    let question = Question::Presence { from: None }.encode();
    let answer = Answer::Presence(presence).encode();
    let report = ReloadReport { applied: vec!["metrics".into()], ..ReloadReport::default() };
    let reload = Question::Reload {}.encode();
    let report = Answer::Reload(report).encode();
    vec![
        ("question", [b"?", &*question].concat()),
        ("answer", [b"!", &*answer].concat()),
        ("reload", [b"?", &*reload].concat()),
        ("reload-report", [b"!", &*report].concat()),
    ]
}

/// Reports that nodes send each other about their files, and the file with their records. The first
/// byte of an input says which it is.
pub(crate) const WITNESS_RECORDS: Target = Target {
    name: "witness-records",
    samples: witness_record_samples,
    is_fresh: false,
    read: read_witness_record,
    seal: seal::nothing,
};

const RECORDS: u8 = 0;
const QUESTION: u8 = 1;
const ANSWER: u8 = 2;

fn witness_record_samples() -> Samples {
    let held = |(shard, end): (u16, u64)| (ShardId(shard), ShardState { term: Term(4), end });
    let process = Process { starts: 3, nonce: u64::MAX };
    let said = FileState { process, shards: [(0, 7), (1, 900)].map(held).into() };
    let mut records = WitnessRecords::default();
    records.record(NodeId(2), &said);
    records.record(NodeId(5), &FileState::default());
    let answer = witness_records::Answer { is_witness: true, known: said.clone() };
    vec![
        ("records", [&[RECORDS], &records.encode()[..]].concat()),
        ("question", [&[QUESTION], &said.question()[..]].concat()),
        ("answer", [&[ANSWER], &answer.encode()[..]].concat()),
    ]
}

fn read_witness_record(bytes: &[u8]) -> bool {
    match bytes.split_first() {
        Some((&RECORDS, file)) => WitnessRecords::decode(file)
            .is_some_and(|records| WitnessRecords::decode(&records.encode()) == Some(records)),
        Some((&QUESTION, message)) => FileState::of_question(message)
            .is_some_and(|said| FileState::of_question(&said.question()) == Some(said)),
        Some((&ANSWER, message)) => {
            let answer = witness_records::Answer::decode(message);
            assert_eq!(witness_records::Answer::decode(&answer.encode()), answer);
            answer.known != FileState::default()
        }
        _ => false,
    }
}

/// Questions to the owner of a shard for a dry run, and the answers.
pub(crate) const DRY_RUNS: Target = Target {
    name: "dry-runs",
    samples: dry_run_samples,
    is_fresh: false,
    read: read_dry_run,
    seal: seal::nothing,
};

fn dry_run_samples() -> Samples {
    let key = Key::new(1, 17, TenantId(0), (Endpoint::v4([10, 0, 0, 1], 7), Endpoint::default()));
    let asked = Transaction {
        id: TransactionId { client: 1, serial: 1 },
        slot: SlotId(3),
        conditions: [Condition::Absent(key)].into_iter().collect(),
        writes: [Write::Touch(key)].into_iter().collect(),
    };
    let taken = DryRun::Commits(Some([198, 19, 0, 1, 4, 0]));
    vec![
        ("question", dry_run::question(ShardId(1), asked)),
        ("taken", dry_run::answer(taken)),
        ("refused", dry_run::answer(DryRun::Refused(Refusal::QuotaReached))),
    ]
}

fn read_dry_run(bytes: &[u8]) -> bool {
    if let Some((shard, asked)) = dry_run::read_question(bytes) {
        let again = dry_run::question(shard, asked.clone());
        return dry_run::read_question(&again) == Some((shard, asked));
    }
    let said = dry_run::read_answer(bytes);
    assert_eq!(dry_run::read_answer(&dry_run::answer(said)), said);
    said != DryRun::Unknown
}

/// The answer with a node's saved settings: two bytes, and the node's file.
pub(crate) const SAVED_SETTINGS: Target = Target {
    name: "saved-settings",
    samples: saved_settings_samples,
    is_fresh: false,
    read: |bytes| read_twice(recode_saved_settings, bytes),
    seal: seal::nothing,
};

fn saved_settings_samples() -> Samples {
    let document = "[chain]\nfunctions = [\"firewall\"]\n[chain.firewall]\n\
                    rules = [\"deny out tcp port 25\"]\n";
    let answer =
        |header: &str| [&[0xab_u8, 1][..], header.as_bytes(), document.as_bytes()].concat();
    let header = "# saved version 5 of cluster 0000000000000007 with rank 9; \
                  founded 00000000000000ff; configured -\n";
    vec![("answer", answer(header)), ("older-file", answer("# version 3 of the settings\n"))]
}

/// Questions to the owner of a shard for the ports that can leave their slots, and the answers.
pub(crate) const DRAINED_PORTS: Target = Target {
    name: "drained-ports",
    samples: drained_ports_samples,
    is_fresh: false,
    read: |bytes| read_twice(recode_drained_ports, bytes),
    seal: seal::nothing,
};

fn drained_ports_samples() -> Samples {
    let question = br#"{"drained-ports":{"shard":3}}"#;
    let answer = br#"{"version":4,"drained":[{"pool":0,"ports":{"start":64,"end":128}}]}"#;
    vec![("question", question.to_vec()), ("answer", answer.to_vec())]
}

/// Questions about the placement and the load of slots, and their answers.
pub(crate) const PLACEMENT: Target = Target {
    name: "placement",
    samples: placement_samples,
    is_fresh: false,
    read: |bytes| read_each(PLACEMENT_DECODERS, bytes),
    seal: seal::nothing,
};

const PLACEMENT_DECODERS: &[Recode] = &[
    |text| PlacementQuestion::decode(text).map(|it| it.encode()),
    |text| PlacementAnswer::decode(text).map(|it| it.encode()),
];

fn placement_samples() -> Samples {
    let order = br#"{"rebalance":{"nodes":[],"owners":["n1","n2"],"new_shards":[2],
        "handovers":[{"shard":1,"from":"n2","to":"n1"}],"moves":[{"from":1,"to":2,"slots":[4]}],
        "notes":[]}}"#;
    let loads = br#"{"slot-loads":[{"shard":1,"capacity":64,"window-ms":2000,
        "slots":[{"slot":4,"packets":900,"entries":3}]}]}"#;
    let preferences = br#"{"preferences":{"domains":{"n1":"rack-1"},"drained":["n2"]}}"#;
    vec![
        ("question", br#"{"plan-rebalance":{"window-ms":2000}}"#.to_vec()),
        ("order", order.to_vec()),
        ("loads", loads.to_vec()),
        ("preferences", preferences.to_vec()),
    ]
}

/// A node's answer to the question of a steerer.
pub(crate) const NODE_STEERING: Target = Target {
    name: "node-steering",
    samples: node_steering_samples,
    is_fresh: false,
    read: |bytes| read_twice(|text| NodeSteering::decode(text).map(|it| it.encode()), bytes),
    seal: seal::nothing,
};

fn node_steering_samples() -> Samples {
    let answer = br#"{"seed":7,"inside-mac":"02:00:00:00:00:01","outside-mac":null}"#;
    vec![("answer", answer.to_vec())]
}

/// Questions for the line of a flow in a node's kernel path, and the answers.
pub(crate) const KERNEL_FLOWS: Target = Target {
    name: "kernel-flows",
    samples: kernel_flow_samples,
    is_fresh: false,
    read: |bytes| read_each(KERNEL_FLOW_DECODERS, bytes),
    seal: seal::nothing,
};

const KERNEL_FLOW_DECODERS: &[Recode] = &[
    |text| KernelQuestion::decode(text).map(|it| it.encode()),
    |text| KernelAnswer::decode(text).map(|it| it.encode()),
];

fn kernel_flow_samples() -> Samples {
    let ends = r#""source":"10.0.0.7:4000","destination":"192.0.2.9:53""#;
    let question = format!(r#"{{"kernel-flow":{{"inside":true,"protocol":17,{ends}}}}}"#);
    let line = format!(r#"{{"fails":"lease",{ends},"next_hop":null,"idle_ms":67}}"#);
    let answer = format!(r#"{{"is-on":true,"line":{line}}}"#);
    vec![("question", question.into_bytes()), ("answer", answer.into_bytes())]
}

/// The report of a node on its detours.
pub(crate) const DETOURS: Target = Target {
    name: "detours",
    samples: detour_samples,
    is_fresh: false,
    read: |bytes| read_twice(recode_detours, bytes),
    seal: seal::nothing,
};

fn recode_detours(text: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(&DetourReport::decode(text)?).ok()
}

fn detour_samples() -> Samples {
    let shard = r#"{"shard":1,"owner":2,"inside":"used","outside":"probe-unanswered"}"#;
    vec![("report", format!(r#"{{"is-on":true,"shards":[{shard}]}}"#).into_bytes())]
}

/// The questions about a node's routing, and their answers.
pub(crate) const ROUTING_STATE: Target = Target {
    name: "routing-state",
    samples: routing_samples,
    is_fresh: false,
    read: |bytes| read_each(ROUTING_DECODERS, bytes),
    seal: seal::nothing,
};

const ROUTING_DECODERS: &[Recode] = &[
    |text| RoutingQuestion::decode(text).map(|it| it.encode()),
    |text| serde_json::to_vec(&RoutingState::decode(text)?).ok(),
];

fn routing_samples() -> Samples {
    let question = r#"{"routes":{"to":{"within":"10.0.0.0/8"},"limit":5}}"#;
    let lists = r#""routes":[],"attachments":[],"neighbours":[]"#;
    let bgp = r#"{"asn":65001,"router_id":"192.0.2.11","obstacle":null,"routes":7,"peers":[]}"#;
    let answer = format!(r#"{{"has_router":true,"is_cut":false,{lists},"bgp":{bgp}}}"#);
    vec![("question", question.as_bytes().to_vec()), ("answer", answer.into_bytes())]
}

/// The shared memory of a packet port, with anything that the other process may have written.
pub(crate) const RINGS: Target = Target {
    name: "rings",
    samples: ring_samples,
    is_fresh: false,
    read: read_ring,
    seal: seal::nothing,
};

fn ring_samples() -> Samples {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("ring");
    let mut port = ShmPort::create(&path, 2).unwrap();
    let empty = std::fs::read(&path).unwrap();
    let mut peer = ShmPeer::open(&path).unwrap();
    let mut pool = FramePool::new(4);
    let mut burst = Burst::new();
    peer.push(Side::Outside, 1, &[0x11; 60]).unwrap();
    peer.flush();
    assert_eq!(port.receive(&mut pool, &mut burst), 1);
    let frame = burst.drain(..).next().unwrap();
    port.send(frame, &mut pool).unwrap();
    port.report_drop(7, nearstate_nf_node::DropReason::ALL[0]);
    port.flush();
    vec![("empty", empty), ("busy", std::fs::read(&path).unwrap())]
}

fn read_ring(bytes: &[u8]) -> bool {
    let whole = bytes.len() / 8 * 8;
    let Ok(region) = Region::anonymous(whole) else { return false };
    region.copy_in(0, &bytes[..whole]);
    let Ok(mut peer) = ShmPeer::over(Arc::new(region)) else { return false };
    for tag in 0..4 {
        let _ = peer.push(Side::Inside, tag, &[0x22; 100]);
    }
    peer.flush();
    // Without a writer, the ring returns at most one packet per slot and is then empty.
    let most = nearstate_nf_node::port::shm::SLOTS_MAX;
    let mut popped = 0;
    while peer.pop().is_some() {
        popped += 1;
        assert!(popped <= most, "more than there are slots");
    }
    true
}

//! A table of cases. Each has the store's behaviour, the packets, their results, and all counters
//! that change.

use super::scripted_store::{
    OnRead, OnSubmit, Script, ScriptedStore, Toy, port_of, run_dry, toy_frame, toy_pipe, turn,
};
use crate::frame::Burst;
use crate::pipe::{COMMIT_GIVE_UP_NS, SWEEP_NS};
use crate::verdict::DropReason;
use nearstate_store::Refusal;
use std::collections::VecDeque;

const LONG: u64 = 1 << 40;
const HERE: OnRead = OnRead::Here { lease_ns: LONG };
const LATER: OnRead = OnRead::Later { after_ns: 1000, lease_ns: LONG };
const COMMIT: OnSubmit = OnSubmit::Decide { after_ns: 1000 };
const LOSE: OnSubmit = OnSubmit::Fail { after_ns: 1000 };

/// Gives the answers in order and then repeats the last one.
struct InOrder {
    reads: VecDeque<OnRead>,
    submits: VecDeque<OnSubmit>,
    clock_ns: VecDeque<u64>,
}

fn next<T: Copy>(queue: &mut VecDeque<T>, otherwise: T) -> T {
    match queue.len() {
        0 => otherwise,
        1 => queue[0],
        _ => queue.pop_front().unwrap(),
    }
}

impl Script for InOrder {
    fn on_read(&mut self) -> OnRead {
        next(&mut self.reads, HERE)
    }

    fn on_submit(&mut self) -> OnSubmit {
        next(&mut self.submits, COMMIT)
    }

    fn on_clock(&mut self) -> u64 {
        next(&mut self.clock_ns, 0)
    }
}

/// A packet: flow, number, whether it sets a mark; and its result: the last mark that it saw, or a
/// drop reason.
type PacketRow = (u8, u16, bool, Result<u64, DropReason>);

struct Row {
    what: &'static str,
    toys: &'static [Toy],
    parked_max: usize,
    reads: &'static [OnRead],
    submits: &'static [OnSubmit],
    clock_ns: &'static [u64],
    packets: &'static [PacketRow],
    counters: &'static str,
}

const PLAIN: Row = Row {
    what: "",
    toys: &[Toy::Flow],
    parked_max: 8,
    reads: &[],
    submits: &[],
    clock_ns: &[],
    packets: &[],
    counters: "",
};

const ROWS: &[Row] = &[
    Row {
        what: "a packet without changes leaves at once",
        packets: &[(0, 1, false, Ok(0))],
        counters: "packets_in=1 packets_out=1 access:local=1",
        ..PLAIN
    },
    Row {
        what: "a packet that changes state leaves after the commit",
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 parked_most=1 access:local=2",
        ..PLAIN
    },
    Row {
        what: "a change with a forgotten outcome took effect, which the next read shows",
        submits: &[OnSubmit::Forgotten { applied: true }, COMMIT],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 refusals=1 retries=1 parked_most=1 access:local=2",
        ..PLAIN
    },
    Row {
        what: "a change with a forgotten outcome was lost and is requested again",
        submits: &[OnSubmit::Forgotten { applied: false }, COMMIT],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 refusals=1 retries=1 parked_most=1 \
                   access:local=3",
        ..PLAIN
    },
    Row {
        what: "later packets of the flow wait for the change, other flows do not",
        packets: &[
            (0, 1, true, Ok(1)),
            (0, 2, false, Ok(1)),
            (2, 1, false, Ok(0)),
            (0, 4, true, Ok(4)),
        ],
        counters: "packets_in=4 packets_out=4 commits=2 waits_behind=2 parked_most=3 \
                   access:local=6",
        ..PLAIN
    },
    Row {
        what: "a packet waits for a remote entry, and the packets after it share one read",
        reads: &[LATER],
        packets: &[(0, 1, false, Ok(0)), (0, 2, false, Ok(0)), (0, 3, false, Ok(0))],
        counters: "packets_in=3 packets_out=3 waits_behind=2 waits_for_read=2 parked_most=3 \
                   access:remote_tcp=2",
        ..PLAIN
    },
    Row {
        what: "two remote entries are read one after the other",
        toys: &[Toy::Flow, Toy::Host],
        reads: &[LATER],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 waits_for_read=4 parked_most=1 \
                   access:remote_tcp=4",
        ..PLAIN
    },
    Row {
        what: "packets stay in order if the first function has no state",
        toys: &[Toy::Blind, Toy::Flow],
        packets: &[(0, 1, true, Ok(1)), (0, 2, false, Ok(1))],
        counters: "packets_in=2 packets_out=2 commits=1 waits_behind=1 parked_most=2 \
                   access:local=3",
        ..PLAIN
    },
    Row {
        what: "a failed condition causes another read",
        submits: &[LOSE, COMMIT],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 conditions_failed=1 parked_most=1 \
                   access:local=3",
        ..PLAIN
    },
    Row {
        what: "the number of transactions is limited",
        submits: &[LOSE],
        packets: &[(0, 1, true, Err(DropReason::Contention)), (0, 2, false, Ok(0))],
        counters: "packets_in=2 packets_out=1 conditions_failed=8 waits_behind=1 parked_most=2 \
                   access:local=9 drop:contention=1",
        ..PLAIN
    },
    Row {
        what: "no port is left",
        submits: &[OnSubmit::Refuse(Refusal::PoolEmpty)],
        packets: &[(0, 1, true, Err(DropReason::PortsExhausted))],
        counters: "packets_in=1 refusals=1 parked_most=1 access:local=1 drop:ports-exhausted=1",
        ..PLAIN
    },
    Row {
        what: "the quota is used up",
        submits: &[OnSubmit::Refuse(Refusal::QuotaReached)],
        packets: &[(0, 1, true, Err(DropReason::QuotaReached))],
        counters: "packets_in=1 refusals=1 parked_most=1 access:local=1 drop:quota-reached=1",
        ..PLAIN
    },
    Row {
        what: "the table is full",
        submits: &[OnSubmit::Refuse(Refusal::TableFull)],
        packets: &[(0, 1, true, Err(DropReason::TableFull))],
        counters: "packets_in=1 refusals=1 parked_most=1 access:local=1 drop:table-full=1",
        ..PLAIN
    },
    Row {
        what: "a malformed transaction is refused",
        submits: &[OnSubmit::Refuse(Refusal::Malformed)],
        packets: &[(0, 1, true, Err(DropReason::StoreRefused))],
        counters: "packets_in=1 refusals=1 parked_most=1 access:local=1 drop:store-refused=1",
        ..PLAIN
    },
    Row {
        what: "a transaction with an old map is retried",
        submits: &[OnSubmit::Refuse(Refusal::NotThisSlot), COMMIT],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 refusals=1 retries=1 parked_most=1 \
                   access:local=3",
        ..PLAIN
    },
    Row {
        what: "a full queue causes a retry",
        submits: &[OnSubmit::Full, COMMIT],
        packets: &[(0, 1, true, Ok(1))],
        counters: "packets_in=1 packets_out=1 commits=1 retries=1 parked_most=1 access:local=3",
        ..PLAIN
    },
    Row {
        what: "a packet without an answer is dropped, and the next packet sees its change",
        submits: &[OnSubmit::Unknown { applied: true }],
        packets: &[(0, 1, true, Err(DropReason::StoreUnavailable)), (0, 2, false, Ok(1))],
        counters: "packets_in=2 packets_out=1 waits_behind=1 parked_most=2 access:local=2 \
                   drop:store-unavailable=1",
        ..PLAIN
    },
    Row {
        what: "a full disk is the drop reason",
        submits: &[OnSubmit::DiskFull, COMMIT],
        packets: &[(0, 1, true, Err(DropReason::DiskFull)), (0, 2, true, Ok(2))],
        counters: "packets_in=2 packets_out=1 commits=1 waits_behind=1 parked_most=2 \
                   access:local=3 drop:disk-full=1",
        ..PLAIN
    },
    Row {
        what: "reads that cannot be sent or that fail are retried",
        reads: &[OnRead::Unavailable, OnRead::LaterFailed { after_ns: 5 }, HERE],
        packets: &[(0, 1, false, Ok(0))],
        counters: "packets_in=1 packets_out=1 waits_for_read=1 retries=2 parked_most=1 \
                   access:local=1",
        ..PLAIN
    },
    Row {
        what: "packets time out in order after ten quick and many slow retries",
        reads: &[OnRead::Unavailable],
        packets: &[
            (0, 1, false, Err(DropReason::StoreUnavailable)),
            (0, 2, false, Err(DropReason::StoreUnavailable)),
        ],
        counters: "packets_in=2 waits_behind=1 retries=676 parked_most=2 \
                   drop:store-unavailable=2",
        ..PLAIN
    },
    Row {
        what: "a read without an answer times out",
        reads: &[OnRead::NeverAnswered, HERE],
        packets: &[(0, 1, false, Err(DropReason::StoreUnavailable)), (0, 2, false, Ok(0))],
        counters: "packets_in=2 packets_out=1 waits_behind=1 waits_for_read=1 parked_most=2 \
                   access:local=1 drop:store-unavailable=1",
        ..PLAIN
    },
    Row {
        what: "a transaction without an answer times out",
        submits: &[OnSubmit::NeverAnswered],
        packets: &[(0, 1, true, Err(DropReason::StoreUnavailable)), (0, 2, false, Ok(0))],
        counters: "packets_in=2 packets_out=1 waits_behind=1 parked_most=2 access:local=2 \
                   drop:store-unavailable=1",
        ..PLAIN
    },
    Row {
        what: "a lease that ends before the packet leaves causes another read",
        reads: &[OnRead::Here { lease_ns: 10 }, HERE],
        clock_ns: &[11, 0],
        packets: &[(0, 1, false, Ok(0))],
        counters: "packets_in=1 packets_out=1 leases_over=1 parked_most=1 access:local=2",
        ..PLAIN
    },
    Row {
        what: "a lease is valid until its last nanosecond",
        reads: &[OnRead::Here { lease_ns: 10 }],
        clock_ns: &[10, 0],
        packets: &[(0, 1, false, Ok(0))],
        counters: "packets_in=1 packets_out=1 access:local=1",
        ..PLAIN
    },
    Row {
        what: "only packets from the first expired one on are processed again",
        reads: &[HERE, OnRead::Here { lease_ns: 10 }, HERE],
        clock_ns: &[11, 0],
        packets: &[(2, 1, false, Ok(0)), (0, 1, false, Ok(0)), (0, 2, false, Ok(0))],
        counters: "packets_in=3 packets_out=3 leases_over=1 parked_most=1 access:local=5",
        ..PLAIN
    },
    Row {
        what: "a late packet that must wait now does not let the next of its flow pass, nor is \
               the answer that the next one had asked for given to the wrong one",
        reads: &[OnRead::Here { lease_ns: 10 }, LATER, OnRead::Unavailable, HERE],
        clock_ns: &[11, 0],
        packets: &[(0, 1, false, Ok(0)), (0, 2, true, Ok(2))],
        counters: "packets_in=2 packets_out=2 commits=1 waits_behind=1 retries=1 leases_over=1 \
                   stale_completions=1 parked_most=2 access:local=4",
        ..PLAIN
    },
    Row {
        what: "leases that keep ending cause retries and finally a drop",
        reads: &[OnRead::Here { lease_ns: 10 }],
        clock_ns: &[100_000_000],
        packets: &[(0, 1, false, Err(DropReason::StoreUnavailable))],
        counters: "packets_in=1 retries=4 leases_over=21 parked_most=1 access:local=21 \
                   drop:store-unavailable=1",
        ..PLAIN
    },
    Row {
        what: "a full parking place does not affect packets that need no parking",
        parked_max: 1,
        packets: &[
            (0, 1, true, Ok(1)),
            (2, 1, true, Err(DropReason::ParkingFull)),
            (0, 2, false, Err(DropReason::ParkingFull)),
            (4, 1, false, Ok(0)),
        ],
        counters: "packets_in=4 packets_out=2 commits=1 parked_most=1 access:local=4 \
                   drop:parking-full=2",
        ..PLAIN
    },
    Row {
        what: "a function's drop comes after the change that it depends on",
        packets: &[
            (0, 3, true, Err(DropReason::RuleDenied)),
            (0, 4, false, Err(DropReason::RuleDenied)),
        ],
        counters: "packets_in=2 commits=1 waits_behind=1 parked_most=2 access:local=3 \
                   drop:rule-denied=2",
        ..PLAIN
    },
];

#[test]
fn packets_end_as_expected() {
    let mut counted = Vec::new();
    for row in ROWS {
        let script = InOrder {
            reads: row.reads.iter().copied().collect(),
            submits: row.submits.iter().copied().collect(),
            clock_ns: row.clock_ns.iter().copied().collect(),
        };
        let (mut pipe, mut shared) = toy_pipe(row.toys, ScriptedStore::new(script), row.parked_max);
        let frames = row.packets.iter().zip(0..).map(|(p, tag)| toy_frame(tag, p.0, p.1, p.2));
        let mut burst: Burst = frames.collect();
        turn(&mut pipe, &mut shared, &mut burst);
        run_dry(&mut pipe, &mut shared);
        for (tag, (flow, number, _, expected)) in row.packets.iter().enumerate() {
            let end = shared.0.borrow().ends[&(tag as u64)].map(|tuple| tuple.destination.port);
            let what = format!("{}: flow {flow} number {number}", row.what);
            assert_eq!(end, expected.map(port_of), "{what}");
        }
        let counters = pipe.counters().snapshot().to_string();
        if counters != row.counters {
            counted.push((row.what, counters));
        }
    }
    assert!(counted.is_empty(), "unexpected counters: {counted:#?}");
}

#[test]
fn a_full_port_causes_counted_drops_of_parked_and_other_packets() {
    let script = InOrder { reads: [].into(), submits: [].into(), clock_ns: [].into() };
    let mut store = ScriptedStore::new(script);
    store.room = 1;
    let (mut pipe, mut shared) = toy_pipe(&[Toy::Flow], store, 8);
    let frames = [(0, false), (2, false), (4, true)];
    let mut burst: Burst =
        (0..).zip(frames).map(|(tag, (flow, marks))| toy_frame(tag, flow, 1, marks)).collect();
    turn(&mut pipe, &mut shared, &mut burst);
    run_dry(&mut pipe, &mut shared);
    let words = "packets_in=3 packets_out=1 commits=1 parked_most=1 access:local=4 \
                 drop:output-full=2";
    assert_eq!(pipe.counters().snapshot().to_string(), words);
}

#[test]
fn no_packet_leaves_a_slow_port_after_its_lease() {
    let reads = [HERE, OnRead::Here { lease_ns: 10 }, OnRead::Here { lease_ns: 10 }, HERE];
    let script = InOrder { reads: reads.into(), submits: [].into(), clock_ns: [].into() };
    let mut store = ScriptedStore::new(script);
    store.leaves_in_ns = 6;
    let (mut pipe, mut shared) = toy_pipe(&[Toy::Flow], store, 8);
    let frames = (0..4).map(|tag| toy_frame(tag, 2 * tag as u8, 1, false));
    turn(&mut pipe, &mut shared, &mut frames.collect());
    // The packets are sent at 6, 12, 18 and 24. Only the second and the third are too late.
    assert_eq!(shared.0.borrow().left, [0, 3]);
    assert_eq!(shared.0.borrow().ends[&1], Err(DropReason::LeaseOver));
    let words = "packets_in=4 packets_out=2 access:local=4 drop:lease-over=2";
    assert_eq!(pipe.counters().snapshot().to_string(), words);
}

#[test]
fn no_parked_packet_leaves_after_its_lease() {
    let reads = [LATER, OnRead::Later { after_ns: 1000, lease_ns: 10 }];
    let script = InOrder { reads: reads.into(), submits: [].into(), clock_ns: [].into() };
    let mut store = ScriptedStore::new(script);
    store.leaves_in_ns = 20;
    let (mut pipe, mut shared) = toy_pipe(&[Toy::Flow], store, 8);
    let frames = (0..2).map(|tag| toy_frame(tag, 2 * tag as u8, 1, false));
    turn(&mut pipe, &mut shared, &mut frames.collect());
    run_dry(&mut pipe, &mut shared);
    assert_eq!(shared.0.borrow().left, [0]);
    assert_eq!(shared.0.borrow().ends[&1], Err(DropReason::LeaseOver));
}

#[test]
fn a_late_answer_to_a_dropped_packet_is_ignored() {
    let late = OnSubmit::Decide { after_ns: COMMIT_GIVE_UP_NS + 2 * SWEEP_NS };
    let script = InOrder { reads: [].into(), submits: [late].into(), clock_ns: [].into() };
    let (mut pipe, mut shared) = toy_pipe(&[Toy::Flow], ScriptedStore::new(script), 8);
    let begun = shared.0.borrow().now;
    turn(&mut pipe, &mut shared, &mut [toy_frame(0, 0, 1, true)].into_iter().collect());
    run_dry(&mut pipe, &mut shared);
    assert_eq!(shared.0.borrow().ends[&0], Err(DropReason::StoreUnavailable));
    let waited = shared.0.borrow().now.since_ns(begun);
    assert!((COMMIT_GIVE_UP_NS..COMMIT_GIVE_UP_NS + SWEEP_NS).contains(&waited), "{waited}");
    let answer = shared.0.borrow().next_answer().expect("it is still to come");
    shared.0.borrow_mut().now = answer;
    // The late answer changed the state, which the next packet sees.
    turn(&mut pipe, &mut shared, &mut [toy_frame(1, 0, 2, false)].into_iter().collect());
    turn(&mut pipe, &mut shared, &mut [toy_frame(2, 0, 3, false)].into_iter().collect());
    let port = |tag| shared.0.borrow().ends[&tag].map(|tuple| tuple.destination.port);
    assert_eq!((port(1), port(2)), (Ok(port_of(0)), Ok(port_of(1))));
    let words = "packets_in=3 packets_out=2 stale_completions=1 parked_most=1 access:local=3 \
                 drop:store-unavailable=1";
    assert_eq!(pipe.counters().snapshot().to_string(), words);
}

#[test]
fn an_invalid_frame_is_dropped_with_its_parse_error() {
    let (mut pipe, mut shared) = toy_pipe(
        &[Toy::Flow],
        ScriptedStore::new(InOrder { reads: [].into(), submits: [].into(), clock_ns: [].into() }),
        1,
    );
    let mut short = toy_frame(0, 0, 1, false);
    short.len = 10;
    let mut burst: Burst = [short, toy_frame(1, 0, 1, false)].into_iter().collect();
    turn(&mut pipe, &mut shared, &mut burst);
    assert_eq!(shared.0.borrow().ends[&0], Err(DropReason::ShortEthernet));
    assert!(shared.0.borrow().ends[&1].is_ok());
    let words = "packets_in=2 packets_out=1 access:local=1 drop:short-ethernet=1";
    assert_eq!(pipe.counters().snapshot().to_string(), words);
}

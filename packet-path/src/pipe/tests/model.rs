//! Seeded random traffic with a store that fails at random, compared with a small model: the
//! packets of each flow stay in order, and each sees the last mark before it.

use super::dice::Dice;
use super::scripted_store::{
    FLOW, OnRead, OnSubmit, Script, ScriptedStore, Toy, is_closed_by, number_of, port_of, run_dry,
    toy_frame, toy_pipe, turn,
};
use crate::counters::Event;
use crate::frame::Burst;
use crate::nf::Packet;
use crate::verdict::DropReason;
use nearstate_store::{Entry, Refusal};
use std::collections::BTreeMap;

/// How often each failure occurs, in per mille.
#[derive(Clone, Copy, Debug)]
struct FailureRates {
    later: u64,
    short_lease: u64,
    read_fails: u64,
    never: u64,
    lose: u64,
    refuse: u64,
    unknown: u64,
    forget: u64,
    mute: u64,
}

struct RandomScript(Dice, FailureRates);

impl RandomScript {
    fn is(&mut self, per_mille: u64) -> bool {
        self.0.roll(1000) < per_mille
    }

    fn lease(&mut self) -> u64 {
        if self.is(self.1.short_lease) { self.0.roll(3000) } else { 1 << 40 }
    }
}

impl Script for RandomScript {
    fn on_read(&mut self) -> OnRead {
        let after_ns = self.0.roll(50_000);
        let lease_ns = self.lease();
        if self.is(self.1.read_fails) {
            let later = OnRead::LaterFailed { after_ns };
            return if after_ns.is_multiple_of(2) { OnRead::Unavailable } else { later };
        }
        if self.is(self.1.never) {
            return OnRead::NeverAnswered;
        }
        if self.is(self.1.later) {
            return OnRead::Later { after_ns, lease_ns };
        }
        OnRead::Here { lease_ns }
    }

    fn on_submit(&mut self) -> OnSubmit {
        let after_ns = self.0.roll(200_000);
        if self.is(self.1.lose) {
            return OnSubmit::Fail { after_ns };
        }
        if self.is(self.1.refuse) {
            let refusals = [Refusal::NotThisSlot, Refusal::PoolEmpty, Refusal::Malformed];
            return match refusals.get(self.0.roll(4) as usize) {
                Some(refusal) => OnSubmit::Refuse(*refusal),
                None => OnSubmit::Full,
            };
        }
        if self.is(self.1.forget) {
            return OnSubmit::Forgotten { applied: after_ns.is_multiple_of(2) };
        }
        if self.is(self.1.mute) {
            return OnSubmit::NeverAnswered;
        }
        if self.is(self.1.unknown) {
            return OnSubmit::Unknown { applied: after_ns.is_multiple_of(2) };
        }
        OnSubmit::Decide { after_ns }
    }

    fn on_clock(&mut self) -> u64 {
        self.0.roll(4000)
    }
}

/// Checks that a packet leaves with the state of its flow, and after the commit of its own mark.
fn check_leaving(packet: &Packet<'_>, entry: Option<&Entry>) {
    let (number, marks) = number_of(packet);
    let last = entry.map_or(0, |entry| entry.value.0[0]);
    assert_eq!(packet.tuple().destination.port, port_of(last), "the packet has the present state");
    assert!(!marks || last == number, "the packet left before its change was committed");
}

struct Sent {
    flow: u8,
    number: u16,
    marks: bool,
}

/// Sends `count` packets in random bursts. Returns the packets by tag, and the store with their
/// results.
fn run(toys: &[Toy], seed: u64, rates: FailureRates, count: u64) -> (Vec<Sent>, ScriptedStore) {
    let mut dice = Dice::new(seed);
    let mut store = ScriptedStore::new(RandomScript(Dice::new(!seed), rates));
    store.on_leave = check_leaving;
    let (mut pipe, mut shared) = toy_pipe(toys, store, 4096);
    let mut sent = vec![];
    let mut numbers = [0u16; 16];
    while (sent.len() as u64) < count {
        let mut burst = Burst::new();
        for _ in 0..dice.roll(33) {
            let flow = dice.roll(16) as u8;
            let marks = dice.roll(4) == 0;
            numbers[usize::from(flow)] += 1;
            let number = numbers[usize::from(flow)];
            burst.push(toy_frame(sent.len() as u64, flow, number, marks));
            sent.push(Sent { flow, number, marks });
        }
        turn(&mut pipe, &mut shared, &mut burst);
        let mut store = shared.0.borrow_mut();
        store.now = store.now.plus_ns(dice.roll(30_000));
    }
    run_dry(&mut pipe, &mut shared);
    let counters = pipe.counters().snapshot();
    assert_eq!(counters.event(Event::PacketsIn), sent.len() as u64);
    let ended = counters.event(Event::PacketsOut) + counters.drops_total();
    assert_eq!(ended, sent.len() as u64, "{counters}");
    assert_eq!(shared.0.borrow().ends.len(), sent.len(), "every packet ends");
    drop(pipe);
    let store = std::rc::Rc::into_inner(shared.0).expect("the pipe was dropped").into_inner();
    (sent, store)
}

fn check_order(sent: &[Sent], store: &ScriptedStore) {
    let mut last_left = BTreeMap::new();
    for tag in &store.left {
        let packet = &sent[*tag as usize];
        let before = last_left.insert(packet.flow, packet.number).unwrap_or(0);
        assert!(before < packet.number, "flow {}: {before}, {}", packet.flow, packet.number);
    }
}

#[test]
fn delays_do_not_change_the_verdicts() {
    let no_failures = FailureRates {
        later: 0,
        short_lease: 0,
        read_fails: 0,
        never: 0,
        lose: 0,
        refuse: 0,
        unknown: 0,
        forget: 0,
        mute: 0,
    };
    let all_rates = [
        no_failures,
        FailureRates { later: 500, ..no_failures },
        FailureRates { short_lease: 400, ..no_failures },
        FailureRates { later: 300, short_lease: 200, read_fails: 100, lose: 50, ..no_failures },
        FailureRates { later: 300, lose: 50, forget: 100, ..no_failures },
    ];
    for (seed, rates) in (1..).zip(all_rates.iter().cycle().take(24)) {
        let toys: &[Toy] = match seed % 3 {
            0 => &[Toy::Flow],
            1 => &[Toy::Flow, Toy::Host],
            _ => &[Toy::Blind, Toy::Flow, Toy::Host],
        };
        let (sent, store) = run(toys, seed, *rates, 1500);
        check_order(&sent, &store);
        let mut marks = [0; 16];
        let mut counted = [0; 16];
        for (tag, packet) in (0..).zip(&sent) {
            let mark = &mut marks[usize::from(packet.flow)];
            if packet.marks {
                *mark = u64::from(packet.number);
            }
            // After its first mark a flow has an entry, which counts each packet once.
            counted[usize::from(packet.flow)] += u64::from(*mark > 0);
            let expected =
                if is_closed_by(*mark) { Err(DropReason::RuleDenied) } else { Ok(port_of(*mark)) };
            let end = store.ends[&tag].map(|tuple| tuple.destination.port);
            assert_eq!(end, expected, "seed {seed}, flow {} {}", packet.flow, packet.number);
        }
        let mut found = [0; 16];
        for (key, tally) in store.counted.iter().filter(|(key, _)| key.kind() == FLOW) {
            found[usize::from(key.ends().0.port - 2000)] = tally.packets();
            assert_eq!(tally.bytes(), tally.packets() * 64);
        }
        assert_eq!(found, counted, "seed {seed}");
    }
}

#[test]
fn with_any_failures_packets_stay_in_order_and_end_once() {
    let mut reasons = BTreeMap::new();
    for seed in 100..130 {
        let rates = FailureRates {
            later: 300,
            short_lease: 200,
            read_fails: 100,
            never: 2,
            lose: 600,
            refuse: 100,
            unknown: 50,
            forget: 50,
            mute: 5,
        };
        let (sent, store) = run(&[Toy::Flow, Toy::Host], seed, rates, 1000);
        check_order(&sent, &store);
        for reason in store.ends.values().filter_map(|end| end.err()) {
            *reasons.entry(reason).or_insert(0) += 1;
        }
    }
    for reason in [
        DropReason::RuleDenied,
        DropReason::PortsExhausted,
        DropReason::StoreRefused,
        DropReason::StoreUnavailable,
        DropReason::Contention,
    ] {
        assert!(reasons.contains_key(&reason), "{reason} never came up: {reasons:?}");
    }
}

//! Splits and damages the conversations of the tables, with fixed seeds.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::*;

fn conversations() -> Vec<(u16, Vec<Turn>)> {
    let http = http::cases().into_iter().map(|case| (80, case.turns));
    http.chain(others::cases().into_iter().map(|case| (case.port, case.turns))).collect()
}

fn assert_same(flow: Flow, whole: &Flow) -> Flow {
    let flow = flow.close();
    assert_eq!(flow.seen, whole.seen);
    assert_eq!(flow.limits, whole.limits);
    assert_eq!(flow.state, whole.state);
    flow
}

#[test]
fn every_split_gives_the_same_messages() {
    for (port, turns) in conversations() {
        let whole = Flow::of(port, &turns).close();
        let fresh = Flow { memory: Memory::Fresh, ..Flow::new(port) };
        let mut flow = assert_same(fresh.play(&turns, || 41), &whole);
        for memory in [Memory::Warm, Memory::Evicted, Memory::Retried] {
            flow = assert_same(Flow { memory, ..flow.next(port) }.play(&turns, || 1), &whole);
        }
        for (index, (direction, bytes)) in turns.iter().enumerate() {
            for at in 1..bytes.len().min(200) {
                let mut split = turns.clone();
                let rest = split[index].1.split_off(at);
                split.insert(index + 1, (*direction, rest));
                flow = assert_same(flow.next(port).play(&split, || usize::MAX), &whole);
            }
        }
    }
}

fn config(cases: u32) -> ProptestConfig {
    let rng_seed = RngSeed::Fixed(40);
    ProptestConfig { cases, rng_seed, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(24))]

    #[test]
    fn any_node_decodes_the_same_upload(
        words in vec(prop::sample::select(&["\r\n", "--", "-x", "text", "\r", "\n-"]), 1..5000),
        is_zipped: bool,
        chunk_bytes in prop::option::of(1..3000usize),
        sizes in vec(1..2000usize, 3..9),
        memory in prop::sample::select(&[Memory::Warm, Memory::Fresh, Memory::Retried]),
    ) {
        let file = words.concat();
        let body = format!("--b\r\nA: filename=a\r\n\r\n{file}\r\n--b--");
        let coding = if is_zipped { "gzip" } else { "identity" };
        let head = "POST / HTTP/1.1\nContent-Type: multipart/x; boundary=b\nContent-Encoding: ";
        let raw = if is_zipped { gzip(body.as_bytes()) } else { body.clone().into_bytes() };
        let request = match chunk_bytes {
            None => sized(&format!("{head}{coding}"), &raw),
            Some(bytes) => {
                let head = format!("{head}{coding}\nTransfer-Encoding: chunked\n\n");
                [head.into_bytes(), chunked(&raw, bytes)].concat()
            }
        };
        let mut sizes = sizes.into_iter().cycle();
        let flow = Flow { memory, ..Flow::new(80) };
        let flow = flow.play(&[client(request)], || sizes.next().unwrap());
        prop_assert_eq!(flow.all(Buffer::HttpRequestBody), body);
        prop_assert_eq!(flow.all(Buffer::FileData), file);
    }
}

/// Overwrites, removes or inserts a byte for each change.
fn damage(bytes: &mut Vec<u8>, changes: &[(Index, u8)]) {
    for (place, byte) in changes {
        let at = place.index(bytes.len() + 1);
        let new = if byte & 4 == 0 { b"\r\n :-0\0\xff"[usize::from(byte >> 5)] } else { *byte };
        let removed = at..bytes.len().min(at + usize::from(byte % 3 > 0));
        bytes.splice(removed, (byte % 3 < 2).then_some(new));
    }
}

/// The checks are those of [`Flow`]: no panic, no read of dropped bytes, consistent windows.
#[test]
fn damaged_conversations_and_states_do_no_harm() {
    let conversations = conversations();
    let changes = || vec(any::<(Index, u8)>(), 0..4);
    let spare = std::cell::Cell::new(Some(Flow::new(0)));
    proptest!(config(1000), |(
        choice: Index,
        changes in vec(changes(), 6),
        state_changes in changes(),
        segment_bytes in 1..99usize,
        lost_bytes in prop::option::weighted(0.2, 0..50usize),
    )| {
        let (port, mut turns) = choice.get(&conversations).clone();
        turns.iter_mut().zip(&changes).for_each(|(turn, changes)| damage(&mut turn.1, changes));
        let flow = spare.take().unwrap_or_else(|| Flow::new(0));
        let mut flow = flow.next(port).play(&turns, || segment_bytes);
        let mut stored = ArrayVec::<u8, { ProtocolState::BYTES_MAX }>::new();
        flow.state.encode(&mut stored);
        let mut stored = stored.to_vec();
        damage(&mut stored, &state_changes);
        if let Some(mut state) = ProtocolState::decode(&mut stored.as_slice()) {
            for (direction, stream) in [ToServer, ToClient].into_iter().zip(&flow.streams) {
                let bytes = stream.bytes.repeat(2);
                let (run, ordered) = (0..bytes.len() as u64, stream.from..bytes.len() as u64);
                let cache_id = !flow.cache_id;
                let arrival = Arrival { cache_id, run, ordered, ..Arrival::default() };
                let (packet, visit) = (packet(direction, port, &[]), &mut |_: &mut Message<'_>| {});
                state.on_stream(&mut flow.scratch, &packet, &arrival, &mut &bytes[..], visit);
            }
        }
        lost_bytes.into_iter().for_each(|bytes| flow.lose(turns[0].0, bytes));
        let mut flow = flow.play(&turns, || usize::MAX).close();
        flow.state = ProtocolState::default();
        turns.iter().for_each(|turn| others::datagram(&mut flow, turn.1.get(2..).unwrap_or(&[])));
        spare.set(Some(flow));
    });
}

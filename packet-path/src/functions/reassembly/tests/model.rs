//! The parts of the reassembler beside simple models, on random input.

use super::{CLIENT, PASSES, SIDES, Talk, name};
use crate::extension::{Definition, State, TestCluster, register};
use crate::functions::reassembly::encoding::{Bytes, Encoded};
use crate::functions::reassembly::half::Half;
use crate::functions::reassembly::pages::{CopyId, Pages};
use crate::functions::reassembly::{
    Reading, Reassembler, STATE_BYTES_MAX, StoredState, StreamReader,
};
use nearstate_store::splitmix::splitmix64;
use std::collections::BTreeMap;
use std::sync::Mutex;

#[test]
fn a_half_knows_the_same_bytes_as_a_bitmap() {
    for mut seed in 0..200 {
        let (mut half, mut known) = (Half::default(), [false; 400]);
        for _ in 0..80 {
            let start = splitmix64(&mut seed) % 390;
            let new = start..start + 1 + splitmix64(&mut seed) % 9;
            let missing: Vec<_> = half.missing(new.clone()).flatten().collect();
            assert!(new.clone().filter(|at| !known[*at as usize]).eq(missing));
            let has_room = start <= half.ordered || half.has_room_for(&new);
            assert_eq!(half.add(new.clone()).is_ok(), has_room);
            new.filter(|_| has_room).for_each(|at| known[at as usize] = true);
            assert_eq!(half.ordered as usize, known.iter().take_while(|it| **it).count());
            assert!(half.runs().flatten().eq((0..400).filter(|at| known[*at as usize])));
            let mut encoded = Encoded::default();
            half.encode(&mut encoded);
            assert_eq!(Half::decode(&mut Bytes(&encoded.0)).as_ref(), Some(&half));
        }
    }
}

#[test]
fn pages_return_what_was_written_or_say_what_they_lack() {
    let (mut pages, mut model, mut seed) = (Pages::new(), BTreeMap::new(), 1);
    for round in 0..2_000_u64 {
        let mut draw = |bound| splitmix64(&mut seed) % bound;
        let (copy, at, length) = (1 + draw(3), draw(60_000), draw(1_500));
        if round % 2 == 0 {
            pages.write(CopyId(copy), at, &vec![round as u8; length as usize]);
            model.extend((at..at + length).map(|at| ((copy, at), round as u8)));
            continue;
        }
        let expected: Option<Vec<u8>> =
            (at..at + length).map(|at| model.get(&(copy, at)).copied()).collect();
        let mut found = vec![0; length as usize];
        assert_eq!(pages.copy(CopyId(copy), at, &mut found).ok().map(|()| found), expected);
    }
}

/// The length and the checksum of the ordered bytes to the server.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Digest([u32; 2]);

impl StoredState for Digest {
    fn encode(&self, into: &mut [u8; STATE_BYTES_MAX]) -> usize {
        into[..8].copy_from_slice(self.0.map(u32::to_le_bytes).as_flattened());
        8
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [length, sum] = bytes.as_chunks().0 else { return None };
        Some(Self([*length, *sum].map(u32::from_le_bytes)))
    }
}

/// The committed digest of each client port, as its last segment without data has found it.
static DIGESTS: Mutex<BTreeMap<u16, Digest>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
struct Digester;

impl StreamReader for Digester {
    type State = Digest;
    type Memory = ();

    fn memory(&self) {}

    fn read(&self, (): &mut (), state: &mut Digest, reading: Reading<'_>) -> bool {
        let Digest([length, sum]) = *state;
        let Some((arrival, stream)) = reading.stream else {
            DIGESTS.lock().unwrap().insert(reading.packet.source.port(), *state);
            return false;
        };
        assert_eq!(arrival.ordered.start, u64::from(length), "the stream never goes back");
        if !arrival.ordered.is_empty() {
            let sum = crc32c::crc32c_append(sum, stream.bytes(arrival.ordered.clone()));
            *state = Digest([arrival.ordered.end as u32, sum]);
        }
        false
    }
}

const DIGESTED: State = State::new(240, "digested", "A stream with its checksum.");
static DIGESTER: Definition = Definition::new("digester", "Sums up streams.", |setup| {
    Reassembler::add(setup, &DIGESTED, Digester)
})
.states(&[DIGESTED]);

/// Sends random segments in groups that race at random nodes. `copies` is the number of different
/// contents. Returns the number of segments that were dropped as conflicts.
fn race(first_port: u16, copies: usize, is_killing: bool) -> usize {
    const LENGTH: usize = 6_000;
    register(&DIGESTER).unwrap();
    let mut talk = Talk::new("'digester'", "");
    talk.ends[CLIENT][0].port = first_port;
    let mut conflicts = 0;
    for _ in 0..12 {
        talk.connect();
        let mut received = vec![None; LENGTH];
        for round in 0.. {
            let Some(hole) = received.iter().position(Option::is_none) else { break };
            let mut group = Vec::new();
            for _ in 0..=talk.below(6) {
                let start = (hole + talk.below(3) * talk.below(900))
                    .saturating_sub(talk.below(2) * 50)
                    .min(LENGTH - 2);
                let copy = talk.below(copies);
                let bytes = start..(start + 2 + talk.below(700)).min(LENGTH);
                // A sender that gets nothing through repeats what the receiver has.
                let known = |at: usize| received[at].filter(|_| round % 2 == 1);
                let bytes: Vec<u8> =
                    bytes.map(|at| known(at).unwrap_or((at * 7 + copy) as u8)).collect();
                let frame = talk.at(CLIENT, start as u32).payload(&bytes).build();
                group.push((talk.below(TestCluster::NODES), frame, start, bytes));
            }
            let frames: Vec<_> =
                group.iter().map(|(node, frame, ..)| (*node, SIDES[CLIENT], frame)).collect();
            for (fate, (.., start, bytes)) in talk.cluster.send_all(&frames).iter().zip(&group) {
                if name(fate) != PASSES {
                    assert_eq!(name(fate), "stream-conflict");
                    conflicts += 1;
                    continue;
                }
                for (place, byte) in received[*start..].iter_mut().zip(bytes) {
                    assert_eq!(*place.get_or_insert(*byte), *byte, "a second copy has left");
                }
            }
            if is_killing {
                let node = talk.below(TestCluster::NODES);
                talk.cluster.kill(node);
            }
        }
        assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, LENGTH as u32)), PASSES);
        let bytes: Vec<u8> = received.into_iter().flatten().collect();
        let digest = DIGESTS.lock().unwrap()[&talk.ends[CLIENT][0].port];
        assert_eq!(digest, Digest([LENGTH as u32, crc32c::crc32c(&bytes)]));
    }
    conflicts
}

#[test]
fn receivers_get_the_bytes_that_the_reader_has_seen() {
    assert_eq!(race(2_000, 1, true), 0);
}

#[test]
fn nodes_that_race_agree_on_the_first_copy() {
    assert!(race(3_000, 3, false) > 100);
}

//! A reader on the public interface gets the streams that `tcp-ooo.streams.tsv` lists.

use super::replayed::{self, Assignment};
use nearstate_nf_node::extension::{
    Definition, SettingsError, Setup, State, TestCluster, register,
};
use nearstate_nf_node::streams::{Reading, Reassembler, StreamReader};
use nearstate_test_needs::capture;
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The directions that differ from the list: the first frame of the connection, the sender's port,
/// and the cause. The list applies no test of windows, acknowledgements or resets.
const EXCEPTIONS: &[(u64, u16, &str)] = &[
    (252, 0, "the parser refuses port 0"),
    (292, 80, "without a SYN the stream begins at the first segment, and an earlier one follows"),
    (312, 443, "the list counts from a SYN-ACK that the client has not confirmed"),
    (328, 443, "the list counts from a SYN-ACK that the client has not confirmed"),
];

const SETTINGS: &str = "[chain]\nfunctions = ['recorder']";
/// The capture joins separate recordings with longer pauses than this, and they share ports.
const PAUSE_MAX_NS: u64 = 400_000_000_000;

const RECORDED: State = State::new(200, "recorded-streams", "The streams of the test's reader.");
static RECORDER: Definition =
    Definition::new("recorder", "Records ordered bytes.", build).states(&[RECORDED]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    Reassembler::add(setup, &RECORDED, Recorder)
}

/// Bytes that have become ordered.
struct Piece {
    ends: [SocketAddr; 2],
    offset: usize,
    bytes: Vec<u8>,
}

thread_local! {
    /// The pieces of the present packet. It may be read several times.
    static PIECES: RefCell<Vec<Piece>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
struct Recorder;

impl StreamReader for Recorder {
    type State = ();
    type Memory = ();

    fn memory(&self) {}

    fn read(&self, (): &mut (), (): &mut (), reading: Reading<'_>) -> bool {
        let Some((arrival, stream)) = reading.stream else { return false };
        let ends = [reading.packet.source, reading.packet.destination];
        for start in arrival.ordered.clone().step_by(1 << 16) {
            let bytes = stream.bytes(start..arrival.ordered.end.min(start + (1 << 16))).to_vec();
            PIECES.with_borrow_mut(|all| all.push(Piece { ends, offset: start as usize, bytes }));
        }
        false
    }

    fn is_passive(&self) -> bool {
        true
    }
}

/// A line of the list, and the bytes from the start of its stream up to the first hole.
#[derive(Clone)]
struct Listed {
    first_frame: u64,
    length: usize,
    hash: String,
    bytes: Vec<u8>,
}

/// Returns the directions by their ends, in the order of their first frames.
fn listed(text: &str) -> BTreeMap<[SocketAddr; 2], Vec<Listed>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for line in text.lines().skip(1) {
        let fields: Vec<_> = line.split('\t').collect();
        let end = |at: usize| {
            SocketAddr::new(fields[at].parse().unwrap(), fields[at + 1].parse().unwrap())
        };
        let (first_frame, length) = (fields[0].parse().unwrap(), fields[13].parse().unwrap());
        let listed = Listed { first_frame, length, hash: fields[15].to_owned(), bytes: Vec::new() };
        all.entry([end(1), end(3)]).or_default().push(listed);
    }
    all.values_mut().for_each(|same| same.sort_by_key(|it| it.first_frame));
    all
}

fn check(way: Assignment) {
    let (Some(path), Some(list)) = (capture("tcp-ooo.pcap"), capture("tcp-ooo.streams.tsv")) else {
        return;
    };
    register(&RECORDER).unwrap();
    // The reader sees the stand-in of the loopback address.
    let list = std::fs::read_to_string(list).unwrap().replace("\t127.0.0.1", "\t247.0.0.1");
    let mut all = listed(&list);
    let mut record = |_: &mut TestCluster, number| {
        for Piece { ends, offset, bytes } in PIECES.take() {
            let same = all.get_mut(&ends).into_iter().flatten();
            let own = same.rev().find(|listed| listed.first_frame <= number);
            if let Some(own) = own.filter(|own| own.bytes.len() == offset) {
                own.bytes.extend(bytes);
            }
        }
    };
    for part in replayed::read(&path).chunk_by(|a, b| b.1.time_ns < a.1.time_ns + PAUSE_MAX_NS) {
        replayed::send(part, &mut TestCluster::new(SETTINGS).unwrap(), way, &mut record);
    }
    let mut differing = BTreeMap::new();
    for ([source, _], Listed { first_frame, length, hash, bytes }) in
        all.iter().flat_map(|(ends, same)| same.iter().map(move |listed| (ends, listed)))
    {
        if Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect::<String>()
            != *hash
        {
            differing.insert(
                (*first_frame, source.port()),
                format!("{} of {length} bytes", bytes.len()),
            );
        }
    }
    let excepted = EXCEPTIONS.iter().map(|(frame, port, _)| (*frame, *port));
    assert!(differing.keys().copied().eq(excepted), "{way:?}: {differing:?}");
}

#[test]
fn the_first_copy_of_each_byte_wins_with_random_pipes_and_kills() {
    check(Assignment::Killed);
}

#[test]
#[ignore = "long: .ci/long captures"]
fn the_first_copy_of_each_byte_wins_at_one_pipe_and_at_three() {
    [Assignment::One, Assignment::Random].into_iter().for_each(check);
}

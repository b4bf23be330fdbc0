//! Tests with a real card, or with one in software (`lab/rdma-guest run`). They use one card after
//! the other, so run them with `--test-threads=1`.

#![expect(clippy::disallowed_methods, reason = "a thread writes, and the kernel needs time")]

use super::connection::Connection;
use super::device::{CardChoice, Device};
use super::failure::lock_limit;
use super::memory::{register, take_completion, try_to_write};
use super::message::CardMessage;
use super::{Cards as _, VerbsCards};
use crate::host::region::Region;
use crate::link::rdma::paused_owner_tests::read_beside_a_paused_owner;
use crate::link::rdma::tests::{BusyWriter, entry_of, filled, key, race, read, reads_with, slot};
use crate::link::rdma::{AcceptedCard, CardFailure, CardRead, OpenCard};
use crate::link::remote_read::RemoteError;
use crate::table::reader::ReadError;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use nearstate_test_needs::{Need, skip};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use sideway::ibverbs::AccessFlags;
use std::process::Command;
use std::sync::Arc;
use std::thread;

/// Reads beside a writer that never pauses.
const RACING_READS: u64 = 20_000;

/// Opens the card twice, as two nodes do.
pub(super) fn cards() -> Option<[VerbsCards; 2]> {
    let open = || VerbsCards::open(CardChoice::default());
    match open() {
        Ok(card) => Some([card, open().unwrap()]),
        Err(error) => {
            skip(Need::RdmaCard, format!("{error}; `lab/rdma-guest run` has one"));
            None
        }
    }
}

/// Connects a reader to an owner.
pub(super) fn connect([owner, reader]: &[VerbsCards; 2]) -> (OpenCard, AcceptedCard) {
    let (begun, message) = reader.begin().unwrap();
    let (accepted, answer) = owner.accept(&message).unwrap();
    (begun.finish(&answer).unwrap(), accepted)
}

/// Waits for an event. The test runner's time limit ends a test that waits for ever.
pub(super) fn wait<T>(mut event: impl FnMut() -> Option<T>) -> T {
    loop {
        match event() {
            Some(seen) => return seen,
            None => thread::yield_now(),
        }
    }
}

pub(super) fn result(card: &mut OpenCard, round: &[CardRead]) -> Result<(), CardFailure> {
    card.send(round);
    wait(|| card.poll())
}

#[test]
fn a_card_reads_the_entries_of_a_table_and_knows_absent_ones() {
    let Some(cards) = cards() else { return };
    let table = filled(100, 50);
    let registered = cards[0].register(table.reader().region()).unwrap();
    assert_eq!(cards[0].register(table.reader().region()), Ok(registered), "it is registered once");
    let (card, _accepted) = connect(&cards);
    let mut reads = reads_with(card, &table, registered);
    for _ in 0..3 {
        for (number, found) in (30..).zip(read(&mut reads, 30..62)) {
            assert_eq!(found, Ok((number < 50).then(|| entry_of(number, 1))), "{number}");
        }
    }
    table.set_held(slot(1), false);
    assert_eq!(read(&mut reads, 1..2), [Err(RemoteError::SlotMoved)]);
    table.set_generation(8);
    assert_eq!(read(&mut reads, 0..1), [Err(RemoteError::Revoked)]);
}

#[test]
fn reads_beside_a_writer_that_never_pauses_accept_no_torn_and_no_stale_value() {
    let Some(cards) = cards() else { return };
    let (mut writer, ..) = BusyWriter::new(8);
    let registered = cards[0].register(writer.table.reader().region()).unwrap();
    let (card, _accepted) = connect(&cards);
    let mut reads = reads_with(card, &writer.table, registered);
    let newest = writer.newest.clone();
    let done = Arc::new(AtomicBool::new(false));
    let stop = done.clone();
    let writing = thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            writer.write();
        }
    });
    let (accepted, refused) =
        race(&mut reads, &newest, 10, RACING_READS, |_, _| thread::yield_now());
    done.store(true, Ordering::Relaxed);
    writing.join().unwrap();
    println!("{accepted} reads accepted, {refused} refused, {:?}", reads.counts());
    assert!(accepted > 0);
}

#[test]
fn wrong_keys_and_addresses_break_only_their_own_connection() {
    let Some(cards) = cards() else { return };
    let region = Arc::new(Region::anonymous(1 << 16).unwrap());
    let other = Arc::new(Region::anonymous(1 << 16).unwrap());
    let key = cards[0].register(&region).unwrap();
    let other_key = cards[0].register(&other).unwrap();
    let start = region.address();
    let words = region.words().len();
    let good = CardRead { key, address: start, words: 2, into: 0, is_fenced: false };
    let mut wrong: Vec<CardRead> =
        [start - 8, start + words as u64 * 8 - 8, start + (1 << 32), u64::MAX - 7, 0]
            .map(|address| CardRead { address, ..good })
            .to_vec();
    wrong.push(CardRead { key: other_key, ..good });
    // The low byte of a key changes with each use of its place.
    wrong.extend((1..=255).map(|bits| CardRead { key: key ^ bits, ..good }));
    let (mut neighbour, _accepted) = connect(&cards);
    for read in wrong {
        let (mut card, _accepted) = connect(&cards);
        assert_eq!(result(&mut card, &[good]), Ok(()));
        assert_eq!(result(&mut card, &[good, read]), Err(CardFailure), "{read:?}");
        assert_eq!(result(&mut card, &[good]), Err(CardFailure), "it stays broken");
        assert_eq!(result(&mut neighbour, &[good]), Ok(()), "{read:?}");
    }
}

#[test]
fn remote_writes_and_atomics_are_refused() {
    let Some(cards) = cards() else { return };
    let region = Arc::new(Region::anonymous(1 << 16).unwrap());
    let key = cards[0].register(&region).unwrap();
    let (mut neighbour, _accepted) = connect(&cards);
    let good = CardRead { key, address: region.address(), words: 2, into: 0, is_fenced: false };
    for is_atomic in [false, true] {
        let device = Arc::new(Device::open(&CardChoice::default()).unwrap());
        let buffer = [const { AtomicU64::new(u64::MAX) }; 8];
        let registration = register(&device.domain, &buffer, AccessFlags::LocalWrite).unwrap();
        let mut hostile = Connection::to_read(&device).unwrap();
        let (_accepted, answer) = cards[0].accept(&hostile.message().encode()).unwrap();
        hostile.connect(&CardMessage::decode(&answer).unwrap()).unwrap();
        try_to_write(&mut hostile, &buffer, &registration, key, region.address(), is_atomic);
        let refused = wait(|| match take_completion(&hostile) {
            Ok(false) => None,
            complete => Some(complete),
        });
        assert_eq!(refused, Err(CardFailure));
        assert_eq!(region.words()[0].load(Ordering::Relaxed), 0, "the memory is unchanged");
        assert_eq!(result(&mut neighbour, &[good]), Ok(()), "other connections still work");
    }
}

#[test]
fn reads_fail_after_the_owner_has_revoked_its_memory_or_ended_the_connection() {
    let Some(cards) = cards() else { return };
    let region = Arc::new(Region::anonymous(1 << 16).unwrap());
    let key = cards[0].register(&region).unwrap();
    let good = CardRead { key, address: region.address(), words: 2, into: 0, is_fenced: false };
    let (mut card, accepted) = connect(&cards);
    assert_eq!(result(&mut card, &[good]), Ok(()));
    drop(accepted);
    assert_eq!(result(&mut card, &[good]), Err(CardFailure), "the other end is gone");
    let (mut card, _accepted) = connect(&cards);
    assert_eq!(result(&mut card, &[good]), Ok(()));
    cards[0].revoke(&region);
    assert_eq!(result(&mut card, &[good]), Err(CardFailure), "the key is revoked");
    let again = cards[0].register(&region).unwrap();
    assert_ne!(again, key);
    let (mut card, _accepted) = connect(&cards);
    assert_eq!(result(&mut card, &[CardRead { key: again, ..good }]), Ok(()));
}

#[test]
fn a_reader_that_ends_with_reads_in_flight_harms_no_other_reader() {
    let Some(cards) = cards() else { return };
    let region = Arc::new(Region::anonymous(1 << 20).unwrap());
    let key = cards[0].register(&region).unwrap();
    let (mut neighbour, _accepted) = connect(&cards);
    let read = |at: usize| CardRead {
        key,
        address: region.address() + at as u64 * 1024,
        words: 128,
        into: at * 128,
        is_fenced: false,
    };
    let round: Vec<CardRead> = (0..32).map(read).collect();
    for _ in 0..20 {
        let (mut card, _accepted) = connect(&cards);
        card.send(&round);
        drop(card);
        assert_eq!(result(&mut neighbour, &round), Ok(()));
    }
}

#[test]
fn the_memory_of_a_paused_owner_is_not_believed_after_its_lease() {
    let (Some([a, b]), Some([c, _])) = (cards(), cards()) else { return };
    // An emulated guest needs these longer times.
    read_beside_a_paused_owner([Arc::new(a), Arc::new(b), Arc::new(c)], 20);
}

#[test]
fn a_writer_that_died_leaves_a_cell_that_only_the_owner_can_answer_for() {
    let Some(cards) = cards() else { return };
    let table = filled(100, 10);
    let registered = cards[0].register(table.reader().region()).unwrap();
    let (card, _accepted) = connect(&cards);
    let mut reads = reads_with(card, &table, registered);
    assert_eq!(read(&mut reads, 3..4), [Ok(Some(entry_of(3, 1)))]);
    let region = table.reader().region().clone();
    let words = region.words();
    // The key follows the cell's first word, which is odd during a write.
    let is_key = |at: &usize| {
        (0..5).all(|word| words[at + 1 + word].load(Ordering::Relaxed) == key(3).0[word])
    };
    let cell = (0..words.len() - 16).find(is_key).expect("the key is in the table");
    words[cell].fetch_or(1, Ordering::Relaxed);
    assert_eq!(read(&mut reads, 3..4), [Err(ReadError::Busy.into())]);
}

#[test]
fn too_little_lockable_memory_is_an_error_that_names_the_limit() {
    let Some(cards) = cards() else { return };
    let region = Arc::new(Region::anonymous(64 << 20).unwrap());
    let limit = getrlimit(Resource::Memlock);
    let may = capabilities(None).unwrap();
    // Root may lock any amount, so this thread gives up that right.
    let mut less = may;
    less.effective -= CapabilitySet::IPC_LOCK;
    set_capabilities(None, less).unwrap();
    setrlimit(Resource::Memlock, Rlimit { current: Some(1 << 20), ..limit }).unwrap();
    let refused = cards[0].register(&region);
    set_capabilities(None, may).unwrap();
    let with_capability = (lock_limit(), cards[0].register(&region).is_ok());
    setrlimit(Resource::Memlock, limit).unwrap();
    let error = refused.unwrap_err().0;
    assert!(error.contains("LimitMEMLOCK"), "{error}");
    assert_eq!(with_capability, (None, true), "the limit does not apply");
}

#[test]
fn a_card_that_loses_its_network_fails_and_is_used_again_once_it_is_back() {
    let Some([card, _]) = cards() else { return };
    let (name, _) = card.name().unwrap();
    drop(card);
    if !name.starts_with("rxe") {
        return skip(
            Need::RdmaCard,
            "only the interface of a card in software may be switched off",
        );
    }
    let interface = std::fs::read_to_string(format!("/sys/class/infiniband/{name}/parent"));
    let interface = interface.unwrap();
    let set = |state| {
        let words = ["link", "set", interface.trim(), state];
        assert!(Command::new("/bin/ip").args(words).status().unwrap().success());
    };
    let choice = CardChoice { name: Some(name), address: None };
    let cards = [(); 2].map(|()| VerbsCards::open(choice.clone()).unwrap());
    let region = Arc::new(Region::anonymous(1 << 16).unwrap());
    let key = cards[0].register(&region).unwrap();
    let good = CardRead { key, address: region.address(), words: 2, into: 0, is_fenced: false };
    let (mut card, accepted) = connect(&cards);
    assert_eq!(result(&mut card, &[good]), Ok(()));
    set("down");
    assert_eq!(result(&mut card, &[good]), Err(CardFailure));
    let error = wait(|| cards[0].register(&region).err());
    assert!(error.0.contains("it has no network"), "{error}");
    drop((card, accepted));
    set("up");
    // The kernel gives the card its addresses a little later.
    let key = wait(|| {
        thread::sleep(Duration::from_millis(10));
        cards[0].register(&region).ok()
    });
    let (mut card, _accepted) = connect(&cards);
    assert_eq!(result(&mut card, &[CardRead { key, ..good }]), Ok(()));
}

#[test]
fn of_several_cards_the_named_one_or_that_with_the_nodes_address_is_used() {
    let Some(cards) = cards() else { return };
    let (name, address) = cards[0].name().unwrap();
    let by_name = VerbsCards::open(CardChoice { name: Some(name.clone()), address: None });
    assert_eq!(by_name.unwrap().name(), Some((name.clone(), address)));
    let none = CardChoice { name: Some("no-such-card".to_owned()), address: None };
    let error = VerbsCards::open(none).unwrap_err().0;
    assert!(error.contains("no-such-card"), "{error}");
    let names: Vec<_> = std::fs::read_dir("/sys/class/infiniband").unwrap().flatten().collect();
    let Some(other) = names.iter().map(|it| it.file_name()).find(|it| **it != *name) else {
        return skip(Need::RdmaCard, "there is only one");
    };
    let other = other.to_string_lossy().into_owned();
    let choice = CardChoice { name: Some(other.clone()), address: None };
    let (found, its_address) = VerbsCards::open(choice).unwrap().name().unwrap();
    assert_eq!(found, other);
    assert_ne!(its_address, address);
    let by_address = CardChoice { name: None, address: Some(its_address) };
    assert_eq!(VerbsCards::open(by_address).unwrap().name(), Some((other, its_address)));
}

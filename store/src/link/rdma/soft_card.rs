//! A network card in software, for simulations and tests. It is as unkind as real cards may be.
//!
//! The card copies cache lines in a random order, with pauses between them. It may also tear a
//! line, as software cards do. A read with a key that is not registered, or outside the registered
//! memory, breaks the connection. All choices follow from a seed.

use super::{Card, CardFailure, CardRead};
use crate::host::lock::lock;
use crate::host::region::Region;
use crate::splitmix::splitmix64;
use core::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};

/// Words of a cache line.
const LINE_WORDS: usize = 8;
/// One of this many steps pauses the card.
const PAUSES: u64 = 16;

/// The registered memory of a host, which cards of other hosts may read.
#[derive(Clone, Debug, Default)]
pub struct SoftHost(Arc<Mutex<Registered>>);

#[derive(Debug, Default)]
struct Registered {
    regions: Vec<(u32, Arc<Region>)>,
    last_key: u32,
    /// Numbers of the connections that other hosts may use.
    connections: Vec<u64>,
    last_connection: u64,
    /// Whether no read completes.
    is_hanging: bool,
}

impl Registered {
    /// Returns the region of a read, unless the read is outside of registered memory.
    fn find(&self, read: &CardRead) -> Option<&Arc<Region>> {
        let (_, region) = self.regions.iter().find(|(key, _)| *key == read.key)?;
        let offset = read.address.checked_sub(region.address()).filter(|at| at % 8 == 0)?;
        let first = usize::try_from(offset / 8).ok()?;
        let end = first.checked_add(read.words)?;
        (read.words > 0 && end <= region.words().len()).then_some(region)
    }
}

impl SoftHost {
    /// Registers a region for reads. Returns its key, which is never used again.
    #[must_use]
    pub fn register(&self, region: Arc<Region>) -> u32 {
        let mut registered = lock(&self.0);
        registered.last_key += 1;
        let key = registered.last_key;
        registered.regions.push((key, region));
        key
    }

    /// Returns the key of a region if it is registered.
    pub(super) fn key_of(&self, region: &Arc<Region>) -> Option<u32> {
        let registered = lock(&self.0);
        let mut regions = registered.regions.iter();
        regions.find(|(_, other)| Arc::ptr_eq(other, region)).map(|(key, _)| *key)
    }

    /// Accepts a connection and returns its number.
    pub(super) fn connect(&self) -> u64 {
        let mut registered = lock(&self.0);
        registered.last_connection += 1;
        let number = registered.last_connection;
        registered.connections.push(number);
        number
    }

    /// Ends a connection. Its reads fail.
    pub(super) fn disconnect(&self, number: u64) {
        lock(&self.0).connections.retain(|other| *other != number);
    }

    /// Sets whether reads never complete.
    pub(super) fn set_hanging(&self, is_hanging: bool) {
        lock(&self.0).is_hanging = is_hanging;
    }

    /// Ends all connections and registrations, as if the card had disappeared.
    pub(super) fn lose_card(&self) {
        let mut registered = lock(&self.0);
        registered.regions.clear();
        registered.connections.clear();
    }

    /// Ends the registration of a region. Reads in flight fail.
    pub fn revoke(&self, key: u32) {
        lock(&self.0).regions.retain(|(other, _)| *other != key);
    }
}

/// The part of a cache line that is not copied yet.
#[derive(Debug)]
struct Line {
    /// Number of the read in the round.
    read: usize,
    /// The first word in the region and in the buffer.
    from: usize,
    into: usize,
    /// A bit for each word that is missing.
    missing: u8,
}

/// A card that reads the memory of one [`SoftHost`].
#[derive(Debug)]
pub struct SoftCard {
    host: SoftHost,
    /// Number of the connection. Without one, the card is always connected.
    connection: Option<u64>,
    buffer: Box<[AtomicU64]>,
    dice: u64,
    /// Whether copies of single lines may be torn.
    tears: bool,
    reads: Vec<(CardRead, Arc<Region>)>,
    /// Reads of the round with lines in `lines`, or copied.
    begun: usize,
    lines: Vec<Line>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Reads,
    Broken,
}

impl SoftCard {
    /// Returns a card with a buffer of `words` words. `tears` allows torn copies of single lines.
    #[must_use]
    pub fn new(host: SoftHost, words: usize, (seed, tears): (u64, bool)) -> Self {
        let buffer = (0..words).map(|_| AtomicU64::new(0)).collect();
        let reads = Vec::new();
        let lines = Vec::new();
        let connection = None;
        let dice = seed;
        let state = State::Idle;
        Self { host, connection, buffer, dice, tears, reads, begun: 0, lines, state }
    }

    /// Makes the card depend on a connection that the other host has accepted.
    pub(super) fn over(self, connection: u64) -> Self {
        Self { connection: Some(connection), ..self }
    }

    /// Copies up to `steps` lines or parts of lines. Returns whether the round is complete.
    pub fn work(&mut self, steps: usize) -> bool {
        for _ in 0..steps {
            if self.lines.is_empty() && !self.begin_group() {
                return true;
            }
            let dice = splitmix64(&mut self.dice);
            if dice.is_multiple_of(PAUSES) {
                return false;
            }
            self.copy_line(dice);
        }
        self.lines.is_empty() && self.begun == self.reads.len()
    }

    /// Starts the next reads, up to the next fence. Returns whether there are any.
    fn begin_group(&mut self) -> bool {
        // Orders the reads after the fence behind those before it.
        fence(Ordering::Acquire);
        let first = self.begun;
        for (read, region) in &self.reads[first..] {
            if read.is_fenced && self.begun != first {
                break;
            }
            let start = ((read.address - region.address()) / 8) as usize;
            let mut at = 0;
            while at < read.words {
                let from = start + at;
                let into = read.into + at;
                let words = (LINE_WORDS - from % LINE_WORDS).min(read.words - at);
                let missing = u8::MAX >> (LINE_WORDS - words);
                self.lines.push(Line { read: self.begun, from, into, missing });
                at += words;
            }
            self.begun += 1;
        }
        self.begun != first
    }

    /// Copies a random line, or random words of it.
    fn copy_line(&mut self, dice: u64) {
        let at = (dice >> 32) as usize % self.lines.len();
        let line = &mut self.lines[at];
        let words = self.reads[line.read].1.words();
        // Every second copy of a card that tears lines is whole.
        let chosen = if self.tears && dice >> 8 & 1 == 1 { (dice >> 16) as u8 } else { u8::MAX };
        let mut copied = line.missing & chosen;
        line.missing ^= copied;
        while copied != 0 {
            let word = copied.trailing_zeros() as usize;
            let value = words[line.from + word].load(Ordering::Relaxed);
            self.buffer[line.into + word].store(value, Ordering::Relaxed);
            copied &= copied - 1;
        }
        if line.missing == 0 {
            self.lines.swap_remove(at);
        }
    }

    /// Sets up the connection again after a failure.
    pub fn connect_again(&mut self) {
        (self.state, self.begun) = (State::Idle, 0);
        self.reads.clear();
        self.lines.clear();
    }
}

impl Card for SoftCard {
    fn send(&mut self, round: &[CardRead]) {
        assert!(self.state != State::Reads, "one round at a time");
        if self.state == State::Broken {
            return;
        }
        (self.state, self.begun) = (State::Reads, 0);
        self.reads.clear();
        let registered = lock(&self.host.0);
        for read in round {
            assert!(read.into + read.words <= self.buffer.len(), "the buffer is too small");
            match registered.find(read) {
                Some(region) => self.reads.push((*read, region.clone())),
                None => self.state = State::Broken,
            }
        }
    }

    fn poll(&mut self) -> Option<Result<(), CardFailure>> {
        match self.state {
            State::Idle => return None,
            State::Broken => return Some(Err(CardFailure)),
            State::Reads => {}
        }
        if lock(&self.host.0).is_hanging || !self.work(usize::MAX) {
            return None;
        }
        fence(Ordering::Acquire);
        let registered = lock(&self.host.0);
        let is_connected = |number| registered.connections.contains(&number);
        let all_valid = self.connection.is_none_or(is_connected)
            && self.reads.iter().all(|(read, _)| registered.find(read).is_some());
        self.state = if all_valid { State::Idle } else { State::Broken };
        Some(if all_valid { Ok(()) } else { Err(CardFailure) })
    }

    fn buffer(&self) -> &[AtomicU64] {
        &self.buffer
    }
}

//! The thread that writes a node's records. While the disk fails, lines wait in memory.

use super::book::{Book, Page, RoundFacts, ShardRound, Turn, Update};
use super::holdings::{Names, Tenants};
use super::line::{Cause, Day};
use super::loss_mark::LossMark;
use super::search::cause_words;
use super::sightings::Sighting;
use super::status::RecordsStatus;
use super::{STATIC_SHARD, export};
use core::sync::atomic::Ordering::Relaxed;
use nearstate_store::flow::holdings::HoldingEvent;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Bytes that may wait for the disk behind the first page, which may list all holdings.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Rounds for which changes wait until the node knows the name of their tenant.
const NAME_ROUNDS_MAX: u32 = 10;

/// What a node has found in a round.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) facts: RoundFacts,
    pub(super) shards: Vec<ShardRound<HoldingEvent>>,
    pub(super) tenants: Arc<Tenants>,
    /// Whether the owner of the system shard has the same static mappings.
    pub(super) has_newest_statics: bool,
}

/// Writes rounds until the node ends.
pub(super) fn run(status: &Arc<RecordsStatus>, mut rounds: mpsc::Receiver<Round>) {
    let _exporters = export::Exporters::start(status);
    let mut book = Book::default();
    let mut translator = Translator::default();
    let mut spool = Spool::new(WAITING_BYTES_MAX);
    let mut expired = None;
    let mut loss_mark = LossMark::read(&status.archive);
    if let Some(at) = loss_mark.at() {
        status.show_loss(at);
        status.gaps.fetch_add(1, Relaxed);
        tracing::error!(
            until = %at,
            "this node has lost NAT records before its restart; `nearstate nat who` shows whether \
             other nodes have them"
        );
    }
    while let Some(round) = rounds.blocking_recv() {
        let facts = round.facts;
        let turn = book
            .turn(facts, translator.translate(round, status.sightings.take_until(facts.boot_ms)));
        report(status, &turn, book.clock_differs());
        // Expired files go first, because they may fill the disk.
        let today = facts.at.day();
        if facts.clock_agrees == Some(true) && expired.replace(today) != Some(today) {
            match status.archive.expire(today) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::error!("expired NAT records cannot be deleted: {error}");
                }
                _ => {}
            }
        }
        if !spool.write(status, turn.pages) {
            book.restart();
        }
        status.round_ms.send_replace(facts.asked.0);
        let is_failing = status.is_failing.load(Relaxed);
        loss_mark.set(is_failing.then_some(facts.at).or_else(|| status.recent_loss()));
    }
}

fn report(status: &RecordsStatus, turn: &Turn, clock_differs: bool) {
    if let Some(by_ms) = turn.jump_ms {
        status.clock_jumps.fetch_add(1, Relaxed);
        tracing::error!(
            by_ms,
            "the clock has jumped, so this node's NAT records of the day are less exact; let the \
             time service slew the clock"
        );
    }
    match (status.clock_differs.swap(clock_differs, Relaxed), clock_differs) {
        (false, true) => tracing::error!(
            "this node's clock differs from those of the other nodes, so its NAT records do not \
             count; synchronize the clocks"
        ),
        (true, false) => tracing::info!("the clocks agree again, and NAT records count"),
        _ => {}
    }
    for (shard, cause) in &turn.gaps {
        if !matches!(cause, Cause::Start | Cause::NoReplica) {
            status.gaps.fetch_add(1, Relaxed);
            tracing::warn!(shard, "this node's NAT records have a gap: {}", cause_words(*cause));
        }
    }
}

/// Gives the events of the store the names of their tenants.
#[derive(Debug, Default)]
struct Translator {
    names: Names,
    tenants: Option<Arc<Tenants>>,
    /// The events of each shard that wait for a name, and for how many rounds they have.
    waiting: BTreeMap<u16, (Vec<HoldingEvent>, u32)>,
}

impl Translator {
    fn translate(&mut self, round: Round, earlier: Vec<Sighting>) -> Vec<ShardRound<Update>> {
        let Round { facts, shards, tenants, has_newest_statics: is_complete } = round;
        let mut updates = Vec::new();
        let has_overflowed = earlier.iter().any(|it| it.follows_loss);
        let earlier = earlier.into_iter().map(|it| (it.at, it.tenants, it.follows_loss));
        for (at, tenants, follows_loss) in earlier.chain([(facts.at, tenants, false)]) {
            let before = self.tenants.replace(tenants.clone());
            if !before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &tenants)) {
                self.names.0.extend(tenants.names.clone());
                updates.push(tenants.update(at, before.is_none() || follows_loss));
            }
        }
        // The node knows exactly since when it serves a forward.
        let shard = STATIC_SHARD;
        let is_owned = true;
        let mut all = vec![ShardRound { shard, is_owned, is_complete, has_overflowed, updates }];
        let mut waiting = core::mem::take(&mut self.waiting);
        for ShardRound { shard, is_owned, mut is_complete, has_overflowed, updates } in shards {
            let (mut events, rounds) = waiting.remove(&shard).unwrap_or_default();
            events.extend(updates);
            // A shard may serve a new tenant before this node has its settings.
            let unnamed = events.iter().position(|event| !self.names.cover(event));
            if let Some(at) = unnamed.filter(|_| rounds < NAME_ROUNDS_MAX) {
                self.waiting.insert(shard, (events.split_off(at), rounds + 1));
                is_complete = false;
            }
            let updates = events.iter().filter_map(|event| self.names.update(event)).collect();
            all.push(ShardRound { shard, is_owned, is_complete, has_overflowed, updates });
        }
        all
    }
}

/// Pages on their way to the disk.
#[derive(Debug)]
pub(super) struct Spool {
    pages: VecDeque<Page>,
    bytes_max: usize,
    /// Bytes of the first page that are in its file.
    done: usize,
    /// The file that was written last, and its length.
    end: Option<(Day, u64)>,
}

impl Spool {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { pages: VecDeque::new(), bytes_max, done: 0, end: None }
    }

    /// Writes pages, or keeps them for later. Returns `false` if lines are lost.
    pub(super) fn write(&mut self, status: &RecordsStatus, pages: Vec<Page>) -> bool {
        self.pages.extend(pages);
        let written = self.write_waiting(status);
        let directory = status.archive.directory.display();
        match (&written, status.is_failing.swap(written.is_err(), Relaxed)) {
            (Err(error), false) => tracing::error!(
                %directory,
                "NAT records cannot be written, and wait in memory: {error}; free the disk, or \
                 correct `nat-records.directory`"
            ),
            (Ok(_), true) => tracing::info!("NAT records are written again"),
            _ => {}
        }
        let waiting: usize = self.pages.iter().skip(1).map(|page| page.bytes.len()).sum();
        let why = match written {
            Ok(false) => "another program has changed or removed their file",
            Err(_) if waiting > self.bytes_max => "too many wait for the disk",
            _ => return true,
        };
        let records: u64 = self.pages.drain(..).map(|page| page.records).sum();
        status.note_loss(records);
        tracing::error!(records, %directory, "NAT records are lost on this node: {why}");
        (self.done, self.end) = (0, None);
        false
    }

    /// Returns `false` if a file does not end with the lines that were written last.
    fn write_waiting(&mut self, status: &RecordsStatus) -> io::Result<bool> {
        while let Some(page) = self.pages.front() {
            let mut file = status.archive.open(page.day)?;
            let mut length = file.metadata()?.len();
            if page.begins && self.done == 0 {
                // A process that has died may have left half a line.
                let mut last = *b"\n";
                length.checked_sub(1).map_or(Ok(()), |at| file.read_exact_at(&mut last, at))?;
                if last != *b"\n" {
                    file.write_all(b"\n")?;
                    length += 1;
                }
            } else if self.end != Some((page.day, length)) {
                return Ok(false);
            }
            while self.done < page.bytes.len() {
                let count = file.write(&page.bytes[self.done..])?;
                (self.done, length) = (self.done + count, length + count as u64);
                self.end = Some((page.day, length));
            }
            if self.pages.get(1).is_none_or(|next| next.day != page.day) {
                file.sync_data()?;
            }
            status.written.fetch_add(page.records, Relaxed);
            self.pages.pop_front();
            self.done = 0;
        }
        Ok(true)
    }
}

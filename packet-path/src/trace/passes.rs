//! Traces the passes of a packet through the functions of a chain.
//!
//! A packet may need several commits. The trace shows its first pass, and each later one that
//! requests a change or drops it.

use super::simulated_commit::SimulatedCommit;
use super::{Found, PacketTracer, Passed, TraceRecord, TraceStore};
use crate::extension::COMMITS_MAX;
use crate::extension::locals::Alone;
use crate::extension::pass::{Pass, When};
use crate::extension::program::{PassInput, PassOutput, Program, Reader, Sight, Wanted};
use crate::functions::entry_words::entry_words;
use crate::nf::Changes;
use crate::tail::TailSize;
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::FlowTuple;
use nearstate_store::{Entry, Key};

/// The key of a remark. The released [`TraceRecord`] can get no variant, and no entry has kind 0.
pub(super) const NO_KEY: Key = Key([0; 5]);

/// Answers reads as after the simulated commits, and records what the functions do.
struct Recorder<'a> {
    store: &'a mut dyn TraceStore,
    records: &'a mut Vec<TraceRecord>,
    commits: Vec<SimulatedCommit>,
    step: usize,
    steps: usize,
}

impl Reader for Recorder<'_> {
    fn read(&mut self, Wanted { slot, key, .. }: Wanted<'_>, into: &mut Entry) -> Option<bool> {
        let after = |entry| self.commits.iter().fold(entry, |entry, it| it.entry(key, entry));
        let found = self.store.read(slot, key).map(|it| Found { entry: after(it.entry), ..it });
        let entry = found.and_then(|found| found.entry);
        let meaning = entry_words(key, entry.as_ref().map(|entry| &entry.value));
        self.records.push(TraceRecord::Read { key: *key, found, meaning });
        found.map(|_| entry.map(|entry| *into = entry).is_some())
    }

    fn observe(&mut self, sight: Sight) {
        let record = match sight {
            Sight::Denies { number, text } => {
                // The dashboard finds the rule by this line, below the firewall's read.
                if let Some(TraceRecord::Read { meaning, .. }) = self.records.last_mut() {
                    meaning.push_str(&format!("\n  rule    number {number}: {text}"));
                }
                return;
            }
            Sight::Begins(function) => {
                self.step = self.steps.min(self.step + 1);
                TraceRecord::Step { number: self.step, of: self.steps, function }
            }
            Sight::Remark(text) => remark("notes", &text),
            Sight::Ends { verdict, asks, before, after } => {
                let translated = (after != before).then_some((before, after));
                TraceRecord::Spoken { verdict, changes: asks, translated }
            }
        };
        self.records.push(record);
    }
}

fn remark(word: &str, text: &str) -> TraceRecord {
    let text = text.replace(char::is_control, " ");
    TraceRecord::Read { key: NO_KEY, found: None, meaning: format!("  {word:<8}{text}") }
}

/// The state of a traced packet between its passes.
struct Journey<'a> {
    program: &'a Program,
    recorder: Recorder<'a>,
    changes: Changes,
    pass: Pass,
    memory: Box<[u64]>,
    is_fragment: bool,
}

impl Journey<'_> {
    /// Records the counts of a pass, and the function's reason for a drop.
    fn record_outputs(&mut self) {
        let when = if self.pass.decision.is_some() { When::Decided } else { When::Committed };
        let counts = self.pass.due(when);
        let counts = counts.map(|it| (if it.is_line { "logs" } else { "counts" }, it.counter));
        let reason = self.pass.decision.and_then(|it| it.err()?.own).map(|own| ("reason", own));
        for (word, counter) in counts.chain(reason) {
            let Some(name) = self.program.name_of(counter) else { continue };
            let label = if name.label.is_empty() { "" } else { &format!(" ({})", name.label) };
            let text = format!("{}{label}: {}", name.term.name, name.term.meaning);
            self.recorder.records.push(remark(word, &text));
        }
    }
}

impl PacketTracer<'_> {
    /// Runs all passes. Returns `None` if the packet is dropped or waits.
    pub(super) fn follow_program(
        &self,
        program: &Program,
        is_fragment: bool,
        store: &mut dyn TraceStore,
        records: &mut Vec<TraceRecord>,
    ) -> Option<Passed> {
        let recorder =
            Recorder { store, records, commits: vec![], step: 0, steps: program.steps() };
        let (changes, pass) = Default::default();
        let memory = program.new_memory();
        let mut journey = Journey { program, recorder, changes, pass, memory, is_fragment };
        journey.pass.lasting.is_hairpin = self.is_hairpin;
        let mut end = TraceRecord::Dropped(DropReason::Contention);
        for round in 0..=COMMITS_MAX {
            let shown = journey.recorder.records.len();
            match self.pass(&mut journey) {
                Some((Verdict::Forward, tuple)) => {
                    let Recorder { records, commits, .. } = journey.recorder;
                    if round > 0 {
                        records.truncate(shown);
                    }
                    let allocated = commits.iter().find_map(SimulatedCommit::allocated);
                    let after_commit = (round > 0).then_some(allocated);
                    return Some(Passed { tuple, after_commit, pass: journey.pass });
                }
                Some((Verdict::Commit | Verdict::Choose, _)) => {
                    self.commit_pass(&mut journey)?;
                    continue;
                }
                Some((Verdict::Drop(reason), _)) => end = TraceRecord::Dropped(reason),
                None => end = TraceRecord::Waits,
            }
            break;
        }
        journey.recorder.records.push(end);
        None
    }

    /// Runs one pass. Returns its verdict and the translated flow, or `None` if a read is missing.
    fn pass(&self, journey: &mut Journey<'_>) -> Option<(Verdict, FlowTuple)> {
        let Journey { program, recorder, changes, pass, memory, is_fragment } = journey;
        let Self { chain, steering, now, slot, .. } = *self;
        let input = PassInput {
            built_in: chain.built_in(),
            steering,
            now,
            slot,
            tail: TailSize::NONE,
            is_fragment: *is_fragment,
            is_traced: true,
            surroundings: &Alone,
        };
        recorder.step = 0;
        let mut translated = None;
        let packet = chain.packet(self.side, self.frame, self.parsed, &mut translated);
        let output = PassOutput { reader: recorder, changes, pass, memory };
        let mut verdict = program.run(input, packet, output)?;
        let tuple = translated.unwrap_or(self.parsed.tuple);
        if verdict == Verdict::Choose
            && let Err(reason) = self.choose(&tuple, changes, recorder.store)
        {
            verdict = Verdict::Drop(reason);
        }
        journey.record_outputs();
        Some((verdict, tuple))
    }

    /// Simulates the commit of a pass. Returns `None` if the trace ends there.
    fn commit_pass(&self, journey: &mut Journey<'_>) -> Option<()> {
        let Journey { recorder: Recorder { store, records, commits, .. }, changes, pass, .. } =
            journey;
        let slot = pass.own_commit.map(|own| own.slot).or(pass.moved_to).unwrap_or(self.slot);
        if let Some(commit) = (Self { slot, ..*self }).commit(changes, *store, records) {
            commits.push(commit);
            pass.keep_outcome(Ok(()));
            return Some(());
        }
        let is_handled = |last: &mut TraceRecord| match last {
            TraceRecord::Dropped(reason) => pass.keep_outcome(Err(*reason)),
            _ => false,
        };
        records.pop_if(is_handled).map(drop)
    }
}

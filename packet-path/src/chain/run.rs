//! Runs a packet through a chain, for callers that can read entries at once.

use super::Chain;
use crate::extension::locals::Alone;
use crate::extension::pass::Pass;
use crate::extension::program::{PassInput, PassOutput, Program, Reader, Wanted};
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::tail::TailSize;
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::FlowTuple;
use nearstate_store::{Entry, Key, Time};

/// Slots and the best external address depend on a seed that a chain does not know. The caller
/// reads keys of any slot, and any free address is correct.
const SEED: u32 = 0;

struct AtOnce<'a>(&'a mut dyn FnMut(&Key) -> Option<Entry>);

impl Reader for AtOnce<'_> {
    fn read(&mut self, wanted: Wanted<'_>, into: &mut Entry) -> Option<bool> {
        Some((self.0)(wanted.key).map(|entry| *into = entry).is_some())
    }
}

impl Chain {
    /// Runs a packet through all stages. `read` returns an entry of the packet's slot.
    ///
    /// Returns the verdict and the translated tuple. After [`Verdict::Commit`], the caller commits
    /// `changes` and then runs the packet again. After other verdicts, `changes` is empty. Only a
    /// pipe keeps the memory and the outputs of functions of [`crate::extension`].
    pub fn run(
        &self,
        now: Time,
        mut packet: Packet<'_>,
        read: &mut dyn FnMut(&Key) -> Option<Entry>,
        changes: &mut Changes,
    ) -> (Verdict, FlowTuple) {
        changes.clear();
        let mut verdict = match &self.program {
            Some(program) => self.run_program(program, now, &mut packet, AtOnce(read), changes),
            None => self.run_built_in(now, &mut packet, AtOnce(read), changes),
        };
        let tuple = *packet.tuple();
        if verdict == Verdict::Choose {
            let mut is_taken = |key: &Key| read(key).is_some();
            let chosen = self.choose(&self.steering(SEED), &tuple, &mut is_taken, changes);
            verdict = chosen.map_or_else(Verdict::Drop, |()| Verdict::Commit);
        }
        if verdict != Verdict::Commit {
            changes.clear();
        }
        (verdict, tuple)
    }

    fn run_built_in(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        AtOnce(read): AtOnce<'_>,
        changes: &mut Changes,
    ) -> Verdict {
        let side = packet.side;
        for function in (0..).map_while(|stage| self.function(side, stage)) {
            let entry = function.key(packet).and_then(|key| read(&key));
            match function.process(now, packet, entry.as_ref(), changes) {
                Verdict::Forward => {}
                verdict => return verdict,
            }
        }
        if changes.is_empty() { Verdict::Forward } else { Verdict::Commit }
    }

    fn run_program(
        &self,
        program: &Program,
        now: Time,
        packet: &mut Packet<'_>,
        mut reader: AtOnce<'_>,
        changes: &mut Changes,
    ) -> Verdict {
        let steering = &self.steering(SEED);
        let input = PassInput {
            built_in: &self.functions,
            steering,
            now,
            slot: steering.slot(self.tenant, packet.side, packet.tuple()),
            tail: TailSize::NONE,
            is_fragment: false,
            is_traced: false,
            surroundings: &Alone,
        };
        let memory = &mut program.new_memory();
        let output =
            PassOutput { reader: &mut reader, changes, pass: &mut Pass::default(), memory };
        let packet = Packet { translated: &mut *packet.translated, ..*packet };
        program.run(input, packet, output).unwrap_or(Verdict::Drop(DropReason::StoreUnavailable))
    }
}

//! Young lines: the kernel forwards a TCP connection from its third segment on, also its FINs.
//!
//! A pipe writes such a line before it sends a SYN or its answer. The program notes each segment in
//! a word beside the line, and the pipe takes these notes as deferred steps (`pipe::deferral`).
//!
//! No one clears that word. One half counts segments, and the other has the version of the last
//! line with a FIN. So another line in the same place can only add a segment or hide a FIN, and
//! both make a lifetime longer.
//!
//! **Invariant:** After [`YoungLine::end`], the notes show each segment that has left by it.
//! The program notes first, and then checks the version. Test:
//! `an_acknowledgement_counts_in_the_kernel_only_until_its_connection_is_settled`.

use super::flow_map::{FlowMap, Place};
use super::memory::Memory;
use core::sync::atomic::{AtomicU32, Ordering};
use nearstate_store::mutant::AnyMutant;

/// A young line, as its pipe remembers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct YoungLine {
    number: u32,
    version: u32,
    segments_before: u32,
}

/// How far the sender of a young line has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarded {
    Nothing,
    Segments,
    Fin,
}

/// The word beside a line. `struct steps` in `forward.bpf.c` has the same fields.
struct Notes<'a> {
    segments: &'a AtomicU32,
    closed: &'a AtomicU32,
}

impl<'a> Notes<'a> {
    fn of(memory: &'a Memory, line: usize) -> Self {
        Self { segments: memory.steps.half(2 * line), closed: memory.steps.half(2 * line + 1) }
    }
}

/// Notes a segment as the program does.
pub(super) fn note(memory: &Memory, place: Place<'_>, has_fin: bool) {
    let Notes { segments, closed } = Notes::of(memory, place.number);
    if has_fin && !AnyMutant::KernelOmitsFin.is_present() {
        closed.store(place.version(), Ordering::SeqCst);
    }
    if !AnyMutant::KernelOmitsAcknowledgement.is_present() {
        segments.fetch_add(1, Ordering::SeqCst);
    }
}

impl YoungLine {
    /// Takes a line that has forwarded nothing yet. Returns `None` if another pipe is writing it.
    pub(super) fn at(memory: &Memory, place: Place<'_>) -> Option<Self> {
        let Notes { segments, closed } = Notes::of(memory, place.number);
        let version = place.version();
        // Versions go round, so a very old FIN may have this one.
        let is_usable = version.is_multiple_of(2) && closed.load(Ordering::SeqCst) != version;
        let segments_before = segments.load(Ordering::SeqCst);
        is_usable.then_some(Self { number: place.number as u32, version, segments_before })
    }

    pub(crate) fn forwarded(self, memory: &Memory) -> Forwarded {
        let Notes { segments, closed } = Notes::of(memory, self.number as usize);
        if closed.load(Ordering::SeqCst) == self.version {
            Forwarded::Fin
        } else if segments.load(Ordering::SeqCst) == self.segments_before {
            Forwarded::Nothing
        } else {
            Forwarded::Segments
        }
    }

    /// Sends all further segments to the pipe.
    pub(crate) fn end(self, memory: &Memory) {
        FlowMap(memory).place_at(self.number as usize).end(self.version);
    }
}

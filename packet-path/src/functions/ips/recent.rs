//! How far a pipe has got with recent alerts and xbits, so that further passes repeat none.

use crate::outbox::Ticket;

/// Sets of the table. It has room for the alerts of all packets that can wait for the writer.
const SETS: usize = 2048;
const WAYS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Unknown,
    /// Its threshold lets no alert be written.
    Withheld,
    /// It is to be written, but the writer has had no room.
    Due,
    Offered(Ticket),
    /// The packet has found an xbit so.
    Read(bool),
    /// It has requested a new lifetime for one.
    Renewed,
}

/// Each set has its newest name first.
pub(super) struct Recent(Box<[[(u64, Progress); WAYS]]>);

impl Recent {
    pub(super) fn new() -> Self {
        Self(vec![[(0, Progress::Unknown); WAYS]; SETS].into())
    }

    pub(super) fn get(&self, name: u64) -> Progress {
        let found = self.0[name as usize % SETS].iter().find(|(known, _)| *known == name);
        found.map_or(Progress::Unknown, |(_, progress)| *progress)
    }

    pub(super) fn put(&mut self, name: u64, progress: Progress) {
        let set = &mut self.0[name as usize % SETS];
        let old = set.iter().position(|(known, _)| *known == name).unwrap_or(WAYS - 1);
        set[..=old].rotate_right(1);
        set[0] = (name, progress);
    }
}

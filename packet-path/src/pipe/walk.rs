//! Runs one packet through the functions of a chain. The caller supplies the reads.
//!
//! Never sends, parks or counts packets.
//!
//! **Invariant:** A packet is counted once at each entry that it keeps alive, however often it is
//! processed. Test: `delays_do_not_change_the_verdicts`.

mod assumed;

pub(super) use assumed::AssumedAbsent;

use crate::counters::Counters;
use crate::nf::decisions::Decisions;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::pipe::deferral::DeferralPass;
use crate::pipe::{STAGES_MAX, Stages};
use crate::state_access::ReadAnswer;
use crate::verdict::{DropReason, Verdict};
use core::cmp::Ordering;
use nearstate_store::{Entry, Key, Tally, Time};

/// The result of a run through the chain.
#[derive(Debug)]
pub(super) enum Progress {
    /// The chain has decided and requests no changes.
    Decided {
        /// Whether the packet may leave, in its translated form.
        verdict: Result<(), DropReason>,
        /// The earliest end of a lease for its reads. The packet must not leave later.
        valid_until: Time,
    },
    /// The packet requests changes, which are in `changes`.
    Changes,
    /// It requests changes or a choice, if the entries that this node lacks are absent.
    IfAbsent { is_choice: bool },
    /// One function of the interface requests a transaction of its own, which is in `changes`.
    OwnChanges,
    /// The packet requests one of several mappings, in addition to the changes.
    Choice,
    /// A read could not be completed.
    Stopped(Stop),
}

/// Why a read could not be completed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    /// An earlier packet has claimed this key.
    KeyClaimed(Key),
    /// The answer to the read comes later.
    ReadPending(Key),
    /// The store accepts no request now.
    Unavailable,
    /// The packet is a fragment, which a burst does not process.
    Fragment,
    /// The first fragment of the datagram has not passed yet.
    FirstFragmentMissing,
    /// More fragments of the datagram, or segments of the stream, may follow in this burst.
    BurstNotOver,
    /// The result of a burst rests on an assumed absence, or on settings that may be outdated.
    Unchecked,
}

/// The purpose of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Purpose {
    /// Number of functions before the one that reads.
    pub(super) stage: usize,
    /// Whether the packet keeps the entry alive.
    pub(super) keeps_alive: bool,
}

/// Stages that have counted a packet.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counted(pub(super) u8);

const _: () = assert!(STAGES_MAX <= u8::BITS as usize);

impl Counted {
    /// Returns what a packet adds to the counts of an entry.
    #[inline]
    pub(super) fn tally(self, purpose: Purpose, packet: Tally) -> Tally {
        if self.0 >> purpose.stage & 1 == 0 { packet } else { Tally::ZERO }
    }

    /// Notes that the packet was counted at an entry.
    #[inline]
    pub(super) const fn note(&mut self, purpose: Purpose) {
        self.0 |= 1 << purpose.stage;
    }
}

/// A packet at the first stage that reads an entry, as [`Stages::first_key`] returned it.
pub(super) struct Start<'a, 'p> {
    pub(super) packet: &'a mut Packet<'p>,
    pub(super) stage: usize,
    pub(super) key: Option<&'a Key>,
    pub(super) decisions: &'a mut Decisions,
}

/// Runs a packet through the chain. `read` reads an entry into the given buffer and returns whether
/// it exists, and when its lease ends.
#[inline(always)]
pub(super) fn walk<C: Stages>(
    chain: &C,
    now: Time,
    Start { packet, stage: first_stage, key: first, decisions }: Start<'_, '_>,
    changes: &mut Changes,
    mut deferral: DeferralPass<'_>,
    mut read: impl FnMut(&Key, Purpose, &mut Entry) -> Result<(bool, Time), Stop>,
) -> Progress {
    changes.clear();
    *decisions = Decisions::NONE;
    let mut valid_until = Time(u64::MAX);
    let mut entry = Entry::BLANK;
    for stage in 0..STAGES_MAX {
        let Some(function) = chain.function(packet.side, stage) else { break };
        let later;
        let key = match stage.cmp(&first_stage) {
            Ordering::Less => None,
            Ordering::Equal => first,
            Ordering::Greater => {
                later = function.key(packet);
                later.as_ref()
            }
        };
        let is_there = match key {
            None => false,
            Some(key) => {
                let keeps_alive = packet.keeps_alive(key);
                match read(key, Purpose { stage, keeps_alive }, &mut entry) {
                    Ok((found, until)) => {
                        valid_until = valid_until.min(until);
                        deferral.count_read();
                        if found {
                            deferral.show(packet, key, &mut entry, true);
                        }
                        found
                    }
                    Err(stop) => {
                        *decisions = Decisions::NONE;
                        return Progress::Stopped(stop);
                    }
                }
            }
        };
        match function.decide(now, packet, is_there.then_some(&entry), changes, decisions) {
            Verdict::Forward => {}
            Verdict::Commit if changes.is_empty() => {
                debug_assert!(false, "a commit is of something");
                return Progress::Decided { verdict: Err(DropReason::StoreRefused), valid_until };
            }
            Verdict::Commit => break,
            Verdict::Choose => return Progress::Choice,
            Verdict::Drop(reason) => {
                return Progress::Decided { verdict: Err(reason), valid_until };
            }
        }
    }
    if changes.is_empty() && deferral.lets_leave(now, changes) {
        Progress::Decided { verdict: Ok(()), valid_until }
    } else {
        Progress::Changes
    }
}

/// Counts a completed read. Returns whether its entry exists, and when its lease ends.
#[inline(always)]
pub(super) fn take_answer(
    answer: ReadAnswer,
    key: &Key,
    counters: &Counters,
) -> Result<(bool, Time), Stop> {
    match answer {
        ReadAnswer::Here { found, access, valid_until } => {
            counters.add_accesses(access, 1);
            Ok((found, valid_until))
        }
        ReadAnswer::Later => Err(Stop::ReadPending(*key)),
        ReadAnswer::Unavailable => Err(Stop::Unavailable),
    }
}

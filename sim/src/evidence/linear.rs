//! Check C1: the history of each key is linearizable. The crate `todc-utils` searches for an order,
//! with the algorithm of Wing and Gong and Lowe's cache. This module prepares its input.
//!
//! The check uses only the clients' observations, not the log. A write with an unknown outcome may
//! take effect at any time after its request, or never. Failed reads are omitted.
//!
//! Each key is checked separately, which suffices: a history is linearizable if the history of each
//! object is. A limit on steps instead of time gives every seed the same verdict on every machine.
//! A history that exceeds the limit counts as a violation.

use super::checks::Violation;
use super::history::{History, Op};
use super::record::{Action, OpId, Seen};
use core::cell::Cell;
use core::marker::PhantomData;
use nearstate_store::{Outcome, Time};
use std::collections::BTreeMap;
use todc_utils::linearizability::history::{self, Action as Event};
use todc_utils::{Specification, WGLChecker};

/// Largest number of search steps.
const STEPS_MAX: u64 = 1_000_000;

/// The value of a key: the operation that wrote it.
type Held = Option<OpId>;

/// An operation on a key, and its answer.
#[derive(Clone, Copy, Debug)]
enum What {
    Read(Held),
    /// A write, and whether the client learned that it took effect.
    Write(OpId, Action, Option<bool>),
}

/// An operation with its start and end.
#[derive(Clone, Copy, Debug)]
struct Call {
    from: Time,
    to: Time,
    what: What,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Linearizable,
    Not,
    GivenUp,
}

/// Returns the value of a key after an operation, or `None` if the operation's answer contradicts
/// the previous value.
fn step(held: Held, what: What) -> Option<Held> {
    match what {
        What::Read(seen) => (seen == held).then_some(held),
        What::Write(op, action, told) => {
            let (takes_effect, after) = match action {
                Action::Put => (true, Some(op)),
                Action::Create => (held.is_none(), Some(op)),
                Action::Swap(expected, _) => (held == Some(expected), Some(op)),
                Action::Delete | Action::Expire(_) | Action::End(_) => (held.is_some(), None),
                Action::Free(expected, _) => (held == Some(expected), None),
            };
            let fits = told.is_none_or(|told| told == takes_effect);
            fits.then_some(if takes_effect { after } else { held })
        }
    }
}

/// An operation for the search, and the remaining number of steps.
#[derive(Clone, Debug)]
struct Step<'a>(What, &'a Cell<u64>);

/// The specification of a key, for the search.
struct Register<'a>(PhantomData<&'a ()>);

impl<'a> Specification for Register<'a> {
    type State = Held;
    type Operation = Step<'a>;

    fn init() -> Held {
        None
    }

    fn apply(Step(what, left): &Step<'a>, held: &Held) -> (bool, Held) {
        // Once no steps are left, no operation fits, and the search ends soon.
        let next = left.get().checked_sub(1).and_then(|fewer| {
            left.set(fewer);
            step(*held, *what)
        });
        (next.is_some(), next.unwrap_or(*held))
    }
}

fn search(calls: &[Call], steps_max: u64) -> Verdict {
    if calls.is_empty() {
        return Verdict::Linearizable;
    }
    let left = Cell::new(steps_max);
    // At the same time calls sort before returns, so that the operations overlap.
    let mut events: Vec<(Time, bool, usize)> = (0..)
        .zip(calls)
        .flat_map(|(at, call)| [(call.from, false, at), (call.to, true, at)])
        .collect();
    events.sort_unstable();
    let events = events.into_iter().map(|(_, is_return, at)| {
        let step = Step(calls[at].what, &left);
        (at, if is_return { Event::Response(step) } else { Event::Call(step) })
    });
    let history = history::History::from_actions(events.collect());
    let is_good = WGLChecker::<Register<'_>>::is_linearizable(history);
    match (is_good, left.get()) {
        (true, _) => Verdict::Linearizable,
        (false, 0) => Verdict::GivenUp,
        (false, _) => Verdict::Not,
    }
}

fn write_call(op: OpId, asked: &Op) -> Option<Call> {
    let Op { action, invoked, answered, .. } = *asked;
    let (to, told) = match answered {
        None => (Time(u64::MAX), None),
        Some((at, Outcome::Committed(_))) => (at, Some(true)),
        Some((at, Outcome::ConditionFailed(_))) => (at, Some(false)),
        // It had no effect. Another check reports refusals.
        Some((_, Outcome::Refused(_) | Outcome::Elsewhere(_))) => return None,
    };
    Some(Call { from: invoked, to, what: What::Write(op, action, told) })
}

/// Checks all keys; see the module documentation.
pub(crate) fn check(history: &History) -> Vec<Violation> {
    let mut keys: BTreeMap<_, Vec<Call>> = BTreeMap::new();
    for (op, asked) in &history.ops {
        keys.entry(asked.key).or_default().extend(write_call(*op, asked));
    }
    for (_, read) in &history.reads {
        let seen = match read.seen {
            Seen::Nothing => None,
            Seen::Entry(op, _) => Some(op),
            // Another check reports invalid values.
            Seen::Nonsense => continue,
        };
        let call = Call { from: read.from, to: read.to, what: What::Read(seen) };
        keys.entry(read.key).or_default().push(call);
    }
    let verdicts = keys.iter().map(|(key, calls)| (key, calls, search(calls, STEPS_MAX)));
    let text = |(key, calls, verdict): (_, &Vec<Call>, Verdict)| {
        let calls = calls.len();
        match verdict {
            Verdict::Linearizable => None,
            Verdict::Not => Some(format!("{calls} operations of {key} are not linearizable")),
            Verdict::GivenUp => Some(format!("{calls} operations of {key} take too long")),
        }
    };
    let texts = verdicts.filter_map(text);
    texts.map(|text| Violation { property: "C1", text }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;
    use nearstate_store::Version;

    const A: OpId = OpId::new(1, 1);
    const B: OpId = OpId::new(1, 2);

    fn call(from: u64, to: u64, what: What) -> Call {
        Call { from: Time(from), to: Time(to), what }
    }

    fn put(op: OpId) -> What {
        What::Write(op, Action::Put, Some(true))
    }

    #[test]
    fn linearizable_histories_are_distinguished_from_others() {
        use Verdict::{Linearizable, Not};
        use What::{Read, Write};
        let unknown = Write(A, Action::Put, None);
        let swap = |told| Write(B, Action::Swap(A, Version(0)), Some(told));
        let table: &[(&str, &[Call], Verdict)] = &[
            ("nothing", &[], Linearizable),
            ("read", &[call(0, 1, put(A)), call(2, 3, Read(Some(A)))], Linearizable),
            ("read of nothing after a write", &[call(0, 1, put(A)), call(2, 3, Read(None))], Not),
            ("it overlaps", &[call(0, 3, put(A)), call(2, 4, Read(None))], Linearizable),
            ("it touches", &[call(0, 3, put(A)), call(3, 4, Read(None))], Linearizable),
            ("from the future", &[call(0, 1, Read(Some(A))), call(2, 3, put(A))], Not),
            (
                "stale after it was overwritten",
                &[call(0, 1, put(A)), call(2, 3, put(B)), call(4, 5, Read(Some(A)))],
                Not,
            ),
            (
                "back and forth",
                &[
                    call(0, 9, put(A)),
                    call(0, 9, put(B)),
                    call(1, 2, Read(Some(A))),
                    call(3, 4, Read(Some(B))),
                    call(5, 6, Read(Some(A))),
                ],
                Not,
            ),
            (
                "an unknown write that took effect late",
                &[
                    call(0, u64::MAX, unknown),
                    call(1, 2, put(B)),
                    call(3, 4, Read(Some(B))),
                    call(5, 6, Read(Some(A))),
                ],
                Linearizable,
            ),
            (
                "an unknown write that took effect twice",
                &[
                    call(0, u64::MAX, unknown),
                    call(1, 2, Read(Some(A))),
                    call(3, 4, put(B)),
                    call(5, 6, Read(Some(A))),
                ],
                Not,
            ),
            ("a swap", &[call(0, 1, put(A)), call(2, 3, swap(true))], Linearizable),
            ("a swap of nothing", &[call(0, 1, swap(true))], Not),
            ("a swap that had to succeed", &[call(0, 1, put(A)), call(2, 3, swap(false))], Not),
            (
                "two that created",
                &[
                    call(0, 9, Write(A, Action::Create, Some(true))),
                    call(0, 9, Write(B, Action::Create, Some(true))),
                ],
                Not,
            ),
            ("deleted nothing", &[call(0, 1, Write(A, Action::Delete, Some(true)))], Not),
        ];
        for (what, calls, verdict) in table {
            assert_eq!(search(calls, STEPS_MAX), *verdict, "{what}");
        }
        assert_eq!(search(&[call(0, 1, put(A))], 0), Verdict::GivenUp);
    }

    /// Tries every order of the operations.
    fn linearizable_by_trying(calls: &[Call], held: Held) -> bool {
        let first_return = calls.iter().map(|call| call.to).min();
        let is_over = |call: &Call| call.to < Time(u64::MAX);
        !calls.iter().any(is_over)
            || (0..calls.len()).filter(|at| Some(calls[*at].from) <= first_return).any(|at| {
                let mut rest = calls.to_vec();
                let call = rest.remove(at);
                let never = !is_over(&call) && linearizable_by_trying(&rest, held);
                never
                    || step(held, call.what).is_some_and(|held| linearizable_by_trying(&rest, held))
            })
    }

    #[test]
    fn small_random_histories_get_the_verdict_of_trying_every_order() {
        let mut dice = Dice::new(11);
        let mut good = 0;
        for round in 0..20_000 {
            let calls: Vec<Call> = (0..5)
                .map(|serial| {
                    let from = dice.below(12);
                    let op = OpId::new(1, serial);
                    let told = Some(dice.below(2) == 0);
                    let seen = OpId::new(1, dice.below(5));
                    let what = match dice.below(6) {
                        0 => What::Read(None),
                        1 => What::Read(Some(seen)),
                        2 => What::Write(op, Action::Create, told),
                        3 => What::Write(op, Action::Swap(seen, Version(0)), told),
                        4 => What::Write(op, Action::Delete, told),
                        _ => put(op),
                    };
                    match (what, dice.below(5)) {
                        (What::Write(op, action, _), 0) => {
                            call(from, u64::MAX, What::Write(op, action, None))
                        }
                        _ => call(from, from + 1 + dice.below(6), what),
                    }
                })
                .collect();
            let expected = linearizable_by_trying(&calls, None);
            let verdict = search(&calls, STEPS_MAX);
            assert_eq!(verdict == Verdict::Linearizable, expected, "round {round}: {calls:?}");
            good += u32::from(expected);
        }
        assert!((1_000..19_000).contains(&good), "{good} of 20000 are good");
    }
}

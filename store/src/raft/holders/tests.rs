//! Tests of the gate, the floors and the refusals, in virtual time.

use super::*;

const LEASE_MS: u64 = 40;
const HOLDER: NodeId = NodeId(2);
const TERM: Term = Term(3);

const fn at(ms: u64) -> Time {
    Time(ms * 1_000_000)
}

/// Returns an owner that has applied entry 10, which its follower has acknowledged.
fn owner() -> Holders {
    let mut holders = Holders::new(LEASE_MS);
    holders.note_sent(TERM, LogIndex(10));
    holders.note_acked(HOLDER, TERM, LogIndex(10));
    assert!(holders.pass_unleased(LogIndex(10)));
    holders
}

fn ask(holders: &mut Holders, question: Question, now_ms: u64) -> Answer {
    let promise = Promise { left_ns: at(24).0, over_at: at(now_ms + 32) };
    holders.answer(HOLDER, question, at(now_ms), || Some(promise))
}

fn floor(answer: Answer) -> Option<u64> {
    match answer {
        Answer::Granted { floor, .. } => Some(floor.0),
        _ => None,
    }
}

fn change(holders: &mut Holders, index: u64, now_ms: u64) -> Result<(), Time> {
    holders.pass(LogIndex(index), at(now_ms), || true)
}

#[test]
fn only_a_change_waits_and_only_for_an_answer_of_this_term() {
    let mut holders = owner();
    assert_eq!(floor(ask(&mut holders, Question::Renewal, 100)), Some(10));
    assert!(!holders.pass_unleased(LogIndex(11)));
    assert_eq!(holders.pass(LogIndex(11), at(101), || false), Ok(()));
    assert_eq!(change(&mut holders, 12, 101), Err(at(132)));
    assert!(holders.note_acked(HOLDER, Term(2), LogIndex(12)));
    assert_eq!(change(&mut holders, 12, 102), Err(at(132)));
    holders.note_acked(HOLDER, TERM, LogIndex(13));
    assert_eq!(change(&mut holders, 12, 102), Ok(()));
    holders.note_sent(Term(5), LogIndex(12));
    assert_eq!(change(&mut holders, 13, 103), Err(at(132)), "entry 13 may be another one now");
    assert_eq!(change(&mut holders, 13, 132), Ok(()));
    assert!(holders.pass_unleased(LogIndex(14)));
}

#[test]
fn a_new_holder_must_apply_all_that_was_sent_and_a_lagging_one_gets_nothing() {
    let mut holders = owner();
    holders.note_sent(TERM, LogIndex(15));
    assert_eq!(floor(ask(&mut holders, Question::First, 1)), Some(15));
    assert_eq!(floor(ask(&mut holders, Question::First, 2)), Some(15));
    assert_eq!(floor(ask(&mut holders, Question::Renewal, 3)), Some(10));
    assert_eq!(holders.answer(HOLDER, Question::Renewal, at(4), || None), Answer::NotNow);
    assert_eq!(holders.answer(NodeId(9), Question::First, at(4), || None), Answer::NotNow);
    assert_eq!(change(&mut holders, 11 + LAG_ENTRIES_MAX, 50), Ok(()));
    assert_eq!(ask(&mut holders, Question::Renewal, 51), Answer::NotNow);
}

#[test]
fn a_holder_that_renews_without_acknowledging_stops_the_gate_for_one_lease() {
    let mut holders = owner();
    let passed_ms = (0..1000).find(|now_ms| {
        ask(&mut holders, Question::Renewal, *now_ms);
        change(&mut holders, 11, *now_ms).is_ok()
    });
    assert!(passed_ms.is_some_and(|ms| (32..LEASE_MS).contains(&ms)), "{passed_ms:?}");
    assert_eq!(ask(&mut holders, Question::Renewal, 50), Answer::NotNow);
    assert_eq!(change(&mut holders, 12, 51), Ok(()));
    holders.note_acked(HOLDER, TERM, LogIndex(11));
    assert_eq!(floor(ask(&mut holders, Question::Renewal, 52)), Some(12));
    assert_eq!(holders.counts(), GateCounts { long_waits: 1, refusals: 0 });
}

/// The follower acknowledges each change `late_ms` late, or after its wait. Returns the time that
/// changes have waited in ten minutes, and the lengths of the refusals.
fn run_with_slow_holder(late_ms: Option<u64>) -> (u64, Vec<u64>) {
    let mut holders = owner();
    let (mut index, mut since_ms, mut waited_ms) = (11, 0, 0);
    for now_ms in 0..600_000 {
        ask(&mut holders, Question::Renewal, now_ms);
        let is_due = late_ms.is_some_and(|late_ms| now_ms >= since_ms + late_ms);
        holders.note_acked(HOLDER, TERM, LogIndex(index - u64::from(!is_due)));
        match change(&mut holders, index, now_ms) {
            Ok(()) => (index, since_ms) = (index + 1, now_ms),
            Err(_) => waited_ms += 1,
        }
    }
    (waited_ms, holders.take_refused().into_iter().map(|(_, ms)| ms).collect())
}

#[test]
fn a_slow_holder_is_refused_for_longer_and_longer() {
    for late_ms in [Some(8), Some(25), None] {
        let (waited_ms, refusals) = run_with_slow_holder(late_ms);
        assert!(waited_ms < 6_000, "{late_ms:?}: {waited_ms}");
        assert_eq!(refusals[..8], [1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000]);
    }
    assert!(run_with_slow_holder(Some(2)).1.is_empty());
}

#[test]
fn a_holder_that_ends_without_a_release_leaves_unreported_marks() {
    let mut holders = owner();
    ask(&mut holders, Question::Renewal, 100);
    assert_eq!(holders.unreported_until(at(200)), Time(0));
    ask(&mut holders, Question::Release, 300);
    assert_eq!(holders.unreported_until(at(5000)), Time(0));
    ask(&mut holders, Question::Renewal, 6000);
    assert_eq!(holders.unreported_until(at(7000)), at(6032));
    // A process that starts again at once.
    ask(&mut holders, Question::Renewal, 8000);
    ask(&mut holders, Question::First, 8100);
    assert_eq!(holders.unreported_until(at(8101)), at(8032));
}

//! Keeps two appends to one follower in flight, so that an entry does not wait a round trip for the
//! previous append.
//!
//! **Invariant:** An answer is withheld while another append with the same end is in flight. The
//! next answer counts for both. Test:
//! `an_answer_does_not_acknowledge_a_later_append_with_the_same_end`.
//!
//! Leases depend on this. The library takes an answer as acknowledging every append that ends at
//! the answered position or before. It counts the lease from the newest of these appends. An append
//! without entries ends at the same position as its predecessor. If both are in flight, an answer
//! to the first one would also acknowledge the second, which the follower may never have received.
//! Appends are requested only while an answer is awaited, so none can start between an answer and
//! its evaluation.
//!
//! This file names neither the library nor sockets.

use crate::host::lock::lock;
use futures::{Stream, StreamExt, stream};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Largest number of appends to one follower in flight.
const PIPELINE: usize = 2;

/// The ends of the appends that were requested and are not answered yet.
pub(super) struct InFlight<E>(Arc<Mutex<VecDeque<E>>>);

impl<E> InFlight<E> {
    pub(super) fn none() -> Self {
        Self(Arc::default())
    }

    /// Records a requested append, sent or not.
    pub(super) fn note(&self, end: E) {
        lock(&self.0).push_back(end);
    }
}

impl<E> Clone for InFlight<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Returns the answers to appends, each with the end of its append. `sent` yields ends, the number
/// of requests that each append stands for, and pending answers. After the first answer that is not
/// `whole`, all further answers are dropped.
pub(super) fn pipelined<'s, E, A, F>(
    sent: impl Stream<Item = (E, usize, F)> + Send + 's,
    in_flight: InFlight<E>,
    whole: fn(&A, &E) -> bool,
) -> impl Stream<Item = (A, E)> + Send + 's
where
    E: PartialEq + Send + 's,
    A: Send + 's,
    F: Future<Output = A> + Send + 's,
{
    let answers = sent
        .map(|(end, merged, answer)| async move { (answer.await, end, merged) })
        .buffered(PIPELINE);
    stream::unfold((Some(Box::pin(answers)), in_flight), move |(answers, in_flight)| async move {
        let mut answers = answers?;
        loop {
            let (answer, end, merged) = answers.next().await?;
            let whole = whole(&answer, &end);
            let held = {
                let mut ends = lock(&in_flight.0);
                ends.drain(..merged);
                whole && ends.front() == Some(&end)
            };
            if !held {
                return Some(((answer, end), (whole.then_some(answers), in_flight)));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::commit_updates::merge_commit_updates;
    use super::*;
    use futures::FutureExt;
    use tokio::sync::oneshot;

    type Answer = Result<u32, oneshot::error::RecvError>;

    fn whole(answer: &Answer, end: &u32) -> bool {
        *answer == Ok(*end)
    }

    /// Returns appends with these ends, and the senders of their answers.
    fn appends<const N: usize>(
        ends: [u32; N],
    ) -> ([Option<oneshot::Sender<u32>>; N], impl Stream<Item = (Answer, u32)> + Unpin) {
        let mut senders = [const { None }; N];
        let mut sent = Vec::new();
        let in_flight = InFlight::none();
        for (sender, end) in senders.iter_mut().zip(ends) {
            let (answer, receiver) = oneshot::channel();
            *sender = Some(answer);
            sent.push((end, 1, receiver));
        }
        let noted = in_flight.clone();
        let sent = stream::iter(sent).inspect(move |(end, ..)| noted.note(*end));
        (senders, Box::pin(pipelined(sent, in_flight, whole)))
    }

    #[test]
    fn an_answer_does_not_acknowledge_a_later_append_with_the_same_end() {
        let ([first, again, next], mut answers) = appends([10, 10, 11]);
        first.unwrap().send(10).unwrap();
        assert_eq!(answers.next().now_or_never(), None, "the second is not answered");
        again.unwrap().send(10).unwrap();
        assert_eq!(answers.next().now_or_never(), Some(Some((Ok(10), 10))), "one for both");
        next.unwrap().send(11).unwrap();
        assert_eq!(answers.next().now_or_never(), Some(Some((Ok(11), 11))));
        assert_eq!(answers.next().now_or_never(), Some(None));
    }

    #[test]
    fn appends_with_different_ends_are_answered_separately() {
        let ([first, second], mut answers) = appends([10, 11]);
        first.unwrap().send(10).unwrap();
        assert_eq!(answers.next().now_or_never(), Some(Some((Ok(10), 10))));
        second.unwrap().send(11).unwrap();
        assert_eq!(answers.next().now_or_never(), Some(Some((Ok(11), 11))));
    }

    #[test]
    fn answers_after_a_partial_one_are_dropped() {
        let ([first, second, _third], mut answers) = appends([10, 10, 11]);
        first.unwrap().send(9).unwrap();
        second.unwrap().send(10).unwrap();
        assert_eq!(answers.next().now_or_never(), Some(Some((Ok(9), 10))));
        assert_eq!(answers.next().now_or_never(), Some(None));
    }
    #[tokio::test]
    async fn an_answer_does_not_acknowledge_a_merged_commit_update() {
        let (answers, mut sent) = futures::channel::mpsc::unbounded();
        let in_flight = InFlight::none();
        let noted = in_flight.clone();
        // The second append has no entries: it only reports a commit.
        let asked = stream::iter([(10, false), (10, true), (11, false)]);
        let asked = asked.inspect(move |(end, _)| noted.note(*end));
        let appends =
            merge_commit_updates(asked, |(_, is_update)| *is_update, |_| true, |_, _| true).map(
                |((end, _), count)| {
                    let (answer, receiver) = oneshot::channel();
                    answers.unbounded_send(answer).unwrap();
                    (end, count, receiver)
                },
            );
        let mut answered = Box::pin(pipelined(appends, in_flight, whole));
        assert_eq!(answered.next().now_or_never(), None);
        let mut next = || sent.next().now_or_never().flatten().unwrap();
        next().send(10).unwrap();
        assert_eq!(answered.next().now_or_never(), None, "the commit update is on its way");
        next().send(11).unwrap();
        assert_eq!(answered.next().now_or_never(), Some(Some((Ok(11), 11))));
        assert_eq!(answered.next().now_or_never(), Some(None));
    }
}

//! Keeps two appends to one follower in flight, so that an entry does not wait a round trip for the
//! previous append.
//!
//! An append without entries ends at the same position as its predecessor, and an answer names only
//! a position. Leases need that the library counts such an answer from the earliest of these
//! appends, because the follower may never receive the later ones.
//!
//! This file names neither the library nor sockets.

use futures::{Stream, StreamExt, stream};

/// Largest number of appends to one follower in flight.
const PIPELINE: usize = 2;

/// Returns the answers to appends. `sent` yields the ends of appends with their pending answers.
/// After the first answer that is not `whole`, all further answers are dropped.
pub(super) fn pipelined<'s, E, A, F>(
    sent: impl Stream<Item = (E, F)> + Send + 's,
    whole: fn(&A, &E) -> bool,
) -> impl Stream<Item = A> + Send + 's
where
    E: Send + 's,
    A: Send + 's,
    F: Future<Output = A> + Send + 's,
{
    let answers = sent.map(|(end, answer)| async move { (answer.await, end) }).buffered(PIPELINE);
    stream::unfold(Some(Box::pin(answers)), move |answers| async move {
        let mut answers = answers?;
        let (answer, end) = answers.next().await?;
        let rest = whole(&answer, &end).then_some(answers);
        Some((answer, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::sync::oneshot;

    type Answer = Result<u32, oneshot::error::RecvError>;

    /// Returns appends with these ends, and the senders of their answers.
    fn appends<const N: usize>(
        ends: [u32; N],
    ) -> ([oneshot::Sender<u32>; N], impl Stream<Item = Answer> + Unpin) {
        let mut sent = Vec::new();
        let senders = ends.map(|end| {
            let (sender, receiver) = oneshot::channel();
            sent.push((end, receiver));
            sender
        });
        (senders, Box::pin(pipelined(stream::iter(sent), |answer, end| *answer == Ok(*end))))
    }

    #[test]
    fn answers_come_in_the_order_of_their_appends() {
        let ([first, second], mut answers) = appends([10, 11]);
        second.send(11).unwrap();
        assert_eq!(answers.next().now_or_never(), None);
        first.send(10).unwrap();
        assert_eq!(answers.collect::<Vec<_>>().now_or_never(), Some(vec![Ok(10), Ok(11)]));
    }

    #[test]
    fn answers_after_a_partial_one_are_dropped() {
        let ([first, second, _third], answers) = appends([10, 10, 11]);
        first.send(9).unwrap();
        second.send(10).unwrap();
        assert_eq!(answers.collect::<Vec<_>>().now_or_never(), Some(vec![Ok(9)]));
    }
}

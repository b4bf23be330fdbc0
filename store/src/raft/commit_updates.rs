//! Merges appends that only report a commit with the next append that carries entries.
//!
//! The library reports each commit to the followers at once. While clients write continuously, the
//! next append follows within microseconds and contains the same commit index. Merging saves one
//! message and one answer for each follower. So an append without entries waits for a moment, and
//! is dropped if a later one replaces it. The answer to the later append also answers the dropped
//! one, because the later one ends at the same log position or after it.
//!
//! Followers apply their last entry slightly later because of this. No caller waits for followers:
//! owners acknowledge commits, and a new owner applies its whole log before it answers. The wait is
//! longer for a follower that reads nothing, or already knows of the commit.

use core::pin::Pin;
use core::time::Duration;
use futures::{FutureExt, Stream, StreamExt, stream};
use tokio::time::{Instant, Sleep, sleep_until};

/// How long an append without entries waits for the next append.
const MERGE_DELAY: Duration = Duration::from_millis(1);
/// The same if its follower does not need it.
const LONG_DELAY: Duration = Duration::from_millis(8);

/// The state of [`merge_commit_updates`].
struct Merging<S, R, W, N> {
    requests: Option<S>,
    may_wait: W,
    is_needed: N,
    /// An append that arrived during the wait and does not replace the waiting one.
    next: Option<R>,
    /// One timer for all waits, because postponing a timer is cheap.
    delay: Pin<Box<Sleep>>,
}

/// Drops each request that `may_wait` if one that `replaces` it follows soon.
pub(super) fn merge_commit_updates<'s, R: Send + 's>(
    requests: impl Stream<Item = R> + Unpin + Send + 's,
    may_wait: impl Fn(&R) -> bool + Send + 's,
    is_needed: impl Fn(&R) -> bool + Send + 's,
    replaces: fn(&R, &R) -> bool,
) -> impl Stream<Item = R> + Send + 's {
    let delay = Box::pin(sleep_until(Instant::now() + MERGE_DELAY));
    let start = Merging { requests: Some(requests), may_wait, is_needed, next: None, delay };
    stream::unfold(start, move |mut state| async move {
        let Merging { requests, may_wait, is_needed, next, delay } = &mut state;
        let mut request = match next.take() {
            Some(next) => next,
            None => requests.as_mut()?.next().await?,
        };
        let mut since = None;
        while may_wait(&request)
            && let Some(more) = requests
        {
            let following = match more.next().now_or_never() {
                Some(following) => following,
                None => {
                    // The timer is set only here, because setting it costs a system call and
                    // heartbeats usually come alone.
                    let now = Instant::now();
                    let wait = if is_needed(&request) { MERGE_DELAY } else { LONG_DELAY };
                    let end = *since.get_or_insert(now) + wait;
                    if end <= now {
                        break;
                    }
                    delay.as_mut().reset(end);
                    tokio::select! {
                        biased;
                        following = more.next() => following,
                        () = &mut *delay => continue,
                    }
                }
            };
            match following {
                Some(following) if replaces(&following, &request) => request = following,
                Some(following) => {
                    *next = Some(following);
                    break;
                }
                None => *requests = None,
            }
        }
        Some((request, state))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::mpsc;

    /// The last index and the number of entries of an append.
    type Request = (u32, u32);

    fn is_commit_update((_, entries): &Request) -> bool {
        *entries == 0
    }

    fn replaces((end, entries): &Request, (before, _): &Request) -> bool {
        end - entries == *before
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_update_waits_longer_if_its_follower_does_not_need_it() {
        let (sender, requests) = mpsc::unbounded();
        let is_needed = |(end, _): &Request| *end == 7;
        let mut merged =
            Box::pin(merge_commit_updates(requests, is_commit_update, is_needed, replaces));
        for end in [7, 8] {
            let began = Instant::now();
            sender.unbounded_send((end, 0)).unwrap();
            assert_eq!(merged.next().await, Some((end, 0)));
            assert_eq!(began.elapsed() >= LONG_DELAY, end == 8);
        }
    }

    #[tokio::test]
    async fn commit_updates_are_merged_with_the_next_append_or_sent_alone() {
        let (sender, requests) = mpsc::unbounded();
        let mut merge_commit_updates =
            Box::pin(merge_commit_updates(requests, is_commit_update, |_| true, replaces));
        let send = |requests: &[Request]| {
            requests.iter().for_each(|request| sender.unbounded_send(*request).unwrap());
        };
        send(&[(7, 2), (7, 0), (7, 0), (9, 2), (9, 0)]);
        assert_eq!(merge_commit_updates.next().await, Some((7, 2)));
        assert_eq!(merge_commit_updates.next().await, Some((9, 2)), "includes both commit updates");
        assert_eq!(merge_commit_updates.next().await, Some((9, 0)), "no request follows");
        send(&[(9, 0), (3, 1), (4, 0)]);
        drop(sender);
        assert_eq!(merge_commit_updates.next().await, Some((9, 0)), "another position");
        assert_eq!(merge_commit_updates.next().await, Some((3, 1)));
        assert_eq!(merge_commit_updates.next().await, Some((4, 0)), "the last one");
        assert_eq!(merge_commit_updates.next().await, None);
    }
}

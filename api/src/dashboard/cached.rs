//! A report that all viewers share, so that their number does not add to the load of the cluster.

use crate::problem::{Problem, ProblemKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Time for which a viewer waits for a new report if an earlier one is at hand. A node that hangs
/// delays each report by seconds, and the pages must not hang with it.
const PATIENCE: Duration = Duration::from_millis(120);
/// Time beyond its lifetime for which an earlier report may stand in for a late one.
const STAND_IN_MAX: Duration = Duration::from_secs(15);

/// The result of a question, and when it arrived.
struct Held<T> {
    result: Result<Arc<T>, Problem>,
    at: Instant,
}

struct State<T> {
    held: Option<Held<T>>,
    is_asking: bool,
}

/// The newest report of one kind. At most one question for it is under way.
pub(super) struct Cached<T>(watch::Sender<State<T>>);

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(watch::Sender::new(State { held: None, is_asking: false }))
    }
}

impl<T: Send + Sync + 'static> Cached<T> {
    /// Returns the report, and runs `ask` for a new one if it is older than `lifetime`.
    pub(super) async fn get(
        &self,
        lifetime: Duration,
        ask: impl Future<Output = Result<T, Problem>> + Send + 'static,
    ) -> Result<Arc<T>, Problem> {
        if let Some(result) = self.younger_than(lifetime) {
            return result;
        }
        if self.0.send_if_modified(|state| !std::mem::replace(&mut state.is_asking, true)) {
            // A task of its own finishes the question also if this viewer leaves.
            tokio::spawn(store(self.0.clone(), tokio::spawn(ask)));
        }
        if timeout(PATIENCE, self.arrival()).await.is_err() {
            if let Some(result) = self.younger_than(lifetime + STAND_IN_MAX) {
                return result;
            }
            self.arrival().await;
        }
        self.younger_than(Duration::MAX).expect("each question leaves a result")
    }

    /// Whether a question is under way, so that the newest report only stands in for its answer.
    pub(super) fn is_late(&self) -> bool {
        self.0.borrow().is_asking
    }

    /// Waits until no question is under way.
    pub(super) async fn arrival(&self) {
        // This cache has the sender, so the wait cannot fail.
        let _ = self.0.subscribe().wait_for(|state| !state.is_asking).await;
    }

    /// The newest report, whatever its age.
    pub(super) fn last(&self) -> Option<Arc<T>> {
        self.younger_than(Duration::MAX)?.ok()
    }

    fn younger_than(&self, age: Duration) -> Option<Result<Arc<T>, Problem>> {
        let state = self.0.borrow();
        state.held.as_ref().filter(|held| held.at.elapsed() < age).map(|held| held.result.clone())
    }
}

async fn store<T>(
    state: watch::Sender<State<T>>,
    ask: tokio::task::JoinHandle<Result<T, Problem>>,
) {
    let failed = |_| Err(Problem::new(ProblemKind::Internal, "see the log, and report it"));
    let result = ask.await.unwrap_or_else(failed).map(Arc::new);
    state.send_replace(State { held: Some(Held { result, at: Instant::now() }), is_asking: false });
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn viewers_share_one_question_and_do_not_wait_for_a_late_one() {
        let cached = Cached::default();
        let get = async |lifetime, number| {
            *cached.get(lifetime, async move { Ok(number) }).await.unwrap()
        };
        let hour = Duration::from_secs(3_600);
        assert_eq!(tokio::join!(get(hour, 1), get(hour, 2)), (1, 1));
        assert_eq!((get(hour, 3).await, get(Duration::ZERO, 4).await), (1, 4));

        let (answer, late) = oneshot::channel();
        let stand_in = cached.get(Duration::ZERO, async { Ok(late.await.unwrap()) }).await;
        assert_eq!((*stand_in.unwrap(), get(Duration::ZERO, 5).await), (4, 4));
        assert!(cached.is_late());
        answer.send(6).unwrap();
        assert_eq!(get(Duration::ZERO, 7).await, 6);
        assert!(!cached.is_late());
    }
}

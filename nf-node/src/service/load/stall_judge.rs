//! Decides whether the pipes of this node have stalled, and for how long traffic should stay away.
//!
//! Pure. A pipe gives signs of life also when it is idle. One stalled pipe is enough, because the
//! flows of its queue are lost. The judge runs in the same process, so time counts only while the
//! judge itself runs: a pause of the process or of the host is no stall.
//!
//! Traffic returns after the pipes have run for some time. That time doubles with each further
//! stall, so a node that stalls again and again does not make the cluster flap.

use nearstate_store::Time;

/// Time between two checks.
pub(crate) const CHECK_MS: u64 = 100;
/// Time for which the pipes must run after their first stall.
const HOLD_MS_MIN: u64 = 1_000;
/// Longest such time.
const HOLD_MS_MAX: u64 = 256_000;
/// Time with traffic after which earlier stalls are forgotten.
const FORGET_MS: u64 = 600_000;

/// The judgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StallStatus {
    /// Whether a pipe has stopped running.
    pub(crate) is_stalled: bool,
    /// Whether traffic should go to other nodes.
    pub(crate) avoids_traffic: bool,
    /// Times that the cluster has suspected this node during a stall.
    pub(crate) suspicions: u64,
    /// Those of them after which traffic has returned.
    pub(crate) wrong_suspicions: u64,
}

/// What the judge has seen of one pipe.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    beats: u64,
    still_ms: u64,
}

/// The judge of one node's pipes.
#[derive(Debug, Default)]
pub(crate) struct StallJudge {
    stall_after_ms: u64,
    pipes: Vec<Progress>,
    last_check: Option<Time>,
    status: StallStatus,
    /// Time since the end of the last stall.
    calm_ms: u64,
    /// The value of `calm_ms` at which traffic returns. 0 before the first stall.
    hold_ms: u64,
    /// Whether the present suspicion has been counted.
    is_counted: bool,
}

impl StallJudge {
    /// Creates a judge for which a pipe has stalled after this time without a sign of life.
    pub(crate) fn new(stall_after_ms: u64) -> Self {
        Self { stall_after_ms, ..Self::default() }
    }

    /// Returns the time for which the pipes must run before traffic returns.
    pub(crate) const fn hold_ms(&self) -> u64 {
        self.hold_ms
    }

    /// Judges by each pipe's number of signs of life. The map tells `is_suspected`.
    pub(crate) fn check(&mut self, now: Time, beats: &[u64], is_suspected: bool) -> StallStatus {
        let passed_ms = now.since_ns(self.last_check.replace(now).unwrap_or(now)) / 1_000_000;
        let watched_ms = passed_ms.min(CHECK_MS);
        self.pipes.resize(beats.len(), Progress::default());
        for (pipe, &beats) in self.pipes.iter_mut().zip(beats) {
            let still_ms = if beats == pipe.beats { pipe.still_ms + watched_ms } else { 0 };
            *pipe = Progress { beats, still_ms };
        }
        if self.pipes.iter().any(|pipe| pipe.still_ms >= self.stall_after_ms) {
            self.note_stall();
        } else {
            self.status.is_stalled = false;
            self.calm_ms += watched_ms;
        }
        if self.status.avoids_traffic && is_suspected && !self.is_counted {
            self.is_counted = true;
            self.status.suspicions += 1;
        }
        if self.status.avoids_traffic && self.calm_ms >= self.hold_ms {
            self.status.avoids_traffic = false;
            self.status.wrong_suspicions += u64::from(core::mem::take(&mut self.is_counted));
        }
        self.status
    }

    fn note_stall(&mut self) {
        if !self.status.is_stalled {
            let is_repeated = self.calm_ms < self.hold_ms + FORGET_MS;
            let doubled = if is_repeated { 2 * self.hold_ms } else { 0 };
            self.hold_ms = doubled.clamp(HOLD_MS_MIN, HOLD_MS_MAX);
            self.status.is_stalled = true;
        }
        self.status.avoids_traffic = true;
        self.calm_ms = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with two pipes. Its cluster suspects it as soon as it avoids traffic.
    struct Node {
        judge: StallJudge,
        now: Time,
        beats: [u64; 2],
        status: StallStatus,
        is_in_minority: bool,
    }

    impl Node {
        fn new() -> Self {
            let judge = StallJudge::new(500);
            let status = StallStatus::default();
            let mut node =
                Self { judge, now: Time(0), beats: [0; 2], status, is_in_minority: true };
            node.pass(100, [1, 1]);
            node
        }

        /// Lets time pass up to the next check, with so many signs of life.
        fn pass(&mut self, ms: u64, beats: [u64; 2]) {
            self.now = self.now.plus_ms(ms);
            self.beats = [self.beats[0] + beats[0], self.beats[1] + beats[1]];
            let is_suspected = self.status.avoids_traffic && self.is_in_minority;
            self.status = self.judge.check(self.now, &self.beats, is_suspected);
        }

        fn run(&mut self, ms: u64, beats: [u64; 2]) {
            (0..ms / CHECK_MS).for_each(|_| self.pass(CHECK_MS, beats));
        }

        /// Stalls one pipe, and returns the time from the end of the stall until traffic returns.
        fn stall_and_return(&mut self) -> u64 {
            self.run(1_000, [1, 0]);
            let end = self.now;
            while self.status.avoids_traffic {
                self.pass(CHECK_MS, [1, 1]);
            }
            self.now.since_ns(end) / 1_000_000
        }
    }

    #[test]
    fn one_pipe_without_signs_of_life_turns_traffic_away_until_it_runs_again() {
        let mut node = Node::new();
        node.run(400, [1, 0]);
        assert_eq!(node.status, StallStatus::default());
        node.run(100, [1, 0]);
        assert!(node.status.is_stalled);
        node.run(60_000, [1, 0]);
        let away = StallStatus {
            is_stalled: true,
            avoids_traffic: true,
            suspicions: 1,
            wrong_suspicions: 0,
        };
        assert_eq!(node.status, away);
        node.run(900, [1, 1]);
        assert_eq!(node.status, StallStatus { is_stalled: false, ..away });
        node.run(100, [1, 1]);
        let back = StallStatus { suspicions: 1, wrong_suspicions: 1, ..StallStatus::default() };
        assert_eq!(node.status, back);
    }

    #[test]
    fn idle_pipes_pauses_and_a_slow_host_are_no_stalls() {
        let mut node = Node::new();
        for _ in 0..100 {
            // An idle pipe may sleep through a check.
            node.pass(100, [0, 0]);
            node.pass(100, [1, 1]);
            // After a pause, the judge may run several times before the pipes.
            [30_000, 2_000, 700, 100].into_iter().for_each(|ms| node.pass(ms, [0, 0]));
            node.pass(900, [1, 1]);
            assert_eq!(node.status, StallStatus::default());
        }
    }

    #[test]
    fn the_time_of_return_doubles_up_to_a_limit_and_is_short_again_after_a_calm_time() {
        let mut node = Node::new();
        let seconds = [(); 10].map(|()| node.stall_and_return() / 1_000);
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 64, 128, 256, 256]);
        assert_eq!((node.status.suspicions, node.status.wrong_suspicions), (10, 10));
        node.run(FORGET_MS, [1, 1]);
        assert_eq!(node.stall_and_return(), HOLD_MS_MIN);
    }

    #[test]
    fn a_stall_before_the_return_prolongs_the_same_suspicion() {
        let mut node = Node::new();
        node.run(1_000, [0, 0]);
        node.run(500, [1, 1]);
        assert_eq!(node.stall_and_return(), 2 * HOLD_MS_MIN);
        assert_eq!((node.status.suspicions, node.status.wrong_suspicions), (1, 1));
    }

    #[test]
    fn a_stall_without_a_suspicion_in_the_map_is_not_counted() {
        let mut node = Node { is_in_minority: false, ..Node::new() };
        node.stall_and_return();
        assert_eq!(node.status, StallStatus::default());
    }
}

//! Notices that this node takes the shared Ethernet address over again and again. Pure.

use std::collections::VecDeque;

/// The watch looks back over so many samples, of which it gets one a second.
const SAMPLES_MAX: usize = 60;
/// One failure gives a takeover on each link, and a node has few links.
const TAKEOVERS_MAX: u64 = 10;

/// The last values of the node's count of takeovers.
#[derive(Debug, Default)]
pub(super) struct TakeoverWatch(VecDeque<u64>);

impl TakeoverWatch {
    /// Notes the present count, and returns whether it rises too fast.
    pub(super) fn is_flapping(&mut self, takeovers: u64) -> bool {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(takeovers);
        takeovers.saturating_sub(self.0[0]) > TAKEOVERS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_takeovers_within_a_minute_count_as_flapping() {
        let mut watch = TakeoverWatch::default();
        assert!((0..600).all(|second| !watch.is_flapping(second / 10)));
        let seconds = (0..600).take_while(|_| watch.is_flapping(100)).count();
        assert_eq!(seconds, SAMPLES_MAX - 1);
    }
}

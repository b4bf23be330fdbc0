//! The shipped pipe on a local table, in this process. Its caller owns the clock.

use nearstate_packet_path::chain::Chain;
use nearstate_packet_path::frame::{BURST_MAX, Burst, Frame};
use nearstate_packet_path::pipe::{Output, PARKED_MAX, Pipe, PipeSettings, SteeredChain};
use nearstate_packet_path::state::baseline::{Baseline, BaselineConfig, BaselineError};
use nearstate_packet_path::{Counters, DropReason};
use nearstate_placement::Side;
use nearstate_store::Time;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Entries of the table. Further flows pass unseen, and are counted.
const ENTRIES_MAX: u32 = 1 << 20;
const CACHED_FLOWS: usize = 1 << 16;
const SEED: u32 = 1;
/// The table gets time for its upkeep so often.
const STEP_MS: u64 = 1_000;
/// A longer pause counts as this one, after which every entry has expired.
const PAUSE_MAX_MS: u64 = 3 * 3_600_000;

/// One node without a store.
pub struct LocalNode {
    pipe: Pipe<Baseline, SteeredChain>,
    burst: Burst,
    ends: Ends,
    pub counters: Arc<Counters>,
}

/// Takes the frames back from the pipe.
struct Ends {
    now: Time,
    free: Vec<Frame>,
}

impl Output for Ends {
    fn clock(&mut self) -> Time {
        self.now
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.free.push(frame);
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, _: DropReason) {
        self.free.push(frame);
    }
}

impl LocalNode {
    pub fn new(chain: Chain) -> Result<Self, BaselineError> {
        let access = Baseline::new(BaselineConfig {
            capacity: ENTRIES_MAX,
            slots: chain.slots(),
            pools: chain.pools().to_vec(),
            hash_key: SEED.into(),
            pending_max: PARKED_MAX,
        })?;
        let parked_max = PARKED_MAX;
        let shortcuts = CACHED_FLOWS;
        let settings = PipeSettings { client: 1, parked_max, seed: SEED.into(), shortcuts };
        let pipe = Pipe::new(SteeredChain::new(Arc::new(chain), SEED), access, settings);
        let ends = Ends { now: Time(0).plus_ms(STEP_MS), free: Vec::new() };
        Ok(Self { counters: pipe.counters(), pipe, burst: Burst::new(), ends })
    }

    /// Adds a frame to the next burst, and sends a full one.
    pub fn push(&mut self, side: Side, bytes: &[u8]) {
        let mut frame = self.ends.free.pop().unwrap_or_default();
        if frame.copy_from(bytes).is_err() {
            self.ends.free.push(frame);
            return self.counters.add_drop(DropReason::FrameTooLong);
        }
        frame.side = side;
        self.burst.push(frame);
        if self.burst.len() == BURST_MAX {
            self.flush();
        }
    }

    /// Sends the burst, and lets the pipe do all that needs no time.
    pub fn flush(&mut self) {
        self.pipe.on_burst(self.ends.now, &mut self.burst, &mut self.ends);
        self.work();
    }

    fn work(&mut self) {
        let now = self.ends.now;
        if self.pipe.next_deadline().is_some_and(|at| at <= now) {
            self.pipe.on_deadline(now, &mut self.ends);
        }
        while self.pipe.on_completions(now, &mut self.ends) > 0 {}
    }

    /// Lets time pass, so that entries expire and waiting fragments give up.
    pub fn pass_ns(&mut self, span_ns: u64) {
        let end = self.ends.now.plus_ns(span_ns.min(PAUSE_MAX_MS * 1_000_000));
        while self.ends.now < end {
            let due = self.pipe.next_deadline().filter(|at| *at > self.ends.now);
            self.ends.now = end.min(self.ends.now.plus_ms(STEP_MS)).min(due.unwrap_or(end));
            self.work();
        }
    }

    /// Lets time pass until no packet waits.
    pub fn finish(&mut self) {
        self.flush();
        while self.pipe.parked() > 0 {
            self.pass_ns(STEP_MS * 1_000_000);
        }
    }

    /// Returns the frame that has left last, or was dropped last.
    pub fn last_frame(&self) -> &[u8] {
        self.ends.free.last().map_or(&[], Frame::as_slice)
    }
}

/// An alert with its line of EVE.
pub struct Line {
    pub id: u64,
    pub text: String,
}

/// Sends packets through one node, at the times of their capture.
pub struct LocalReplay {
    pub node: LocalNode,
    /// The latest time of the capture so far.
    time_ns: Option<u64>,
    /// The time of the last packet, which may be earlier.
    packet_ns: u64,
    ids: BTreeSet<u64>,
}

impl LocalReplay {
    pub fn new(chain: Chain) -> Result<Self, BaselineError> {
        Ok(Self { node: LocalNode::new(chain)?, time_ns: None, packet_ns: 0, ids: BTreeSet::new() })
    }

    /// Sends a packet, and returns the new alerts.
    pub fn send(&mut self, side: Side, frame: &[u8], time_ns: u64) -> Vec<Line> {
        let latest = self.time_ns.get_or_insert(time_ns);
        self.node.pass_ns(time_ns.saturating_sub(*latest));
        (*latest, self.packet_ns) = (time_ns.max(*latest), time_ns);
        self.node.push(side, frame);
        self.node.flush();
        self.take_lines()
    }

    /// Returns the number of different alerts so far.
    pub fn alerts(&self) -> usize {
        self.ids.len()
    }

    /// Ends the replay, and returns the last alerts.
    pub fn finish(&mut self) -> Vec<Line> {
        self.node.finish();
        self.take_lines()
    }

    fn take_lines(&mut self) -> Vec<Line> {
        let at = UNIX_EPOCH + Duration::from_nanos(self.packet_ns);
        let alerts = self.node.counters.take_alerts().into_iter();
        let new = alerts.filter(|alert| self.ids.insert(alert.id));
        new.map(|alert| Line { id: alert.id, text: alert.to_eve(at, None) }).collect()
    }
}

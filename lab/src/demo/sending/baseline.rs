//! Sends the script through one node that sees all packets, as a reference for the cluster's run.
//!
//! The node is the production pipe on a local table, inside this process. When the pipe waits for a
//! time, the clock is advanced instead.

use super::driver::{Driver, PacketPorts};
use super::outcome::Outcomes;
use super::replay::{Answer, Push, Replay};
use super::steerer::{NodeIndex, Steer, Steerer};
use crate::demo::DemoError;
use crate::demo::packets::script::Script;
use crate::demo::random::Random;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::counters::Event;
use nearstate_nf_node::frame::{Burst, Frame, FramePool};
use nearstate_nf_node::pipe::{EARLY_SHARE, Output, PARKED_MAX, Pipe, PipeSettings, SteeredChain};
use nearstate_nf_node::state::baseline::{Baseline, BaselineConfig};
use nearstate_nf_node::verdict::DropReason;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{SlotId, Time};
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// Number of packets inside the baseline node. The pipe holds back at most this many later
/// fragments.
const WINDOW: usize = PARKED_MAX / EARLY_SHARE;
/// Number of frames in the pool.
const FRAMES: usize = 2 * WINDOW;

/// The result of a script at one node.
pub(crate) struct BaselineRun {
    pub(crate) outcomes: Outcomes,
    /// Committed transactions. A cluster's count lacks the last ones of a killed node.
    pub(crate) commits: u64,
}

/// Runs a script through one node.
pub(crate) fn run(
    script: &Script,
    chain: Chain,
    steer_seed: u32,
    capacity: u32,
) -> Result<BaselineRun, DemoError> {
    let nowhere = Box::new(|_, _: &_| SlotId(0));
    let steerer = Steerer::new(Steer::Random, nowhere, Random::new(0, 0));
    let mut replay = Replay::new(script, steerer, WINDOW);
    replay.handle_node_up(0);
    let mut driver = Driver::new(replay, BaselineNode::new(chain, steer_seed, capacity)?);
    while !driver.replay.is_done() {
        let clock = driver.ports.results.clock.clone();
        let moved = driver.step(&|| clock.now());
        assert!(moved || driver.ports.wait(), "the baseline node stopped without a deadline");
    }
    let commits = driver.ports.pipe.counters().snapshot().event(Event::Commits);
    Ok(BaselineRun { outcomes: driver.replay.into_outcomes(), commits })
}

/// A pipe on a local table, and the packets that it has finished.
struct BaselineNode {
    pipe: Pipe<Baseline, SteeredChain>,
    pool: FramePool,
    burst: Burst,
    results: Results,
    /// The frame of the last returned answer.
    returned: Option<Frame>,
}

/// The clock, with the time by which it was advanced.
#[derive(Clone, Default)]
struct Clock(Rc<Cell<u64>>);

impl Clock {
    fn now(&self) -> Time {
        boot_now().plus_ns(self.0.get())
    }

    fn put_to(&self, at: Time) {
        self.0.set(self.0.get() + at.since_ns(self.now()));
    }
}

/// Packets that left or were dropped, in order.
#[derive(Default)]
struct Results {
    ended: VecDeque<(Frame, Option<DropReason>)>,
    clock: Clock,
}

impl Output for Results {
    fn clock(&mut self) -> Time {
        self.clock.now()
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.ended.push_back((frame, None));
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        self.ended.push_back((frame, Some(reason)));
    }
}

impl BaselineNode {
    fn new(chain: Chain, steer_seed: u32, capacity: u32) -> Result<Self, DemoError> {
        let access = Baseline::new(BaselineConfig {
            capacity,
            slots: chain.slots(),
            pools: chain.pools().to_vec(),
            hash_key: steer_seed.into(),
            pending_max: PARKED_MAX,
        })?;
        let stages = SteeredChain::new(Arc::new(chain), steer_seed);
        let settings = PipeSettings {
            client: 1,
            parked_max: PARKED_MAX,
            seed: steer_seed.into(),
            shortcuts: 0,
        };
        Ok(Self {
            pipe: Pipe::new(stages, access, settings),
            pool: FramePool::new(FRAMES),
            burst: Burst::new(),
            results: Results::default(),
            returned: None,
        })
    }

    /// Advances the clock to the pipe's next deadline. Returns false if the pipe has none.
    fn wait(&mut self) -> bool {
        let Some(at) = self.pipe.next_deadline() else { return false };
        self.results.clock.put_to(at);
        self.pipe.on_deadline(self.results.clock.now(), &mut self.results);
        true
    }
}

impl PacketPorts for BaselineNode {
    fn push(&mut self, push: &Push<'_>) -> bool {
        let Some(mut frame) = self.pool.take() else { return false };
        frame.copy_from(push.frame).expect("the script refuses frames that are too long");
        frame.side = push.side;
        frame.tag = u64::from(push.tag);
        self.burst.push(frame);
        self.pipe.on_burst(self.results.clock.now(), &mut self.burst, &mut self.results);
        true
    }

    fn flush(&mut self) {}

    fn pop(&mut self, _: NodeIndex) -> Option<(u64, Answer<'_>)> {
        if let Some(frame) = self.returned.take() {
            self.pool.give(frame);
        }
        if self.results.ended.is_empty() {
            self.pipe.on_completions(self.results.clock.now(), &mut self.results);
        }
        let (frame, reason) = self.results.ended.pop_front()?;
        let frame = self.returned.insert(frame);
        let answer = match reason {
            Some(reason) => Answer::Dropped(reason),
            None => Answer::Left(frame.side, frame.as_slice()),
        };
        Some((frame.tag, answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::evaluation::compare::compare;
    use crate::demo::packets::frames::Frames;
    use crate::demo::packets::script::FlowRoles;
    use crate::demo::packets::traffic::{TrafficSpec, generate};
    use crate::demo::sending::outcome::Outcome;
    use crate::demo::{SLOTS, roles};
    use nearstate_nf_node::config::chain::ChainConfig;
    use nearstate_placement::Side;

    const SPEC: TrafficSpec = TrafficSpec { flows: 400, packets: 8_000, seed: 5 };

    fn outcomes(names: &[&str], script: &Script, seed: u32) -> Outcomes {
        let chain = Chain::new(&ChainConfig::named(names).unwrap(), SLOTS).unwrap();
        run(script, chain, seed, 1 << 17).unwrap().outcomes
    }

    fn left(outcomes: &Outcomes, to: Side) -> usize {
        let numbers = 0..outcomes.len() as u32;
        let is_so = |outcome| matches!(outcome, Outcome::Left { side, .. } if side == to);
        numbers.filter(|&number| is_so(outcomes.get(number))).count()
    }

    #[test]
    fn generated_traffic_passes_both_ways_whichever_ports_the_nat_picks() {
        let script = Script::new(generate(&SPEC), &FlowRoles::inside_initiators());
        let one = outcomes(&["firewall", "nat"], &script, 1);
        let other = outcomes(&["firewall", "nat"], &script, 2);
        let out = left(&one, Side::Outside);
        let back = left(&one, Side::Inside);
        assert_eq!(out + back, script.len(), "every packet passes");
        assert!(back * 10 > script.len() * 3);
        let found = compare(&script, &other, &one, true);
        assert_eq!((found.mismatches, found.state_lost), (0, 0), "{:?}", found.told);
        let strict = compare(&script, &other, &one, false);
        assert!(strict.mismatches > 0, "other seeds give other ports");
    }

    #[test]
    fn clients_get_answers_from_a_balanced_service() {
        for names in [["load-balancer", "firewall"], ["firewall", "load-balancer"]] {
            let roles = roles(&ChainConfig::named(&names).unwrap());
            let script = Script::new(generate(&SPEC), &roles);
            let outcomes = outcomes(&names, &script, 1);
            let to_backends = left(&outcomes, Side::Inside);
            let to_clients = left(&outcomes, Side::Outside);
            assert!(to_backends * 10 > script.len() * 2, "{names:?}: {to_backends}");
            assert!(to_clients * 10 > script.len() * 2, "{names:?}: {to_clients}");
        }
    }

    #[test]
    fn damaged_packets_are_dropped_equally_in_both_runs() {
        let mut frames = generate(&SPEC);
        let mut random = Random::new(7, 7);
        for number in 0..frames.len() as u32 {
            let frame = frames.frame_mut(number);
            for _ in 0..random.below(3) {
                let at = random.below(frame.len() as u64) as usize;
                frame[at] ^= 1 << random.below(8);
            }
        }
        let mut cut = Frames::default();
        for number in 0..frames.len() as u32 {
            let frame = frames.frame(number);
            let length = random.below(frame.len() as u64 + 1) as usize;
            let kept = if number % 4 == 0 { &frame[..length] } else { frame };
            cut.push(kept, kept.len() as u32, 0);
        }
        let script = Script::new(cut, &FlowRoles::inside_initiators());
        let one = outcomes(&["firewall", "nat"], &script, 1);
        let other = outcomes(&["firewall", "nat"], &script, 9);
        assert_eq!((one.pending(), other.pending()), (0, 0));
        let found = compare(&script, &other, &one, true);
        assert_eq!((found.mismatches, found.state_lost), (0, 0), "{:?}", found.told);
    }
}

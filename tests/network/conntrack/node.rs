//! A pipe with a flow cache and a local table, under a clock that the test advances.

use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::frame::{Burst, Frame};
use nearstate_nf_node::packet::parse;
use nearstate_nf_node::pipe::{Output, Pipe, PipeSettings, SteeredChain};
use nearstate_nf_node::state::baseline::{Baseline, BaselineConfig};
use nearstate_nf_node::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Time;
use std::sync::Arc;

const SLOTS: u32 = 16;
const ENTRIES: u32 = 1 << 16;

struct Ends {
    now: Time,
    last: Option<Result<FlowTuple, DropReason>>,
}

impl Output for Ends {
    fn clock(&mut self) -> Time {
        self.now
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.last = Some(Ok(parse(frame.as_slice()).unwrap().tuple));
        Ok(())
    }

    fn dropped(&mut self, _: Frame, reason: DropReason) {
        self.last = Some(Err(reason));
    }
}

pub(super) struct Node {
    pipe: Pipe<Baseline>,
    ends: Ends,
}

impl Node {
    pub(super) fn new(chain: &str, level: u32) -> Self {
        let chain = Chain::new(&toml::from_str(chain).unwrap(), SLOTS).unwrap();
        chain.set_level(level);
        let pools = chain.pools().to_vec();
        let config = BaselineConfig {
            capacity: ENTRIES,
            slots: SLOTS,
            pools,
            hash_key: 1,
            pending_max: 1024,
        };
        let settings =
            PipeSettings { client: 1, parked_max: 256, seed: 1, shortcuts: ENTRIES as usize };
        let chain = SteeredChain::new(Arc::new(chain), 1);
        let pipe = Pipe::new(chain, Baseline::new(config).unwrap(), settings);
        Self { pipe, ends: Ends { now: Time::from_ms(1000), last: None } }
    }

    /// Returns the flow with which a packet leaves.
    pub(super) fn send(&mut self, side: Side, bytes: &[u8]) -> Result<FlowTuple, DropReason> {
        let mut frame = Frame::new();
        frame.side = side;
        frame.copy_from(bytes).unwrap();
        let mut burst = Burst::new();
        burst.push(frame);
        self.pipe.on_burst(self.ends.now, &mut burst, &mut self.ends);
        self.wait_ms(0);
        self.ends.last.take().expect("a local table answers at once")
    }

    pub(super) fn wait_ms(&mut self, ms: u64) {
        self.ends.now = self.ends.now.plus_ms(ms);
        self.pipe.on_deadline(self.ends.now, &mut self.ends);
        while self.pipe.on_completions(self.ends.now, &mut self.ends) > 0 {}
    }
}

//! A single node with its own table that sees every packet of a conversation. A cluster must pass
//! every packet that this node passes (P4).

use crate::traffic::frame_view::{Ipv4Endpoint, parse, set_endpoints};
use crate::traffic::recording::Conversation;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::pipe::Output;
use nearstate_nf_node::state::baseline::{Baseline, BaselineConfig};
use nearstate_nf_node::{Burst, DropReason, Frame, Pipe, PipeSettings, SteeredChain};
use nearstate_placement::Side;
use nearstate_store::Time;
use std::sync::Arc;

/// Capacity for table entries and for waiting packets.
const CAPACITY: u32 = 64;
/// One slot is enough, since no other node shares the table.
const SLOTS: u32 = 1;
const CALLER: Ipv4Endpoint = Ipv4Endpoint([10, 0, 0, 1], 20_000);
const CALLED: Ipv4Endpoint = Ipv4Endpoint([203, 0, 113, 1], 80);

/// A chain with a firewall and a NAT.
pub(crate) struct Functions(Arc<Chain>);

/// Keeps the packet that left. The clock stands still, and dropped packets are discarded.
struct Exit(Option<Vec<u8>>);

impl Output for Exit {
    fn clock(&mut self) -> Time {
        Time(1)
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.0 = Some(frame.as_slice().to_vec());
        Ok(())
    }

    fn dropped(&mut self, _: Frame, _: DropReason) {}
}

impl Functions {
    pub(crate) fn new() -> Self {
        let config = ChainConfig::named(&["firewall", "nat"]).expect("these functions exist");
        Self(Arc::new(Chain::new(&config, SLOTS).expect("the pool has a block for a slot")))
    }

    /// Returns how many packets of a conversation pass before the first drop.
    pub(crate) fn let_through(&self, conversation: &Conversation) -> usize {
        let config = BaselineConfig {
            capacity: CAPACITY,
            slots: SLOTS,
            pools: self.0.pools().to_vec(),
            hash_key: 1,
            pending_max: CAPACITY as usize,
        };
        let access = Baseline::new(config).expect("there is memory for a few entries");
        let settings =
            PipeSettings { client: 1, parked_max: CAPACITY as usize, seed: 1, shortcuts: 0 };
        let mut pipe = Pipe::new(SteeredChain::new(self.0.clone(), 1), access, settings);
        let mut external = CALLER;
        let gets_through = |packet: &&crate::traffic::recording::RecordedPacket| {
            let mut frame = Frame::new();
            frame.copy_from(&packet.frame).expect("what is recorded is short");
            let (side, from, to) = if packet.is_from_caller {
                (Side::Inside, CALLER, CALLED)
            } else {
                (Side::Outside, CALLED, external)
            };
            frame.side = side;
            set_endpoints(frame.as_mut_slice(), from, to);
            let mut exit = Exit(None);
            let mut burst = Burst::from_iter([frame]);
            pipe.on_burst(Time(1), &mut burst, &mut exit);
            pipe.on_completions(Time(1), &mut exit);
            let left = exit.0.as_deref().and_then(parse);
            if let (true, Some(left)) = (packet.is_from_caller, left) {
                external = left.from;
            }
            left.is_some()
        };
        conversation.packets.iter().take_while(gets_through).count()
    }
}

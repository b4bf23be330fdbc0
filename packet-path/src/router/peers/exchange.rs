//! What the packet threads share with the thread of the BGP speaker: two queues of TCP segments,
//! and the forwarding table.

use super::lanes::{LaneRoom, Lanes};
use nearstate_routing::{Fib, Neighbour};
use nearstate_store::Doorbell;
use std::sync::Arc;

/// Four peers can fill their whole windows at once.
const ROOM: LaneRoom = LaneRoom { incoming: 1024, outgoing: 128 };

/// See the module documentation.
#[derive(Debug)]
pub struct Exchange {
    pub(in crate::router) fib: Arc<Fib>,
    pub lanes: Lanes<Neighbour>,
}

impl Exchange {
    pub fn new(fib: Arc<Fib>, bell: Arc<Doorbell>) -> Self {
        Self { fib, lanes: Lanes::new(bell, ROOM) }
    }
}

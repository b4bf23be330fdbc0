//! Decides which slot a packet belongs to and which node owns the slot.
//!
//! [`steering`] finds the slot. The [`map`] names its owner, and the system shard stores the map
//! ([`system`]). [`planning`] decides what the map should be, and makes the Raft groups match it.
//! The rules in [`system::check`] share no code with the planner and verify its results.
//! [`messages`] has what nodes and tools exchange.

pub mod archive;
mod earlier_paths;
pub mod limits;
pub mod map;
pub mod messages;
pub mod moves;
pub mod packed_text;
pub mod planning;
pub mod steering;
pub mod system;
pub mod timing_bounds;

#[doc(hidden)]
pub use earlier_paths::*;
pub use map::{Map, Member, MemberState, ShardPlacement};
pub use moves::{MovePhase, SlotMove};
pub use steering::end_ranges::{EndRange, EndRanges};
pub use steering::flow::{FlowKey, FlowTuple, Side};
pub use steering::service_map::{Balanced, ServiceMap};
pub use steering::static_map::{StaticMap, StaticMapping, StaticRange};
pub use steering::steer::{Affinity, Steering, steer_hash};
pub use steering::steering_table::SteeringTable;

//! The ways to reach flow state: in a cluster, in one process (baseline), and by forwarding
//! packets.

pub mod baseline;
pub mod cluster;
pub mod forwarding;
#[doc(hidden)]
pub mod handover;
mod packet_slots;
#[doc(hidden)]
pub mod rdma_card;
pub mod remote_choice;
pub mod slot_arrivals;
mod usual_shard;

//! Routing for a node: a BGP speaker with its own TCP, BFD, and the forwarding table.
//!
//! The crate is pure. Its caller passes packets, the time and a seed, and sends what it gets back.
//! A [`Speaker`] runs on a thread of its own, and writes the table that packet threads read.

pub mod bfd;
mod bgp;
mod config;
pub mod edge;
pub mod fib;
mod guard;
mod ip;
mod names;
mod neighbour;
mod policy;
mod policy_clauses;
mod random;
mod report;
mod rib;
mod speaker;
mod tcp;
mod time;

pub use config::{
    ANY_EXTERNAL_AS, COMMUNITIES_MAX, Md5Key, Offer, PeerConfig, SpeakerConfig, Withheld,
};
pub use fib::{Fib, FibFull, FibWriter};
pub use guard::{guarded, is_guarded};
pub use ipnet::IpNet;
pub use neighbour::{BLACKHOLE, Family, LinkId, Neighbour};
pub use policy::{Announce, Community, PrefixRule, RuleUse};
pub use report::{Event, PEER_COUNTS, PeerReport, RefusedRoute, RouteQuery, RouteReport, Supply};
pub use speaker::{BGP_PORT, Speaker, fuzzing};
pub use tcp::TcpClient;
pub use time::Instant;

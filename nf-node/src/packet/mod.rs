//! Views over packet headers, and [`parse`], which checks each packet once when it arrives.
//!
//! Each header has a file of its own with the same structure: a view over bytes with a checked
//! constructor, getters, setters and a text like tcpdump's. Functions that allocate say so; the
//! packet path does not call them.

pub mod arp;
pub mod builder;
pub mod checksum;
pub mod crc32c;
pub mod cutter;
pub mod ethernet;
pub mod fragment;
pub mod icmp;
pub mod icmp_message;
pub(crate) mod icmp_translation;
pub mod icmpv6;
pub(crate) mod integers;
pub mod ipv4;
pub mod ipv6;
pub(crate) mod long_frame;
pub mod mss;
pub mod multicast_listener;
pub mod nat64_prefix;
pub mod neighbour;
pub mod offload;
mod parse;
pub mod parsed;
pub mod pcp;
pub mod plain;
pub mod prefix;
mod quote;
pub mod rewrite;
pub mod tcp;
pub mod translation;
pub mod udp;

pub use builder::PacketBuilder;
pub use fragment::{Fragment, parse_fragment};
#[doc(hidden)]
pub use multicast_listener as listener;
pub use parse::{Verify, parse, parse_into, parse_with};
pub(crate) use parse::{checked_ipv4, checked_ipv6, parse_verifying};
pub use parsed::{IpVersion, Parsed, Transport};

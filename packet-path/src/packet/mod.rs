//! Reads and rewrites packets. [`parse`] checks each packet once when it arrives, and [`headers`]
//! has a view for each protocol.
//!
//! Functions that allocate say so; the packet path does not call them.

pub(crate) mod big_frame;
pub mod builder;
pub mod checksum;
pub mod crc32c;
pub mod cutter;
pub(crate) mod ends;
pub mod fragment;
pub mod headers;
pub(crate) mod icmp_translation;
pub(crate) mod integers;
pub(crate) mod long_frame;
pub mod mss;
pub mod nat64_prefix;
pub mod offload;
mod parse;
pub mod parsed;
pub mod plain;
pub mod prefix;
pub(crate) mod prefix_ranges;
#[doc(hidden)]
pub mod proxy_header;
mod quote;
pub(crate) mod reset;
pub mod rewrite;
pub mod translation;

pub use builder::PacketBuilder;
pub use fragment::{Fragment, parse_fragment};
#[doc(hidden)]
pub use headers::{
    arp, ethernet, icmp, icmp_message, icmpv6, ipv4, ipv6, multicast_listener,
    multicast_listener as listener, neighbour, pcp, tcp, udp,
};
pub use parse::{Verify, parse, parse_into, parse_with};
pub(crate) use parse::{
    checked_ipv4, checked_ipv6, is_martian_source_v4, is_martian_source_v6, parse_verifying,
};
pub use parsed::{IpVersion, Parsed, Transport};

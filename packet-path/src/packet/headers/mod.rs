//! Views over the headers and messages of protocols.
//!
//! Each header has a file of its own with the same structure: a view over bytes with a checked
//! constructor, getters, setters and a text like tcpdump's.

pub mod arp;
pub mod ethernet;
pub mod icmp;
pub mod icmp_message;
pub mod icmpv6;
pub mod ipv4;
pub mod ipv6;
pub(crate) mod mpls;
pub mod multicast_listener;
pub mod neighbour;
pub mod pcp;
pub mod tcp;
pub mod udp;

//! A small TCP for peers on a link. It knows nothing of BGP, and its state is plain data.
//!
//! It has window scaling, MD5 signatures and the checks of RFC 5961, but no SACK or timestamps.

mod client;
mod connection;
mod receiver;
mod segment;
mod sender;

pub use client::TcpClient;
pub(crate) use connection::{Connection, Phase, Streams, Terms};
pub(crate) use segment::{ACK, Ends, Header, Outgoing, RST, SYN, Segment, Signature, mss_for};

/// Returns how far a sequence number lies after another. The result is negative if it lies before.
fn distance(from: u32, to: u32) -> i64 {
    i64::from(to.wrapping_sub(from) as i32)
}

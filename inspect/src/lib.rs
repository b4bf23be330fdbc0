//! Finds signatures in packets and streams, by rules in Suricata's syntax.
//!
//! The crate is pure. Its caller reassembles streams and stores the small state of each flow. All
//! else is derived from these, so any node can go on where another one has stopped.

mod alert;
mod buffer;
mod generate;
mod input;
mod literals;

pub use alert::{Action, Alert, Detail, RuleInfo, Target, Threshold, ThresholdKind, Track};
pub use buffer::{Application, Buffer};
pub use generate::generate_rules;
pub use input::{Arrival, Direction, Header, Packet, STREAM_READ_BYTES_MAX, Stream};

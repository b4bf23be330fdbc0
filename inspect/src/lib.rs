//! Finds signatures in packets and streams, by rules in Suricata's syntax.
//!
//! The crate is pure. Its caller reassembles streams and stores the small state of each flow. All
//! else is derived from these, so any node can go on where another one has stopped.

mod alert;
mod buffer;
mod engine;
mod generate;
mod input;
mod literals;
mod protocols;
mod rules;

pub use alert::{Action, Alert, Detail, RuleInfo, Target, Threshold, ThresholdKind, Track};
pub use buffer::{Application, Buffer};
pub use engine::{CONTEXT_BYTES, Engine, FlowState, LIMIT_NAMES, Match, Scratch};
pub use generate::generate_rules;
pub use input::{Arrival, Direction, Header, Packet, STREAM_READ_BYTES_MAX, Stream};
pub use rules::{RuleFile, RuleSet, RulesError, Skipped, Variables};

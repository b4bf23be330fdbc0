//! Finds signatures in packets and streams, by rules in Suricata's syntax.
//!
//! The crate is pure. Its caller reassembles streams and stores the small state of each flow. All
//! else is derived from these, so any node can go on where another one has stopped.

mod alert;
mod buffer;
mod byte_set;
mod engine;
mod generate;
mod input;
mod literals;
mod protocols;
mod rules;
pub mod samples;

pub use alert::{
    Action, Alert, Audience, Detail, EndedFlow, RuleInfo, Target, Threshold, ThresholdKind, Track,
};
pub use buffer::{Application, Buffer};
pub use byte_set::ByteSet;
pub use engine::{
    CONTEXT_BYTES, Engine, FlowState, LIMIT_NAMES, Match, Scratch, XbitKey, XbitUse, Xbits,
};
pub use generate::generate_rules;
pub use input::{Arrival, Direction, Header, Packet, STREAM_READ_BYTES_MAX, Stream};
pub use protocols::{Notes, domains};
pub use rules::{RuleFile, RuleSet, RulesError, SideFiles, Skipped, Variables};

//! The traffic of the last day: its samples, and their graphs.

mod graph;
mod history;
mod sampler;

pub(super) use graph::{Period, graph};
pub(crate) use history::History;
pub(super) use history::Topic;
pub(crate) use sampler::record_history;

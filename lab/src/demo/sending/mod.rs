//! Sends the packets of a script through nodes, and records what becomes of each.

pub(crate) mod baseline;
pub(crate) mod driver;
pub(crate) mod measure;
pub(crate) mod outcome;
pub(crate) mod ports;
pub(crate) mod replay;
#[cfg(test)]
mod simulated_nodes;
pub(crate) mod steerer;

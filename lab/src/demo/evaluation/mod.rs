//! Compares the cluster's run with that of a single node, and reports the result.

pub(crate) mod advice;
pub(crate) mod alerts;
pub(crate) mod compare;
mod lost_directions;
pub(crate) mod report;
pub(crate) mod results;

//! The metrics of a node in the text format of Prometheus, its probes, and their server.
//!
//! Every scrape builds them anew from the counts that the node has anyway, so nothing is counted
//! twice. `families` and each feature define their metrics, and docs/metrics.md lists all.

mod families;
mod function_series;
#[cfg(test)]
mod manual_test;
mod node_series;
mod probes;
pub(crate) mod problems;
mod server;
mod tenant_series;

pub(crate) use node_series::Sources;
pub(crate) use server::serve;

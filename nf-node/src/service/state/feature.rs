//! What a feature declares, so that the node runs it for all tenants.

use super::node_state::NodeState;
use super::served::ServedTenant;
use crate::service::messages::control_message::Caller;
use crate::service::messages::refusal::Refusal;
use crate::service::scrape::{Definition, Scrape};
use core::future::pending;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;

/// Most bytes of a question to a feature. The longest list of a service's reports fits.
const QUESTION_BYTES_MAX: usize = 64 << 10;

/// Yields the encoded answer to a question.
pub(crate) type Answering<'a> = BoxFuture<'a, Result<Vec<u8>, Refusal>>;

/// The tasks, questions, faults and metrics of one feature. The value holds its state.
///
/// All methods run on the store's thread, so long work belongs on another one.
pub(crate) trait Feature: Send + Sync {
    /// Gives a new chain its part of the feature's state, before the pipes get it.
    fn prepare(&self, _node: &NodeState, _tenant: &ServedTenant) {}

    /// Learns at once that the pipes have got other chains. Tasks watch [`NodeState::served`].
    fn on_published(&self, _node: &NodeState) {}

    /// Keeps that part current, as long as the node follows the settings. Never ends.
    fn keep_chains<'a>(&'a self, _node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(pending())
    }

    /// Runs the tasks once the pipes run. The node ends if this does.
    fn run<'a>(&'a self, _node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(pending())
    }

    /// Whether the tasks need real links or sockets, so that simulated nodes leave them out.
    fn needs_real_host(&self) -> bool {
        false
    }

    /// Returns the names of the questions that [`Self::answer`] gets.
    fn questions(&self) -> &'static [&'static str] {
        &[]
    }

    fn answer<'a>(&'a self, _node: &'a NodeState, _asked: Asked<'a>) -> Answering<'a> {
        unreachable!("a feature with questions answers them")
    }

    /// Adds the counts by which `nearstate status` finds the feature's problems.
    fn status(&self, _node: &NodeState, _counts: &mut StatusCounts) {}

    /// Returns why the cluster needs this node now, for `nearstate ready --to-stop`.
    fn obstacles_to_stop<'a>(&'a self, _node: &'a NodeState) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }

    /// Returns the definitions of its metrics, for the manual.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes the manual"))]
    fn families(&self) -> &'static [Definition] {
        &[]
    }

    fn metrics<'a>(&'a self, _node: &'a NodeState, _scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// A question as JSON text, with its sender and its tenant.
pub(crate) struct Asked<'a> {
    pub(crate) caller: Caller,
    /// `default`, unless the question came inside `of-tenant`.
    pub(crate) tenant: ServedTenant,
    pub(crate) text: &'a str,
}

impl Asked<'_> {
    pub(crate) fn decode<Q: DeserializeOwned>(&self) -> Result<Q, Refusal> {
        if self.text.len() > QUESTION_BYTES_MAX {
            return Err(Refusal::of_question(format!("it exceeds {QUESTION_BYTES_MAX} bytes")));
        }
        serde_json::from_str(self.text).map_err(Refusal::of_question)
    }
}

/// The named counts in the status of a node.
pub(crate) struct StatusCounts(pub(crate) Vec<(String, u64)>);

impl StatusCounts {
    /// Adds a count unless it is 0.
    pub(crate) fn add(&mut self, name: &str, count: u64) {
        self.0.extend((count > 0).then(|| (name.to_owned(), count)));
    }
}

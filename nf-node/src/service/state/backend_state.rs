//! What the tasks of a node share about the backends of the load balancer.

use crate::config::chain::ServiceConfig;
use crate::service::messages::backends::{Census, Findings};
use nearstate_store::Time;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

#[derive(Default)]
pub(crate) struct BackendState {
    /// The services of the chain in use.
    pub(crate) services: watch::Sender<Arc<[ServiceConfig]>>,
    /// What this node's probes have found.
    pub(crate) findings: watch::Sender<Findings>,
    /// The last census of this node. It is locked while the next one is taken.
    pub(crate) census: Arc<Mutex<KeptCensus>>,
}

/// A census that answers further questions for a time.
#[derive(Default)]
pub(crate) struct KeptCensus {
    pub(crate) census: Census,
    pub(crate) until: Time,
}

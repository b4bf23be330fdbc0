//! Reads a running node's configuration and key file again when an operator asks for it, and
//! applies what can change while the node runs.
//!
//! An operator asks by a signal to the process, or by a request to the node. A file with an error
//! changes nothing. Other keys belong to the whole cluster, or wait for a restart. The report names
//! them.

use super::old_key;
use crate::config::changes::{changed_keys, is_of_cluster};
use crate::config::node::{NodeConfig, Start};
use crate::config::warnings;
use crate::service::messages::refusal::Refusal;
use crate::service::routing::{Routing, RoutingError};
use crate::service::state::control::Control;
use crate::service::state::metrics_listener::{self, MetricsListener};
use crate::service::state::node_state::NodeState;
use futures::future::OptionFuture;
use nearstate_placement::messages::reload::ReloadReport;
use nearstate_store::ClusterKey;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot, watch};

/// Requests that may wait at the same time. More of them are refused.
const WAITING_MAX: usize = 16;
/// Longest text of an error in a report. The line of a configuration that it quotes may be longer.
const ERROR_BYTES_MAX: usize = 4096;

/// How a running node gets its newest configuration.
pub struct Reload {
    /// Reads and checks the configuration file. An error is a text for the operator.
    pub read: Arc<dyn Fn() -> Result<NodeConfig, String> + Send + Sync>,
    /// Changes when the process gets a signal to read its files again.
    pub signals: watch::Receiver<u32>,
}

/// Where a request for a report waits.
type Asker = oneshot::Sender<ReloadReport>;

/// Passes requests to the node's [`Reloader`], once that runs.
#[derive(Default)]
pub(crate) struct ReloadRequests(OnceLock<mpsc::Sender<Asker>>);

impl ReloadRequests {
    /// Has the files read again, and returns the report.
    pub(crate) async fn ask(&self) -> Result<ReloadReport, Refusal> {
        let busy = || Refusal::for_now("it is just starting, ending or busy; try again");
        let (asker, report) = oneshot::channel();
        self.0.get().ok_or_else(busy)?.try_send(asker).map_err(|_| busy())?;
        report.await.map_err(|_| busy())
    }
}

/// Applies changes of the configuration while the node runs.
pub(crate) struct Reloader {
    /// `None` if the program that runs the node has no file.
    reload: Option<Reload>,
    /// The settings in use.
    current: NodeConfig,
}

impl Reloader {
    pub(crate) const fn new(reload: Option<Reload>, current: NodeConfig) -> Self {
        Self { reload, current }
    }

    /// Serves signals and requests to read the files again. Never ends.
    pub(crate) async fn run(
        mut self,
        control: &Control,
        state: &NodeState,
        requests: &ReloadRequests,
        metrics: &watch::Sender<MetricsListener>,
    ) {
        if self.current.router.as_ref().is_some_and(|router| router.bgp.is_some())
            && let Err(error) = apply_router(&self.current, state).await
        {
            tracing::error!("BGP does not start until a reload succeeds: {error}");
        }
        let (sender, mut askers) = mpsc::channel(WAITING_MAX);
        requests.0.get_or_init(|| sender);
        loop {
            let asker = tokio::select! {
                Some(asker) = askers.recv() => Some(asker),
                () = signalled(&mut self.reload) => None,
            };
            let mut report = ReloadReport { name: self.current.name.clone(), ..<_>::default() };
            if let Err(mut error) = self.apply(control, state, metrics, &mut report).await {
                error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
                report.error = Some(error);
            }
            log(&report);
            if let Some(asker) = asker {
                // An asker that no longer waits needs no answer.
                let _ = asker.send(report);
            }
        }
    }

    /// Reads the files, and applies the changes that need no restart.
    async fn apply(
        &mut self,
        control: &Control,
        state: &NodeState,
        metrics: &watch::Sender<MetricsListener>,
        report: &mut ReloadReport,
    ) -> Result<(), String> {
        let newer = self.read().await?;
        warnings::of(&newer).iter().for_each(|warning| tracing::warn!("{warning}"));
        let key = newer.key_file.as_deref().map(ClusterKey::read).transpose();
        let key = key.map_err(|error| error.to_string())?;
        key.iter().try_for_each(|key| old_key::check_file(key, &control.store.key_names()))?;
        let bound =
            (newer.metrics != self.current.metrics).then(|| metrics_listener::bind(newer.metrics));
        let bound =
            OptionFuture::from(bound).await.transpose().map_err(|error| error.to_string())?;
        self.change_router(&newer, state, report).await?;
        // Nothing fails from here on.
        if let Some(bound) = bound {
            metrics.send_replace(bound);
            self.current.metrics = newer.metrics;
            report.applied.push("metrics".to_owned());
        }
        if let (Some(key), Some(_)) = (&key, &self.current.key_file) {
            let before = control.store.key_names();
            let disconnected = control.store.change_key(key);
            report.cluster_keys = key.names();
            if before != report.cluster_keys || newer.key_file != self.current.key_file {
                report.applied.push("key-file".to_owned());
            }
            let map = control.view.map();
            report.disconnected = disconnected.iter().map(|id| map.label(*id)).collect();
            self.current.key_file.clone_from(&newer.key_file);
        }
        let mut changed = changed_keys(&self.current, &newer);
        if has_default_slots(&self.current) && has_default_slots(&newer) {
            // The default follows from the NAT's addresses, and is not in the file.
            changed.remove("start.form.slots");
        }
        let changed = changed.into_iter();
        (report.of_cluster, report.needs_restart) = changed.partition(|key| is_of_cluster(key));
        Ok(())
    }

    /// Applies a new `[router]`, unless a part of it needs a restart. Keys of BGP are read again.
    async fn change_router(
        &mut self,
        newer: &NodeConfig,
        state: &NodeState,
        report: &mut ReloadReport,
    ) -> Result<(), String> {
        let Some((old, new)) = self.current.router.as_ref().zip(newer.router.as_ref()) else {
            return Ok(());
        };
        let next = NodeConfig { router: newer.router.clone(), ..self.current.clone() };
        let is_possible = |it: &&Routing| self.current.port == newer.port && it.can_apply(&next);
        let Some(routing) = state.routing().filter(is_possible) else { return Ok(()) };
        let has_return = !routing.returned_links().await.is_empty();
        let has_changed = old != new || has_return;
        if !has_changed && new.bgp.is_none() {
            return Ok(());
        }
        routing.check_pipes().await.map_err(|error| error.to_string())?;
        let has_new_key = apply_router(&next, state).await.map_err(|error| error.to_string())?;
        if has_changed {
            routing.announce();
        }
        let mut applied = changed_keys(&self.current, &next);
        applied.extend(has_return.then(|| "router.attachment.interface".to_owned()));
        applied.extend(has_new_key.then(|| "router.bgp.peer.key-file".to_owned()));
        report.applied.extend(applied);
        self.current = next;
        Ok(())
    }

    async fn read(&self) -> Result<NodeConfig, String> {
        let Some(reload) = &self.reload else {
            return Err("the program that runs this node has no configuration file".to_owned());
        };
        let read = reload.read.clone();
        // To check a load balancer takes a while, and this thread also serves the cluster.
        let read = tokio::task::spawn_blocking(move || read()).await;
        read.map_err(|error| error.to_string())?
    }
}

async fn apply_router(config: &NodeConfig, state: &NodeState) -> Result<bool, RoutingError> {
    let Some(routing) = state.routing() else { return Ok(false) };
    let external = state.served().default.chain.chain().external_addresses();
    // A node that starts must not open the sessions that are shut.
    state.apply_shut_sessions();
    routing.apply(config, &external).await
}

fn has_default_slots(config: &NodeConfig) -> bool {
    let Start::Form { slots, shards, .. } = config.start else { return false };
    slots == config.chain.suitable_slots(shards)
}

/// Resolves at the next signal to read the files again.
async fn signalled(reload: &mut Option<Reload>) {
    if let Some(reload) = reload
        && reload.signals.changed().await.is_ok()
    {
        return;
    }
    core::future::pending().await
}

fn log(report: &ReloadReport) {
    let ReloadReport { error, applied, needs_restart, of_cluster, .. } = report;
    let ReloadReport { cluster_keys, disconnected, .. } = report;
    if let Some(error) = error {
        tracing::error!("cannot use the changed files, and goes on with the old settings: {error}");
        return;
    }
    let applied = applied.join(", ");
    let keys = cluster_keys.join(", ");
    tracing::info!(applied, keys, "has read its configuration and key file again");
    if !needs_restart.is_empty() {
        let keys = needs_restart.join(", ");
        tracing::warn!(keys, "these changed keys of the configuration need a restart");
    }
    if !of_cluster.is_empty() {
        let keys = of_cluster.join(", ");
        tracing::warn!(
            keys,
            "these changed keys have no effect, because all nodes share them: `nearstate config` \
             changes [chain]"
        );
    }
    if !disconnected.is_empty() {
        let nodes = disconnected.join(", ");
        tracing::warn!(
            nodes,
            "the connections with these nodes used a removed key and end: check that they have the \
             new one"
        );
    }
}

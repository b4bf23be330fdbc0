//! Takes the alerts of all pipes as soon as there are any, because packets wait for them. The edge.
//!
//! **Invariant:** A pipe learns that an alert is written only after the file has its line, unless
//! the file fails. Test: `a_confirmed_alert_is_in_the_file`.

use super::file::AlertFile;
use super::{AlertState, Destination, TARGET};
use crate::config::chain::ChainConfig;
use crate::counters::Counters;
use crate::functions::ips::settings::is_listed;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use nearstate_inspect::Audience;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::{Doorbell, RegionError, TenantId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use std::{io, thread};

/// The writer of a node's alerts. Its threads end with it.
#[derive(Debug)]
pub(crate) struct AlertWriter {
    collector: Collector,
    destination: Destination,
    /// The number of its two threads that run.
    threads: u8,
}

#[derive(Clone, Debug)]
struct Collector {
    state: Arc<AlertState>,
    /// The node's name in the lines.
    host: String,
    tenants: TenantNames,
    pipes: Vec<Source>,
    bell: Doorbell,
    has_ended: Arc<AtomicBool>,
}

/// Returns the name of a tenant for its lines, or `None` for the cluster's own chain.
type NameOf = dyn Fn(TenantId) -> Option<Arc<str>> + Send + Sync;

#[derive(Clone)]
struct TenantNames(Arc<NameOf>);

impl core::fmt::Debug for TenantNames {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("TenantNames").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
struct Source {
    counters: Arc<Counters>,
    bell: Arc<Doorbell>,
}

impl AlertWriter {
    /// Prepares a writer for the node with this name. It opens no file yet.
    pub(crate) fn new(
        state: Arc<AlertState>,
        host: &str,
        destination: Destination,
    ) -> Result<Self, RegionError> {
        let host = host.to_owned();
        let bell = Doorbell::new()?;
        let has_ended = Arc::default();
        let tenants = TenantNames(Arc::new(|_| None));
        let collector = Collector { state, host, tenants, pipes: Vec::new(), bell, has_ended };
        Ok(Self { collector, destination, threads: 0 })
    }

    /// Tells the alerts of tenants from those of the cluster's own chain, which has no name.
    pub(crate) fn name_tenants(
        &mut self,
        name_of: impl Fn(TenantId) -> Option<Arc<str>> + Send + Sync + 'static,
    ) {
        self.collector.tenants = TenantNames(Arc::new(name_of));
    }

    /// Makes the alerts of a pipe wait for this writer. `bell` wakes the pipe.
    pub(crate) fn add_pipe(&mut self, counters: Arc<Counters>, bell: Arc<Doorbell>) {
        assert!(self.threads == 0, "the threads know all pipes from their start");
        counters.functions.alerts.attach(self.collector.bell.clone());
        self.collector.pipes.push(Source { counters, bell });
    }

    /// Starts the threads if this chain needs them and they do not run yet.
    pub(crate) fn serve(&mut self, chain: &ChainConfig) -> io::Result<()> {
        if is_listed(chain) || chain.may_read_domains() || chain.logs_flows() {
            self.start()
        } else {
            Ok(())
        }
    }

    fn start(&mut self) -> io::Result<()> {
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        if self.threads == 0 {
            let state = self.collector.state.clone();
            let file = AlertFile::new(self.destination.clone());
            named("alert-file").spawn(move || state.spool.run(file))?;
            self.threads += 1;
        }
        if self.threads == 1 {
            let collector = self.collector.clone();
            named("alerts").spawn(move || collector.run())?;
            self.threads += 1;
            let path = self.destination.path.display();
            tracing::info!(target: TARGET, %path, "writes alerts as EVE JSON");
        }
        Ok(())
    }
}

/// A writer that the cluster's own chain and the tenants use.
#[derive(Clone, Debug)]
pub(crate) struct SharedAlertWriter(pub(crate) Arc<Mutex<AlertWriter>>);

impl SharedAlertWriter {
    /// See [`AlertWriter::serve`].
    pub(crate) fn serve(&self, chain: &ChainConfig) -> io::Result<()> {
        // The guarded value is complete after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner).serve(chain)
    }
}

impl Drop for AlertWriter {
    fn drop(&mut self) {
        self.collector.has_ended.store(true, Ordering::SeqCst);
        self.collector.bell.ring();
        self.collector.state.spool.end();
        let status = self.collector.state.spool.status();
        if status.is_failing && status.waiting > 0 {
            let alerts = status.waiting;
            tracing::error!(target: TARGET, alerts, "ends with alerts that are not in their file");
        }
    }
}

impl Collector {
    fn run(&self) {
        let mut rings = self.bell.count();
        while !self.has_ended.load(Ordering::SeqCst) {
            self.write_waiting();
            rings = self.bell.wait(rings, Duration::MAX);
        }
    }

    /// Writes the alerts that wait now, and then lets their packets go.
    #[expect(clippy::disallowed_methods, reason = "the edge: lines have microseconds")]
    fn write_waiting(&self) {
        let at = SystemTime::now();
        let at_ms = wall_ms();
        let mut alerts = Vec::new();
        let mut counts = Vec::new();
        let mut lines = String::new();
        let mut names = BTreeMap::new();
        for pipe in &self.pipes {
            let mut count = 0;
            for mut alert in pipe.counters.functions.alerts.take() {
                let id = alert.tenant;
                let name = names.entry(id).or_insert_with(|| (self.tenants.0)(TenantId(id)));
                alert.tenant = if name.is_some() { id } else { 0 };
                count += 1;
                if let Some(audience) = alert.of_firewall
                    && (!self.state.domains().add(&alert) || audience == Audience::Report)
                {
                    continue;
                }
                let line = alert.to_eve_of(name.as_deref(), at, Some(&self.host));
                lines.extend([&line, "\n"]);
                alerts.push((alert, line));
            }
            counts.push(count);
        }
        if !lines.is_empty() {
            self.state.spool.write(lines.as_bytes());
        }
        // The lines may be unwritten now, so their packets must end with the node.
        if self.has_ended.load(Ordering::SeqCst) {
            return;
        }
        for (pipe, count) in self.pipes.iter().zip(counts).filter(|(_, count)| *count > 0) {
            pipe.counters.functions.alerts.confirm(count);
            pipe.bell.ring();
        }
        alerts.retain(|(alert, _)| alert.logged.is_none());
        let mut recent = self.state.recent();
        // A reader takes its time under the same lock, so its cursor skips no alert.
        let now = boot_now();
        alerts.into_iter().for_each(|(alert, line)| recent.add(now, at_ms, &alert, line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_packet_path::outbox::sample;

    #[test]
    fn a_confirmed_alert_is_in_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("eve");
        let destination = Destination { path: path.clone(), bytes_max: 0 };
        let mut writer = AlertWriter::new(Arc::default(), "n1", destination).unwrap();
        let bell = Arc::new(Doorbell::new().unwrap());
        let pipes = [(); 2].map(|()| Arc::new(Counters::default()));
        pipes.iter().for_each(|pipe| writer.add_pipe(pipe.clone(), bell.clone()));
        writer.serve(&ChainConfig::named(&["firewall"]).unwrap()).unwrap();
        assert!(writer.threads == 0 && !path.exists());

        writer.start().unwrap();
        for id in 0..50 {
            let outbox = &pipes[id as usize % 2].functions.alerts;
            let mut rings = bell.count();
            let ticket = outbox.offer(sample(id, 1)).unwrap();
            while !outbox.is_written(ticket) {
                rings = bell.wait(rings, Duration::MAX);
            }
            let text = std::fs::read_to_string(&path).unwrap();
            assert_eq!(text.lines().count() as u64, id + 1);
            assert!(text.lines().last().unwrap().contains(&format!("\"{id:016x}\"")));
        }
    }
}

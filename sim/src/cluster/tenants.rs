//! The operator of a cluster with routers: adds a tenant, changes it, and asks for reports.
//!
//! A further tenant without packets comes and goes during the faults. The cluster must accept each
//! prepared file and document while it has no faults (A1).

use crate::cluster::{Cluster, Phase};
use crate::evidence::Violation;
use crate::log;
use crate::processes::process::Process;
use crate::processes::routed_half::RoutedEnd;
use crate::traffic::packet_settings::{Documents, RoutedSettings};
use crate::traffic::reports::{self, Report, Running};
use crate::traffic::wires::{Tenant, WireOutcome};
use futures::FutureExt as _;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::service::store_half::StoreHalf;
use nearstate_store::NodeId;
use std::sync::{Arc, OnceLock};

/// One of this many steps of the administrator changes the tenant, and one the further tenant.
const CHANGES_ONE_OF: u64 = 25;
const FURTHER_NAME: &str = "further";
const FURTHER_FILE: &str = "name = 'further'\nquota.entries = 500\n\
    router.inside = { vlan = 300, addresses = ['10.0.0.1/16'] }\n\
    chain = { functions = ['meter', 'firewall', 'nat'], nat.addresses = ['198.51.100.200'] }\n";

/// The reports on both tenants, once a node has answered.
type Pending = Arc<OnceLock<Result<Vec<Report>, String>>>;

/// What the operator knows.
#[derive(Default)]
pub(super) struct TenantOperator {
    /// The reports before the first packet, and after the last one.
    first: Option<Pending>,
    last: Option<Pending>,
    /// The files of [`Tenant::Other`] that any node has known.
    files: Documents,
}

fn reports_in(pending: Option<&Pending>) -> Vec<Report> {
    pending.and_then(|it| it.get()?.clone().ok()).unwrap_or_default()
}

impl TenantOperator {
    /// Returns the functions that a node has reported before the first packet.
    pub(super) fn running(&self) -> Running {
        let mut functions = reports_in(self.first.as_ref()).into_iter().map(|it| it.functions);
        [(); 2].map(|()| functions.next().unwrap_or_default())
    }

    /// Returns the last reports of a calm cluster.
    pub(super) fn reports(&self) -> Vec<Report> {
        reports_in(self.last.as_ref())
    }

    /// Returns how often the tenant has changed.
    pub(super) fn changes(&self) -> u64 {
        self.files.last_key_value().map_or(0, |(version, _)| version - 1)
    }
}

/// Asks a node for the reports on both tenants.
async fn report_both(half: &StoreHalf, has_flows: bool) -> Result<Vec<Report>, String> {
    let own = reports::report(half, Tenant::Default, has_flows).await?;
    Ok(vec![own, reports::report(half, Tenant::Other, has_flows).await?])
}

/// Applies the first file and the first document, and has all later ones checked.
async fn set_up(
    half: &StoreHalf,
    files: &[String],
    documents: &[String],
) -> Result<Vec<Report>, String> {
    for (number, file) in files.iter().enumerate() {
        reports::apply_file(half, file, number > 0).await?;
    }
    reports::apply_file(half, FURTHER_FILE, true).await?;
    for (number, document) in documents.iter().enumerate() {
        reports::apply_document(half, document, number > 0).await?;
    }
    report_both(half, false).await
}

impl Cluster {
    /// Returns the settings of the routers and the tenant, if the nodes have routers.
    pub(super) fn routed(&self) -> Option<&Arc<RoutedSettings>> {
        self.simulation.common.packets.as_ref()?.routed.as_ref()
    }

    pub(super) fn is_calm(&self) -> bool {
        self.routed().is_some_and(|routed| routed.is_calm)
    }

    /// Whether the pipes must run before the first packet, because only their nodes take tenants.
    pub(super) fn needs_routers(&self) -> bool {
        self.phase == Phase::Forms && self.routed().is_some()
    }

    /// Returns the first node with routers. In a calm cluster it gets all packets.
    fn first_routed(&self) -> Option<&Process> {
        self.simulation.processes().map(|(_, process)| process).find(|it| it.routed.is_some())
    }

    /// Adds the tenant to a complete cluster. Describes what the nodes still lack of it.
    pub(super) fn missing_in_tenants(&mut self) -> Option<String> {
        let routed = self.routed()?.clone();
        let Some(first) = &self.tenants.first else {
            let documents = self.simulation.common.packets.as_ref()?.documents();
            let pending = Pending::default();
            let result = pending.clone();
            self.tenants.first = self.first_routed().map(|process| {
                process.run_task(|half| {
                    async move {
                        drop(result.set(set_up(&half, &routed.tenant_files, &documents).await))
                    }
                    .boxed()
                });
                pending
            });
            return Some("the cluster has no tenant".to_owned());
        };
        if first.get().is_none() {
            return Some("the operator waits for the tenant".to_owned());
        }
        let newest = self.tenants.files.last_key_value().map(|(version, _)| *version);
        let is_old = |process: &&Process| {
            let routed = process.routed.as_ref();
            routed.is_none_or(|it| {
                it.versions_of(Tenant::Other).any(|it| it.is_none() || it != newest)
            })
        };
        let old = self.simulation.processes().map(|(_, process)| process).find(is_old);
        let lacks = |old: &Process| format!("{} lacks the newest {}", old.node(), Tenant::Other);
        old.map(lacks).or_else(|| self.missing_in_settings())
    }

    /// Asks a calm cluster for its reports. Returns whether no answer is missing.
    pub(super) fn has_reports(&mut self) -> bool {
        if !self.is_calm() {
            return true;
        }
        if let Some(last) = &self.tenants.last {
            return last.get().is_some_and(Result::is_ok);
        }
        let pending = Pending::default();
        let result = pending.clone();
        self.tenants.last = self.first_routed().map(|process| {
            process.run_task(|half| {
                async move { drop(result.set(report_both(&half, true).await)) }.boxed()
            });
            pending
        });
        false
    }

    /// One step of the operator: ends the simulation after a refusal, or changes a tenant at times.
    pub(super) fn change_tenants(&mut self) {
        let Some(routed) = self.routed().cloned() else { return };
        self.note_tenant_files();
        let mut answers = self.tenants.first.iter().chain(&self.tenants.last);
        if let Some(text) = answers.find_map(|it| it.get()?.as_ref().err().cloned()) {
            self.broken.push(Violation { property: "A1", text });
            self.phase = Phase::Failed;
        }
        if self.phase != Phase::Faults {
            return;
        }
        let (what, message) = match self.dice.below(CHANGES_ONE_OF) {
            0 => {
                let number = self.dice.below(routed.tenant_files.len() as u64) as usize;
                let message = StoreHalf::file_message(routed.tenant_files[number].clone(), false);
                (format!("apply file {number} of {}", Tenant::Other), message)
            }
            1 if self.dice.below(2) == 0 => {
                let message = StoreHalf::file_message(FURTHER_FILE.to_owned(), false);
                (format!("add {FURTHER_NAME}"), message)
            }
            1 => {
                (format!("remove {FURTHER_NAME}"), StoreHalf::removal_message(FURTHER_NAME.into()))
            }
            _ => return,
        };
        if let Some(process) = self.draw_process().filter(|process| process.routed.is_some()) {
            log::note_for(NodeId(0), format!("{} is told to {what}", process.node()));
            process.send(message);
        }
    }

    /// Collects the versions of the tenant from all nodes. A version has one file (S2).
    fn note_tenant_files(&mut self) {
        for (_, process) in self.simulation.processes() {
            for (version, file) in process.routed.iter().flat_map(|it| &it.tenant_files) {
                let known = self.tenants.files.entry(*version).or_insert_with(|| file.clone());
                if known != file && self.phase != Phase::Failed {
                    let text =
                        format!("{} has another version {version} of the tenant", process.node());
                    self.broken.push(Violation { property: "S2", text });
                    self.phase = Phase::Failed;
                }
            }
        }
    }

    /// Returns the number of the script's file in a version of the tenant.
    fn file_of(&mut self, version: u64) -> usize {
        if !self.tenants.files.contains_key(&version) {
            self.note_tenant_files();
        }
        let mut files = self.routed().into_iter().flat_map(|routed| &routed.tenant_files);
        let known = &self.tenants.files[&version];
        files
            .position(|file| ClusterDocument::clean(file) == **known)
            .expect("the operator applied it")
    }

    /// Collects the results of all pipes with routers, and gives them to the script.
    pub(super) fn collect_routed_packets(&mut self) {
        let mut ends = Vec::new();
        for routed in self.simulation.processes_mut().filter_map(|it| it.routed.as_mut()) {
            let ended = routed.take_ended();
            if !ended.is_empty() {
                for (client, commits) in routed.take_commits() {
                    *self.told_commits.entry(client).or_default() += commits;
                }
            }
            ends.extend(ended);
        }
        self.judge_routed(ends);
    }

    /// Returns the number of the script's document in a version of a tenant's settings.
    fn document_in(&mut self, tenant: Tenant, version: u64) -> usize {
        match tenant {
            Tenant::Default => self.document_of(version),
            Tenant::Other => self.file_of(version),
        }
    }

    /// Whether a packet goes to an address that this version lacks, and a later one has.
    fn needs_later_version(&mut self, tag: u64, tenant: Tenant, version: u64) -> bool {
        let lacks_address = |cluster: &mut Self, version| {
            let document = cluster.document_in(tenant, version);
            cluster.play.as_ref().is_some_and(|play| play.lacks_destination(tag, document))
        };
        if !lacks_address(self, version) {
            return false;
        }
        self.note_tenant_files();
        let common = &self.simulation.common;
        let known: Vec<u64> = match tenant {
            Tenant::Default => {
                common.settings_log.documents(common.maps.cluster()).keys().copied().collect()
            }
            Tenant::Other => self.tenants.files.keys().copied().collect(),
        };
        known.into_iter().any(|later| later > version && !lacks_address(self, later))
    }

    /// Gives the ends of packets at nodes with routers to the script.
    pub(super) fn judge_routed(&mut self, ends: Vec<RoutedEnd>) {
        for RoutedEnd { at, tag, versions, outcome } in ends {
            let Some(tenant) = self.play.as_ref().map(|play| play.tenant_of(tag)) else { return };
            let version = versions[tenant as usize];
            // A node takes packets before it has its tenants or a new address. Hosts repeat them.
            if matches!(outcome, WireOutcome::Dropped { .. })
                && version.is_none_or(|version| self.needs_later_version(tag, tenant, version))
            {
                continue;
            }
            let document = version.map_or(0, |version| self.document_in(tenant, version));
            if let Some(play) = &mut self.play {
                play.on_wire(at, tag, document, outcome);
            }
            self.schedule_scripted(at);
        }
    }
}

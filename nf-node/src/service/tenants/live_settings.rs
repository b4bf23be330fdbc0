//! Follows the cluster's settings: saves each version, and builds the chain of `default`.
//!
//! A node saves a version before it uses it. So a version that all nodes use survives their end.
//!
//! **Invariant:** The pipes get a new chain only after it is complete. If a version cannot be used
//! on this node, the old chain stays, and packets that need the new one wait. Test:
//! `a_version_that_a_node_cannot_use_gives_no_chain`.

use super::installer::{ClusterSteering, Installation, InstalledPipe, Installer, end_of_rest};
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::feeds;
use crate::config::files::{FileContent, digests_in};
use crate::config::node::NodeConfig;
use crate::config::tenant::DEFAULT_TENANT;
use crate::pipe::{ChainUpdates, SteeredChain};
use crate::service::alerts::signatures::signatures_of;
use crate::service::changes::shared_files::{self, newest_document};
use crate::service::join::durable_files::NodeDirectory;
use crate::service::join::identify::Identity;
use crate::service::join::last_settings::LastSettings;
use crate::service::state::error::NodeError;
use crate::service::state::in_force::InForce;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{DEFAULT, ServedTenant};
use futures::future::{Either, join_all};
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::settings::Settings;
use nearstate_store::Doorbell;
use nearstate_store::host::world;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Pause before a failed save is repeated.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// The way to give a pipe a new chain, and the bell that wakes it.
type WayToPipe = (Arc<ChainUpdates<SteeredChain>>, Arc<Doorbell>);

/// Follows the settings for the pipes of a node.
pub struct LiveSettings {
    installer: Installer,
    /// The configuration of the present chain.
    config: Arc<ChainConfig>,
    /// Directory of a durable node, which needs the settings at its next start.
    disk: Option<NodeDirectory>,
    /// Gets the newest document, for the next cluster.
    last: Option<Arc<LastSettings>>,
    lineage: u64,
    /// The revision of the feeds at the last try to make a chain.
    fed: Option<u64>,
}

impl LiveSettings {
    /// Prepares to follow the settings for these pipes. `config` is the configuration of their
    /// present chain.
    #[must_use]
    pub fn new(pipes: Vec<WayToPipe>, config: ChainConfig, identity: &Identity) -> Self {
        // The chain of `default` needs no errand.
        let pipe = |(updates, bell)| InstalledPipe { updates, errands: Arc::default(), bell };
        let installer = Installer::new(pipes.into_iter().map(pipe).collect(), None);
        Self::with_installer(installer, config, identity)
    }

    pub(crate) fn with_installer(
        installer: Installer,
        config: ChainConfig,
        identity: &Identity,
    ) -> Self {
        let disk = identity.disk.clone();
        Self {
            installer,
            config: Arc::new(config),
            disk,
            last: None,
            fed: None,
            lineage: identity.life.lineage,
        }
    }

    /// Saves each new document there.
    pub(crate) fn saving_to(self, last: Arc<LastSettings>) -> Self {
        Self { last: Some(last), ..self }
    }

    /// Gives the pipes each new version, and lets the features keep the chains current. Never ends.
    pub(crate) async fn follow_in(&mut self, node: &NodeState) {
        let of_features = join_all(node.features.iter().map(|feature| feature.keep_chains(node)));
        tokio::join!(biased; of_features, self.follow_versions(node));
    }

    async fn follow_versions(&mut self, node: &NodeState) {
        let mut all = node.cluster.view.follow_settings();
        self.fed = node.served().default.fed;
        loop {
            let settings = all.borrow_and_update().clone();
            let files = shared_files::gather(&node.cluster, newest_document(&settings)).await;
            let saved = match &files {
                Ok(files) => self.save(&settings, files, node).await,
                Err(refusal) => Err(refusal.to_string()),
            };
            match (&saved, node.has_unsaved_settings.swap(saved.is_err(), Ordering::Relaxed)) {
                (Err(error), false) => tracing::error!(
                    "cannot save the cluster's settings, and tries again every second: {error}"
                ),
                (Ok(()), true) => tracing::info!("the cluster's settings are saved now"),
                _ => {}
            }
            if settings.number() > node.served().default.chain.version()
                && let Ok(files) = &files
            {
                self.load(settings.clone(), files.clone(), node).await;
            }
            if let Some(last) = self.last.as_ref().filter(|_| saved.is_ok()) {
                // This node may still offer the settings of an earlier cluster.
                let offered = last.at_start().map(|saved| saved.document.clone());
                shared_files::sweep(&node.cluster, settings.clone(), offered.unwrap_or_default())
                    .await;
            }
            let changed = async {
                match saved {
                    Ok(()) => all.changed().await,
                    Err(_) => {
                        tokio::time::timeout(SAVE_PAUSE, all.changed()).await.unwrap_or(Ok(()))
                    }
                }
            };
            if self.follow_feeds_until(node, &settings, files.ok(), changed).await.is_err() {
                return core::future::pending().await;
            }
        }
    }

    /// Makes another chain of these settings for each change of their feeds, until `end` resolves.
    async fn follow_feeds_until<T>(
        &mut self,
        node: &NodeState,
        settings: &Arc<Settings>,
        files: Option<Vec<FileContent>>,
        end: impl Future<Output = T>,
    ) -> T {
        let mut end = core::pin::pin!(end);
        let mut feeds = node.feeds.pages.subscribe();
        let mut rest_until = Instant::now();
        while let Some(files) = &files
            && settings.number() > 0
            && (self.config.has_feeds()
                || settings.number() > node.served().default.chain.version())
        {
            let has_news = async {
                // The node's state has the sender, so this wait cannot fail.
                let _ = feeds.wait_for(|pages| own_revision(pages) != self.fed).await;
                sleep_until(rest_until).await;
            };
            let next = futures::future::select(end.as_mut(), Box::pin(has_news));
            if let Either::Left((ended, _)) = self.forget_stale_flows_until(node, next).await {
                return ended;
            }
            let began = Instant::now();
            self.load(settings.clone(), files.clone(), node).await;
            rest_until = end_of_rest(began);
        }
        self.forget_stale_flows_until(node, end).await
    }

    /// Empties the flow caches whenever a feature asks for that, until `end` resolves.
    async fn forget_stale_flows_until<T>(
        &self,
        node: &NodeState,
        end: impl Future<Output = T>,
    ) -> T {
        let mut end = core::pin::pin!(end);
        loop {
            tokio::select! {
                biased;
                () = node.stale_flows.of_default.notified() => {
                    self.installer.give_default(&node.served().default.chain, false).await;
                }
                ended = &mut end => return ended,
            }
        }
    }

    /// Saves the settings for the next start of this node, and for the next cluster.
    async fn save(
        &self,
        settings: &Arc<Settings>,
        files: &[FileContent],
        node: &NodeState,
    ) -> Result<(), String> {
        shared_files::save(&node.cluster, files).await.map_err(|refusal| refusal.to_string())?;
        let disk = self.disk.clone().filter(|_| settings.first().is_some());
        let save_for_node = move |settings: &Settings| {
            let saved = disk.map_or(Ok(()), |disk| disk.save_cluster_settings(settings));
            saved.map_err(|error| error.to_string())
        };
        // Only a simulated node has no last settings, and its disk takes no time.
        let Some(last) = self.last.clone() else { return save_for_node(settings) };
        let settings = settings.clone();
        let lineage = self.lineage;
        let saved = world::compute(async move {
            let for_node = save_for_node(&settings);
            last.save(&settings, lineage).and(for_node)
        });
        saved.await.map_err(|error| error.to_string())?
    }

    async fn load(&mut self, settings: Arc<Settings>, files: Vec<FileContent>, node: &NodeState) {
        let version = settings.number();
        let steering = ClusterSteering::of(node);
        let pages = node.feeds.known();
        self.fed = own_revision(&pages);
        let made = world::compute(async move {
            let (config, chain) = make_chain(&settings, &files, pages.as_deref(), steering.slots)?;
            Ok((signatures_of(&config), config, chain))
        });
        let made = self.forget_stale_flows_until(node, made).await;
        let made = made.map_err(|error| error.to_string()).flatten();
        let made = made.and_then(|made| self.installer.serve_alerts(&made.1).map(|()| made));
        let (signatures, config, chain) = match made {
            Ok(made) => made,
            Err(error) => {
                tracing::error!(
                    version,
                    "the cluster's settings cannot be used on this node: {error}"
                );
                node.has_unusable_settings.store(true, Ordering::Relaxed);
                return;
            }
        };
        if config.has_feeds() && self.fed.is_none() {
            return node.feeds.want();
        }
        let is_new = version > node.served().default.chain.version();
        let mut tenant = ServedTenant::new(DEFAULT_TENANT, steering.steer(chain, version), config);
        tenant.fed = self.fed;
        let former = core::mem::replace(&mut self.config, tenant.config.clone());
        self.installer.install(node, Installation::Default { tenant, former }).await;
        node.alerts.set_signatures(signatures);
        node.has_unusable_settings.store(false, Ordering::Relaxed);
        node.lacks_chain.send_if_modified(core::mem::take);
        if is_new {
            tracing::info!(version, "new settings decide on packets");
        }
    }
}

fn own_revision(pages: &Option<Arc<Pages>>) -> Option<u64> {
    pages.as_ref().map(|pages| feeds::revision_of(pages, DEFAULT))
}

/// Does [`first_stages`] once the node has the files. Another thread compiles the signatures first,
/// because the store already runs on this one.
pub(crate) async fn load_first_stages(
    node: &NodeState,
    first: Arc<Chain>,
    config: &NodeConfig,
) -> Result<(SteeredChain, ChainConfig), NodeError> {
    loop {
        shared_files::wait_for_all(&node.cluster).await?;
        let settings = node.cluster.view.settings();
        let own = config.chain.clone();
        let mark = settings.mark();
        let shelf = node.cluster.shelf.clone();
        let signatures = world::compute(async move {
            let mut chain = InForce::read(&settings).map_or(own, |in_force| in_force.newest);
            let named = digests_in(newest_document(&settings)).into_iter();
            chain.supply_files(&named.filter_map(|it| shelf.get(it)).collect::<Vec<_>>());
            (signatures_of(&chain), chain.has_feeds())
        });
        let (signatures, has_feeds) = signatures.await.map_err(NodeError::Thread)?;
        if has_feeds && let Err(refusal) = node.feeds.newest(&node.cluster).await {
            tracing::warn!("takes no packets until it has the feeds of its chain: {refusal}");
        }
        if node.cluster.view.settings().mark() == mark {
            node.alerts.set_signatures(signatures);
            return first_stages(node, first, &config.chain, config.steer_seed);
        }
    }
}

/// Returns the chain with which a pipe starts, and its configuration: that of the newest settings
/// that the node knows. `first` is the chain with which the cluster was formed.
///
/// # Errors
/// If this node cannot use the first settings. With later ones it stays on standby.
pub(crate) fn first_stages(
    node: &NodeState,
    first: Arc<Chain>,
    config: &ChainConfig,
    steer_seed: u32,
) -> Result<(SteeredChain, ChainConfig), NodeError> {
    let settings = node.cluster.view.settings();
    let pages = node.feeds.known();
    let is_complete = !(config.has_feeds() && pages.is_some())
        && config.files().all(|file| file.content().is_some());
    let (chain, used, version) = match settings.number() {
        0 | 1 if is_complete => (first, config.clone(), 1),
        version => {
            let named = digests_in(newest_document(&settings)).into_iter();
            let files: Vec<_> = named.filter_map(|it| node.cluster.shelf.get(it)).collect();
            match make_chain(&settings, &files, pages.as_deref(), first.slots()) {
                Ok((used, chain)) => (Arc::new(chain), used, version),
                Err(error) if version <= 1 => return Err(NodeError::Settings(error)),
                // The cluster needs its members to take the correction of an operator.
                Err(_) => {
                    tracing::error!(version, "takes no packets until the settings are corrected");
                    node.lacks_chain.send_replace(true);
                    (first, config.clone(), 1)
                }
            }
        }
    };
    let stages = SteeredChain::new(chain, steer_seed).with_version(version);
    let mut tenant = ServedTenant::new(DEFAULT_TENANT, stages.clone(), used.clone());
    tenant.fed = own_revision(&pages);
    if used.has_feeds() && pages.is_none() {
        node.feeds.want();
        node.lacks_chain.send_replace(true);
    }
    node.prepare(&tenant);
    node.publish(|all| all.default = tenant);
    Ok((stages, used))
}

/// Creates the chain of the settings in force.
fn make_chain(
    settings: &Settings,
    files: &[FileContent],
    feeds: Option<&Pages>,
    slots: u32,
) -> Result<(ChainConfig, Chain), String> {
    let mut in_force = InForce::read(settings)?;
    in_force.newest.supply_files(files);
    feeds.inspect(|pages| in_force.newest.feed(pages, DEFAULT));
    let chain = in_force.parts().chain(slots).map_err(|error| error.to_string())?;
    Ok((in_force.plan.without_waiting(&in_force.newest), chain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cluster_document::ClusterDocument;
    use crate::service::changes::new_addresses::plan_for;
    use nearstate_placement::system::settings::SettingsVersion;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const FIRST: &str = "[chain]\nfunctions = [\"firewall\"]\n[chain.firewall]\nrules = []\n";

    fn settings(newest: &str) -> Settings {
        let versions = [FIRST, newest].into_iter().zip(1..);
        let version = |(document, number): (&str, u64)| SettingsVersion {
            number,
            document: document.to_owned(),
            ..SettingsVersion::default()
        };
        Settings { level: 1, versions: versions.map(version).collect(), ..Settings::default() }
    }

    #[test]
    fn a_version_that_a_node_cannot_use_gives_no_chain() {
        let changed = FIRST.replace("[]", "[\"deny in any\"]");
        let (config, _) = make_chain(&settings(&changed), &[], None, 16).unwrap();
        assert_eq!(config.firewall.unwrap().rules, ["deny in any"]);
        // A key and a rule of a later release.
        for (from, to) in [("rules", "zones"), ("[]", "[\"limit in any\"]")] {
            let later = make_chain(&settings(&FIRST.replace(from, to)), &[], None, 16);
            assert!(later.is_err(), "{to}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Each change adds forwards and services, which overlap often and wait for their ports.
        #[test]
        fn each_accepted_change_gives_a_chain_before_and_after_its_ports_are_free(
            changes in vec(vec((0..6_u16, 0..3_u16, 0..4_u16, any::<bool>()), 0..4), 1..6),
        ) {
            let head = "[chain]\nfunctions = ['nat', 'load-balancer']\nnat.addresses = \
                        ['198.19.0.0/30']\nload_balancer = { table_size = 1009, service = [";
            let document = format!("{head}] }}");
            let versions = vec![SettingsVersion { number: 1, document, ..Default::default() }];
            let mut settings =
                Settings { level: 3, table_capacity: 1024, versions, ..Settings::default() };
            for items in changes {
                let mut services = String::new();
                let mut forwards = String::new();
                for (external, further, inside, is_service) in items {
                    let first = 8000 + external * 2;
                    let inside = format!("'10.0.0.5:{}'", 80 + inside);
                    if is_service {
                        services += &format!(
                            "{{ protocol = 'tcp', address = '198.19.0.1:{first}', \
                             backends = [{{ endpoint = {inside} }}] }},"
                        );
                    } else {
                        forwards += &format!(
                            "{{ protocol = 'tcp', external = '198.19.0.1:{first}-{}', \
                             inside = {inside} }},",
                            first + further
                        );
                    }
                }
                let document = format!("{head}{services}] }}\nnat.static = [{forwards}]");
                let now = InForce::read(&settings).unwrap();
                let new = ClusterDocument::parse_after(&document, &now.first).unwrap();
                let Ok(mut planned) = plan_for(&settings, &now, &new, 16, true) else { continue };
                let number = settings.number() + 1;
                settings.versions.push(SettingsVersion { number, document, ..Default::default() });
                for _ in 0..2 {
                    settings.address_plan = planned.tables.text_with(&planned.plan);
                    prop_assert_eq!(make_chain(&settings, &[], None, 16).err(), None);
                    planned.plan.waiting.clear();
                }
            }
        }
    }
}

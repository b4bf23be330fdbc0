//! Gives a new cluster the settings that nodes of an earlier cluster have saved.
//!
//! They become a version after the first one, as by `nearstate config apply`. The founder does this
//! before any packet or node arrives. A node that starts later does it if it has newer settings.
//! [`crate::service::join::last_settings::succession`] decides.

use super::address_keeper::order_pools;
use super::cluster_level::raise_level;
use super::new_document;
use crate::commented_document::with_adoption;
use crate::config::address_plan::AddressPlan;
use crate::config::node::NodeConfig;
use crate::service::join::last_settings::LastSettings;
use crate::service::join::last_settings::succession::{Offer, Outcome, restored_ms};
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use crate::service::state::cluster_shape::ClusterShape;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_placement::messages::questions::SettingsChange;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::system::version_note::{Origin, VersionNote};
use nearstate_store::host::clock::wall_ms;
use nearstate_store::host::world;
use std::sync::Arc;

/// Longest pause before an offer is repeated, in milliseconds. Newer settings end it.
const RETRY_PAUSE_MS: u32 = 500;
/// How long a founder delays its cluster for the saved settings.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(30);

/// Passes saved settings on to the cluster of a node.
pub(crate) struct Heir {
    pub(crate) last: Arc<LastSettings>,
    /// Lineage and shape of the cluster, which may have no map yet.
    pub(crate) lineage: u64,
    pub(crate) shape: ClusterShape,
}

/// Why a cluster does not take saved settings.
enum Unused {
    /// An operator has decided otherwise.
    Ignored(String),
    /// The cluster cannot have them.
    Refused(String),
}

impl Heir {
    /// Settles the offer of a founder, which has not written the first map yet. Then gives all
    /// shards the pools of the settings, also after a restore.
    pub(crate) async fn found(&self, state: &NodeState, config: &NodeConfig, offer: Option<Offer>) {
        let cluster = &state.cluster;
        if offer.is_none() && config.restore.is_none() {
            return;
        }
        let settled = async {
            if config.restore.is_some() {
                record_restore(cluster).await;
            }
            if let Some(offer) = &offer {
                offer.files.iter().for_each(|content| cluster.shelf.put(content.clone()));
                self.settle_as_founder(state, offer).await;
            }
            // Otherwise the first flows could get an address that the settings no longer have. And
            // shards that a backup has copied at different times could give out the same ports.
            let order = || order_pools(cluster, cluster.view.settings(), self.shape);
            while order().await.is_err_and(|refusal| refusal.may_pass()) {
                pause(cluster, &cluster.view.settings()).await;
            }
        };
        if tokio::time::timeout(FOUNDER_TIMEOUT, settled).await.is_err() {
            tracing::warn!("forms the cluster before the saved settings are in force");
        }
    }

    /// Offers what this member had saved before it started. Never ends.
    pub(crate) async fn offer_own(&self, cluster: &Cluster) {
        let settings = cluster.view.settings();
        if let Some(saved) = self.last.at_start().filter(|_| settings.first().is_some()) {
            let offer = Offer::of_member(saved.clone(), &settings);
            if let Err(Unused::Refused(reason) | Unused::Ignored(reason)) =
                self.settle(cluster, &offer).await
            {
                self.warn(&offer, &reason).await;
            }
        }
        core::future::pending().await
    }

    /// The saved settings matter more than the older nodes for which the level was kept low.
    async fn settle_as_founder(&self, state: &NodeState, offer: &Offer) {
        let cluster = &state.cluster;
        let highest = state.profile.level;
        let mut settled = self.settle(cluster, offer).await;
        if matches!(settled, Err(Unused::Refused(_)))
            && cluster.view.settings().level < highest
            && raise_level(state, highest).await.is_ok()
        {
            settled = self.settle(cluster, offer).await;
        }
        if let Err(Unused::Refused(reason) | Unused::Ignored(reason)) = settled {
            self.warn(offer, &reason).await;
        }
    }

    /// Lets the cluster take saved settings.
    async fn settle(&self, cluster: &Cluster, offer: &Offer) -> Result<(), Unused> {
        let stamp = offer.saved.stamp;
        let ignored = |reason: &str| Err(Unused::Ignored(reason.to_owned()));
        loop {
            let settings = cluster.view.settings();
            let outcome = offer.outcome(&settings, self.lineage);
            let added = match outcome {
                Outcome::Known => return Ok(()),
                Outcome::Superseded => return ignored("an operator has chosen others for it"),
                Outcome::Take => self.take(cluster, offer, &settings).await,
                Outcome::KeepEdited => record(cluster, Origin::EditedSince(stamp), &settings).await,
            };
            if added.is_ok() || added.as_ref().is_err_and(Refusal::may_pass) {
                pause(cluster, &settings).await;
            }
            match added {
                Ok(()) if outcome == Outcome::Take => {
                    let version = stamp.version;
                    tracing::info!(
                        version,
                        "the cluster takes the saved settings of an earlier one"
                    );
                    return Ok(());
                }
                Ok(()) => return ignored("the `[chain]` of its founder was edited since"),
                // Another node or an operator may have been faster.
                Err(refusal)
                    if refusal.may_pass() || cluster.view.settings().mark() > settings.mark() => {}
                Err(refusal) => return Err(Unused::Refused(refusal.to_string())),
            }
        }
    }

    /// Adds the saved document as the version after `settings`.
    async fn take(
        &self,
        cluster: &Cluster,
        offer: &Offer,
        settings: &Arc<Settings>,
    ) -> Result<(), Refusal> {
        let origin = Origin::Saved(offer.saved.stamp);
        let present = settings.newest().map_or("", |newest| &newest.document);
        // A founder has no open flows. Those of a cluster that already runs go on.
        let adopts = cluster.view.map().is_formed();
        let document = with_adoption(&offer.saved.document, present, adopts);
        let document = document.map_err(Refusal::for_good)?;
        if document == present {
            return record(cluster, origin, settings).await;
        }
        let note = VersionNote::new("", Some(origin)).encode();
        let change = SettingsChange { after: settings.number(), note, document, is_trial: false };
        new_document::apply_once(cluster, &change, settings, self.shape.slots).await
    }

    /// Names a file with the settings that the cluster does not take.
    async fn warn(&self, offer: &Offer, reason: &str) {
        let last = self.last.clone();
        let saved = offer.saved.clone();
        let advice = match world::compute(async move { last.keep(&saved) }).await.flatten() {
            Ok(path) => format!("`nearstate config apply {}` applies them", path.display()),
            Err(error) => format!("see `*.settings.toml` on the nodes; a copy has failed: {error}"),
        };
        tracing::warn!(
            "the cluster does not take the saved settings of an earlier one, version {}: {reason}. \
             {advice}",
            offer.saved.stamp.version
        );
    }
}

/// Adds a version that only tells other nodes what was decided.
async fn record(cluster: &Cluster, origin: Origin, settings: &Settings) -> Result<(), Refusal> {
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    let note = VersionNote::new("", Some(origin)).encode();
    cluster.apply_plan(settings, &plan, note).await.map(drop)
}

/// Marks the settings as restored, unless they are. A backup of level 0 has none to carry the mark.
async fn record_restore(cluster: &Cluster) {
    loop {
        let settings = cluster.view.settings();
        if settings.first().is_none() || restored_ms(&settings).is_some() {
            return;
        }
        match record(cluster, Origin::Backup(wall_ms()), &settings).await {
            Err(refusal) if !refusal.may_pass() => return,
            _ => pause(cluster, &settings).await,
        }
    }
}

async fn pause(cluster: &Cluster, known: &Settings) {
    cluster.view.newer_settings(known.mark(), RETRY_PAUSE_MS).await;
}

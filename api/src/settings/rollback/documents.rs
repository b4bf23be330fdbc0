//! The settings before and after an unconfirmed change.
//!
//! Each ban is a version, so the history may lose both before the deadline. Servers keep a copy.

use super::{Stored, hash_of};
use crate::problem::Problem;
use crate::settings::parts::sets::with_changes_of_sets;
use crate::state::Api;
use nearstate_control::{SettingsDocument, SettingsError, SettingsReport};
use nearstate_nf_node::commented_document::with_adoption;
use std::sync::Arc;
use tokio::sync::watch;

/// A server's copy for the last unconfirmed change.
#[derive(Default)]
pub(crate) struct KeptDocuments(watch::Sender<Option<Arc<Documents>>>);

pub(super) struct Documents {
    /// Names the change.
    armed_ms: u64,
    earlier: String,
    changed: String,
}

impl Documents {
    /// Returns the documents of a change, if this server or the history has them.
    pub(super) async fn of(api: &Api, stored: &Stored) -> Result<Option<Arc<Self>>, Problem> {
        let kept = api.rollback_documents().0.borrow().clone();
        if let Some(kept) = kept.filter(|it| it.armed_ms == stored.armed_ms) {
            return Ok(Some(kept));
        }
        let Some(earlier) = kept_version(api, stored.pending.restores).await? else {
            return Ok(None);
        };
        let mut changed = kept_version(api, earlier.version + 1).await?;
        // A change of capacity or of shards is a version with the same document.
        while let Some(same) = changed.take_if(|it| it.document == earlier.document) {
            changed = kept_version(api, same.version + 1).await?;
        }
        let changed = changed.filter(|it| hash_of(&it.document) == stored.document);
        Ok(changed.map(|changed| Self::keep(api, stored, earlier.document, changed.document)))
    }

    pub(super) fn keep(api: &Api, stored: &Stored, earlier: String, changed: String) -> Arc<Self> {
        let documents = Arc::new(Self { armed_ms: stored.armed_ms, earlier, changed });
        api.rollback_documents().0.send_replace(Some(documents.clone()));
        documents
    }

    /// Returns the earlier settings with the present sets, if only sets have changed meanwhile.
    /// Jobs and bans change them at any time, which is no decision on the unconfirmed change.
    pub(super) fn with_later_sets(
        &self,
        in_force: &SettingsReport,
    ) -> Result<Option<SettingsDocument>, Problem> {
        let earlier = with_adoption(&self.earlier, &in_force.document, true)?;
        let Some(text) = with_changes_of_sets(&earlier, &self.changed, &in_force.document) else {
            return Ok(None);
        };
        Ok(Some(SettingsDocument::parse(text.as_bytes())?.made_from_version(in_force)))
    }
}

/// Returns a version if the history has it.
pub(super) async fn kept_version(
    api: &Api,
    number: u64,
) -> Result<Option<SettingsReport>, Problem> {
    match api.client().settings(Some(number)).await {
        Err(SettingsError::NoVersion(_)) => Ok(None),
        version => Ok(Some(version?)),
    }
}

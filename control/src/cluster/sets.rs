//! Lists the named sets of addresses and ports, and their elements.

use super::files::ChainInForce;
use super::settings::SettingsError;
use crate::blocking::blocking;
use crate::client::ClusterClient;
use nearstate_nf_node::config::chain::{SetConfig, SetContent};
use nearstate_placement::system::settings::Settings;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};
use utoipa::ToSchema;

/// The sets of the settings in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SetList {
    /// The version of the settings.
    pub version: u64,
    /// The sets, in the order of the document.
    pub sets: Vec<SetSummary>,
}

/// A set without its elements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SetSummary {
    /// The name, which rules write behind `@`.
    pub name: String,
    /// `addresses`, `ports` or `empty`.
    pub kind: &'static str,
    /// The number of elements. Those that overlap or touch count as one.
    pub size: usize,
    /// The path from which its file was read.
    pub file: Option<String>,
}

/// A set in force.
#[derive(Debug)]
#[non_exhaustive]
pub struct NamedSet {
    /// The version of the settings.
    pub version: u64,
    /// Its table, with the content of its file.
    pub config: SetConfig,
    /// What it has.
    pub content: SetContent,
}

/// The set that a server has read last. Its further pages then need no parsing of the settings.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct LastSet(Mutex<Option<ReadSet>>);

#[derive(Debug)]
struct ReadSet {
    settings: Arc<Settings>,
    set: Arc<NamedSet>,
}

/// Elements of a set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SetElements {
    /// The set.
    #[serde(flatten)]
    pub summary: SetSummary,
    /// The elements in order.
    pub elements: Vec<String>,
}

impl NamedSet {
    fn summary(&self) -> SetSummary {
        SetSummary {
            name: self.config.name.clone(),
            kind: self.content.kind().unwrap_or("empty"),
            size: self.content.elements().count(),
            file: self.config.file.as_ref().map(|file| file.path().to_owned()),
        }
    }

    /// Returns at most `limit` elements, after the first `offset`.
    #[must_use]
    pub fn elements(&self, offset: usize, limit: usize) -> SetElements {
        let elements = self.content.elements().skip(offset).take(limit).map(|it| it.to_string());
        SetElements { summary: self.summary(), elements: elements.collect() }
    }
}

impl ClusterClient {
    /// Returns the sets in force.
    ///
    /// # Errors
    /// If the cluster has no settings, or no node answers.
    pub async fn sets(&self) -> Result<SetList, SettingsError> {
        let ChainInForce { version, chain } = self.chain_in_force().await?;
        let mut sets = Vec::new();
        for config in chain.sets {
            sets.push(self.with_content(version, config).await?.summary());
        }
        Ok(SetList { version, sets })
    }

    /// Returns the set with this name.
    ///
    /// # Errors
    /// If there is none, or no node answers.
    pub async fn named_set(&self, name: &str) -> Result<NamedSet, SettingsError> {
        let ChainInForce { version, chain } = self.chain_in_force().await?;
        let config = chain.sets.into_iter().find(|it| it.is_named(name));
        let config = config.ok_or_else(|| SettingsError::NoSet(name.to_owned()))?;
        self.with_content(version, config).await
    }

    /// Does [`Self::named_set`], unless `last` has that set of the settings in force.
    #[doc(hidden)]
    pub async fn named_set_again(
        &self,
        name: &str,
        last: &LastSet,
    ) -> Result<Arc<NamedSet>, SettingsError> {
        // The sets of a tenant are small, and `last` may have one of `default` with the same name.
        if self.tenant.is_some() {
            return self.named_set(name).await.map(Arc::new);
        }
        let settings = self.kept_settings().await?;
        let last = || last.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(read) = &*last()
            && Arc::ptr_eq(&read.settings, &settings)
            && read.set.config.is_named(name)
        {
            return Ok(read.set.clone());
        }
        let set = Arc::new(self.named_set(name).await?);
        *last() = Some(ReadSet { settings, set: set.clone() });
        Ok(set)
    }

    async fn with_content(
        &self,
        version: u64,
        mut config: SetConfig,
    ) -> Result<NamedSet, SettingsError> {
        if let Some(file) = &mut config.file
            && file.content().is_none()
            && let Some(digest) = file.digest()
        {
            file.supply(&[self.fetch_file(digest).await?]);
        }
        let build = move || config.content().map(|content| NamedSet { version, config, content });
        blocking(build).await.map_err(SettingsError::Set)
    }
}

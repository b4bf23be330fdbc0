//! Lists the named sets of addresses and ports, and their elements.

pub(crate) mod timed;

use super::files::ChainInForce;
use super::settings::SettingsError;
use crate::blocking::blocking;
use crate::client::ClusterClient;
use nearstate_nf_node::config::chain::{SetConfig, SetContent};
use nearstate_nf_node::config::feeds::{self, FeedId, download};
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::settings::Settings;
use nearstate_store::TenantId;
use nearstate_text::{grouped, span};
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
    /// `addresses`, `ports`, `domains` or `empty`.
    pub kind: &'static str,
    /// The number of elements. Those that overlap or touch count as one.
    pub size: usize,
    /// The path from which its file was read.
    pub file: Option<String>,
    /// What changes in it without a version of the settings.
    pub feeds: SetFeeds,
}

/// The download and the timed elements of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SetFeeds {
    /// The URL that it follows, without its query.
    pub url: Option<String>,
    /// When a download has last brought another list, in seconds since 1970.
    pub changed_s: Option<u64>,
    /// Why the last download has failed.
    pub problem: Option<String>,
    /// The default time of its timed elements, if it may have any.
    pub timeout_s: Option<u32>,
    /// The number of those elements.
    pub timed: usize,
}

impl SetFeeds {
    fn of(set: &SetConfig, pages: &Pages, tenant: TenantId) -> Self {
        let of_url = set.url.as_ref().map(|_| FeedId::of_download(tenant, set));
        let timeout_s = Some(set.timeout_s).filter(|it| *it > 0);
        Self {
            url: set.url.as_ref().map(ToString::to_string),
            changed_s: of_url.as_ref().and_then(|id| download::changed_s(id, pages)),
            problem: of_url.and_then(|id| id.problem(pages)),
            timeout_s,
            timed: timeout_s
                .map_or(0, |_| feeds::timed::count(&FeedId::of_timed(tenant, set), pages)),
        }
    }

    /// Describes them, apart from the problem.
    #[doc(hidden)]
    pub fn words(&self, now_ms: u64) -> Vec<String> {
        let of_url = self.url.iter().map(|url| match self.changed_s {
            Some(at) => {
                format!("{url}, changed {} ago", span((now_ms / 1000).saturating_sub(at) * 1000))
            }
            None => format!("{url}, not downloaded yet"),
        });
        let timed = grouped(self.timed as u64);
        let timeout = self.timeout_s.map(|it| span(u64::from(it) * 1000));
        of_url.chain(timeout.map(|it| format!("{timed} timed, by default for {it}"))).collect()
    }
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
    feeds: SetFeeds,
    /// The pages from which it has them.
    copy: Option<PageCopy>,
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
            feeds: self.feeds.clone(),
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
        let fits =
            |it: &&ReadSet| Arc::ptr_eq(&it.settings, &settings) && it.set.config.is_named(name);
        let known = last().as_ref().filter(fits).map(|read| read.set.clone());
        if let Some(set) = known
            && self.has_newest_feeds(&set).await?
        {
            return Ok(set);
        }
        let set = Arc::new(self.named_set(name).await?);
        *last() = Some(ReadSet { settings, set: set.clone() });
        Ok(set)
    }

    async fn has_newest_feeds(&self, set: &NamedSet) -> Result<bool, SettingsError> {
        let Some(copy) = &set.copy else { return Ok(true) };
        Ok(!copy.question().has_news(&self.pages(copy.clone()).await?))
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
        let mut feeds = SetFeeds::default();
        let mut copy = None;
        if config.has_feed() {
            let tenant = self.mark();
            let filled = self.filled(PageCopy::new(&feeds::prefix_of_set(tenant, &config))).await?;
            config.feed(filled.pages(), tenant);
            feeds = SetFeeds::of(&config, filled.pages(), tenant);
            copy = Some(filled);
        }
        let build = move || {
            config.content().map(|content| NamedSet { version, config, content, feeds, copy })
        };
        blocking(build).await.map_err(SettingsError::Set)
    }
}

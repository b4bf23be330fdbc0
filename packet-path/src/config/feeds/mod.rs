//! Feeds: the parts of a chain that change without a version of the settings.
//!
//! They are pages of the system shard below `feeds/TENANT/`, so all nodes have the same.
//!
//! | below | feed | pages |
//! |---|---|---|
//! | `name/HASH/IP VERSION/` | the addresses of a backend's name | `head`, `problem` |
//! | `set/HASH/url/` | the download of a set | `head`, `part-*`, `problem` |
//! | `set/HASH/timed/` | the expiring elements of a set | numbered ones |
//!
//! Readers notice no removal, so a page that is in use becomes empty instead. This module is pure.

mod checks;
pub mod download;
pub mod names;
#[cfg(test)]
mod tests;
pub mod timed;

use crate::config::chain::{ChainConfig, NamedBackend, ServiceConfig, SetConfig};
pub use crate::config::chain::{DnsConfig, DnsServer, JsonPath, Url};
use crate::frame::Mark;
use crate::siphash::{HashKey, siphash};
pub(crate) use checks::{check, check_tenant};
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_store::TenantId;
use serde::de::DeserializeOwned;

/// The beginning of all keys.
pub const FEEDS: &str = "feeds/";
/// Follows a tenant's prefix in the keys of its names.
pub const NAMES: &str = "name/";
/// Most bytes of a page. With its escapes it fits into a log entry.
const PAGE_BYTES_MAX: usize = 192 << 10;
/// Most bytes of the sets' feeds: of `default`, of a further tenant, and of all those together.
const DEFAULT_BYTES_MAX: usize = 16 << 20;
const TENANT_BYTES_MAX: usize = 256 << 10;
const FURTHER_BYTES_MAX: usize = 16 << 20;
/// Most pages of all further tenants. One message lists all keys.
const FURTHER_PAGES_MAX: usize = 6144;
const HEAD: &str = "head";
const PROBLEM: &str = "problem";
const PART: &str = "part-";
/// Most characters of a problem, which may quote a server.
const PROBLEM_CHARS_MAX: usize = 240;

/// Names one feed. The id 0 stands for the tenant `default`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedId {
    pub tenant: TenantId,
    /// The beginning of its keys.
    pub prefix: String,
}

/// Returns the beginning of a tenant's keys.
pub fn prefix_of(tenant: TenantId) -> String {
    format!("{FEEDS}{}/", tenant.0)
}

pub fn prefix_of_set(tenant: TenantId, set: &SetConfig) -> String {
    format!("{}set/{:016x}/", prefix_of(tenant), hash(&set.name.to_ascii_lowercase()))
}

/// Returns the revision of the last change that a tenant's chain must follow.
pub fn revision_of(pages: &Pages, tenant: TenantId) -> u64 {
    let prefix = prefix_of(tenant);
    let read =
        pages.under(&prefix).filter(|(key, _)| !key.contains(PART) && !key.contains(PROBLEM));
    read.map(|(_, page)| page.revision).max().unwrap_or(0)
}

fn hash(text: &str) -> u64 {
    siphash(HashKey(0, 0), text.as_bytes())
}

fn bytes_under(pages: &Pages, prefix: &str) -> usize {
    pages.under(prefix).map(|(_, page)| page.text.len()).sum()
}

impl FeedId {
    /// Services of one IP version share the answer for a name.
    pub fn of_name(tenant: TenantId, service: &ServiceConfig, name: &NamedBackend) -> Self {
        let version = if service.address.is_ipv4() { 4 } else { 6 };
        Self {
            tenant,
            prefix: format!("{}{NAMES}{:016x}/{version}/", prefix_of(tenant), hash(&name.host)),
        }
    }

    pub fn of_download(tenant: TenantId, set: &SetConfig) -> Self {
        Self { tenant, prefix: prefix_of_set(tenant, set) + "url/" }
    }

    pub fn of_timed(tenant: TenantId, set: &SetConfig) -> Self {
        Self { tenant, prefix: prefix_of_set(tenant, set) + "timed/" }
    }

    /// Returns the feed of a key, which lacks [`FEEDS`].
    pub fn of_key(key: &str) -> Option<Self> {
        let tenant = TenantId(key.split_once('/')?.0.parse().ok()?);
        Some(Self { tenant, prefix: format!("{FEEDS}{}/", key.rsplit_once('/')?.0) })
    }

    fn key(&self, page: &str) -> String {
        [&self.prefix, page].concat()
    }

    fn head<T: DeserializeOwned>(&self, pages: &Pages) -> Option<T> {
        serde_json::from_str(&pages.get(&self.key(HEAD))?.text).ok()
    }

    /// Returns a change that writes a page, unless another node has done so since these pages.
    fn writing(&self, pages: &Pages, page: &str, text: String) -> PageChange {
        let key = self.key(page);
        PageChange::default().expect(&key, pages.revision_of(&key)).put(key, text)
    }

    /// Says why the last lookup or download has failed.
    pub fn problem(&self, pages: &Pages) -> Option<String> {
        let noted = pages.get(&self.key(PROBLEM)).map(|it| it.text.to_string());
        noted.filter(|it| !it.is_empty()).or_else(|| self.check_pages(pages).err())
    }

    /// Returns the change that notes a problem or its end, unless the pages have it.
    pub fn noting(&self, pages: &Pages, problem: Option<&str>) -> Option<PageChange> {
        let plain = |it: char| if it.is_control() { ' ' } else { it };
        let problem = problem.map(|it| it.chars().take(PROBLEM_CHARS_MAX).map(plain).collect());
        (problem != self.problem(pages))
            .then(|| self.writing(pages, PROBLEM, problem.unwrap_or_default()))
    }

    /// Returns the change that removes all its pages.
    pub fn removal(&self, pages: &Pages) -> PageChange {
        // This page makes the readers notice.
        let change = PageChange::default().put([FEEDS, "removed"].concat(), String::new());
        let all = pages.under(&self.prefix).map(|(key, page)| (self.key(key), page.revision));
        all.fold(change, |change, (key, revision)| change.expect(&key, revision).delete(key))
    }

    /// Checks that the cluster has room for the pages of this feed.
    pub fn check_pages(&self, pages: &Pages) -> Result<(), String> {
        let further = || pages.under(FEEDS).filter(|(key, _)| !key.starts_with("0/")).count();
        let is_new = self.tenant != Mark::CLUSTER && pages.under(&self.prefix).next().is_none();
        if is_new && further() >= FURTHER_PAGES_MAX {
            return Err("the cluster has no room for more feeds of tenants".to_owned());
        }
        Ok(())
    }

    /// Checks that the feed may grow by so many bytes.
    fn check_growth(&self, pages: &Pages, bytes: usize) -> Result<(), String> {
        let is_default = self.tenant == Mark::CLUSTER;
        let most = if is_default { DEFAULT_BYTES_MAX } else { TENANT_BYTES_MAX };
        let further = bytes_under(pages, FEEDS) - bytes_under(pages, &prefix_of(Mark::CLUSTER));
        if bytes > 0 && bytes_under(pages, &prefix_of(self.tenant)) + bytes > most {
            let kib = most >> 10;
            return Err(format!("downloads and timed elements would exceed {kib} KiB: use fewer"));
        }
        if bytes > 0 && !is_default && further + bytes > FURTHER_BYTES_MAX {
            return Err("the cluster has no room for more elements of tenants".to_owned());
        }
        self.check_pages(pages)
    }
}

impl SetConfig {
    /// Whether the set has a download or timed elements.
    #[doc(hidden)]
    pub const fn has_feed(&self) -> bool {
        self.url.is_some() || self.timeout_s > 0
    }

    /// Takes those from the pages.
    #[doc(hidden)]
    pub fn feed(&mut self, pages: &Pages, tenant: TenantId) {
        self.fed.clear();
        if self.url.is_some() {
            self.fed = download::parts(&FeedId::of_download(tenant, self), pages);
        }
        if self.timeout_s > 0 {
            let id = FeedId::of_timed(tenant, self);
            self.fed.extend(pages.under(&id.prefix).map(|(_, page)| page.text.clone()));
        }
    }
}

impl ChainConfig {
    /// Returns the names of backends with their services.
    #[doc(hidden)]
    pub fn names(&self) -> impl Iterator<Item = (&ServiceConfig, &NamedBackend)> {
        let services = self.services().iter();
        services.flat_map(|service| service.named_backends.iter().map(move |it| (service, it)))
    }

    /// Whether a node must ask servers for this chain's feeds.
    #[doc(hidden)]
    pub fn fetches(&self) -> bool {
        self.names().next().is_some() || self.sets.iter().any(|it| it.url.is_some())
    }

    #[doc(hidden)]
    pub fn has_feeds(&self) -> bool {
        self.names().next().is_some() || self.sets.iter().any(SetConfig::has_feed)
    }

    /// Gives the sets and the services what their feeds have now.
    #[doc(hidden)]
    pub fn feed(&mut self, pages: &Pages, tenant: TenantId) {
        self.sets.iter_mut().for_each(|set| set.feed(pages, tenant));
        names::add_backends(self, pages, tenant);
    }
}

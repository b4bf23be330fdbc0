//! Checks the keys that describe feeds.

use crate::config::chain::{ChainConfig, ChainConfigError, SetConfig};
use crate::config::tenant::{TenantError, require};
use core::net::IpAddr;

/// Most names of backends, and most sets with feeds: of `default`, and of a further tenant.
const NAMES_MAX: usize = 256;
const SETS_MAX: usize = 64;
const TENANT_NAMES_MAX: usize = 16;
const TENANT_SETS_MAX: usize = 8;
/// The shortest time between two downloads of a further tenant's set.
const TENANT_INTERVAL_S_MIN: u32 = 10;
const SERVERS_MAX: usize = 3;

impl SetConfig {
    /// Returns the time between two downloads.
    #[doc(hidden)]
    pub const fn download_interval_s(&self) -> u32 {
        if self.interval_s == 0 { 3600 } else { self.interval_s }
    }
}

fn sets_with_feeds(chain: &ChainConfig) -> usize {
    chain.sets.iter().filter(|it| it.has_feed()).count()
}

pub(crate) fn check(chain: &ChainConfig) -> Result<(), ChainConfigError> {
    let wrong = |key: &str, message| Err(ChainConfigError::Function { key: key.into(), message });
    let dns = chain.dns.clone().unwrap_or_default();
    let lacks_url =
        |it: &SetConfig| it.url.is_none() && (it.interval_s > 0 || !it.json_path.is_empty());
    if let Some(at) = chain.sets.iter().position(lacks_url) {
        wrong(&format!("set.{at}"), "`json_path` and `interval_s` need a `url`".to_owned())
    } else if sets_with_feeds(chain) > SETS_MAX {
        wrong("set", format!("at most {SETS_MAX} sets have `url` or `timeout_s`: join some"))
    } else if chain.names().count() > NAMES_MAX {
        wrong("load_balancer.service", format!("at most {NAMES_MAX} backends have a name"))
    } else if dns.servers.len() > SERVERS_MAX {
        wrong("dns.servers", format!("give at most {SERVERS_MAX}"))
    } else if dns.interval_s == 0 {
        wrong("dns.interval_s", "give at least 1".to_owned())
    } else {
        Ok(())
    }
}

pub(crate) fn check_tenant(chain: &ChainConfig) -> Result<(), TenantError> {
    let mut urls = chain.sets.iter().flat_map(|it| &it.url);
    let names = chain.names().count();
    let resolves = names > 0 || urls.any(|it| it.host().parse::<IpAddr>().is_err());
    let has_servers = chain.dns.iter().any(|it| !it.servers.is_empty());
    require(!resolves || has_servers, "chain.dns.servers", || {
        "is missing: a tenant's names need DNS servers that its own router reaches".into()
    })?;
    require(names <= TENANT_NAMES_MAX, "chain.load_balancer.service", || {
        format!("has {names} backends with a name: a tenant may have {TENANT_NAMES_MAX}")
    })?;
    require(sets_with_feeds(chain) <= TENANT_SETS_MAX, "chain.set", || {
        format!("has `url` or `timeout_s` more than {TENANT_SETS_MAX} times")
    })?;
    let is_calm = chain.sets.iter().all(|it| it.download_interval_s() >= TENANT_INTERVAL_S_MIN);
    require(is_calm, "chain.set", || {
        format!("needs an `interval_s` from {TENANT_INTERVAL_S_MIN} on")
    })
}

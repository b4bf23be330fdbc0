//! The table of what a tenant may use. Admission, routers, `tenant show` and the manual read it.

use super::checks::require;
use super::{TenantError, TenantFile};
use crate::config::chain::{BackendConfig, ChainConfig, Remote, ServiceConfig};
use crate::nf::timeouts::Timeouts;

/// Most backends of a tenant with a health check, and most probes a second from one node to them.
const CHECKED_BACKENDS_MAX: usize = 128;
const PROBES_PER_S_MAX: u32 = 64;

/// Something that the tenant `default` can use.
#[derive(Clone, Copy, Debug)]
pub struct Ability {
    /// Its name, with a link of the manual.
    pub name: &'static str,
    pub support: Support,
}

/// Whether further tenants can use it.
#[derive(Clone, Copy, Debug)]
pub enum Support {
    /// They can, within the limits that the text names.
    Yes(&'static str),
    /// They can, unless their file has one of these keys.
    Unless(&'static [FileKey]),
    /// They cannot. Admission refuses the key of `[chain]` that asks for it, if there is one.
    No(Option<FileKey>),
}

/// A key in the file of a tenant.
#[derive(Clone, Copy, Debug)]
pub struct FileKey {
    pub name: &'static str,
    is_used: fn(&TenantFile) -> bool,
}

const fn key(name: &'static str, is_used: fn(&TenantFile) -> bool) -> FileKey {
    FileKey { name, is_used }
}

const fn refused(name: &'static str, key: FileKey) -> Ability {
    Ability { name, support: Support::No(Some(key)) }
}

/// The program of the kernel path drops nothing, and knows no labels.
pub const KERNEL_PATH: Ability = Ability {
    name: "[kernel path](kernel-path.md)",
    support: Support::Unless(&[
        key("quota.packets_per_s", |it| it.quota.packets_per_s.is_some()),
        key("policer", |it| it.policer.is_some()),
        key("access-list", |it| it.access_list.is_some()),
        key("vpn", TenantFile::has_vpn),
        key("peer", |it| !it.peers.is_empty()),
    ]),
};

/// All differences between `default` and further tenants. They share everything else.
pub const ABILITIES: &[Ability] = &[
    KERNEL_PATH,
    Ability {
        name: "[health checks](#health-checks)",
        support: Support::Yes("from level 3 on, for 128 backends and 64 probes a second"),
    },
    Ability {
        name: "[names, URLs and timed elements](feeds.md#tenants)",
        support: Support::Yes("for 16 names and 8 sets, through its own router"),
    },
    Ability {
        name: "[BGP and BFD](bgp.md)",
        support: Support::Yes("as a [customer](provider-edge.md)"),
    },
    refused("[detours](detours.md)", key("chain.detours", |it| it.chain.detours)),
    refused("[hand-over](ways.md)", key("chain.remote", |it| it.chain.remote != Remote::Read)),
    Ability { name: "[steering to the owner](steering.md)", support: Support::No(None) },
    refused("[uplinks](zones.md)", key("chain.uplink", |it| !it.chain.uplinks.is_empty())),
    refused("a chosen id in its keys", key("chain.tenant", |it| it.chain.tenant != 0)),
    refused(
        "its own interval for marks of seen entries",
        key("chain.timeouts.seen_within_ms", |it| has_own_marks(&it.chain)),
    ),
];

fn has_own_marks(chain: &ChainConfig) -> bool {
    chain.timeouts.seen_within_ms != Timeouts::default().seen_within_ms
}

/// Checks the limits that the table names. All tenants share one thread for their probes.
pub(crate) fn probes_fit(
    services: &[ServiceConfig],
    counts: impl Fn(&BackendConfig) -> bool,
) -> Result<(), TenantError> {
    let mut backends = 0;
    let mut per_s = 0.0;
    for (at, service) in services.iter().enumerate() {
        let Some(check) = &service.check else { continue };
        let own = service.backends.iter().filter(|it| counts(it)).count();
        backends += own;
        per_s += own as f64 * 1000.0 / f64::from(check.interval_ms.max(1));
        let key = format!("chain.load_balancer.service.{at}.check");
        require(backends <= CHECKED_BACKENDS_MAX, &key, || {
            format!("makes {backends} checked backends: a tenant may have {CHECKED_BACKENDS_MAX}")
        })?;
        require(per_s <= PROBES_PER_S_MAX.into(), &key, || {
            format!(
                "makes {per_s:.0} probes a second, and a tenant may have {PROBES_PER_S_MAX}: raise \
                 `interval_ms`"
            )
        })?;
    }
    Ok(())
}

impl TenantFile {
    /// Names what the file uses and only `default` could use before level 3.
    #[doc(hidden)]
    pub fn ability_of_level_3(&self) -> Option<&'static str> {
        let has_checks = self.chain.services().iter().any(|it| it.check.is_some());
        let of_router = self.router.one_interface.then_some("`one-interface`");
        has_checks
            .then_some("a health check of a tenant")
            .or(of_router)
            .or_else(|| self.router().named().find_map(|it| it.config.needs_level_3()))
            .or(self.peers.iter().find_map(|it| it.needs_level_3()))
    }
}

impl Ability {
    /// Returns the key of a file that rules this ability out, or that asks for it in vain.
    #[must_use]
    pub fn conflict_in(&self, file: &TenantFile) -> Option<&'static str> {
        let keys = match &self.support {
            Support::Yes(_) => &[],
            Support::Unless(keys) => *keys,
            Support::No(key) => key.as_slice(),
        };
        keys.iter().find(|key| (key.is_used)(file)).map(|key| key.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_table() {
        let quoted = |key: &FileKey| format!("`{}`", key.name);
        let row = |Ability { name, support }: &Ability| match support {
            Support::Yes(limits) => format!("| {name} | yes, {limits} |\n"),
            Support::Unless(keys) => {
                let keys = Vec::from_iter(keys.iter().map(quoted)).join(", ");
                format!("| {name} | yes, unless it has one of {keys} |\n")
            }
            Support::No(Some(key)) => format!("| {name} | no; {} is refused |\n", quoted(key)),
            Support::No(None) => format!("| {name} | no |\n"),
        };
        let table = format!("|---|---|\n{}\n", String::from_iter(ABILITIES.iter().map(row)));
        let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tenants.md");
        let manual = std::fs::read_to_string(manual).unwrap();
        assert!(manual.contains(&table), "docs/tenants.md needs this table:\n{table}");
        let limits = format!("{CHECKED_BACKENDS_MAX} backends and {PROBES_PER_S_MAX} probes");
        assert!(table.contains(&limits));
    }
}

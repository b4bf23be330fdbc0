//! The tables that make a tenant a customer: `[vpn]` and `[[peer]]`.

use super::OwnSide;
use super::peer::{self, RULES_MAX};
use crate::config::tenant::{TenantError, TenantFile, require};
use crate::config::text::Table;
use nearstate_routing::PrefixRule;
use nearstate_routing::edge::{Distinguisher, RouteTarget};
use serde::Deserialize;
use std::collections::BTreeSet;

/// Most targets in one list. An UPDATE message carries all that a table exports.
const TARGETS_MAX: usize = 64;
/// Most peers of a customer.
const PEERS_MAX: usize = 32;

pub(crate) const VPN_TABLE: Table =
    ("vpn", &["distinguisher", "targets", "import", "export", "shared-targets", "announce"]);

/// The part of a customer in a VPN.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct VpnConfig {
    /// The distinguisher of its routes.
    pub distinguisher: Distinguisher,
    /// Targets for both directions.
    #[serde(default)]
    targets: Vec<RouteTarget>,
    #[serde(default)]
    import: Vec<RouteTarget>,
    #[serde(default)]
    export: Vec<RouteTarget>,
    /// The targets that connect it with other customers on purpose.
    #[serde(default)]
    shared_targets: Vec<RouteTarget>,
    pub(super) announce: Option<Vec<PrefixRule>>,
}

impl VpnConfig {
    /// Returns the targets of the routes that it takes.
    #[must_use]
    pub fn imports(&self) -> BTreeSet<RouteTarget> {
        self.targets.iter().chain(&self.import).copied().collect()
    }

    /// Returns the targets of its own routes.
    #[must_use]
    pub fn exports(&self) -> BTreeSet<RouteTarget> {
        self.targets.iter().chain(&self.export).copied().collect()
    }

    /// Returns a target by which it takes another customer's routes, unless one of the two says
    /// that this is intended.
    pub(crate) fn leak_from(&self, other: &Self) -> Option<RouteTarget> {
        let is_exported =
            |it: &RouteTarget| other.targets.contains(it) || other.export.contains(it);
        let is_shared = |it| self.shared_targets.contains(it) || other.shared_targets.contains(it);
        self.targets
            .iter()
            .chain(&self.import)
            .find(|it| is_exported(it) && !is_shared(it))
            .copied()
    }

    fn check(&self) -> Result<(), TenantError> {
        require(
            !self.announce.iter().flatten().any(PrefixRule::has_clauses),
            "vpn.announce",
            || {
                "has only prefixes: write `community`, `path` and `set` in the rules of a peer"
                    .into()
            },
        )?;
        let imports = self.imports().len();
        let exports = self.exports().len();
        require(imports + exports > 0, "vpn.targets", || {
            format!("is missing: write targets = [\"{}\"]", self.distinguisher)
        })?;
        for (key, count, most) in [
            ("vpn.import", self.targets.len() + self.import.len(), TARGETS_MAX),
            ("vpn.export", self.targets.len() + self.export.len(), TARGETS_MAX),
            ("vpn.shared-targets", self.shared_targets.len(), 2 * TARGETS_MAX),
            ("vpn.announce", self.announce.as_ref().map_or(0, Vec::len), RULES_MAX),
        ] {
            require(count <= most, key, || format!("has {count} entries of {most} at most"))?;
        }
        Ok(())
    }
}

/// Checks these tables of a tenant's file.
pub(crate) fn check_customer(file: &TenantFile) -> Result<(), TenantError> {
    if let Some(vpn) = &file.vpn {
        vpn.check()?;
        require(!file.has_outside(), "vpn", || {
            "is the outside of this tenant: remove [router.outside], and give further attachments \
             the zone inside"
                .into()
        })?;
    }
    peer::check_all(&file.peers, PEERS_MAX)?;
    if file.peers.is_empty() {
        return Ok(());
    }
    let own = OwnSide::of_tenant(file, Vec::new());
    for (at, peer) in file.peers.iter().enumerate() {
        let (key, address) = (|key| format!("peer.{at}.{key}"), peer.address);
        require(own.address_towards(address).is_some(), &key("address"), || {
            format!("is {address}, which is in no network of this tenant's attachments")
        })?;
        require(!own.has(address), &key("address"), || {
            format!("is {address}, an address of this tenant's router: give that of the peer")
        })?;
        require(peer.local.is_none_or(|local| own.has(local)), &key("local"), || {
            "must be one of an attachment's `addresses`".into()
        })?;
        if let Some(family) = peer.families().into_iter().find(|family| family.has_labels()) {
            return require(false, &key("families"), || {
                format!("has {family}, which only peers in the edge's file have: use ipv4 or ipv6")
            });
        }
    }
    Ok(())
}

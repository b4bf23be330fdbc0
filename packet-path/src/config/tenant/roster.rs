//! The tenants as the pages of the system shard store them, all as JSON text.
//!
//! | key | content |
//! |---|---|
//! | `tenants/.index` | the last id and label. Each change expects and writes it, for their order |
//! | `tenants/.edge` | the file of the provider edge, as a [`TenantVersion`] |
//! | `tenants/NAME` | a [`TenantRecord`] |
//! | `tenant-history/NAME/` | a list of [`TenantVersion`], the oldest first |

use super::{TenantError, TenantFile};
use crate::config::edge::EdgeSettings;
use crate::packet::prefix::Prefix;
use core::net::Ipv4Addr;
use nearstate_placement::system::pages::{Page, Pages};
use nearstate_routing::edge::Label;
use nearstate_store::{SlotRun, TenantId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The beginning of the keys that nodes follow.
#[doc(hidden)]
pub const TENANTS: &str = "tenants/";
/// No tenant has a name with a dot.
#[doc(hidden)]
pub const INDEX: &str = "tenants/.index";
#[doc(hidden)]
pub const EDGE_PAGE: &str = "tenants/.edge";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[doc(hidden)]
pub struct Index {
    /// The id of the newest tenant. Ids go round, so that the state of a removed one has ended.
    pub last_id: u16,
    /// The label that a customer got last.
    pub last_label: u32,
}

/// What the operator allows a tenant beside its quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Grant {
    /// The external addresses.
    pub addresses: Vec<Prefix>,
    /// The names of the functions.
    pub functions: Vec<String>,
    /// The quota of stream bytes.
    pub stream_bytes: u64,
}

/// An external address of a tenant's NAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct NatRow {
    /// The number of its pool.
    pub row: u8,
    /// 0 for NAT44, and 1 for NAT64.
    pub nat: u8,
    /// The address.
    pub address: Ipv4Addr,
    /// Whether the chain no longer has it, and only its mappings go on.
    pub is_closing: bool,
}

/// One version of a tenant's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantVersion {
    /// The number, from 1.
    pub number: u64,
    /// When it was applied, in seconds since 1970.
    pub applied_s: u64,
    /// Whether the tenant has applied it, and not the operator.
    pub is_by_tenant: bool,
    /// Whether the operator has applied it, and has kept a chain that the tenant has written.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub keeps_tenants_chain: bool,
    /// The earlier version that it has brought back, by an undo or a rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The reason that came with it.
    pub note: String,
    /// The text.
    pub document: String,
}

impl TenantVersion {
    /// Returns the key of a tenant's history. No other key begins with it.
    #[must_use]
    pub fn history_key(tenant: &str) -> String {
        format!("tenant-history/{tenant}/")
    }

    /// Returns the kept versions of a tenant, the oldest first.
    #[must_use]
    #[inline]
    pub fn history(pages: &Pages, tenant: &str) -> Vec<Self> {
        let page = pages.get(&Self::history_key(tenant));
        page.and_then(|page| serde_json::from_str(&page.text).ok()).unwrap_or_default()
    }

    /// Returns the version that an undo brings back. A second undo goes one change further back.
    #[must_use]
    pub fn before_last_change(history: &[Self]) -> Option<&Self> {
        let numbered = |number: u64| history.iter().find(|it| it.number == number);
        let mut last = history.last()?;
        while let Some(restored) = last.restores.filter(|number| *number < last.number) {
            last = numbered(restored)?;
        }
        numbered(last.number.checked_sub(1)?)
    }
}

/// The file that returns unless a change is confirmed in time. It needs level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Rollback {
    /// The number of its version.
    pub restores: u64,
    /// When it returns, in milliseconds since 1970.
    pub deadline_ms: u64,
    /// Whether the tenant has made the change. It cannot decide on one of the operator.
    pub is_by_tenant: bool,
    /// Its text, with the later changes of sets.
    pub document: String,
    /// The files that it names and the present version lacks, or has with another content.
    pub files: BTreeMap<String, String>,
    /// What the operator had granted. The text alone may grant less.
    #[doc(hidden)]
    pub grant: Grant,
    #[doc(hidden)]
    pub reserved_entries: Option<u32>,
    /// Whether the tenant had written that chain.
    #[doc(hidden)]
    pub has_own_chain: bool,
}

/// A tenant as its page has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TenantRecord {
    /// The number in the keys of its entries.
    pub id: u16,
    /// The revision of the pages before it was added. A later tenant of its name has a higher one.
    pub added_after: u64,
    /// When it was added, in seconds since 1970. Earlier usage of its name is another tenant's.
    pub added_s: u64,
    /// The first of its slots.
    pub first_slot: u16,
    /// The number of its slots.
    pub slots: u16,
    /// Its file.
    pub version: TenantVersion,
    /// The files that its chain names, by their paths.
    pub files: BTreeMap<String, String>,
    /// What the operator allows.
    pub grant: Grant,
    /// The addresses of its NATs.
    pub rows: Vec<NatRow>,
    /// The number from which the next address gets its pool. Numbers go round, like ids.
    pub(crate) next_row: u8,
    /// The labels that lead to it from its VPN: for IPv4, and for IPv6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<[Label; 2]>,
    /// The reserved part of its entries, if that is not all. It needs level 3.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_entries: Option<u32>,
    /// What returns unless the last change is confirmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<Rollback>,
    /// Names the last confirmed change, so that a repeated confirmation succeeds.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed_deadline_ms: Option<u64>,
}

/// A tenant with its parsed file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tenant {
    /// The revision of its page.
    pub revision: u64,
    /// The content of its page.
    pub record: TenantRecord,
    /// The file in the record.
    pub file: TenantFile,
}

impl Tenant {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(revision: u64, record: TenantRecord, file: TenantFile) -> Self {
        Self { revision, record, file }
    }

    /// Reads the text of a page.
    ///
    /// # Errors
    /// If this release cannot read it.
    #[inline]
    pub fn read(revision: u64, text: &str) -> Result<Self, TenantError> {
        let record: TenantRecord =
            serde_json::from_str(text).map_err(|error| TenantError::at("", error))?;
        let TenantRecord { id, first_slot, slots, .. } = record;
        if id == 0 || !slots.is_power_of_two() || first_slot % slots != 0 {
            return Err(TenantError::at("", "its id or its slots are invalid"));
        }
        let mut file = TenantFile::parse(&record.version.document)?;
        file.supply(&record.files);
        Ok(Self { revision, record, file })
    }

    /// Returns its id.
    #[must_use]
    pub const fn id(&self) -> TenantId {
        TenantId(self.record.id)
    }

    /// Returns its slots.
    #[must_use]
    pub const fn run(&self) -> SlotRun {
        SlotRun::new(self.record.first_slot, self.record.slots)
    }

    /// Returns the entries that it may have. One that may use no function has none.
    #[must_use]
    pub const fn entries(&self) -> u32 {
        if self.record.grant.functions.is_empty() { 0 } else { self.file.quota.entries }
    }

    /// Returns the part of these entries that no other tenant can take.
    #[must_use]
    pub fn reserved_entries(&self) -> u32 {
        self.record.reserved_entries.unwrap_or(u32::MAX).min(self.entries())
    }

    /// Returns the external addresses that are its alone: the granted and the closing ones.
    /// Addresses within a VPN do not count.
    #[must_use]
    pub fn claims(&self) -> Vec<Prefix> {
        if self.file.has_vpn() {
            return Vec::new();
        }
        let TenantRecord { grant, rows, .. } = &self.record;
        let of_rows = rows.iter().map(|row| Prefix::alone(row.address.into()));
        let beyond = of_rows.filter(|it| !super::covers(&grant.addresses, it));
        grant.addresses.iter().copied().chain(beyond).collect()
    }

    /// Returns those of them that lead to it on the outside of the nodes.
    #[doc(hidden)]
    pub fn shared_claims(&self) -> Vec<Prefix> {
        if self.file.shares_outside() { self.claims() } else { Vec::new() }
    }
}

/// All tenants of a cluster at one moment, apart from [`super::DEFAULT_TENANT`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// The revision of the last change. 0 if the cluster has never metered its tenants.
    pub revision: u64,
    /// The tenants by their names.
    pub tenants: BTreeMap<Arc<str>, Arc<Tenant>>,
    /// The tenants that this program cannot read, with the reasons.
    pub unreadable: BTreeMap<Arc<str>, String>,
    /// Their ids, as far as it can read those.
    pub(crate) unreadable_ids: Vec<Option<u16>>,
    /// The provider edge.
    pub edge: Option<Arc<EdgeSettings>>,
    /// Why this program cannot read the file of the edge.
    pub unreadable_edge: Option<String>,
    #[doc(hidden)]
    pub index: Index,
}

/// Returns the id in the page of a tenant that is unreadable otherwise.
#[inline]
fn id_in(text: &str) -> Option<u16> {
    let record: serde_json::Value = serde_json::from_str(text).ok()?;
    record.get("id")?.as_u64()?.try_into().ok().filter(|id| *id != 0)
}

impl Roster {
    /// The beginning of the keys of its pages.
    pub const PREFIX: &str = TENANTS;

    /// Reads the pages. It takes the unchanged tenants from this roster.
    #[must_use]
    #[inline]
    pub fn updated(&self, pages: &Pages) -> Self {
        let index = pages.get(INDEX).and_then(|page| serde_json::from_str(&page.text).ok());
        let revision = pages.revision_of(INDEX);
        let index = index.unwrap_or_default();
        let mut next = Self { revision, index, ..Self::default() };
        let is_tenant = |(name, _): &(&str, &Page)| !name.starts_with('.');
        for (name, page) in pages.under(TENANTS).filter(is_tenant) {
            let known = self.tenants.get(name).filter(|it| it.revision == page.revision).cloned();
            match known.map_or_else(|| Tenant::read(page.revision, &page.text).map(Arc::new), Ok) {
                Ok(tenant) => drop(next.tenants.insert(name.into(), tenant)),
                Err(error) => {
                    next.unreadable.insert(name.into(), error.to_string());
                    next.unreadable_ids.push(id_in(&page.text));
                }
            }
        }
        match pages.get(EDGE_PAGE).map(|page| EdgeSettings::read(&page.text)).transpose() {
            Ok(edge) => next.edge = edge.map(Arc::new),
            Err(error) => next.unreadable_edge = Some(error.to_string()),
        }
        next
    }

    /// Returns the labels that customers hold.
    pub fn labels(&self) -> impl Iterator<Item = Label> {
        self.tenants.values().filter_map(|it| it.record.labels).flatten()
    }

    /// Describes each other customer that exchanges routes with this one, unless a file says that
    /// this is intended.
    pub fn leaks_of<'a>(&'a self, file: &'a TenantFile) -> impl Iterator<Item = String> {
        let others = self.tenants.values().map(|it| &it.file).filter(|it| it.name != file.name);
        others.filter_map(move |other| {
            let leak = |to: &TenantFile, from: &TenantFile| {
                let target = to.vpn.as_ref()?.leak_from(from.vpn.as_ref()?)?;
                Some(format!(
                    "the customer {} takes the routes of {} by the target {target}. If that is \
                     intended, add shared-targets = [\"{target}\"] to [vpn] of one of them",
                    to.name, from.name
                ))
            };
            leak(file, other).or_else(|| leak(other, file))
        })
    }

    /// Returns the first tenant with an address of some prefixes, and that prefix.
    #[doc(hidden)]
    pub fn claimant(&self, wanted: &[Prefix], except: &str) -> Option<(&str, Prefix)> {
        let mut others = self.tenants.iter().filter(|(name, _)| ***name != *except);
        others.find_map(|(name, other)| {
            let claims = other.claims();
            let taken = wanted.iter().find(|it| claims.iter().any(|claim| claim.overlaps(it)))?;
            Some((&**name, *taken))
        })
    }

    /// Says that there is no tenant of a name, and names a similar one.
    #[must_use]
    pub fn lacks(&self, name: &str) -> String {
        let similar = self.tenants.keys().find(|known| strsim::levenshtein(known, name) <= 2);
        match similar {
            Some(known) => format!("there is no tenant {name:?}: did you mean {known}?"),
            None => format!("there is no tenant {name:?}: `nearstate tenant list` names all"),
        }
    }
}

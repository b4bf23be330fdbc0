//! Finds the tenant of a frame: by its VLAN, or on the cluster's outside by its destination.

use crate::frame::{AttachmentId, LinkNumber};
use crate::packet::prefix::Prefix;
use crate::packet::prefix_ranges::PrefixRanges;
use crate::router::layout::Layout;
use hashbrown::HashMap;
use nearstate_store::{Address, TenantId};

/// IPv4 prefixes from this length on are listed address by address, which is found faster.
const LISTED_LENGTH_MIN: u8 = 28;

/// An attachment of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TenantAttachment {
    pub(super) tenant: TenantId,
    pub(super) attachment: AttachmentId,
}

/// What leads to a tenant.
#[derive(Clone, Copy, Debug)]
pub struct Listing<'a> {
    pub tenant: TenantId,
    pub layout: &'a Layout,
    /// Its addresses on the cluster's outside.
    pub prefixes: &'a [Prefix],
}

/// The VLANs and addresses of all tenants. It never changes, and all routers of a node share it.
#[derive(Debug, Default)]
pub struct Directory {
    /// By link and VLAN.
    attachments: Vec<Vec<Option<TenantAttachment>>>,
    listed: HashMap<u32, TenantId>,
    ranges: PrefixRanges,
    /// The tenant of each prefix in `ranges`.
    of_ranges: Vec<TenantId>,
    /// All prefixes, to tell whether another directory has the same.
    prefixes: Vec<Prefix>,
    /// The attachments of tenants on VLANs that the node has for itself.
    lost: Vec<(TenantId, AttachmentId)>,
}

impl Directory {
    /// Lists the tenants. The node's own attachments keep their VLANs, and so do earlier tenants.
    pub fn new<'a>(own: &Layout, tenants: impl Iterator<Item = Listing<'a>>) -> Self {
        let mut directory =
            Self { attachments: vec![Vec::new(); own.links.len()], ..Self::default() };
        let mut wide = Vec::new();
        for Listing { tenant, layout, prefixes } in tenants {
            for it in layout.attachments() {
                if own.attachment_at(it.link, it.vlan).is_some() {
                    directory.lost.push((tenant, it.id));
                    continue;
                }
                let Some(row) = directory.attachments.get_mut(usize::from(it.link.0)) else {
                    continue;
                };
                row.resize(row.len().max(usize::from(it.vlan) + 1), None);
                row[usize::from(it.vlan)]
                    .get_or_insert(TenantAttachment { tenant, attachment: it.id });
            }
            for prefix in prefixes {
                match prefix.ipv4_addresses().filter(|_| prefix.length() >= LISTED_LENGTH_MIN) {
                    Some(all) => directory.listed.extend(all.map(|it| (it.to_bits(), tenant))),
                    None => wide.push((*prefix, tenant)),
                }
            }
            directory.prefixes.extend(prefixes);
        }
        wide.sort_by_key(|(prefix, _)| (prefix.address(), prefix.length()));
        let (prefixes, of_ranges): (Vec<_>, _) = wide.into_iter().unzip();
        Self { ranges: PrefixRanges::new(&prefixes), of_ranges, ..directory }
    }

    /// Whether lines of the kernel path that were made with `earlier` may now be wrong.
    pub(super) fn outdates(&self, earlier: &Self) -> bool {
        self.prefixes != earlier.prefixes || self.lost != earlier.lost
    }

    #[inline]
    pub(super) fn attachment_at(&self, link: LinkNumber, vlan: u16) -> Option<TenantAttachment> {
        *self.attachments.get(usize::from(link.0))?.get(usize::from(vlan))?
    }

    /// Returns the tenant that has an address on the cluster's outside.
    #[inline]
    pub(in crate::router) fn tenant_of(&self, address: &Address) -> Option<TenantId> {
        let listed = address.ipv4().and_then(|it| self.listed.get(&it.to_bits()));
        if listed.is_some() || self.of_ranges.is_empty() {
            return listed.copied();
        }
        self.of_ranges.get(self.ranges.longest(address)?).copied()
    }
}

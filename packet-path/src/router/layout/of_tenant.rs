//! Builds the layout of a tenant on the interfaces of a node's own layout.

use super::build::free_place;
use super::{Attachment, Layout, Link};
use crate::config::router::{LinkName, Named, RouterConfig};
use crate::frame::{AttachmentId, LinkNumber};
use crate::nf::topology::{INSIDE, OUTSIDE};
use crate::router::vrf::advertising::Advertisement;
use nearstate_placement::Side;

impl Layout {
    /// Returns the interface that an attachment names, if the node has it.
    pub fn link_named(&self, named: Named<'_>) -> Option<LinkNumber> {
        let number = match named.link(self.port_names()) {
            LinkName::Inside => Side::Inside.into(),
            LinkName::Outside => Side::Outside.into(),
            LinkName::Further(name) => self
                .link_numbers()
                .find(|it| self.link(*it).is_some_and(|link| link.name.as_deref() == Some(name)))?,
        };
        self.link(number).map(|_| number)
    }

    /// Makes the layout of a tenant. It lacks the attachments without a VLAN or an interface.
    pub fn of_tenant(&self, config: &RouterConfig, before: Option<&Self>) -> Self {
        let copy = |link: &Link| Link { name: link.name.clone(), by_vlan: Vec::new(), ..*link };
        let mut layout = Self::empty(config, self.board.clone());
        layout.links = self.links.iter().map(|link| link.as_ref().map(copy)).collect();
        (layout.poll_ms, layout.node_number) = (self.poll_ms, self.node_number);
        layout.port.clone_from(&self.port);
        let earlier = before.map_or(&[][..], |before| &before.attachments);
        layout.attachments.resize_with(earlier.len().max(2), || None);
        for named in config.named() {
            let Some((vlan, link)) = named.config.vlan.zip(self.link_named(named)) else {
                continue;
            };
            let former = before.and_then(|before| before.named(named.name));
            let at = match (named.name, former) {
                (INSIDE, _) => 0,
                (OUTSIDE, _) => 1,
                (_, Some(former)) => former.id.0.into(),
                (_, None) => free_place(&mut layout.attachments, earlier),
            };
            let Some(shared_mac) = self.link(link).map(|link| link.shared_mac) else { continue };
            let former = former.and_then(|former| former.advertisement.as_ref());
            layout.attachments[at] = Some(Attachment {
                id: AttachmentId(at as u16),
                name: named.name.to_owned(),
                zone: named.zone.to_owned(),
                link,
                vlan,
                advertisement: Advertisement::new(named.config, shared_mac, former),
                config: named.config.clone(),
            });
        }
        let ids: Vec<_> =
            [1, 0].map(AttachmentId).into_iter().chain(layout.ids().skip(2)).collect();
        layout.complete(&ids, config, before);
        layout
    }

    /// Whether a tenant reaches its outside by attachments of its own.
    pub(crate) fn has_outside(&self) -> bool {
        self.has_one_side || self.attachments().any(|attachment| attachment.zone == OUTSIDE)
    }

    /// Whether the layouts of tenants on another layout also fit this one.
    pub fn has_links_of(&self, other: &Self) -> bool {
        let name = |link: &Option<Link>| link.as_ref().map(|link| link.name.clone());
        self.links.iter().map(name).eq(other.links.iter().map(name))
    }

    /// Returns how many hosts the networks of the attachments can have, at most `most`.
    pub(in crate::router) fn hosts(&self, most: usize) -> usize {
        let networks = self.attachments().flat_map(|it| &it.config.addresses);
        let hosts = networks.map(|own| own.network.span()).map(|it| it.end() - it.start());
        let fixed: usize = self.attachments().map(|it| it.config.neighbours.len()).sum();
        let hosts = hosts.fold(0, u128::saturating_add).min(most as u128) as usize;
        hosts + fixed + self.gateways.len()
    }
}

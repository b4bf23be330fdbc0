//! Builds a layout from a checked configuration, with the numbers of the layout before it.

use super::{Attachment, Board, FarPeer, Gateway, Layout, Link, Own, UNTAGGED};
use crate::config::router::{
    BgpPeer, LinkName, Named, PortNames, RouterConfig, RouterSide, further_macs, node_mac,
};
use crate::frame::{AttachmentId, LinkNumber};
use crate::nf::topology::{INSIDE, OUTSIDE};
use crate::router::link_local;
use crate::router::neighbours::Station;
use crate::router::peers::Exchange;
use crate::router::routes::Routes;
use crate::router::vrf::advertising::Advertisement;
use nearstate_placement::Side;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Everything that a layout follows from.
#[derive(Clone, Copy, Debug)]
pub struct LayoutParts<'a> {
    pub config: &'a RouterConfig,
    pub cluster: &'a str,
    pub node: &'a str,
    pub port: Option<PortNames<'a>>,
    /// The layout in use.
    pub before: Option<&'a Layout>,
    pub exchange: Option<&'a Arc<Exchange>>,
}

/// Returns the first place from 2 on that is free now and was free before. Packets and sessions may
/// still name what was just removed.
pub(super) fn free_place<T>(now: &mut Vec<Option<T>>, before: &[Option<T>]) -> usize {
    let is_free = |list: &[Option<T>], at: usize| list.get(at).is_none_or(Option::is_none);
    let mut at = 2;
    while !is_free(now, at) || !is_free(before, at) {
        at += 1;
    }
    now.resize_with(now.len().max(at + 1), || None);
    at
}

impl Layout {
    /// Returns a layout without attachments and interfaces.
    pub(super) fn empty(config: &RouterConfig, board: Arc<Board>) -> Self {
        Self {
            attachments: Vec::new(),
            links: Vec::new(),
            own: Vec::new(),
            routes: Routes::default(),
            gateways: Vec::new(),
            far_peers: Vec::new(),
            poll_ms: config.poll_ms(),
            node_number: [0; 6],
            learning: Vec::new(),
            bfd_timing: config.bfd.timing(),
            clamps_mss: config.clamp_mss,
            has_one_side: config.has_one_side(),
            exchange: None,
            port: None,
            board,
        }
    }

    pub fn new(parts: LayoutParts<'_>) -> Self {
        let LayoutParts { config, before, exchange, .. } = parts;
        let mut layout = Self {
            exchange: exchange.cloned(),
            node_number: node_mac(parts.cluster, Side::Inside, parts.node).0,
            port: parts.port.map(|it| [it.inside, it.outside].map(str::to_owned)),
            ..Self::empty(config, before.map(|before| before.board.clone()).unwrap_or_default())
        };
        layout.attachments.resize_with(before.map_or(2, |it| it.attachments.len()), || None);
        layout.links.resize_with(before.map_or(2, |it| it.links.len()), || None);
        let mut ids: Vec<AttachmentId> = config
            .named()
            .map(|named| match named.name {
                OUTSIDE if config.has_one_side() => Side::Outside.into(),
                _ => layout.add_attachment(named, parts),
            })
            .collect();
        // Of equal routes, those of the outside come first.
        ids.swap(0, 1);
        layout.complete(&ids, config, before);
        layout
    }

    /// Adds what follows from the attachments. Of equal routes, those of earlier `ids` come first.
    pub(super) fn complete(
        &mut self,
        ids: &[AttachmentId],
        config: &RouterConfig,
        before: Option<&Self>,
    ) {
        let ordered = ids.iter().filter_map(|id| Some((*id, &self.attachment(*id)?.config)));
        self.routes = Routes::new(ordered);
        self.far_peers = config.peers().iter().filter_map(|it| self.far_peer(it, config)).collect();
        self.own = self.own_addresses();
        self.own.iter().for_each(|own| self.routes.note_own(&own.address));
        self.add_gateways(config, before);
    }

    fn add_attachment(&mut self, named: Named<'_>, parts: LayoutParts<'_>) -> AttachmentId {
        let link = self.add_link(named, parts);
        let vlan = named.config.vlan.unwrap_or(UNTAGGED);
        let earlier = parts.before.and_then(|before| before.named(named.name));
        let before = parts.before.map_or(&[][..], |before| &before.attachments);
        let at = match (earlier, [INSIDE, OUTSIDE].iter().position(|side| *side == named.name)) {
            (_, Some(side)) => side,
            (Some(earlier), None) => earlier.id.0.into(),
            (None, None) => free_place(&mut self.attachments, before),
        };
        let id = AttachmentId(at as u16);
        let Link { by_vlan, shared_mac, node_mac, lead, .. } =
            self.links[usize::from(link.0)].as_mut().expect("`add_link` has added it");
        by_vlan.resize(by_vlan.len().max(usize::from(vlan) + 1), None);
        by_vlan[usize::from(vlan)] = Some(id);
        lead.get_or_insert(id);
        let for_peers = parts
            .config
            .advertises_to_peer(named)
            .then(|| Advertisement::for_peers(named.config, *node_mac));
        let former = earlier.and_then(|earlier| earlier.advertisement.as_ref());
        self.attachments[at] = Some(Attachment {
            id,
            name: named.name.to_owned(),
            zone: named.zone.to_owned(),
            link,
            vlan,
            advertisement: for_peers
                .flatten()
                .or_else(|| Advertisement::new(named.config, *shared_mac, former)),
            config: RouterSide {
                node_addresses: parts.config.node_addresses_of(named),
                ..named.config.clone()
            },
        });
        id
    }

    /// Returns the number of an attachment's interface. Its first attachment sets its addresses.
    fn add_link(&mut self, named: Named<'_>, parts: LayoutParts<'_>) -> LinkNumber {
        let LayoutParts { config, cluster, node, port, before, .. } = parts;
        let of_side = |side| [config.shared_mac(cluster, side), node_mac(cluster, side, node)];
        let (at, name, [shared, own]) = match named.link(port) {
            LinkName::Inside => (0, None, of_side(Side::Inside)),
            LinkName::Outside => (1, None, of_side(Side::Outside)),
            LinkName::Further(name) => {
                let before = before.map_or(&[][..], |before| &before.links);
                let has_name = |it: &Option<Link>| {
                    it.as_ref().is_some_and(|it| it.name.as_deref() == Some(name))
                };
                let known = [&self.links[..], before].map(|list| list.iter().position(has_name));
                let at =
                    known[0].or(known[1]).unwrap_or_else(|| free_place(&mut self.links, before));
                (at, Some(name.to_owned()), further_macs(cluster, node))
            }
        };
        self.links[at].get_or_insert_with(|| Link {
            name,
            shared_mac: named.config.mac.unwrap_or(shared),
            node_mac: named.config.node_mac.unwrap_or(own),
            lead: None,
            by_vlan: Vec::new(),
        });
        LinkNumber(at as u8)
    }

    fn far_peer(&self, peer: &BgpPeer, config: &RouterConfig) -> Option<FarPeer> {
        let attachment = self.named(peer.multihop.then(|| config.attachment_of(peer))??.name)?;
        let local = peer.local.or(attachment.config.node_address_like(peer.address))?.into();
        Some(FarPeer { station: Station::new(attachment.id, peer.address.into()), local })
    }

    fn own_addresses(&self) -> Vec<Own> {
        let mut own = Vec::new();
        for attachment in self.attachments() {
            let Some(Link { shared_mac, node_mac, .. }) = self.link(attachment.link) else {
                continue;
            };
            let shared = attachment.config.addresses.iter().map(|own| own.address);
            let shared =
                shared.filter(|it| !attachment.config.node_addresses.contains(it)).map(Into::into);
            let shared = shared.chain([link_local(*shared_mac)]);
            own.extend(shared.map(|address| Own { address, mac: *shared_mac, is_of_node: false }));
            let of_node = attachment.config.node_addresses.iter().map(|own| (*own).into());
            let far = self.far_peers.iter().filter(|it| it.station.attachment == attachment.id);
            let of_node = of_node.chain(far.map(|it| it.local)).chain([link_local(*node_mac)]);
            own.extend(of_node.map(|address| Own { address, mac: *node_mac, is_of_node: true }));
        }
        own.sort_by_key(|own| own.address);
        own.dedup_by_key(|own| own.address);
        own
    }

    fn add_gateways(&mut self, config: &RouterConfig, before: Option<&Self>) {
        let mut all = BTreeMap::new();
        let new = |station: Station| Gateway {
            station,
            has_rival: self.routes.has_rival(station),
            is_default: false,
            is_peer: false,
            has_bfd: false,
            status: before
                .and_then(|it| it.gateway(station))
                .map(|it| it.status.clone())
                .unwrap_or_default(),
        };
        for attachment in self.attachments() {
            for route in attachment.config.routes.iter().filter(|it| !it.is_blackhole()) {
                let station = Station::new(attachment.id, route.via.into());
                let gateway = all.entry(station).or_insert_with(|| new(station));
                gateway.is_default |= route.to.length() == 0;
                gateway.has_bfd |= route.has_bfd;
            }
        }
        let mut learning = Vec::new();
        for peer in config.peers() {
            let Some(attachment) = config.attachment_of(peer).and_then(|it| self.named(it.name))
            else {
                continue;
            };
            learning.extend((!peer.accept.is_empty()).then_some(attachment.id));
            if peer.multihop || peer.is_unnumbered() {
                continue;
            }
            let station = Station::new(attachment.id, peer.address.into());
            let gateway = all.entry(station).or_insert_with(|| new(station));
            gateway.is_peer = true;
            gateway.has_bfd |= peer.bfd;
        }
        (self.gateways, self.learning) = (all.into_values().collect(), learning);
    }
}

//! What follows from the router's configuration: attachments, addresses, routes and gateways.
//!
//! A layout never changes. All routers of a node share it, and get a new one after a reload.
//!
//! **Invariant:** An attachment and an interface keep their numbers from one layout to the next.
//! Test: `a_reload_keeps_numbers_neighbours_and_sessions`.

mod board;
mod build;
mod of_tenant;

pub use board::{BfdStanding, Board, Conflict, GatewayStatus, SilentHop, UnknownVlan};
pub use build::LayoutParts;

use super::election::Hearing;
use super::neighbours::Station;
use super::peers::{BfdEnds, Exchange};
use super::routes::Routes;
use crate::config::router::{PortNames, RouterConfigError, RouterSide};
use crate::frame::{AttachmentId, LINKS_MAX, LinkNumber, Wire};
use crate::nf::topology::{INSIDE, Topology};
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::prefix::Prefix;
use crate::router::vrf::advertising::Advertisement;
use crate::router::vrf::gateways::NextHop;
use nearstate_routing::{Neighbour, bfd};
use nearstate_store::Address;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The VLAN number that stands for frames without a tag.
pub const UNTAGGED: u16 = 0;

/// An interface, or one VLAN on it.
#[derive(Debug)]
pub struct Attachment {
    pub id: AttachmentId,
    pub name: String,
    pub zone: String,
    pub link: LinkNumber,
    pub vlan: u16,
    pub config: RouterSide,
    pub(super) advertisement: Option<Advertisement>,
}

impl Attachment {
    pub const fn wire(&self) -> Wire {
        Wire::new(self.link, self.vlan)
    }
}

/// An interface of the port.
#[derive(Debug)]
pub struct Link {
    /// The name of an interface beyond the port's two.
    pub name: Option<String>,
    pub(crate) shared_mac: MacAddress,
    pub node_mac: MacAddress,
    /// Its first attachment, on which the nodes notice the failure of the active one.
    pub lead: Option<AttachmentId>,
    /// The attachment of each VLAN, up to the highest.
    by_vlan: Vec<Option<AttachmentId>>,
}

/// An IP address of the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Own {
    pub(super) address: Address,
    pub(super) mac: MacAddress,
    /// Whether only this node has the address.
    pub(super) is_of_node: bool,
}

/// The gateway of a static route, or a BGP peer.
#[derive(Clone, Debug)]
pub struct Gateway {
    pub station: Station,

    /// Whether another gateway has a static route to one of its prefixes.
    pub(super) has_rival: bool,
    /// Whether it has a static default route.
    pub is_default: bool,
    pub is_peer: bool,
    pub has_bfd: bool,
    pub status: Arc<GatewayStatus>,
}

/// A BGP peer that routes lead to.
#[derive(Clone, Copy, Debug)]
pub struct FarPeer {
    /// Its address, with an attachment of its side.
    pub station: Station,
    pub local: Address,
}

impl FarPeer {
    /// Returns its name for the speaker.
    pub fn neighbour(&self) -> Neighbour {
        let near = Neighbour::from(self.station);
        Neighbour { link: near.link.far(), ..near }
    }
}

/// See the module documentation.
#[derive(Debug)]
pub struct Layout {
    /// By number. The list never gets shorter.
    attachments: Vec<Option<Attachment>>,
    /// By number.
    pub(crate) links: Vec<Option<Link>>,
    /// Sorted by address.
    pub(super) own: Vec<Own>,
    pub(super) routes: Routes,
    /// Sorted by station.
    pub gateways: Vec<Gateway>,
    pub far_peers: Vec<FarPeer>,
    /// The interval at which a backup polls the active node.
    pub poll_ms: u64,
    /// Decides between otherwise equal nodes in the election.
    pub(super) node_number: [u8; 6],
    /// The attachments with a peer that the node accepts routes from.
    pub(super) learning: Vec<AttachmentId>,
    pub(super) bfd_timing: bfd::Timing,
    pub(super) clamps_mss: bool,
    /// Whether the attachments of the inside also carry the clients of services.
    pub has_one_side: bool,
    /// The way to the BGP speaker, if there is one.
    pub(super) exchange: Option<Arc<Exchange>>,
    pub board: Arc<Board>,
    /// The names of the port's two interfaces, as the node has found them at its start.
    port: Option<[String; 2]>,
}

impl Layout {
    pub fn port_names(&self) -> Option<PortNames<'_>> {
        self.port.as_ref().map(|[inside, outside]| PortNames { inside, outside })
    }

    /// Returns the name of each interface, with the Ethernet addresses that the node has on it.
    pub fn interfaces(&self) -> impl Iterator<Item = (&str, [MacAddress; 2])> {
        self.link_numbers().filter_map(|number| {
            let link = self.link(number)?;
            let of_port = || Some(self.port.as_ref()?[number.side()? as usize].as_str());
            Some((link.name.as_deref().or_else(of_port)?, [link.shared_mac, link.node_mac]))
        })
    }

    /// Whether this layout can follow another one in a running node. Interfaces must keep their
    /// Ethernet addresses, because neighbours, steerers and other nodes remember them.
    pub fn can_follow(&self, before: &Self) -> bool {
        let macs = |link: &Link| [link.shared_mac, link.node_mac];
        self.link_numbers().all(|number| {
            let both = self.link(number).zip(before.link(number));
            usize::from(number.0) < LINKS_MAX
                && both.is_none_or(|(new, old)| macs(new) == macs(old))
        })
    }

    /// Returns the interfaces that another layout lacks.
    pub fn links_beyond(&self, other: &Self) -> impl Iterator<Item = LinkNumber> {
        self.link_numbers().filter(|number| other.link(*number).is_none())
    }

    pub fn attachments(&self) -> impl Iterator<Item = &Attachment> + Clone {
        self.attachments.iter().flatten()
    }

    pub fn attachment(&self, id: AttachmentId) -> Option<&Attachment> {
        self.attachments.get(usize::from(id.0))?.as_ref()
    }

    pub fn named(&self, name: &str) -> Option<&Attachment> {
        self.attachments().find(|attachment| attachment.name == name)
    }

    /// Returns the name of an attachment; an empty one if it was removed.
    pub fn name_of(&self, id: AttachmentId) -> &str {
        self.attachment(id).map_or("", |attachment| &attachment.name)
    }

    /// Returns all numbers that attachments have or had.
    pub(crate) fn ids(&self) -> impl Iterator<Item = AttachmentId> + use<> {
        (0..self.attachments.len() as u16).map(AttachmentId)
    }

    pub fn link(&self, number: LinkNumber) -> Option<&Link> {
        self.links.get(usize::from(number.0))?.as_ref()
    }

    /// Returns the numbers of the interfaces in use.
    pub fn link_numbers(&self) -> impl Iterator<Item = LinkNumber> {
        (0..).zip(&self.links).filter(|(_, link)| link.is_some()).map(|(at, _)| LinkNumber(at))
    }

    /// Returns the attachment of the frames that arrive on an interface with a VLAN's number.
    #[inline]
    pub fn attachment_at(&self, link: LinkNumber, vlan: u16) -> Option<AttachmentId> {
        *self.link(link)?.by_vlan.get(usize::from(vlan))?
    }

    /// Whether inside and outside are the only attachments, each untagged on its own interface.
    pub(crate) fn is_plain(&self) -> bool {
        self.attachments().all(|it| it.vlan == UNTAGGED && it.id.0 == u16::from(it.link.0))
            && self.attachments().count() == 2
            && !self.has_one_side
    }

    /// Whether the port has more than its two interfaces, and so notes that of each frame.
    pub(crate) fn has_further_links(&self) -> bool {
        self.link_numbers().any(|link| link.side().is_none())
    }

    /// Returns the entry of an address of the router.
    #[inline]
    pub(super) fn own(&self, address: &Address) -> Option<&Own> {
        let at = self.own.binary_search_by_key(address, |own| own.address).ok()?;
        self.own.get(at)
    }

    #[inline]
    pub fn gateway(&self, station: Station) -> Option<&Gateway> {
        let at = self.gateways.binary_search_by_key(&station, |gateway| gateway.station).ok()?;
        self.gateways.get(at)
    }

    /// Whether a neighbour has a static Ethernet address. The router then sends it no requests.
    pub(super) fn is_fixed(&self, station: Station) -> bool {
        let mut fixed =
            self.attachment(station.attachment).into_iter().flat_map(|it| &it.config.neighbours);
        fixed.any(|it| it.address == station.address.ip())
    }

    /// Returns the destinations of the networks and the static routes.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = Prefix> {
        self.routes.all().map(|route| route.to)
    }

    /// Returns the gateways that get requests, as the first router has last reported them.
    pub fn next_hops(&self) -> impl Iterator<Item = NextHop> {
        let asked = self.gateways.iter().filter(|gateway| !self.is_fixed(gateway.station));
        asked.map(|it| NextHop { station: it.station, is_silent: it.status.is_silent() })
    }

    /// Returns the BFD sessions that are up.
    pub fn bfd_ends(&self) -> Vec<BfdEnds> {
        let ends = |Gateway { station, status, .. }: &Gateway| {
            Some(BfdEnds {
                discriminators: status.discriminators()?,
                attachment: self.name_of(station.attachment).to_owned(),
                own: self.node_address_towards(*station)?.ip(),
                peer: station.address.ip(),
            })
        };
        self.gateways.iter().filter_map(ends).collect()
    }

    /// Returns the attachments with a link or an uplink that is down.
    pub fn lacking(&self, topology: &Topology) -> BTreeSet<String> {
        let uplinks = topology.uplinks.iter().filter(|it| it.is_down()).map(|it| &it.attachment);
        let cut = self.attachments().filter(|it| self.board.link(it.link).is_down);
        cut.map(|it| &it.name).chain(uplinks).chain(self.blocked()).cloned().collect()
    }

    /// Returns the attachments that have their carrier, but seem to pass no frames.
    pub fn blocked(&self) -> impl Iterator<Item = &String> {
        self.heard_so(|it| it.is_blocked)
    }

    /// Returns the attachments with a hearing that passes this test.
    #[doc(hidden)]
    pub fn heard_so(&self, test: fn(Hearing) -> bool) -> impl Iterator<Item = &String> {
        let passes = move |it: &&Attachment| test(self.board.election.hearing(it.wire()));
        self.attachments().filter(passes).map(|it| &it.name)
    }

    /// Checks that the chain has none of the router's addresses inside, and none of this node's.
    pub fn check_external(&self, external: &[Address]) -> Result<(), RouterConfigError> {
        let inside = self.attachments().filter(|it| it.zone == INSIDE);
        let inside = inside.flat_map(|it| &it.config.addresses).map(|own| own.address.into());
        let of_node = self.own.iter().filter(|own| own.is_of_node).map(|own| own.address);
        let own: BTreeSet<Address> = inside.chain(of_node).collect();
        match external.iter().find(|address| own.contains(address)) {
            Some(both) => Err(RouterConfigError::OfChain(both.ip())),
            None => Ok(()),
        }
    }

    /// Returns the address from which this node alone talks to a neighbour.
    pub fn node_address_towards(&self, neighbour: Station) -> Option<Address> {
        let attachment = self.attachment(neighbour.attachment)?;
        if super::is_link_local(&neighbour.address) {
            return Some(super::link_local(self.link(attachment.link)?.node_mac));
        }
        attachment.config.node_address_like(neighbour.address.ip()).map(Address::from)
    }
}

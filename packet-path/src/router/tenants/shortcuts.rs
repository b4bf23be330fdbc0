//! What the VRFs of tenants would decide for ordinary IPv4 packets, in a few adjacent lines of
//! the processor's cache.
//!
//! A router follows about fifteen pointers for a packet. With hundreds of tenants each of them
//! misses that cache. A tenant with zones, and every unusual packet, still takes its VRF.
//!
//! **Invariant:** A shortcut gives the result of the tenant's VRF. Test:
//! `shortcuts_of_tenants_agree_with_their_routers`.

use crate::frame::{AttachmentId, Frame, Wire};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::integers::get_array;
use crate::packet::mss;
use crate::router::edge::Treatment;
use crate::router::layout::Link;
use crate::router::{Vrf, destination, write_macs};
use crate::tenant_counts::TenantCounts;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_store::host::region::prefetch_value;
use nearstate_store::{Address, TenantId, Time};
use std::sync::Arc;

/// The number of sets in the table of routes. It takes 2 MiB.
const SETS: usize = 1 << 15;
/// Time after which a VRF with learned routes decides again. Their changes begin no epoch.
const LEARNED_ROUTE_MS: u64 = 1_000;

/// The IPv4 addresses from a first to a last one.
#[derive(Clone, Copy, Debug)]
struct Span(u32, u32);

impl Span {
    const EMPTY: Self = Self(u32::MAX, 0);

    fn around(addresses: impl Iterator<Item = IpAddr>) -> Self {
        addresses.fold(Self::EMPTY, |span, address| match address {
            IpAddr::V4(it) => Self(span.0.min(it.to_bits()), span.1.max(it.to_bits())),
            IpAddr::V6(_) => span,
        })
    }

    #[inline(always)]
    const fn holds(self, address: u32) -> bool {
        self.0 <= address && address <= self.1
    }
}

/// What most packets need to know of a tenant. It follows from its settings alone.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Summary {
    pub(super) counts: Arc<TenantCounts>,
    /// Whether its outside is that of the node's router.
    pub(super) shares_outside: bool,
    /// Whether the side of a packet tells its zone, and no learned route can change that.
    pub(super) is_simple: bool,
    /// Whether its VRF must admit each packet.
    pub(super) is_special: bool,
    pub(super) has_vpn: bool,
    is_unlimited: bool,
    /// Routes of another epoch are void.
    epoch: u32,
    /// Those of the attachments inside and outside, if the tenant is simple.
    wires: [Option<Wire>; 2],
    /// Hold all routes inside, and the router's other addresses.
    near: [Span; 2],
    /// Has only external addresses.
    external: Span,
}

impl Summary {
    pub(super) fn of(vrf: &Vrf, counts: Arc<TenantCounts>) -> Self {
        let Treatment { is_customer, has_vpn, .. } = vrf.treatment;
        let is_simple = !vrf.has_topology && !vrf.shares_inside && is_customer == has_vpn;
        let wire = |side: Side| {
            let it = vrf.interface(side);
            (is_simple && it.side == Some(side)).then(|| Wire::new(it.link, it.vlan))
        };
        let inside = vrf.layout.routes.all().filter(|route| {
            route.to.is_ipv4() && vrf.interface(route.attachment).side == Some(Side::Inside)
        });
        // The packets of a customer may stay inside.
        let inside = inside.filter(|_| !is_customer);
        let ends = inside.flat_map(|route| [*route.to.span().start(), *route.to.span().end()]);
        let inside = Span::around(ends.map(|bits| Address::from_octets(bits.to_be_bytes()).ip()));
        let own = vrf.layout.own.iter().filter_map(|own| own.address.ipv4());
        let others = Span::around(own.filter(|it| !inside.holds(it.to_bits())).map(IpAddr::V4));
        let mut all = vrf.external.iter().filter_map(Address::ipv4).map(u32::from);
        let follow = |span: Span, next: u32| match next.checked_sub(1) == Some(span.1) {
            true => Span(span.0, next),
            false => span,
        };
        let external = all.next().map_or(Span::EMPTY, |first| all.fold(Span(first, first), follow));
        Self {
            counts,
            shares_outside: !vrf.layout.has_outside() && !has_vpn,
            is_simple,
            is_special: vrf.treatment.is_special(),
            has_vpn,
            is_unlimited: vrf.treatment.is_unlimited,
            epoch: 0,
            wires: [Side::Inside, Side::Outside].map(wire),
            near: [inside, others],
            external,
        }
    }

    /// Spends one packet of the tenant's rate. Without a rate, the packet needs the counters only
    /// when it leaves.
    #[inline(always)]
    pub(super) fn admits(&self, now: Time) -> bool {
        if self.is_unlimited {
            prefetch_value(self.counts.first_word());
            return true;
        }
        self.counts.packets.admits(now)
    }

    #[inline(always)]
    pub(super) fn wire(&self, attachment: AttachmentId) -> Option<Wire> {
        *self.wires.get(usize::from(attachment.0))?
    }

    /// Takes a hop from a frame without its tag, if the router would only do that and pass it on.
    #[inline(always)]
    pub(super) fn forwards(&self, frame: &mut Frame, link: &Link) -> bool {
        let Some(to) = ipv4_destination(frame) else { return false };
        let side = frame.side;
        let (header, packet) = frame.as_mut_slice().split_at_mut(IP_AT);
        let header = EthernetFrame::new_unchecked(&*header);
        let mut packet = Ipv4Packet::new_unchecked(packet);
        let is_own = |mac: MacAddress| mac == link.shared_mac || mac == link.node_mac;
        let address = packet.destination();
        let is_forwarded = match side {
            Side::Inside => !self.near[0].holds(to) && !self.near[1].holds(to),
            Side::Outside => self.external.holds(to),
        } && is_own(header.destination())
            && !is_own(header.source())
            && !(address.is_multicast() || address.is_broadcast() || address.is_link_local())
            && packet.protocol() != ipv4::PROTOCOL_ICMP
            && packet.ttl() > 1;
        if is_forwarded {
            packet.take_hop();
        }
        is_forwarded
    }
}

#[inline(always)]
fn ipv4_destination(frame: &Frame) -> Option<u32> {
    let (header, packet) = frame.as_slice().split_first_chunk::<IP_AT>()?;
    let packet = Ipv4Packet::new_unchecked(packet.first_chunk::<{ ipv4::HEADER_BYTES }>()?);
    let is_ipv4 = EthernetFrame::new_unchecked(header).ether_type() == ethernet::TYPE_IPV4;
    is_ipv4.then(|| packet.destination().to_bits())
}

/// A tenant, a side and a destination, as one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RouteKey(u64);

impl RouteKey {
    /// Returns `None` for a frame that needs more than its route.
    #[inline(always)]
    pub(super) fn of(tenant: TenantId, frame: &Frame) -> Option<Self> {
        let to = ipv4_destination(frame).filter(|_| !frame.is_own && frame.cut_as.is_none())?;
        Some(Self::new(tenant, frame.side, to))
    }

    #[inline(always)]
    fn new(tenant: TenantId, side: Side, to: u32) -> Self {
        Self(u64::from(tenant.0) << 33 | (side as u64) << 32 | u64::from(to))
    }

    /// A sender that chooses colliding destinations only sends their packets to the routers.
    #[inline(always)]
    const fn set(self) -> usize {
        (self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SETS.ilog2())) as usize
    }
}

/// How packets to one destination leave by the attachment of their side.
#[derive(Clone, Copy, Debug, Default)]
struct CachedRoute {
    key: RouteKey,
    until_ns: u64,
    epoch: u32,
    mac: [u8; 6],
    is_from_node: bool,
    mtu: u16,
    /// 0 if segment sizes stay.
    clamp_mss_to: u16,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct RouteSet([CachedRoute; 2]);

/// The shortcuts of one router for all its tenants.
#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    /// By id.
    summaries: Vec<Option<Summary>>,
    /// Empty until there is a tenant.
    routes: Box<[RouteSet]>,
    last_epoch: u32,
    /// The tenants of [`Self::forget_routes`] that the kernel path has not taken, each once.
    changed: Vec<TenantId>,
    /// By id.
    is_changed: Vec<bool>,
}

impl Shortcuts {
    #[inline(always)]
    pub(super) fn summary(&self, tenant: TenantId) -> Option<&Summary> {
        self.summaries.get(usize::from(tenant.0))?.as_ref()
    }

    pub(super) fn set_summary(&mut self, tenant: TenantId, summary: Option<Summary>) {
        if self.routes.is_empty() {
            self.routes = vec![RouteSet::default(); SETS].into();
        }
        let at = usize::from(tenant.0);
        self.summaries.resize_with(self.summaries.len().max(at + 1), || None);
        self.summaries[at] = summary;
        self.is_changed.resize(self.summaries.len(), false);
        self.changed.reserve(self.summaries.len() - self.changed.len());
        self.forget_routes(tenant);
    }

    /// Must follow all work of a tenant's VRF that may change a route or a neighbour.
    #[inline]
    pub(super) fn forget_routes(&mut self, tenant: TenantId) {
        self.last_epoch = self.last_epoch.wrapping_add(1);
        if let Some(Some(summary)) = self.summaries.get_mut(usize::from(tenant.0)) {
            summary.epoch = self.last_epoch;
        }
        if let Some(is_changed @ false) = self.is_changed.get_mut(usize::from(tenant.0)) {
            *is_changed = true;
            self.changed.push(tenant);
        }
    }

    #[inline]
    pub(super) fn take_changed(&mut self) -> Option<TenantId> {
        self.changed.pop().inspect(|tenant| self.is_changed[usize::from(tenant.0)] = false)
    }

    /// Starts to load the route of a frame that is about to leave inside.
    #[inline(always)]
    pub(super) fn prefetch(&self, frame: &Frame) {
        // The bytes of another packet than IPv4 only select a useless set.
        let to = get_array(&*frame.bytes, IP_AT + ipv4::field::DESTINATION.start);
        let key = RouteKey::new(frame.mark().tenant, Side::Inside, u32::from_be_bytes(to));
        if let Some(RouteSet([first, _])) = self.routes.get(key.set()) {
            prefetch_value(&first.key);
        }
    }

    /// Addresses a frame by its route, if that is known. `link` returns the interface of a wire.
    #[inline(always)]
    pub(super) fn address<'a>(
        &self,
        now: Time,
        (summary, key): (&Summary, RouteKey),
        frame: &mut Frame,
        link: impl FnOnce(Wire) -> Option<&'a Link>,
    ) -> Option<()> {
        let route = self.routes.get(key.set())?.0.iter().find(|route| route.key == key)?;
        let attachment = frame.side.into();
        let holds = route.epoch == summary.epoch
            && now.0 < route.until_ns
            && usize::from(frame.len) <= IP_AT + usize::from(route.mtu);
        let link = link(summary.wire(attachment).filter(|_| holds)?)?;
        let from = if route.is_from_node { link.node_mac } else { link.shared_mac };
        if route.clamp_mss_to > 0 {
            mss::clamp(&mut frame.as_mut_slice()[IP_AT..], route.clamp_mss_to.into());
        }
        write_macs(frame, from, MacAddress(route.mac));
        frame.note_attachment(attachment);
        Some(())
    }

    /// Notes the route that a tenant's VRF has just given a frame.
    pub(super) fn note(&mut self, now: Time, key: RouteKey, vrf: &Vrf, frame: &Frame) {
        let interface = vrf.interface_of(frame);
        let Some(summary) = self.summary(vrf.tenant).filter(|_| interface.id == frame.side.into())
        else {
            return;
        };
        // The VRF must see the first use of an old entry, because that asks the neighbour again.
        let choice = vrf.choose_for_all_flows(frame.side, &destination(frame));
        let Some(refresh_at) = choice.and_then(|it| vrf.neighbours.refresh_at(it.hop)) else {
            return;
        };
        let longest =
            if vrf.learns.contains(&true) { now.plus_ms(LEARNED_ROUTE_MS) } else { refresh_at };
        let route = CachedRoute {
            key,
            until_ns: refresh_at.min(longest).0,
            epoch: summary.epoch,
            mac: EthernetFrame::new_unchecked(frame.as_slice()).destination().0,
            is_from_node: interface.source_mac != interface.shared_mac,
            mtu: interface.mtu as u16,
            clamp_mss_to: interface.clamp_mss_to.unwrap_or(0) as u16,
        };
        let Some(RouteSet(set)) = self.routes.get_mut(key.set()) else { return };
        // The older route of the set goes. Those to static neighbours never expire.
        if set[0].key != key {
            set[1] = set[0];
        }
        set[0] = route;
    }
}

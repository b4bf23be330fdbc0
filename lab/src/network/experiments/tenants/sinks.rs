//! Checks and counts each frame that leaves a node. Pure.

use super::tenant::{Label, Packet, SERVER, Tenant};
use core::net::SocketAddrV4;
use nearstate_nf_node::packet::headers::ethernet::{self, EthernetFrame};
use nearstate_nf_node::packet::headers::ipv4::Ipv4Packet;
use nearstate_nf_node::packet::headers::udp::{self, UdpDatagram};
use nearstate_placement::Side;
use std::collections::HashSet;

/// Packets and IP bytes to the outside, and then those to the inside.
pub(super) type Counts = [u64; 4];

/// A datagram that has left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) tenant: u16,
    side: Side,
    bytes: u16,
}

impl Delivery {
    pub(super) fn add_to(self, counts: &mut Counts) {
        let at = if self.side == Side::Outside { 0 } else { 2 };
        counts[at] += 1;
        counts[at + 1] += u64::from(self.bytes);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Flow {
    external: Option<SocketAddrV4>,
    /// By the side that the packet came from.
    has_passed: [bool; 2],
}

/// What has arrived of one tenant.
#[derive(Debug)]
pub(super) struct Sink {
    pub(super) tenant: Tenant,
    pub(super) counts: Counts,
    /// All flows that have sent a packet, or are about to.
    flows: Vec<Flow>,
}

impl Sink {
    pub(super) const fn flows_sent(&self) -> u64 {
        self.flows.len() as u64
    }

    /// Returns the known flows that have a mapping, each with it.
    pub(super) fn mappings(&self) -> impl Iterator<Item = (u32, SocketAddrV4)> {
        let known = (0..self.tenant.known_flows).zip(&self.flows);
        known.filter_map(|(number, flow)| Some((number, flow.external?)))
    }

    /// Returns a packet from this side for each known flow that has not had one since
    /// [`Sinks::forget_passes`].
    pub(super) fn lacking(&self, from: Side) -> impl Iterator<Item = Packet> {
        let known = (0..self.tenant.known_flows).zip(&self.flows);
        let lacking = known.filter(move |(_, flow)| !flow.has_passed[from as usize]);
        lacking.filter_map(move |(number, flow)| match from {
            Side::Inside => Some(self.tenant.request(number)),
            Side::Outside => Some(self.tenant.answer(number, flow.external?)),
        })
    }
}

/// The sinks of all tenants.
#[derive(Debug, Default)]
pub(super) struct Sinks {
    /// By the tenant's number.
    all: Vec<Option<Sink>>,
    /// The external endpoints of all flows.
    taken: HashSet<SocketAddrV4>,
    pub(super) checked: u64,
    pub(super) wrong: u64,
    pub(super) first_wrong: Option<String>,
}

impl Sinks {
    pub(super) fn add(&mut self, tenant: Tenant) {
        let at = usize::from(tenant.number);
        self.all.resize_with(self.all.len().max(at + 1), || None);
        let flows = vec![Flow::default(); tenant.known_flows as usize];
        self.all[at] = Some(Sink { tenant, counts: Counts::default(), flows });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Sink> {
        self.all.iter().flatten()
    }

    pub(super) fn of(&self, tenant: &Tenant) -> &Sink {
        self.all[usize::from(tenant.number)].as_ref().expect("a tenant has a sink")
    }

    /// Notes that a new flow sends its packet.
    pub(super) fn expect(&mut self, tenant: &Tenant, flow: u32) {
        if let Some(Sink { flows, .. }) = &mut self.all[usize::from(tenant.number)] {
            flows.resize(flows.len().max(flow as usize + 1), Flow::default());
        }
    }

    pub(super) fn forget_passes(&mut self) {
        let flows = self.all.iter_mut().flatten().flat_map(|sink| &mut sink.flows);
        flows.for_each(|flow| flow.has_passed = [false; 2]);
    }

    /// Takes a frame that has left on a side. Returns `None` for the routers' own frames.
    pub(super) fn take(&mut self, side: Side, frame: &[u8]) -> Option<Delivery> {
        let label = Label::at_end_of(frame)?;
        self.checked += 1;
        let mut delivery = None;
        if let Err(fault) = self.check(side, frame, label, &mut delivery) {
            self.wrong += 1;
            self.first_wrong.get_or_insert_with(|| {
                format!("flow {} of t{} {fault}: {frame:02x?}", label.flow, label.tenant)
            });
        }
        delivery
    }

    fn check(
        &mut self,
        side: Side,
        frame: &[u8],
        label: Label,
        delivery: &mut Option<Delivery>,
    ) -> Result<(), &'static str> {
        const DAMAGED: &str = "has a damaged packet";
        let sink = self.all.get_mut(usize::from(label.tenant)).and_then(Option::as_mut);
        let Sink { tenant, counts, flows } = sink.ok_or(DAMAGED)?;
        let (_, ip_at) = ethernet::network_header(frame).map_err(|_| DAMAGED)?;
        let header = EthernetFrame::new_unchecked(frame);
        let ip = Ipv4Packet::new_checked(&frame[ip_at..]).map_err(|_| DAMAGED)?;
        let is_on_own_wire = header.vlan().unwrap_or(0) == tenant.vlan(side);
        if ip.protocol() != udp::PROTOCOL {
            return require(is_on_own_wire && side == label.from, "has an error in another VLAN");
        }
        let flow = flows.get_mut(label.flow as usize).ok_or("has reached another's mapping")?;
        flow.has_passed[label.from as usize] = true;
        let bytes = ip.total_len() as u16;
        delivery.insert(Delivery { tenant: label.tenant, side, bytes }).add_to(counts);
        require(is_on_own_wire && side != label.from, "has a packet in another VLAN")?;
        let datagram = UdpDatagram::new_checked(ip.payload()).map_err(|_| DAMAGED)?;
        let from = SocketAddrV4::new(ip.source(), datagram.source_port());
        let to = SocketAddrV4::new(ip.destination(), datagram.destination_port());
        let is_for_neighbour = header.destination().0 == tenant.station(side, *to.ip());
        require(is_for_neighbour, "has a packet for another neighbour")?;
        if side == Side::Inside {
            return require(
                (from, to) == (SERVER, tenant.host(label.flow)),
                "reaches another host",
            );
        }
        require(to == SERVER && tenant.has_address(*from.ip()), "has another's address")?;
        match flow.external.replace(from) {
            Some(before) => require(before == from, "has changed its mapping"),
            None => require(self.taken.insert(from), "has the mapping of another flow"),
        }
    }
}

const fn require(holds: bool, fault: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(fault) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a packet as a node sends it to `wire`: translated, and for the next hop there.
    fn sent(packet: Packet, wire: Tenant, side: Side, end: SocketAddrV4) -> Vec<u8> {
        let (from, to) = if side == Side::Outside { (end, SERVER) } else { (SERVER, end) };
        let ends = [from, to].map(|it| nearstate_store::Endpoint::v4(it.ip().octets(), it.port()));
        let label = &packet.frame()[packet.frame().len() - 18..];
        let packet = nearstate_nf_node::packet::PacketBuilder::udp(ends[0], ends[1]).payload(label);
        let mut frame = packet.vlan(wire.vlan(side)).build();
        frame[..6].copy_from_slice(&wire.station(side, *to.ip()));
        frame
    }

    #[test]
    fn the_sinks_find_each_kind_of_crossing() {
        use Side::{Inside, Outside};
        let [a, b] = [1, 2].map(|it| {
            let mut tenant = Tenant::small(it);
            tenant.has_own_outside = true;
            tenant
        });
        let [of_a, also_of_a, of_b] = ["198.18.0.16:2000", "198.18.0.16:2001", "198.18.0.32:2000"]
            .map(|it| it.parse().unwrap());
        let mut for_stranger = sent(a.answer(0, of_a), a, Inside, a.host(0));
        for_stranger[..6].copy_from_slice(&b.station(Inside, *a.host(0).ip()));
        for (side, frame, fault) in [
            (Inside, sent(a.answer(0, of_a), a, Inside, a.host(0)), None),
            (Inside, sent(a.answer(0, of_a), b, Inside, a.host(0)), Some("in another VLAN")),
            (Inside, sent(a.answer(0, of_a), a, Inside, a.host(1)), Some("another host")),
            (Inside, sent(b.answer(Label::STRAY, of_a), a, Inside, a.host(0)), Some("reached")),
            (Inside, for_stranger, Some("another neighbour")),
            (Outside, sent(a.request(1), a, Outside, also_of_a), None),
            (Outside, sent(a.request(1), a, Outside, of_b), Some("another's address")),
            (Outside, sent(a.request(1), a, Outside, of_a), Some("mapping of another flow")),
            (Outside, sent(a.request(0), a, Outside, also_of_a), Some("changed its mapping")),
        ] {
            let mut sinks = Sinks::default();
            [a, b].into_iter().for_each(|tenant| sinks.add(tenant));
            sinks.take(Outside, &sent(a.request(0), a, Outside, of_a));
            assert_eq!((sinks.of(&a).counts, sinks.wrong), ([1, 46, 0, 0], 0));
            sinks.take(side, &frame);
            assert_eq!(sinks.wrong, u64::from(fault.is_some()), "{:?}", sinks.first_wrong);
            assert!(sinks.first_wrong.unwrap_or_default().contains(fault.unwrap_or_default()));
        }
    }
}

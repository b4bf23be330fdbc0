//! The tenants of the experiment: their files, their flows, and the frames of these.

use core::net::{Ipv4Addr, SocketAddrV4};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_placement::Side;
use nearstate_store::Endpoint;

/// The server of all flows, which is also the next hop outside.
pub(super) const SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 443);
/// The known flows of a small tenant, and the new ones that it has room for.
pub(super) const SMALL_FLOWS: u32 = 32;
pub(super) const SMALL_NEW_FLOWS: u32 = 16;
/// The hosts of known flows. They get answers, so they are static neighbours.
const HOSTS: u32 = 16;
/// The hosts of new flows.
const NEW_HOSTS: u32 = 250;
/// One of the firewall, and two of the NAT.
const FLOW_ENTRIES: u32 = 3;
/// The VLANs of tenants' own outsides follow those of the insides.
const OUTSIDE_VLANS: u16 = 2010;
/// Length of a frame with a tag.
const FRAME_BYTES: usize = 64;

/// The quotas that a flood exceeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) packets_per_s: u32,
    pub(super) new_flows_per_s: u32,
}

/// A tenant with the network 10.0.0.0/24. Number 0 is the cluster's own chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenant {
    /// Also its VLAN inside.
    pub(super) number: u16,
    pub(super) has_own_outside: bool,
    /// Flows with a lower number are *known*, and get answers. The others are *new*.
    pub(super) known_flows: u32,
    pub(super) entries: u32,
    is_large: bool,
    limits: Option<Limits>,
}

impl Tenant {
    /// Each of its four slots has room for all its flows.
    pub(super) const fn small(number: u16) -> Self {
        let known_flows = SMALL_FLOWS;
        let entries = 800;
        Self { number, has_own_outside: false, known_flows, entries, is_large: false, limits: None }
    }

    pub(super) const fn large(number: u16, known_flows: u32, new_flows: u32) -> Self {
        let entries = (known_flows + new_flows) * FLOW_ENTRIES + 1000;
        Self { known_flows, entries, is_large: true, ..Self::small(number) }
    }

    pub(super) const fn flooding(number: u16, limits: Limits) -> Self {
        Self { entries: 20_000, limits: Some(limits), ..Self::small(number) }
    }

    pub(super) fn name(&self) -> String {
        if self.number == 0 { DEFAULT_TENANT.to_owned() } else { format!("t{}", self.number) }
    }

    /// Returns 0 for frames without a tag.
    pub(super) const fn vlan(&self, side: Side) -> u16 {
        match side {
            Side::Inside => self.number,
            Side::Outside if self.has_own_outside => OUTSIDE_VLANS + self.number,
            Side::Outside => 0,
        }
    }

    /// Returns the first external address, and the number of bits in which the others differ.
    fn pool(&self) -> (Ipv4Addr, u32) {
        if self.number == 0 {
            return (Ipv4Addr::new(198, 19, 0, 0), 8);
        }
        let first = Ipv4Addr::new(198, 18, 0, 0).to_bits() + 16 * u32::from(self.number);
        (first.into(), if self.is_large { 4 } else { 0 })
    }

    pub(super) fn has_address(&self, address: Ipv4Addr) -> bool {
        let (first, bits) = self.pool();
        address.to_bits() >> bits == first.to_bits() >> bits
    }

    /// Returns the inside end of a flow. It is the same for all small tenants.
    pub(super) const fn host(&self, flow: u32) -> SocketAddrV4 {
        let (host, port) = match flow.checked_sub(self.known_flows) {
            None => (flow % HOSTS, 2_000 + flow / HOSTS),
            Some(new) => (new % NEW_HOSTS, 20_000 + new / NEW_HOSTS),
        };
        SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2 + host as u8), port as u16)
    }

    /// Returns the Ethernet address of a neighbour, which differs from VLAN to VLAN.
    pub(super) const fn station(&self, side: Side, address: Ipv4Addr) -> [u8; 6] {
        let [high, low] = self.vlan(side).to_be_bytes();
        [2, 0, 1, high, low, address.octets()[3]]
    }

    fn neighbour(&self, side: Side, address: Ipv4Addr) -> String {
        let station = self.station(side, address).map(|byte| format!("{byte:02x}"));
        format!("'{address} at {}'", station.join(":"))
    }

    /// Returns the tables of router and chain. `[router]` of the cluster's own chain is the node's.
    pub(super) fn tables(&self) -> String {
        let wire = |side| match self.vlan(side) {
            0 => "mac = '02:00:00:00:00:02'".to_owned(),
            vlan => format!("vlan = {vlan}"),
        };
        let hosts = (0..HOSTS).map(|flow| self.neighbour(Side::Inside, *self.host(flow).ip()));
        let mut text = format!(
            "[router.inside]\n{}\naddresses = ['10.0.0.1/24']\nneighbours = [{}]\n",
            wire(Side::Inside),
            hosts.collect::<Vec<_>>().join(", "),
        );
        if self.has_own_outside || self.number == 0 {
            text += &format!(
                "[router.outside]\n{}\naddresses = ['192.0.2.2/24']\n\
                 routes = ['default via {}']\nneighbours = [{}]\n",
                wire(Side::Outside),
                SERVER.ip(),
                self.neighbour(Side::Outside, *SERVER.ip()),
            );
        }
        let (first, bits) = self.pool();
        format!(
            "{text}[chain]\nfunctions = ['firewall', 'nat']\n\
             [chain.nat]\naddresses = ['{first}/{}']\nsecond_address = true\n",
            32 - bits
        )
    }

    /// Returns the file for `nearstate tenant apply`.
    pub(super) fn file(&self) -> String {
        let rates = match self.limits {
            Some(Limits { packets_per_s, new_flows_per_s }) => {
                format!("packets_per_s = {packets_per_s}\nnew_flows_per_s = {new_flows_per_s}")
            }
            None if self.is_large => "new_flows_per_s = 100000000".to_owned(),
            None => String::new(),
        };
        let name = self.name();
        let slots = if self.is_large { 1 } else { 4 };
        let entries = self.entries;
        let tables = self.tables();
        format!("name = '{name}'\nslots = {slots}\n[quota]\nentries = {entries}\n{rates}\n{tables}")
    }

    /// Builds a packet of a host.
    pub(super) fn request(&self, flow: u32) -> Packet {
        self.packet(Side::Inside, flow, self.host(flow), SERVER)
    }

    /// Builds a packet of the server.
    pub(super) fn answer(&self, flow: u32, external: SocketAddrV4) -> Packet {
        self.packet(Side::Outside, flow, SERVER, external)
    }

    fn packet(&self, side: Side, flow: u32, from: SocketAddrV4, to: SocketAddrV4) -> Packet {
        let [from, to] = [from, to].map(|end| Endpoint::v4(end.ip().octets(), end.port()));
        let label = Label { tenant: self.number, flow, from: side };
        let packet = PacketBuilder::udp(from, to).payload(&label.to_bytes());
        let frame =
            if self.vlan(side) == 0 { packet } else { packet.vlan(self.vlan(side)) }.build();
        let mut bytes = [0; FRAME_BYTES];
        bytes[..frame.len()].copy_from_slice(&frame);
        Packet { side, len: frame.len() as u8, bytes }
    }
}

/// A frame for a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub(super) side: Side,
    len: u8,
    bytes: [u8; FRAME_BYTES],
}

impl Packet {
    pub(super) fn frame(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

/// The payload of a packet, which tells a sink where the packet may arrive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Label {
    pub(super) tenant: u16,
    pub(super) flow: u32,
    pub(super) from: Side,
}

impl Label {
    /// The flow of a packet for the mapping of another tenant. It must not arrive anywhere.
    pub(super) const STRAY: u32 = u32::MAX;
    const BEGINS: [u8; 11] = *b"lab tenants";

    fn to_bytes(self) -> Vec<u8> {
        let from = [u8::from(self.from == Side::Outside)];
        [&Self::BEGINS[..], &self.tenant.to_be_bytes(), &self.flow.to_be_bytes(), &from].concat()
    }

    /// Reads the label at the end of a datagram, or of an ICMP error that quotes one.
    pub(super) fn at_end_of(frame: &[u8]) -> Option<Self> {
        let (before, &[high, low, a, b, c, d, from]) = frame.split_last_chunk::<7>()?;
        (before.last_chunk() == Some(&Self::BEGINS)).then(|| Self {
            tenant: u16::from_be_bytes([high, low]),
            flow: u32::from_be_bytes([a, b, c, d]),
            from: if from == 0 { Side::Inside } else { Side::Outside },
        })
    }
}

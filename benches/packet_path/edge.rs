//! A provider edge with 16 customers and a million prefixes, which `routed` measures in turn with
//! the NAT.
//!
//! Half of the prefixes lie behind 64 other edges, and half behind the customers' own routers. Each
//! packet goes to another prefix, in random order. Half of them come from the core.

use crate::routed::network;
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::frame::{BURST_MAX, Burst};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::pipe::driver::EdgePath;
use nearstate_placement::Side;
use nearstate_routing::IpNet;
use nearstate_routing::edge::{Label, Way};
use nearstate_store::Endpoint;
use nearstate_store::host::clock;
use std::error::Error;
use std::net::Ipv4Addr;
use std::time::Instant;

const CUSTOMERS: u32 = 16;
const PREFIXES: u32 = 1 << 20;
const EDGES: u32 = 64;
/// Packets in each direction.
const PACKETS: u32 = 1 << 16;
const ROUTER: &str = "inside.addresses = ['172.16.0.1/24']\noutside.addresses = ['192.0.2.2/24']\n\
    outside.neighbours = ['192.0.2.1 at 02:00:00:00:00:01']";
const FILTERS: &str = "policer.bits-per-s = 100_000_000_000\naccess-list.rules = [\
    'deny out tcp port 25', 'deny out udp port 137-139', 'deny out any from 192.168.0.0/16', \
    'allow out any from 10.0.0.0/8', 'deny in tcp port 23', 'allow in udp port 53', 'deny in any']";

/// An edge with its tables, and its packets.
pub(crate) struct Path {
    path: EdgePath,
    traffic: Traffic,
}

/// Returns the customer of a prefix, and whether the prefix lies behind another edge.
const fn place(prefix: u32) -> (u16, bool) {
    // Consecutive prefixes go to one customer, so that each table spreads over all networks.
    ((1 + prefix / (PREFIXES / CUSTOMERS)) as u16, prefix.is_multiple_of(2))
}

impl Path {
    /// With filters each customer has an access list and a policer.
    pub(crate) fn new(has_filters: bool) -> Result<Self, Box<dyn Error>> {
        let file = |number| {
            format!(
                "name = 'c{number}'\nvpn = {{ distinguisher = '1:{number}', targets = ['1:1'] }}\n\
                 {}\n[router.inside]\nvlan = {number}\naddresses = ['10.1.0.1/24']\n\
                 neighbours = ['10.1.0.2 at 02:00:00:00:01:02']",
                if has_filters { FILTERS } else { "" }
            )
        };
        let mut path = EdgePath::new(ROUTER, &(1..=CUSTOMERS).map(file).collect::<Vec<_>>())?;
        let edge = |number: u32| Ipv4Addr::new(10, 255, 1, (number % EDGES) as u8);
        for number in 0..EDGES {
            let label = Some(Label::from_bits(300 + number));
            let way = Way::Core { via: [192, 0, 2, 1].into(), label };
            path.transports.insert(IpNet::new(edge(number).into(), 32)?, &[way], 1)?;
        }
        for prefix in 0..PREFIXES {
            let (customer, is_remote) = place(prefix);
            let label = Label::from_bits(100 + u32::from(customer));
            let way = match is_remote {
                true => Way::Remote { edge: edge(prefix / 2), label },
                false => Way::Neighbour([10, 1, 0, 2].into()),
            };
            let table = &mut path.tables[usize::from(customer)];
            table.insert(IpNet::new(network(prefix).into(), 24)?, &[way], 1)?;
        }
        // The routers announce their addresses first.
        (0..CUSTOMERS).for_each(|_| path.round(clock::boot_now(), &mut Burst::new(), |_| {}));
        let mut this = Self { path, traffic: Traffic::default() };
        for direction in 0..2 {
            let prefixes = shuffled(PACKETS).into_iter().map(|it| it * (PREFIXES / PACKETS));
            prefixes.for_each(|prefix| this.add(prefix + direction));
        }
        Ok(this)
    }

    /// Adds a frame of 64 bytes to a prefix.
    fn add(&mut self, prefix: u32) {
        let (customer, is_remote) = place(prefix);
        let to = Endpoint::v4((network(prefix).to_bits() + 7).to_be_bytes(), 53);
        let packet = PacketBuilder::udp(Endpoint::v4([10, 1, 0, 9], 2000), to).payload(&[0; 18]);
        let side = if is_remote { Side::Inside } else { Side::Outside };
        let mut bytes = if is_remote { packet.vlan(customer).build() } else { packet.build() };
        bytes[..6].copy_from_slice(&self.path.router.mac(side).0);
        if !is_remote {
            let entry = (EdgePath::label_of(customer) << 12 | 0x140).to_be_bytes();
            bytes.splice(12..14, [0x88, 0x47].into_iter().chain(entry));
        }
        self.traffic.push(side, &bytes);
    }

    /// Sends all packets once. Returns nanoseconds per packet.
    pub(crate) fn run(&mut self) -> f64 {
        let Self { path, traffic } = self;
        let began = Instant::now();
        let mut burst = Burst::new();
        let mut left = 0;
        for first in (0..traffic.len()).step_by(BURST_MAX) {
            burst.extend((first..traffic.len().min(first + BURST_MAX)).map(|number| {
                let mut frame = path.pool.take().expect("there is a frame for each packet");
                traffic.fill(number, &mut frame);
                frame
            }));
            path.round(clock::boot_now(), &mut burst, |end| match end {
                Ok(_) => left += 1,
                Err(reason) => panic!("a packet was dropped: {reason:?}"),
            });
        }
        let ns = began.elapsed().as_nanos() as f64 / traffic.len() as f64;
        assert!(left >= traffic.len() && burst.is_empty(), "all packets leave without a chain");
        ns
    }
}

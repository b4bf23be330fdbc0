//! The measured network functions: their chains and the packets of their flows. Mappings live for
//! an hour, so that none expires while ten million flows are opened and measured.

use super::tables::{SLOTS, Shape};
use super::traffic::{SHORT, Traffic};
use nearstate_packet_path::packet::PacketBuilder;
use nearstate_packet_path::pipe::SteeredChain;
use nearstate_packet_path::{Chain, ChainConfig};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::error::Error;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Lifetime of idle flows.
const LIFETIME_S: u32 = 3_600;
/// Number of flows per inside host; their ports fit into one block.
const FLOWS_PER_HOST: u32 = 50;
/// Placeholder for the external addresses in a chain.
const POOL: &str = "POOL";

/// Kinds of packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packets {
    /// IPv4 from inside.
    Inside,
    /// IPv6 from inside, to an IPv4 host behind the NAT64 prefix.
    Inside6,
    /// IPv4 from outside, to a balanced service.
    Outside,
}

/// A measured chain.
#[derive(Debug)]
pub struct Function {
    /// Prefix of its row names.
    pub name: &'static str,
    /// Its configuration, with a placeholder for the external addresses.
    pub chain: &'static str,
    pub packets: Packets,
    /// Number of entries per flow.
    pub entries: u32,
}

/// All measured functions.
pub const FUNCTIONS: [Function; 5] = [
    Function {
        name: "nat44",
        chain: "functions = [\"nat\"]\n[nat]\naddresses = [\"POOL\"]\n[timeouts]\nudp_s = 3600",
        packets: Packets::Inside,
        entries: 2,
    },
    Function {
        name: "nat64",
        chain: "functions = [\"nat64\"]\n[nat64]\nprefix = \"2001:db8:64::/96\"\n\
                addresses = [\"POOL\"]\n[timeouts]\nudp_s = 3600",
        packets: Packets::Inside6,
        entries: 2,
    },
    Function {
        name: "firewall",
        chain: "functions = [\"firewall\"]\n[firewall]",
        packets: Packets::Inside,
        entries: 1,
    },
    Function {
        name: "firewall6",
        chain: "functions = [\"firewall\"]\n[firewall]",
        packets: Packets::Inside6,
        entries: 1,
    },
    Function {
        name: "lb",
        chain: "functions = [\"load-balancer\"]\n[load_balancer]\n\
                [[load_balancer.service]]\nprotocol = \"udp\"\naddress = \"203.0.113.80:53\"\n\
                backends = [{ endpoint = \"10.9.0.1:53\" }, { endpoint = \"10.9.0.2:53\" }]",
        packets: Packets::Outside,
        entries: 2,
    },
];

/// The function of most rows.
pub const NAT44: &Function = &FUNCTIONS[0];

impl Function {
    /// Returns the configuration of the chain for a number of flows.
    // Inlined, like `chain`, so that the caller compiles the parser of configurations.
    #[inline]
    pub fn config(&self, flows: u32) -> Result<ChainConfig, Box<dyn Error>> {
        let text = self.chain.replace(POOL, external_addresses(flows));
        let mut config: ChainConfig = toml::from_str(&text)?;
        // The packets go to port 53, where flows otherwise end after half a minute.
        config.timeouts.udp_s = LIFETIME_S;
        config.timeouts.dns_s = LIFETIME_S;
        Ok(config)
    }

    /// Creates the chain and the sizes of a store for a number of flows.
    #[inline]
    pub fn chain(&self, flows: u32, shape: Shape) -> Result<(SteeredChain, Shape), Box<dyn Error>> {
        let chain = SteeredChain::new(Arc::new(Chain::new(&self.config(flows)?, SLOTS)?), 7);
        // The table becomes four fifths full.
        let capacity = flows * self.entries / 4 * 5;
        let pools = chain.chain().pools().to_vec();
        Ok((chain, Shape { capacity, pools, ..shape }))
    }

    /// Returns the shortest packet of each of these flows.
    pub fn packets(&self, flows: &[u32]) -> Traffic {
        let mut traffic = Traffic::with_capacity(flows.len());
        for &flow in flows {
            traffic.push(self.side(), &self.packet(flow, SHORT));
        }
        traffic
    }

    /// Returns the side that its packets come from.
    pub const fn side(&self) -> Side {
        match self.packets {
            Packets::Inside | Packets::Inside6 => Side::Inside,
            Packets::Outside => Side::Outside,
        }
    }

    /// Builds a UDP packet of a flow, as a frame of this length.
    pub fn packet(&self, flow: u32, len: usize) -> Vec<u8> {
        let host = flow / FLOWS_PER_HOST;
        let number = flow % FLOWS_PER_HOST;
        let [_, b, c, d] = host.to_be_bytes();
        let port = 2000 + number as u16;
        let (source, destination, headers) = match self.packets {
            Packets::Inside => {
                (Endpoint::v4([10, b, c, d], port), Endpoint::v4([192, 0, 2, 1], 53), 42)
            }
            Packets::Inside6 => {
                let [high, low] = [(host >> 16) as u16, host as u16];
                let host = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, high, low);
                let server = Ipv6Addr::new(0x2001, 0xdb8, 0x64, 0, 0, 0, 0xc000, 0x0201);
                let server = Endpoint::new(IpAddr::V6(server), 53);
                (Endpoint::new(IpAddr::V6(host), port), server, 62)
            }
            Packets::Outside => {
                (Endpoint::v4([100, b, c, d], port), Endpoint::v4([203, 0, 113, 80], 53), 42)
            }
        };
        let bytes =
            PacketBuilder::udp(source, destination).payload(&vec![0; len - headers]).build();
        assert_eq!(bytes.len(), len, "headers of {headers} bytes");
        bytes
    }
}

/// Returns enough external addresses for a number of flows. Each host needs a free block in the
/// range of its slot, and some slots have more hosts than others. All sizes but the largest use 126
/// blocks per slot.
const fn external_addresses(flows: u32) -> &'static str {
    if flows <= 1 << 21 { "198.18.0.0/25" } else { "198.18.0.0/23" }
}

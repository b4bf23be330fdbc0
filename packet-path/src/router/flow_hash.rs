//! What the choice of a route reads of a packet besides its destination.

use super::{IP_AT, Passage, source};
use crate::frame::Frame;
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::{ipv6, tcp, udp};
use nearstate_store::{Address, splitmix};

/// A packet that leaves, or its flow. Most choices ask for none of this.
pub(crate) trait Leaving {
    fn source(&self) -> Address;

    /// Returns both ports of TCP or UDP. Other packets and all fragments have zeros.
    fn ports(&self) -> [u8; 4];

    /// Returns a number that is equal for the packets of a flow, at all nodes and in the kernel.
    fn flow_hash(&self) -> u64 {
        splitmix::mix(fold(&self.source()) ^ u64::from(u32::from_be_bytes(self.ports())))
    }
}

pub(super) fn fold(address: &Address) -> u64 {
    let [first, second] = address.words();
    splitmix::mix(splitmix::mix(first) ^ second)
}

impl Leaving for Frame {
    #[inline]
    fn source(&self) -> Address {
        source(self)
    }

    fn ports(&self) -> [u8; 4] {
        let bytes = &self.as_slice()[IP_AT..];
        let four = Ipv4Packet::new_unchecked(bytes);
        let (protocol, at) = match bytes[0] >> 4 {
            4 if four.flags_offset() & !ipv4::DONT_FRAGMENT != 0 => return [0; 4],
            4 => (four.protocol(), four.header_len()),
            _ => (bytes[ipv6::field::NEXT_HEADER], ipv6::HEADER_BYTES),
        };
        let transport =
            bytes.get(at..).filter(|_| [tcp::PROTOCOL, udp::PROTOCOL].contains(&protocol));
        transport.and_then(<[u8]>::first_chunk).copied().unwrap_or_default()
    }
}

impl Leaving for Passage {
    fn source(&self) -> Address {
        self.leaves.source
    }

    fn ports(&self) -> [u8; 4] {
        self.ports
    }
}

#[cfg(test)]
impl Leaving for Address {
    fn source(&self) -> Address {
        *self
    }

    fn ports(&self) -> [u8; 4] {
        [0; 4]
    }
}

//! ARP between IPv4 and Ethernet (RFC 826).

use crate::packet::headers::ethernet::MacAddress;
use crate::packet::integers::{get_array, get_u16, set_u16};
use core::fmt;
use core::net::Ipv4Addr;

/// Bytes of a message.
pub const MESSAGE_BYTES: usize = 28;
/// Operation that asks for the Ethernet address of the target.
pub const REQUEST: u16 = 1;
/// Operation that tells the Ethernet address of the sender.
pub const REPLY: u16 = 2;

/// Ethernet, IPv4, and the lengths of their addresses.
const KIND: [u8; 6] = [0, 1, 8, 0, 6, 4];

mod field {
    use core::ops::Range;
    pub(super) const KIND: Range<usize> = 0..6;
    pub(super) const OPERATION: usize = 6;
    pub(super) const SENDER_MAC: Range<usize> = 8..14;
    pub(super) const SENDER: Range<usize> = 14..18;
    pub(super) const TARGET_MAC: Range<usize> = 18..24;
    pub(super) const TARGET: Range<usize> = 24..28;
}

/// A view of an ARP message.
#[derive(Clone, Copy, Debug)]
pub struct ArpMessage<T>(T);

impl<T: AsRef<[u8]>> ArpMessage<T> {
    /// Creates a view without checks. Getters panic if the bytes are too short.
    pub const fn new_unchecked(bytes: T) -> Self {
        Self(bytes)
    }

    /// Creates a view of a complete message between IPv4 and Ethernet. Returns `None` for other
    /// bytes.
    pub fn new_checked(bytes: T) -> Option<Self> {
        let head = bytes.as_ref().get(..MESSAGE_BYTES)?;
        (head[field::KIND] == KIND).then_some(Self(bytes))
    }

    /// The operation: [`REQUEST`] or [`REPLY`].
    pub fn operation(&self) -> u16 {
        get_u16(self.0.as_ref(), field::OPERATION)
    }

    /// The sender's Ethernet address.
    pub fn sender_mac(&self) -> MacAddress {
        MacAddress(get_array(self.0.as_ref(), field::SENDER_MAC.start))
    }

    /// The sender's IPv4 address. It is unspecified in a probe (RFC 5227).
    pub fn sender(&self) -> Ipv4Addr {
        get_array::<4>(self.0.as_ref(), field::SENDER.start).into()
    }

    /// The target's Ethernet address. Receivers ignore it in a request.
    pub fn target_mac(&self) -> MacAddress {
        MacAddress(get_array(self.0.as_ref(), field::TARGET_MAC.start))
    }

    /// The IPv4 address that the message asks for or answers.
    pub fn target(&self) -> Ipv4Addr {
        get_array::<4>(self.0.as_ref(), field::TARGET.start).into()
    }
}

impl<T: AsRef<[u8]> + AsMut<[u8]>> ArpMessage<T> {
    /// Writes all fields of a message.
    pub fn fill(
        &mut self,
        operation: u16,
        (sender, sender_mac): (Ipv4Addr, MacAddress),
        (target, target_mac): (Ipv4Addr, MacAddress),
    ) {
        let bytes = self.0.as_mut();
        bytes[field::KIND].copy_from_slice(&KIND);
        set_u16(bytes, field::OPERATION, operation);
        bytes[field::SENDER_MAC].copy_from_slice(&sender_mac.0);
        bytes[field::SENDER].copy_from_slice(&sender.octets());
        bytes[field::TARGET_MAC].copy_from_slice(&target_mac.0);
        bytes[field::TARGET].copy_from_slice(&target.octets());
    }
}

impl<T: AsRef<[u8]>> fmt::Display for ArpMessage<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.operation() {
            REQUEST => write!(f, "ARP who has {}? tell {}", self.target(), self.sender()),
            REPLY => write!(f, "ARP {} is at {}", self.sender(), self.sender_mac()),
            other => write!(f, "ARP operation {other}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: [u8; MESSAGE_BYTES] =
        [0, 1, 8, 0, 6, 4, 0, 2, 2, 0, 0, 0, 0, 1, 10, 0, 0, 1, 2, 0, 0, 0, 0, 9, 10, 0, 0, 9];

    #[test]
    fn header_fields_are_read() {
        let message = ArpMessage::new_checked(&MESSAGE).unwrap();
        assert_eq!(message.operation(), REPLY);
        assert_eq!(message.sender(), Ipv4Addr::new(10, 0, 0, 1));
        assert_eq!(message.target(), Ipv4Addr::new(10, 0, 0, 9));
        assert_eq!(message.to_string(), "ARP 10.0.0.1 is at 02:00:00:00:00:01");
        assert!(ArpMessage::new_checked(&MESSAGE[..27]).is_none());
        let mut other = MESSAGE;
        other[3] = 1;
        assert!(ArpMessage::new_checked(&other).is_none(), "not about IPv4");
    }

    #[test]
    fn header_fields_are_written() {
        let mut bytes = [0xee; MESSAGE_BYTES];
        let end = |last| (Ipv4Addr::new(10, 0, 0, last), MacAddress([2, 0, 0, 0, 0, last]));
        ArpMessage::new_unchecked(&mut bytes).fill(REPLY, end(1), end(9));
        assert_eq!(bytes, MESSAGE);
    }
}

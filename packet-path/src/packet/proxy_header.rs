//! The header of the PROXY protocol, which tells a server the endpoints of a TCP connection.

use arrayvec::{ArrayString, ArrayVec};
use core::fmt::Write;
use nearstate_store::Endpoint;
use serde::{Deserialize, Serialize};

/// The longest header: a line of version 1.
const BYTES_MAX: usize = 107;
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2 with the command PROXY.
const PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

pub type ProxyHeader = ArrayVec<u8, BYTES_MAX>;

/// A version of the PROXY protocol. Settings give its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
#[non_exhaustive]
pub enum ProxyVersion {
    /// A line of text.
    V1 = 1,
    /// A binary header.
    V2 = 2,
}

impl TryFrom<u8> for ProxyVersion {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        match number {
            1 => Ok(Self::V1),
            2 => Ok(Self::V2),
            _ => Err("the PROXY protocol has the versions 1 and 2; leave the key out for none"),
        }
    }
}

impl From<ProxyVersion> for u8 {
    fn from(version: ProxyVersion) -> Self {
        version as Self
    }
}

impl ProxyVersion {
    /// Returns the header of a connection. Both endpoints have the same IP version.
    #[doc(hidden)]
    pub fn header(self, client: Endpoint, server: Endpoint) -> ProxyHeader {
        let is_v4 = server.ipv4().is_some();
        if self == Self::V1 {
            let mut line = ArrayString::<BYTES_MAX>::new();
            let family = if is_v4 { "TCP4" } else { "TCP6" };
            let [from, to] = [client.ip(), server.ip()];
            let ports = format_args!("{} {}", client.port, server.port);
            let written = write!(line, "PROXY {family} {from} {to} {ports}\r\n");
            debug_assert!(written.is_ok(), "the longest line fits");
            return line.bytes().collect();
        }
        let family = if is_v4 { TCP_OVER_IPV4 } else { TCP_OVER_IPV6 };
        let address_bytes = if is_v4 { 4 } else { 16 };
        let mut header = ProxyHeader::from_iter(SIGNATURE);
        header.extend([PROXY, family, 0, 2 * (address_bytes + 2)]);
        for end in [client, server] {
            header.extend(end.address.octets().into_iter().skip((16 - address_bytes).into()));
        }
        header.extend([client.port, server.port].into_iter().flat_map(u16::to_be_bytes));
        header
    }
}

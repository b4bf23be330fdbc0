//! Reads and writes the connection tracking of Linux (linux/netfilter/nfnetlink_conntrack.h).

use nearstate_nf_node::port::netlink::{ask_on, attribute, attributes, field, message, nested};
use nearstate_nf_node::service::take_over::{PacketEnds, TrackedFlow};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink::NETFILTER, socket_with};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
const PINGS: [u8; 2] = [1, 58];

const MESSAGE_NEW: u16 = 0x100;
const MESSAGE_GET: u16 = 0x101;
const MESSAGE_DELETE: u16 = 0x102;
/// Length of `struct nfgenmsg`.
const HEADER_BYTES: usize = 4;

// The attributes of an entry.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const PROTOCOL_INFO: u16 = 4;
const SOURCE_NAT: u16 = 6;
const STATUS: u16 = 3;
/// With the bit "confirmed", which the kernel sets first and does not let a message clear.
const ANSWERED_AND_ASSURED: u32 = 0b1110;
const TIMEOUT: u16 = 7;
const DESTINATION_NAT: u16 = 13;
const SEQUENCE_SHIFTS: [u16; 2] = [15, 16];
// Those of a tuple, and those within them.
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
const IPV4_ENDS: [u16; 2] = [1, 2];
const IPV6_ENDS: [u16; 2] = [3, 4];
const NUMBER: u16 = 1;
const PORTS: [u16; 2] = [2, 3];
// Those of TCP.
const TCP_INFO: u16 = 1;
const STATE: u16 = 1;
const FLAGS: [u16; 2] = [4, 5];
// Those of a translation.
const NAT_ADDRESS: u16 = 1;
const NAT_PORTS: u16 = 3;

/// From SYN_RECV to LAST_ACK. A client repeats an unanswered SYN, and the cluster takes that.
const OPEN_STATES: core::ops::RangeInclusive<u8> = 2..=6;
const ESTABLISHED: u8 = 3;
const BE_LIBERAL: u8 = 0x08;
/// Lifetimes of a written entry until its first packet, as the cluster's defaults.
const TCP_TIMEOUT_S: u32 = 7440;
const UDP_TIMEOUT_S: u32 = 300;

#[derive(Clone, Copy, Debug)]
pub(super) struct Tracked {
    pub(super) flow: TrackedFlow,
    /// Whether Linux changes its sequence numbers, as after a helper or a SYN proxy.
    pub(super) is_shifted: bool,
}

pub(super) struct Conntrack(OwnedFd);

pub(super) fn open_netfilter() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(NETFILTER))?)
}

pub(super) fn within(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

const fn reversed(PacketEnds { source, destination }: PacketEnds) -> PacketEnds {
    PacketEnds { source: destination, destination: source }
}

fn read_tuple(tuple: &[u8]) -> Option<(u8, PacketEnds)> {
    let addresses = within(tuple, ADDRESSES)?;
    let transport = within(tuple, TRANSPORT)?;
    let protocol = *within(transport, NUMBER)?.first()?;
    let end = |at: usize| {
        let address: IpAddr = match within(addresses, IPV4_ENDS[at]) {
            Some(bytes) => field::<4>(bytes, 0)?.into(),
            None => field::<16>(within(addresses, IPV6_ENDS[at])?, 0)?.into(),
        };
        let port = if matches!(protocol, TCP | UDP) {
            u16::from_be_bytes(field(within(transport, PORTS[at])?, 0)?)
        } else {
            0
        };
        Some(SocketAddr::new(address, port))
    };
    Some((protocol, PacketEnds { source: end(0)?, destination: end(1)? }))
}

/// Reads the entry of an open flow. Each request of a ping opens its flow anew.
fn read_entry(body: &[u8]) -> Option<Tracked> {
    let all = body.get(HEADER_BYTES..)?;
    let (protocol, arrives) =
        read_tuple(within(all, ORIGINAL)?).filter(|it| !PINGS.contains(&it.0))?;
    // An entry of a flow table has no state.
    let state =
        within(all, PROTOCOL_INFO).and_then(|it| within(within(it, TCP_INFO)?, STATE)?.first());
    let leaves = reversed(
        read_tuple(
            within(all, REPLY).filter(|_| state.is_none_or(|it| OPEN_STATES.contains(it)))?,
        )?
        .1,
    );
    let is_shifted = attributes(all).any(|(kind, _)| SEQUENCE_SHIFTS.contains(&kind));
    Some(Tracked { flow: TrackedFlow { protocol, arrives, leaves }, is_shifted })
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(it) => it.octets().into(),
        IpAddr::V6(it) => it.octets().into(),
    }
}

fn tuple(kind: u16, protocol: u8, PacketEnds { source, destination }: PacketEnds) -> Vec<u8> {
    let kinds = if source.is_ipv4() { IPV4_ENDS } else { IPV6_ENDS };
    let ends = [source, destination];
    let addresses = [0, 1].map(|at| attribute(kinds[at], &octets(ends[at].ip())));
    let [from, to] = [0, 1].map(|at| attribute(PORTS[at], &ends[at].port().to_be_bytes()));
    nested(
        kind,
        &[
            nested(ADDRESSES, &addresses),
            nested(TRANSPORT, &[attribute(NUMBER, &[protocol]), from, to]),
        ],
    )
}

fn without_window_checks(state: Option<u8>) -> Vec<u8> {
    let flags = FLAGS.map(|it| attribute(it, &[BE_LIBERAL; 2]));
    let all = Vec::from_iter(state.map(|it| attribute(STATE, &[it])).into_iter().chain(flags));
    nested(PROTOCOL_INFO, &[nested(TCP_INFO, &all)])
}

impl Conntrack {
    pub(super) fn open() -> io::Result<Self> {
        open_netfilter().map(Self)
    }

    pub(super) fn open_flows(&self) -> Result<Vec<Tracked>, String> {
        let all = ask_on(
            &self.0,
            &message(MESSAGE_GET, libc::NLM_F_DUMP, &[0; HEADER_BYTES]),
            read_entry,
        );
        all.map_err(|it| {
            format!("conntrack cannot be read: {it}; run this as root, with nf_conntrack_netlink")
        })
    }

    fn order(
        &self,
        kind: u16,
        flags: i32,
        flow: &TrackedFlow,
        parts: &[Vec<u8>],
    ) -> io::Result<()> {
        let family = if flow.arrives.source.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let body = [vec![family as u8, 0, 0, 0], parts.concat()].concat();
        ask_on(&self.0, &message(kind, flags | libc::NLM_F_ACK, &body), |_| None::<()>).map(drop)
    }

    /// Lets Linux go on with a TCP connection of which it has missed segments.
    pub(super) fn forget_windows(&self, flow: &TrackedFlow) -> io::Result<()> {
        self.order(
            MESSAGE_NEW,
            0,
            flow,
            &[tuple(ORIGINAL, TCP, flow.arrives), without_window_checks(None)],
        )
    }

    /// Writes a flow in place of the entries with its endpoints. Only IPv4 may be translated.
    pub(super) fn put(&self, flow: &TrackedFlow) -> io::Result<()> {
        let TrackedFlow { protocol, arrives, leaves } = *flow;
        let original = tuple(ORIGINAL, protocol, arrives);
        for rival in [original.clone(), tuple(REPLY, protocol, reversed(leaves))] {
            // Mostly there is none.
            let _ = self.order(MESSAGE_DELETE, 0, flow, &[rival]);
        }
        let translation = |kind, to: SocketAddr| {
            let ports = [1, 2].map(|bound| attribute(bound, &to.port().to_be_bytes()));
            nested(kind, &[attribute(NAT_ADDRESS, &octets(to.ip())), nested(NAT_PORTS, &ports)])
        };
        let timeout_s = if protocol == TCP { TCP_TIMEOUT_S } else { UDP_TIMEOUT_S };
        let mut parts = vec![
            original,
            tuple(REPLY, protocol, reversed(arrives)),
            attribute(STATUS, &ANSWERED_AND_ASSURED.to_be_bytes()),
            attribute(TIMEOUT, &timeout_s.to_be_bytes()),
        ];
        parts.extend(
            (arrives.source != leaves.source).then(|| translation(SOURCE_NAT, leaves.source)),
        );
        parts.extend(
            (arrives.destination != leaves.destination)
                .then(|| translation(DESTINATION_NAT, leaves.destination)),
        );
        parts.extend((protocol == TCP).then(|| without_window_checks(Some(ESTABLISHED))));
        self.order(MESSAGE_NEW, libc::NLM_F_CREATE, flow, &parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_connections_are_read_and_damaged_messages_do_no_harm() {
        let ends = |source: &str| PacketEnds {
            source: source.parse().unwrap(),
            destination: "[2001:db8::9]:443".parse().unwrap(),
        };
        let flow = TrackedFlow {
            protocol: TCP,
            arrives: ends("[fd00::5]:4000"),
            leaves: ends("[2001:db8::1]:7"),
        };
        let entry = |state| {
            [
                vec![0; HEADER_BYTES],
                tuple(ORIGINAL, TCP, flow.arrives),
                tuple(REPLY, TCP, reversed(flow.leaves)),
                without_window_checks(Some(state)),
            ]
            .concat()
        };
        assert_eq!(
            [1, 3, 7].map(|it| read_entry(&entry(it)).map(|it| it.flow)),
            [None, Some(flow), None]
        );
        for (at, byte) in (0..entry(3).len()).flat_map(|at| [(at, 0), (at, 5), (at, 255)]) {
            let mut damaged = entry(3);
            assert!(read_entry(&damaged[..at]).is_none_or(|it| it.flow == flow));
            damaged[at] = byte;
            read_entry(&damaged);
        }
    }
}

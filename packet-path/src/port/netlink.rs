//! Asks the kernel about its network interfaces (rtnetlink(7)). Unlike `/sys`, netlink always
//! describes the network namespace of the asking thread.
//!
//! The kernel answers under a lock that other programs may hold for long, so packet threads do not
//! ask.

use core::time::Duration;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
};
use rustix::time::Timespec;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

/// Length of `struct nlmsghdr`.
const MESSAGE_HEADER_BYTES: usize = 16;
/// Length of `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// Length of `struct ifaddrmsg`, which has the index at the same offset.
const ADDRESS_HEADER_BYTES: usize = 8;
/// Length of `struct rtattr`.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// Messages and attributes begin at multiples of this.
const ALIGNMENT: usize = 4;
/// Room for one datagram. The kernel fills at most 32 KiB.
const DATAGRAM_BYTES: usize = 32 << 10;

/// Offset of the interface's index in `struct ifinfomsg`. Its flags follow.
const INDEX_AT: usize = 4;
// Positions among the counters of `struct rtnl_link_stats64`.
const RX_DROPPED: usize = 6;
const TX_DROPPED: usize = 7;
const RX_MISSED_ERRORS: usize = 15;

/// `IFLA_EVENT_BONDING_FAILOVER` and `IFLA_EVENT_NOTIFY_PEERS`.
const EVENTS_OF_MOVES: [u32; 2] = [3, 4];

/// Kinds of interfaces that get their frames from members, even if they have none yet.
const KINDS_WITH_MEMBERS: [&str; 3] = ["bond", "bridge", "team"];
/// Kinds of interfaces that name their peer where others name their parent.
const KINDS_WITH_PEER: [&str; 2] = ["veth", "netkit"];

/// What the kernel reports about an interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) index: u32,
    /// The type in `ip link add`. Network cards have none.
    kind: String,
    /// Index of the parent or the peer; 0 if there is none.
    parent: u32,
    /// Index of the interface that this one is a member of; 0 if there is none.
    master: u32,
    flags: i32,
    /// Its Ethernet address, if it has one.
    pub(super) address: Option<[u8; 6]>,
    pub(super) mtu: usize,
    /// Number of receive queues that the kernel has room for.
    pub(super) receive_queues_max: usize,
    /// How often the carrier was lost so far.
    pub(super) carrier_losses: u32,
    /// Received frames that the driver or the kernel dropped.
    pub(super) rx_dropped: u64,
    /// Frames that the card had no room for.
    pub(super) rx_missed: u64,
    /// Frames that were dropped on their way out.
    pub(super) tx_dropped: u64,
    /// Whether the interface has just reached another port of a switch: a bond has failed over, or
    /// a virtual machine has migrated.
    pub(super) has_moved: bool,
}

impl Report {
    /// Reads the body of a message about an interface.
    fn read(body: &[u8]) -> Option<Self> {
        // A bridge sends messages of its own family about its ports, also when one leaves it.
        if i32::from(*body.first()?) != libc::AF_UNSPEC {
            return None;
        }
        let index = u32::from_ne_bytes(field(body, INDEX_AT)?);
        let flags = i32::from_ne_bytes(field(body, INDEX_AT + 4)?);
        let mut report = Self { index, flags, ..Self::default() };
        for (kind, value) in attributes(body.get(LINK_HEADER_BYTES..)?) {
            let number = field(value, 0).map_or(0, u32::from_ne_bytes);
            match kind {
                libc::IFLA_LINK => report.parent = number,
                libc::IFLA_MASTER => report.master = number,
                libc::IFLA_LINKINFO => report.kind = read_kind(value).unwrap_or_default(),
                libc::IFLA_ADDRESS => report.address = value.try_into().ok(),
                libc::IFLA_MTU => report.mtu = number as usize,
                libc::IFLA_NUM_RX_QUEUES => report.receive_queues_max = number as usize,
                libc::IFLA_CARRIER_DOWN_COUNT => report.carrier_losses = number,
                libc::IFLA_EVENT => report.has_moved = EVENTS_OF_MOVES.contains(&number),
                libc::IFLA_STATS64 => {
                    let count = |at: usize| field(value, at * 8).map_or(0, u64::from_ne_bytes);
                    report.rx_dropped = count(RX_DROPPED);
                    report.rx_missed = count(RX_MISSED_ERRORS);
                    report.tx_dropped = count(TX_DROPPED);
                }
                _ => {}
            }
        }
        // Notices of wireless drivers have the same type, but none of these attributes.
        (report.mtu > 0).then_some(report)
    }

    pub(super) const fn is_up(&self) -> bool {
        self.flags & libc::IFF_UP != 0
    }

    /// Whether the link can pass frames. The first flag falls at once, and the second one rises
    /// when the kernel is ready to send.
    pub(super) const fn has_carrier(&self) -> bool {
        self.flags & libc::IFF_LOWER_UP != 0 && self.flags & libc::IFF_RUNNING != 0
    }

    /// Whether the interface gets its frames from other interfaces, like a bond or a VLAN.
    pub(super) fn is_stacked(&self, all: &[Self]) -> bool {
        let kind = self.kind.as_str();
        KINDS_WITH_MEMBERS.contains(&kind)
            || (self.parent != 0 && !KINDS_WITH_PEER.contains(&kind))
            || all.iter().any(|other| other.master == self.index)
    }
}

fn read_kind(link_info: &[u8]) -> Option<String> {
    let (_, name) = attributes(link_info).find(|(kind, _)| *kind == libc::IFLA_INFO_KIND)?;
    Some(core::ffi::CStr::from_bytes_until_nul(name).ok()?.to_string_lossy().into_owned())
}

/// Returns the report of one interface.
pub(super) fn interface(index: u32) -> io::Result<Report> {
    ask(&request(index, libc::NLM_F_ACK), Report::read)?.pop().ok_or_else(|| Errno::NODEV.into())
}

/// Returns the reports of all interfaces.
pub(super) fn all_interfaces() -> io::Result<Vec<Report>> {
    ask(&request(0, libc::NLM_F_DUMP), Report::read)
}

/// An address of this host.
pub(super) struct AddressReport {
    /// Index of the interface.
    pub(super) index: u32,
    pub(super) address: IpAddr,
}

impl AddressReport {
    fn read(body: &[u8]) -> Option<Self> {
        let index = u32::from_ne_bytes(field(body, INDEX_AT)?);
        let all = body.get(ADDRESS_HEADER_BYTES..)?;
        let find = |wanted| attributes(all).find(|(kind, _)| *kind == wanted);
        // On a link between two hosts, `IFA_ADDRESS` is the address of the other one.
        let (_, value) = find(libc::IFA_LOCAL).or_else(|| find(libc::IFA_ADDRESS))?;
        let address = match i32::from(*body.first()?) {
            libc::AF_INET => field::<4>(value, 0)?.into(),
            libc::AF_INET6 => field::<16>(value, 0)?.into(),
            _ => return None,
        };
        Some(Self { index, address })
    }
}

/// Returns the addresses of all interfaces. Primary addresses come before secondary ones.
pub(super) fn all_addresses() -> io::Result<Vec<AddressReport>> {
    let request = message(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; ADDRESS_HEADER_BYTES]);
    ask(&request, AddressReport::read)
}

/// Sends a request, and collects reports until the kernel says that it is done.
fn ask<T>(request: &[u8], read: fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    ask_on(&open()?, request, read)
}

/// Sends a request, and reads answers up to the first acknowledgement or error.
pub fn ask_on<T>(
    socket: &OwnedFd,
    request: &[u8],
    read: fn(&[u8]) -> Option<T>,
) -> io::Result<Vec<T>> {
    send(socket, request, SendFlags::empty())?;
    let mut all = Vec::new();
    let mut datagram = vec![0; DATAGRAM_BYTES];
    loop {
        let (length, _) = recv(socket, &mut datagram[..], RecvFlags::empty())?;
        for (kind, body) in messages(&datagram[..length]) {
            match (i32::from(kind), read_errno(body)) {
                (libc::NLMSG_DONE | libc::NLMSG_ERROR, 0) => return Ok(all),
                (libc::NLMSG_DONE | libc::NLMSG_ERROR, errno) => {
                    return Err(io::Error::from_raw_os_error(errno));
                }
                _ => all.extend(read(body)),
            }
        }
    }
}

/// News about an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Report(Report),
    /// The interface of this index was removed, or has left the network namespace.
    Removed(u32),
}

impl Change {
    fn read((kind, body): (u16, &[u8])) -> Option<Self> {
        match kind {
            libc::RTM_NEWLINK => Report::read(body).map(Self::Report),
            libc::RTM_DELLINK => Some(Self::Removed(Report::read(body)?.index)),
            // The error is followed by the request.
            _ if i32::from(kind) == libc::NLMSG_ERROR && read_errno(body) == libc::ENODEV => {
                let index = field(body, size_of::<i32>() + MESSAGE_HEADER_BYTES + INDEX_AT)?;
                Some(Self::Removed(u32::from_ne_bytes(index)))
            }
            _ => None,
        }
    }
}

/// A socket to which the kernel announces the changes of all interfaces.
#[derive(Debug)]
pub(super) struct Subscription {
    socket: OwnedFd,
    datagram: Vec<u8>,
}

impl Subscription {
    pub(super) fn open() -> io::Result<Self> {
        let socket = open()?;
        bind(&socket, &SocketAddrNetlink::new(0, libc::RTMGRP_LINK as u32))?;
        Ok(Self { socket, datagram: vec![0; DATAGRAM_BYTES] })
    }

    /// Asks for the report of an interface. The answer is among the changes when this returns.
    pub(super) fn ask(&self, index: u32) -> io::Result<()> {
        send(&self.socket, &request(index, 0), SendFlags::empty())?;
        Ok(())
    }

    /// Waits until a change arrives or the timeout ends.
    pub(super) fn wait(&self, timeout: Duration) {
        let timeout = Timespec::try_from(timeout).ok();
        let _ = poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], timeout.as_ref());
    }

    /// Returns the changes that have arrived. The kernel drops changes if too many wait.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        while let Ok((length, _)) = recv(&self.socket, &mut self.datagram[..], RecvFlags::DONTWAIT)
        {
            changes.extend(messages(&self.datagram[..length]).filter_map(Change::read));
        }
        changes
    }
}

fn open() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?)
}

/// Returns a request for the report of an interface.
fn request(index: u32, flags: i32) -> Vec<u8> {
    let mut body = [0; LINK_HEADER_BYTES];
    body[INDEX_AT..][..4].copy_from_slice(&index.to_ne_bytes());
    message(libc::RTM_GETLINK, flags, &body)
}

pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4).into(), 0);
    bytes
}

pub fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | libc::NLA_F_NESTED as u16, &parts.concat())
}

pub fn message(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    let mut bytes = [&[0; MESSAGE_HEADER_BYTES], body].concat();
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
    bytes[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    bytes
}

fn read_errno(body: &[u8]) -> i32 {
    field(body, 0).map_or(libc::EPROTO, |code| i32::from_ne_bytes(code).saturating_neg())
}

pub fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Returns the type and the body of each message in a datagram.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    core::iter::from_fn(move || {
        let length = u32::from_ne_bytes(field(rest, 0)?) as usize;
        let message =
            (u16::from_ne_bytes(field(rest, 4)?), rest.get(MESSAGE_HEADER_BYTES..length)?);
        rest = rest.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        Some(message)
    })
}

/// Returns the type and the value of each attribute.
pub fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    core::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(field(rest, 0)?));
        let kind = u16::from_ne_bytes(field(rest, 2)?) & libc::NLA_TYPE_MASK as u16;
        let value = rest.get(ATTRIBUTE_HEADER_BYTES..length)?;
        rest = rest.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        Some((kind, value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_with_members_or_a_parent_are_stacked() {
        let table = [
            ("a card", "", 0, 0, false),
            ("a bond", "bond", 0, 0, true),
            ("a member of the bond", "", 0, 2, false),
            ("a bond without members", "bond", 0, 0, true),
            ("a VLAN", "vlan", 1, 0, true),
            ("one end of a pair", "veth", 9, 0, false),
            ("a synthetic card of Hyper-V", "", 0, 0, true),
            ("its virtual function", "", 0, 7, false),
        ];
        let report = |(index, (_, kind, parent, master, _))| Report {
            index,
            kind: String::from(kind),
            parent,
            master,
            ..Report::default()
        };
        let all: Vec<_> = (1..).zip(table).map(report).collect();
        for (report, (what, .., expected)) in all.iter().zip(table) {
            assert_eq!(report.is_stacked(&all), expected, "{what}");
        }
    }

    #[test]
    fn the_kernel_reports_the_loopback_interface() {
        let all = all_interfaces().unwrap();
        let loopback = all.iter().find(|report| report.index == 1).unwrap();
        assert!(!loopback.is_stacked(&all));
        assert_eq!(interface(1).unwrap().receive_queues_max, 1);
    }

    #[test]
    fn a_subscription_answers_for_present_and_missing_interfaces() {
        let missing = i32::MAX as u32;
        let mut subscription = Subscription::open().unwrap();
        subscription.ask(1).unwrap();
        subscription.ask(missing).unwrap();
        let changes = subscription.take_changes();
        assert!(changes.iter().any(|one| matches!(one, Change::Report(Report { index: 1, .. }))));
        assert!(changes.contains(&Change::Removed(missing)), "{changes:?}");
    }
}

//! Asks the kernel about its network interfaces (rtnetlink(7)). Unlike `/sys`, netlink always
//! describes the network namespace of the asking thread.
//!
//! The kernel answers under a lock that other programs may hold for long, so packet threads do not
//! ask.

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};
use std::io;
use std::os::fd::OwnedFd;

/// Length of `struct nlmsghdr`.
const MESSAGE_HEADER_BYTES: usize = 16;
/// Length of `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// Length of `struct rtattr`.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// Messages and attributes begin at multiples of this.
const ALIGNMENT: usize = 4;
/// Room for one datagram. The kernel fills at most 32 KiB.
const DATAGRAM_BYTES: usize = 32 << 10;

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
}

impl Report {
    /// Reads the body of a message about an interface.
    fn read(body: &[u8]) -> Option<Self> {
        let mut report = Self { index: u32::from_ne_bytes(field(body, 4)?), ..Self::default() };
        for (kind, value) in attributes(body.get(LINK_HEADER_BYTES..)?) {
            let number = field(value, 0).map_or(0, u32::from_ne_bytes);
            match kind {
                libc::IFLA_LINK => report.parent = number,
                libc::IFLA_MASTER => report.master = number,
                libc::IFLA_LINKINFO => report.kind = read_kind(value).unwrap_or_default(),
                _ => {}
            }
        }
        Some(report)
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

/// Returns the reports of all interfaces.
pub(super) fn all_interfaces() -> io::Result<Vec<Report>> {
    let socket = open()?;
    send(&socket, &request(0, libc::NLM_F_DUMP), SendFlags::empty())?;
    let mut all = Vec::new();
    let mut datagram = vec![0; DATAGRAM_BYTES];
    loop {
        let (length, _) = recv(&socket, &mut datagram[..], RecvFlags::empty())?;
        for (kind, body) in messages(&datagram[..length]) {
            match i32::from(kind) {
                libc::NLMSG_DONE => return Ok(all),
                libc::NLMSG_ERROR => return Err(io::Error::from_raw_os_error(read_errno(body))),
                _ => all.extend(Report::read(body)),
            }
        }
    }
}

fn open() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?)
}

/// Returns a request for the report of an interface.
fn request(index: u32, flags: i32) -> [u8; MESSAGE_HEADER_BYTES + LINK_HEADER_BYTES] {
    let mut bytes = [0; MESSAGE_HEADER_BYTES + LINK_HEADER_BYTES];
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes[4..6].copy_from_slice(&libc::RTM_GETLINK.to_ne_bytes());
    bytes[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    bytes[MESSAGE_HEADER_BYTES + 4..][..4].copy_from_slice(&index.to_ne_bytes());
    bytes
}

fn read_errno(body: &[u8]) -> i32 {
    field(body, 0).map_or(libc::EPROTO, |code| i32::from_ne_bytes(code).saturating_neg())
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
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
fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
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
        let report =
            |(index, &(_, kind, parent, master, _)): (u32, &(&str, &str, u32, u32, bool))| Report {
                index,
                kind: kind.to_owned(),
                parent,
                master,
            };
        let all: Vec<_> = (1..).zip(&table).map(report).collect();
        for (report, (what, .., expected)) in all.iter().zip(table) {
            assert_eq!(report.is_stacked(&all), expected, "{what}");
        }
    }

    #[test]
    fn the_kernel_reports_the_loopback_interface() {
        let all = all_interfaces().unwrap();
        let loopback = all.iter().find(|report| report.index == 1).unwrap();
        assert!(!loopback.is_stacked(&all));
    }
}

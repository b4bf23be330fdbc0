//! Keeps the first packets that the hold drops, and sends them to the nodes once these speak.
//!
//! Otherwise a client would wait 1 s to repeat its SYN, and a resolver 5 s. The packets and the
//! nodes' announcements come through nftables' log (linux/netfilter/nfnetlink_log.h).

use super::conntrack::{open_netfilter, within};
use super::hold::OldGateway;
use crate::cli::setup::Fallible;
use nearstate_nf_node::packet::offload::complete_partial_checksum;
use nearstate_nf_node::port::interface::Interface;
use nearstate_nf_node::port::netlink::{ask_on, attribute, field, message};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{RecvFlags, SendFlags, recv, send, sockopt};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// The group of the log. An announcement has a prefix there, and a held packet has none.
pub(super) const GROUP: u16 = 0x4e53;
/// The senders of further packets repeat them.
const HELD_BYTES_MAX: usize = 16 << 20;
/// By then clients have repeated their SYNs.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
const DATAGRAM_BYTES: usize = 1 << 17;

const MESSAGE_CONFIG: u16 = 0x401;
const COMMAND: u16 = 1;
const BIND: u8 = 1;
/// Length of `struct nlmsghdr` and `struct nfgenmsg`.
const HEADERS_BYTES: usize = 20;
// The attributes of a packet.
const ETHER_TYPE: u16 = 1;
const LINK: u16 = 4;
const SENDER: u16 = 8;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;
/// Offset of the address in `struct nfulnl_msg_packet_hw`.
const MAC_AT: usize = 4;

/// The number of held packets, and of those that went to the nodes.
#[derive(Clone, Copy, Default)]
pub(super) struct Relayed {
    pub(super) held: usize,
    pub(super) sent: usize,
}

struct Link {
    socket: OwnedFd,
    own: [u8; 6],
    cluster: Option<[u8; 6]>,
    /// Frames without their two Ethernet addresses.
    held: Vec<Vec<u8>>,
}

#[derive(Default)]
struct Links {
    by_index: BTreeMap<u32, Link>,
    held_bytes: usize,
    counts: Relayed,
}

impl Links {
    fn note(&mut self, datagram: &[u8]) -> Option<()> {
        let all = datagram.get(HEADERS_BYTES..)?;
        let link = self.by_index.get_mut(&u32::from_be_bytes(field(within(all, LINK)?, 0)?))?;
        if within(all, PREFIX).is_some_and(|it| it != b"\0") {
            link.cluster = Some(field(within(all, SENDER)?, MAC_AT)?);
        } else {
            let rest = [within(all, ETHER_TYPE)?.get(..2)?, within(all, PAYLOAD)?].concat();
            self.counts.held += 1;
            self.held_bytes += rest.len();
            link.held.extend((self.held_bytes <= HELD_BYTES_MAX).then_some(rest));
        }
        Some(())
    }

    fn send_held(&mut self) {
        for Link { socket, own, cluster, held } in self.by_index.values_mut() {
            let Some(cluster) = cluster else { continue };
            for rest in held.drain(..) {
                let mut frame = [&cluster[..], own, &rest].concat();
                complete_partial_checksum(&mut frame);
                self.counts.sent += usize::from(send(&*socket, &frame, SendFlags::empty()).is_ok());
            }
        }
    }

    fn run(mut self, log: &OwnedFd, done: &Sender<Relayed>) {
        let mut datagram = vec![0; DATAGRAM_BYTES];
        loop {
            match recv(log, &mut datagram[..], RecvFlags::empty()) {
                Ok((length, _)) => drop(self.note(&datagram[..length])),
                // At least one packet has found no room.
                Err(Errno::NOBUFS) => self.counts.held += 1,
                Err(Errno::INTR) => {}
                Err(_) => return,
            }
            // Before that, an answer would come to this host.
            if self.by_index.values().all(|it| it.cluster.is_some()) {
                self.send_held();
                let _ = done.send(self.counts);
            }
        }
    }
}

/// A thread that runs until the command ends, because neighbours need a moment to follow.
pub(super) struct Relay(Receiver<Relayed>);

impl Relay {
    pub(super) fn start(gateway: &OldGateway) -> Fallible<Self> {
        let log = open_netfilter()?;
        let body = [&[0, 0], &GROUP.to_be_bytes(), &attribute(COMMAND, &[BIND])[..]].concat();
        ask_on(&log, &message(MESSAGE_CONFIG, libc::NLM_F_ACK, &body), |_| None::<()>)?;
        sockopt::set_socket_recv_buffer_size_force(&log, HELD_BYTES_MAX)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&log, HELD_BYTES_MAX))?;
        let mut links = Links::default();
        for link in gateway.moved_links().filter(|it| it.name != "lo") {
            let socket = Interface::find(&link.name)?.packet_socket()?;
            ioctl_fionbio(&socket, false)?;
            let own = link.mac_octets()?;
            links
                .by_index
                .insert(link.index, Link { socket, own, cluster: None, held: Vec::new() });
        }
        let (done, counts) = channel();
        std::thread::spawn(move || links.run(&log, &done));
        Ok(Self(counts))
    }

    /// Returns `None` if a link has brought no announcement in time.
    pub(super) fn finish(self) -> Option<Relayed> {
        self.0.recv_timeout(ANNOUNCEMENT_TIMEOUT).ok()
    }
}

//! Decides which frames the packet sockets of an interface take.
//!
//! Packet sockets get a frame before the program of the kernel path does. If they took it, a frame
//! that the program forwards would leave twice. So with that path they ignore frames to the node's
//! Ethernet addresses. The program marks those that it leaves to a pipe, and returns them to the
//! interface's ingress, where the sockets take them.

use crate::frame::LinkNumber;
use crate::packet::headers::ethernet::MacAddress;
use crate::port::fanout_program::{if_equal, step};
use crate::port::interface::{self, Interface};
use libc::{
    BPF_ABS, BPF_H, BPF_LD, BPF_RET, BPF_W, PACKET_HOST, PACKET_OUTGOING, SKF_AD_MARK, SKF_AD_OFF,
    SKF_AD_PKTTYPE, sock_filter,
};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The mark of returned frames. The program has the same number.
pub(crate) const RETURNED_MARK: u32 = 0x4e53_5452;

/// A filter returns the number of bytes to keep.
const TAKE: sock_filter = step(BPF_RET, u32::MAX);
const IGNORE: sock_filter = step(BPF_RET, 0);

/// The packet sockets of a port, for each interface.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PacketSockets(pub(crate) BTreeMap<LinkNumber, Arc<Intake>>);

impl PacketSockets {
    /// Lets the sockets of an interface ignore frames to its own address, which are the host's.
    #[doc(hidden)]
    pub fn ignore_host(&self, link: LinkNumber) -> io::Result<()> {
        self.0.get(&link).map_or(Ok(()), |intake| intake.change(|it| it.ignores_host = true))
    }
}

/// The receiving sockets of one interface, for all pipes.
#[derive(Debug)]
#[doc(hidden)]
pub struct Intake {
    pub(crate) interface: Interface,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The addresses of which the program returns frames, if it is attached.
    returned: Option<[MacAddress; 2]>,
    ignores_host: bool,
    sockets: Vec<Weak<OwnedFd>>,
}

impl Intake {
    pub(super) fn new(interface: Interface) -> Self {
        Self { interface, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The guarded value is complete after every statement.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a new socket the present filter, and all later ones.
    pub(super) fn add(&self, socket: &Arc<OwnedFd>) -> io::Result<()> {
        let mut state = self.state();
        state.sockets.retain(|socket| socket.strong_count() > 0);
        state.sockets.push(Arc::downgrade(socket));
        interface::set_filter(socket.as_fd(), &mut filter(&state))
    }

    /// Sets the addresses of which the sockets take only returned frames.
    pub(crate) fn wait_for_return(&self, returned: Option<[MacAddress; 2]>) -> io::Result<()> {
        self.change(|state| state.returned = returned)
    }

    fn change(&self, change: impl FnOnce(&mut State)) -> io::Result<()> {
        let mut state = self.state();
        change(&mut state);
        let mut sockets = state.sockets.iter().filter_map(Weak::upgrade);
        sockets.try_for_each(|socket| interface::set_filter(socket.as_fd(), &mut filter(&state)))
    }
}

fn filter(&State { returned, ignores_host, .. }: &State) -> Vec<sock_filter> {
    let load = |at: i32| vec![step(BPF_LD | BPF_W | BPF_ABS, at as u32)];
    let ignore_to = |MacAddress([a, b, c, d, e, f])| {
        let rest = if_equal(u16::from_be_bytes([e, f]).into(), &[IGNORE]);
        let rest = [vec![step(BPF_LD | BPF_H | BPF_ABS, 4)], rest].concat();
        [load(0), if_equal(u32::from_be_bytes([a, b, c, d]), &rest)].concat()
    };
    let of_host = [load(SKF_AD_OFF + SKF_AD_PKTTYPE), if_equal(PACKET_HOST.into(), &[IGNORE])];
    [
        // Before Linux 6.2, a group of sockets also gets the frames that this host sends.
        load(SKF_AD_OFF + SKF_AD_PKTTYPE),
        if_equal(PACKET_OUTGOING.into(), &[IGNORE]),
        // Without a program of its own, the node has seen what another node's program returns.
        load(SKF_AD_OFF + SKF_AD_MARK),
        if_equal(RETURNED_MARK, &[if returned.is_some() { TAKE } else { IGNORE }]),
        returned.into_iter().flatten().flat_map(ignore_to).collect(),
        if ignores_host { of_host.concat() } else { Vec::new() },
        vec![TAKE],
    ]
    .concat()
}

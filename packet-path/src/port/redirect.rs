//! An XDP program that passes an interface's frames to XDP sockets. It has only five instructions,
//! which are written here, so that the build needs no BPF compiler.
//!
//! The program looks up the frame's queue in a map of sockets. Frames of queues without a socket go
//! to the kernel. Map, program and attachment last only as long as their descriptors. So the
//! interface returns to its earlier state when the node ends, for any reason.

use crate::bpf::{self, Kind, SocketMap};
use crate::port::interface::{Interface, InterfaceError};
use aya_obj::generated::bpf_insn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

// Constants from linux/if_link.h.
const FLAG_GENERIC: u32 = 1 << 1;
const FLAG_NATIVE: u32 = 1 << 2;

/// Offset of the queue number in the program's context.
const QUEUE_AT: i16 = 16;
/// Action that passes the frame to the kernel.
const PASS: i32 = 2;
const REDIRECT: i32 = 51;

/// `registers` has the source in its upper half, and the destination in the lower.
fn instruction(code: u8, registers: u8, off: i16, imm: i32) -> bpf_insn {
    let _bitfield_1 = bpf_insn::new_bitfield_1(registers & 0xf, registers >> 4);
    bpf_insn { code, _bitfield_1, off, imm }
}

/// `redirect_map(&sockets, context->rx_queue_index, XDP_PASS)`.
fn program(sockets: i32) -> [bpf_insn; 6] {
    [
        // r2 = *(u32 *)(r1 + QUEUE_AT)
        instruction(0x61, 0x12, QUEUE_AT, 0),
        // r1 = the map of this descriptor, in two halves
        instruction(0x18, 0x11, 0, sockets),
        instruction(0, 0, 0, 0),
        // r3 = PASS
        instruction(0xb7, 0x03, 0, PASS),
        // r0 = redirect_map(r1, r2, r3)
        instruction(0x85, 0, 0, REDIRECT),
        // return r0
        instruction(0x95, 0, 0, 0),
    ]
}

/// Where the XDP program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum XdpMode {
    /// Native mode: in the interface's driver.
    Native,
    /// Generic mode: in the kernel, after the driver. It works on every interface, but is slower.
    Generic,
}

/// An XDP program on an interface, with its map of sockets.
#[derive(Debug)]
pub(super) struct Redirect {
    sockets: SocketMap,
    pub(super) mode: XdpMode,
    /// Program and attachment. Both end when these descriptors are closed.
    _descriptors: [OwnedFd; 2],
}

impl Redirect {
    /// Attaches the program to an interface. `queues` is the maximum number of sockets.
    pub(super) fn attach(interface: &Interface, queues: u32) -> Result<Self, InterfaceError> {
        let failed = |action| move |source: io::Error| interface.error(action, source);
        let sockets = SocketMap::new(queues).map_err(failed("create the XDP map for"))?;
        let program = bpf::load(Kind::Xdp, "nearstate", &program(sockets.number()))
            .map_err(failed("load the XDP program for"))?;
        let attach = |flag| bpf::attach_xdp(program.as_fd(), interface.index, flag);
        let (link, mode) = match attach(FLAG_NATIVE) {
            Ok(link) => (link, XdpMode::Native),
            // An existing program stays, because another process has attached it.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EEXIST)) => {
                return Err(failed("attach a second XDP program to")(error));
            }
            Err(_) => {
                let link = attach(FLAG_GENERIC).map_err(failed("attach an XDP program to"))?;
                (link, XdpMode::Generic)
            }
        };
        Ok(Self { sockets, mode, _descriptors: [program, link] })
    }

    /// Passes the frames of a queue to a socket.
    pub(super) fn set(&self, queue: u32, socket: &OwnedFd) -> io::Result<()> {
        self.sockets.set(queue, socket.as_fd())
    }
}

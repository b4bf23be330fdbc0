//! An XDP program that passes an interface's frames to XDP sockets. It has only five instructions,
//! which are written here, so that the build needs no BPF compiler.
//!
//! The program looks up the frame's queue in a map of sockets. Frames of queues without a socket go
//! to the kernel. Map, program and attachment last only as long as their descriptors. So the
//! interface returns to its earlier state when the node ends, for any reason.

#![allow(unsafe_code)]

use crate::port::interface::{Interface, InterfaceError};
use core::ffi::c_long;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

// Constants from bpf(2) and linux/bpf.h.
const MAP_CREATE: c_long = 0;
const MAP_UPDATE: c_long = 2;
const PROGRAM_LOAD: c_long = 5;
const LINK_CREATE: c_long = 28;
const MAP_OF_SOCKETS: u32 = 17;
const PROGRAM_XDP: u32 = 6;
const ATTACH_XDP: u32 = 37;
const FLAG_GENERIC: u32 = 1 << 1;
const FLAG_NATIVE: u32 = 1 << 2;

/// Offset of the queue number in the program's context.
const QUEUE_AT: i16 = 16;
/// Action that passes the frame to the kernel.
const PASS: i32 = 2;
const REDIRECT: i32 = 51;

/// `struct bpf_insn`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// Source register in the upper half, destination register in the lower.
    registers: u8,
    offset: i16,
    value: i32,
}

const fn instruction(code: u8, registers: u8, offset: i16, value: i32) -> Instruction {
    Instruction { code, registers, offset, value }
}

/// `redirect_map(&sockets, context->rx_queue_index, XDP_PASS)`.
const fn program(sockets: i32) -> [Instruction; 6] {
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
    sockets: OwnedFd,
    pub(super) mode: XdpMode,
    /// Program and attachment. Both end when these descriptors are closed.
    _descriptors: [OwnedFd; 2],
}

impl Redirect {
    /// Attaches the program to an interface. `queues` is the maximum number of sockets.
    pub(super) fn attach(interface: &Interface, queues: u32) -> Result<Self, InterfaceError> {
        let failed = |action| move |source: io::Error| interface.error(action, source);
        let sockets = create(MAP_CREATE, &[MAP_OF_SOCKETS, 4, 4, queues])
            .map_err(failed("create the XDP map for"))?;
        let program = load(&sockets).map_err(failed("load the XDP program for"))?;
        let attach = |flag| {
            create(LINK_CREATE, &[program.as_raw_fd() as u32, interface.index, ATTACH_XDP, flag])
        };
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
        let key = queue;
        let value = socket.as_raw_fd() as u32;
        let attributes = [
            self.sockets.as_raw_fd() as u64,
            (&raw const key) as u64,
            (&raw const value) as u64,
            0,
        ];
        // SAFETY: key and value are live for the call, and have four bytes each, as the map
        // requires.
        unsafe { bpf(MAP_UPDATE, &attributes) }.map(drop)
    }
}

fn load(sockets: &OwnedFd) -> io::Result<OwnedFd> {
    /// First fields of the `union bpf_attr` of this command. The kernel takes the rest as 0.
    #[repr(C)]
    struct Attributes {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
        /// Log, kernel version, flags, name, device.
        rest: [u32; 12],
        attach_to: u32,
        padding: u32,
    }
    let instructions = program(sockets.as_raw_fd());
    let attributes = Attributes {
        kind: PROGRAM_XDP,
        count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        rest: [0; 12],
        attach_to: ATTACH_XDP,
        padding: 0,
    };
    // SAFETY: the instructions and the licence are live for the call, and the kernel checks the
    // rest. The call returns a new descriptor.
    unsafe { bpf(PROGRAM_LOAD, &attributes).map(|descriptor| OwnedFd::from_raw_fd(descriptor)) }
}

/// Runs a command with only numbers as attributes. It returns a new descriptor.
fn create(command: c_long, attributes: &[u32; 4]) -> io::Result<OwnedFd> {
    // SAFETY: none of the numbers is an address. The call returns a new descriptor.
    unsafe { bpf(command, attributes).map(|descriptor| OwnedFd::from_raw_fd(descriptor)) }
}

/// Calls bpf(2).
///
/// # Safety
/// `T` must be the beginning of the command's attributes, and everything that they point to must be
/// live.
unsafe fn bpf<T>(command: c_long, attributes: &T) -> io::Result<i32> {
    let length = size_of::<T>() as c_long;
    // SAFETY: the attributes are live, and `length` is their length. The caller guarantees that
    // their pointers are valid.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const *attributes, length) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}

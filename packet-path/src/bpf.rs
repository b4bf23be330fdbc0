//! The system call bpf(2), with typed arguments. Programs, maps and links last as long as their
//! descriptors.

#![allow(unsafe_code)]

use aya_obj::Map;
use aya_obj::generated::bpf_insn;
use core::ffi::c_long;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

// Constants from linux/bpf.h.
const MAP_CREATE: c_long = 0;
const MAP_UPDATE: c_long = 2;
const PROGRAM_LOAD: c_long = 5;
const TEST_RUN: c_long = 10;
const GET_INFO: c_long = 15;
const QUERY: c_long = 16;
const LINK_CREATE: c_long = 28;
const MAP_OF_SOCKETS: u32 = 17;
const ATTACH_XDP: u32 = 37;
const ATTACH_TCX_INGRESS: u32 = 46;
const BEFORE_ALL: u32 = 1 << 3;
/// Linux 6.11 knows this flag.
const TEST_WITH_SUM: u32 = 1 << 2;
/// Most tcx programs of an interface.
const PROGRAMS_MAX: usize = 64;
const NAME_BYTES: usize = 16;
/// Room for the end of the verifier's log.
const LOG_BYTES: usize = 1 << 16;

/// The type of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Classifier = 3,
    Xdp = 6,
}

/// Creates a map as a program defines it, with this number of entries.
pub(crate) fn create_map(map: &Map, entries: u32) -> io::Result<OwnedFd> {
    create(MAP_CREATE, [map.map_type(), map.key_size(), map.value_size(), entries, map.map_flags()])
}

/// A map from receive queues to XDP sockets.
#[derive(Debug)]
pub(crate) struct SocketMap(OwnedFd);

impl SocketMap {
    pub(crate) fn new(queues: u32) -> io::Result<Self> {
        create(MAP_CREATE, [MAP_OF_SOCKETS, 4, 4, queues]).map(Self)
    }

    /// Returns the number by which a program names the map.
    pub(crate) fn number(&self) -> i32 {
        self.0.as_raw_fd()
    }

    pub(crate) fn set(&self, queue: u32, socket: BorrowedFd<'_>) -> io::Result<()> {
        let value = socket.as_raw_fd() as u32;
        let mut attributes =
            [self.number() as u64, (&raw const queue) as u64, (&raw const value) as u64, 0];
        // SAFETY: key and value are live for the call, and have four bytes each, as the map
        // requires.
        unsafe { bpf(MAP_UPDATE, &mut attributes) }.map(drop)
    }
}

/// Loads a program. If the verifier refuses it, the error has the end of its log.
pub(crate) fn load(kind: Kind, name: &str, instructions: &[bpf_insn]) -> io::Result<OwnedFd> {
    /// First fields of the `union bpf_attr` of this command. The kernel takes the rest as 0.
    #[repr(C)]
    #[derive(Default)]
    struct Attributes {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
        log_level: u32,
        log_bytes: u32,
        log: u64,
        version_and_flags: [u32; 2],
        name: [u8; NAME_BYTES],
        interface: u32,
        attach_to: u32,
    }
    let mut attributes = Attributes {
        kind: kind as u32,
        count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        attach_to: if kind == Kind::Xdp { ATTACH_XDP } else { 0 },
        ..Attributes::default()
    };
    attributes.name[..NAME_BYTES - 1].iter_mut().zip(name.bytes()).for_each(|(to, it)| *to = it);
    let mut load = |log: &mut [u8]| {
        if !log.is_empty() {
            (attributes.log_level, attributes.log_bytes) = (1, log.len() as u32);
            attributes.log = log.as_mut_ptr() as u64;
        }
        // SAFETY: instructions, licence and log are live for the call, and have the given lengths.
        // The call returns a new descriptor.
        unsafe { bpf(PROGRAM_LOAD, &mut attributes).map(|number| OwnedFd::from_raw_fd(number)) }
    };
    load(&mut []).map_err(|error| {
        let mut log = vec![0; LOG_BYTES];
        let _ = load(&mut log);
        let log = String::from_utf8_lossy(&log);
        // The last line has only statistics.
        match log.trim_end_matches('\0').lines().filter(|line| !line.is_empty()).nth_back(1) {
            Some(reason) => io::Error::new(error.kind(), format!("{error}: {reason}")),
            None => error,
        }
    })
}

/// Attaches an XDP program to an interface.
pub(crate) fn attach_xdp(
    program: BorrowedFd<'_>,
    interface: u32,
    flags: u32,
) -> io::Result<OwnedFd> {
    create(LINK_CREATE, [program.as_raw_fd() as u32, interface, ATTACH_XDP, flags])
}

/// Attaches a classifier to the ingress of an interface, before all other programs.
pub(crate) fn attach_first(program: BorrowedFd<'_>, interface: u32) -> io::Result<OwnedFd> {
    create(LINK_CREATE, [program.as_raw_fd() as u32, interface, ATTACH_TCX_INGRESS, BEFORE_ALL])
}

/// Returns the id of the first tcx program at the ingress of an interface, if there is one.
pub(crate) fn first_program(interface: u32) -> io::Result<Option<u32>> {
    #[repr(C)]
    #[derive(Default)]
    struct Attributes {
        interface: u32,
        attached_to: u32,
        flags: [u32; 2],
        ids: u64,
        count: u32,
        /// Further lists, and the revision that the kernel writes.
        rest: [u32; 9],
    }
    let mut ids = [0_u32; PROGRAMS_MAX];
    let mut attributes = Attributes {
        interface,
        attached_to: ATTACH_TCX_INGRESS,
        ids: ids.as_mut_ptr() as u64,
        count: PROGRAMS_MAX as u32,
        ..Attributes::default()
    };
    // SAFETY: the list is live for the call, and has room for `count` ids. The attributes have all
    // fields that the kernel writes.
    unsafe { bpf(QUERY, &mut attributes) }?;
    Ok((attributes.count > 0).then_some(ids[0]))
}

/// Returns the id under which the kernel lists a program.
pub(crate) fn program_id(program: BorrowedFd<'_>) -> io::Result<u32> {
    #[repr(C)]
    struct Attributes {
        program: u32,
        bytes: u32,
        information: u64,
    }
    let mut kind_and_id = [0_u32; 2];
    let mut attributes = Attributes {
        program: program.as_raw_fd() as u32,
        bytes: size_of_val(&kind_and_id) as u32,
        information: kind_and_id.as_mut_ptr() as u64,
    };
    // SAFETY: the information is live for the call, and has the given length.
    unsafe { bpf(GET_INFO, &mut attributes) }?;
    Ok(kind_and_id[1])
}

/// Runs a classifier on a frame, as if that had arrived at the loopback interface. `context` is the
/// beginning of a `struct __sk_buff`, or empty. Nothing is sent. Returns the program's result.
/// With `is_summed` the frame has a sum as from a card, and the run fails if that becomes wrong.
pub(crate) fn test_run(
    program: BorrowedFd<'_>,
    frame: &mut [u8],
    context: &mut [u32],
    is_summed: bool,
) -> io::Result<i32> {
    #[repr(C)]
    #[derive(Default)]
    struct Attributes {
        program: u32,
        result: i32,
        /// Each pair is for input and for output.
        frame_bytes: [u32; 2],
        frames: [u64; 2],
        repeat_and_duration: [u32; 2],
        context_bytes: [u32; 2],
        contexts: [u64; 2],
        flags_and_processor: [u32; 2],
    }
    let mut attributes = Attributes {
        program: program.as_raw_fd() as u32,
        frame_bytes: [frame.len() as u32; 2],
        frames: [frame.as_mut_ptr() as u64; 2],
        context_bytes: [size_of_val(context) as u32; 2],
        contexts: [if context.is_empty() { 0 } else { context.as_mut_ptr() as u64 }; 2],
        flags_and_processor: [if is_summed { TEST_WITH_SUM } else { 0 }, 0],
        ..Attributes::default()
    };
    if frame.is_empty() {
        // To the kernel, a length of 0 means that the output has no limit.
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: frame and context are live for the call, and the kernel keeps to their lengths.
    unsafe { bpf(TEST_RUN, &mut attributes) }?;
    Ok(attributes.result)
}

/// Runs a command with only numbers as attributes. It returns a new descriptor.
fn create<const N: usize>(command: c_long, mut attributes: [u32; N]) -> io::Result<OwnedFd> {
    // SAFETY: none of the numbers is an address. The call returns a new descriptor.
    unsafe { bpf(command, &mut attributes).map(|number| OwnedFd::from_raw_fd(number)) }
}

/// Calls bpf(2).
///
/// # Safety
/// `T` must be the beginning of the command's attributes, with all fields that the kernel writes.
/// Everything that they point to must be live.
unsafe fn bpf<T>(command: c_long, attributes: &mut T) -> io::Result<i32> {
    let length = size_of::<T>() as c_long;
    // SAFETY: the attributes are live, and `length` is their length. The caller guarantees that
    // their pointers are valid.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut *attributes, length) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}

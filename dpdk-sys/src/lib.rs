//! Bindings to the few DPDK calls that a packet port needs, through a C shim.
//!
//! Frames are plain bytes on this side. No DPDK structure is visible here, so any version of DPDK
//! works.
//!
//! DPDK runs once for each process, and cannot be started again after its end.

#![cfg(feature = "link")]

use core::ffi::{CStr, c_char, c_int};
use std::ffi::CString;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

/// Bytes of a frame and their number, or the size of a buffer for them.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
struct Frame {
    bytes: *mut u8,
    length: u16,
}

impl Frame {
    const NONE: Self = Self { bytes: core::ptr::null_mut(), length: 0 };
}

/// Largest number of frames in one call.
pub const BURST_MAX: usize = 64;

unsafe extern "C" {
    fn nearstate_dpdk_start(count: c_int, arguments: *mut *mut c_char) -> c_int;
    fn nearstate_dpdk_find(name: *const c_char, port: *mut u16, queues_max: *mut u16) -> c_int;
    fn nearstate_dpdk_open(port: u16, queues: u16, mtu: *mut u16) -> c_int;
    fn nearstate_dpdk_state(port: u16, is_up: *mut bool, mtu: *mut u16, index: *mut u32) -> c_int;
    fn nearstate_dpdk_set_mtu(port: u16, mtu: u16) -> c_int;
    fn nearstate_dpdk_close(port: u16);
    fn nearstate_dpdk_receive(port: u16, queue: u16, frames: *mut Frame, count: u16) -> u16;
    fn nearstate_dpdk_send(port: u16, queue: u16, frames: *const Frame, count: u16) -> u16;
    fn nearstate_dpdk_lost(port: u16) -> u64;
}

/// Result of the first start. Later calls of [`start`] return it.
static STARTED: OnceLock<Result<(), i32>> = OnceLock::new();

/// Starts DPDK with the arguments of its environment abstraction layer. Later calls return the
/// result of the first one.
///
/// # Errors
/// If DPDK does not start. The error is DPDK's own.
pub fn start(arguments: &[CString]) -> io::Result<()> {
    let started = STARTED.get_or_init(|| {
        let arguments = [c"nearstate".to_owned()].into_iter().chain(arguments.iter().cloned());
        let arguments: Vec<CString> = arguments.collect();
        // DPDK binds the thread that starts it to a processor, so the start gets a thread of its
        // own.
        let started = std::thread::spawn(move || {
            // DPDK keeps pointers to the arguments, so they are never freed.
            let arguments = arguments.into_iter().map(CString::into_raw).collect::<Vec<_>>().leak();
            // SAFETY: the array has this many strings, and all of them live as long as the process.
            unsafe { nearstate_dpdk_start(arguments.len() as c_int, arguments.as_mut_ptr()) }
        });
        match started.join() {
            Ok(0) => Ok(()),
            Ok(errno) => Err(errno),
            Err(_) => Err(0),
        }
    });
    started.map_err(io::Error::from_raw_os_error)
}

fn check(errno: c_int) -> io::Result<()> {
    if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) }
}

/// A DPDK device that is not started yet.
#[derive(Debug)]
pub struct Device {
    number: u16,
    /// Largest number of queue pairs.
    pub queues_max: u16,
    /// The MTU to ask for.
    mtu: u16,
}

impl Device {
    /// Finds the device of this name. To be called after [`start`].
    ///
    /// # Errors
    /// If the device does not exist.
    pub fn find(name: &CStr) -> io::Result<Self> {
        let mut number = 0;
        let mut queues_max = 0;
        // SAFETY: the name is a C string, and both output places are live.
        check(unsafe { nearstate_dpdk_find(name.as_ptr(), &raw mut number, &raw mut queues_max) })?;
        Ok(Self { number, queues_max, mtu: 0 })
    }

    /// Asks for an MTU above 1,500 bytes. The ports tell the MTU that the device has got.
    #[must_use]
    pub const fn with_mtu(self, mtu: u16) -> Self {
        Self { mtu, ..self }
    }

    /// Starts the device, and returns a port for each pair of queues.
    ///
    /// # Errors
    /// If the device cannot be used.
    pub fn open(self, queues: u16) -> io::Result<Vec<Port>> {
        let mut mtu = self.mtu;
        // SAFETY: the place of the MTU is live.
        check(unsafe { nearstate_dpdk_open(self.number, queues, &raw mut mtu) })?;
        let device = Arc::new(Started { number: self.number, control: Mutex::new(()) });
        Ok((0..queues).map(|queue| Port { device: device.clone(), queue, mtu }).collect())
    }
}

/// A started device. Dropping it closes the device.
#[derive(Debug)]
struct Started {
    number: u16,
    /// DPDK allows only one control call for a device at a time.
    control: Mutex<()>,
}

impl Started {
    fn lock(&self) -> MutexGuard<'_, ()> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lost(&self) -> u64 {
        let _only_call = self.lock();
        // SAFETY: the call takes and returns numbers only.
        unsafe { nearstate_dpdk_lost(self.number) }
    }
}

/// State of a device at one moment.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct State {
    /// Whether its link is up.
    pub is_up: bool,
    /// Longest IP packet that it takes.
    pub mtu: u16,
    /// Index of the kernel's interface for the same device, if the driver has one.
    pub interface: Option<u32>,
    /// Number of frames that it has lost so far.
    pub lost: u64,
}

/// Reads and changes the state of a device from any thread. It does not keep the device open.
#[derive(Debug)]
pub struct Control(Weak<Started>);

impl Control {
    /// Returns the state, unless the device is closed or does not answer.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        let device = self.0.upgrade()?;
        let lost = device.lost();
        let _only_call = device.lock();
        let mut is_up = false;
        let mut mtu = 0;
        let mut index = 0;
        // SAFETY: the device is open, and the output places are live.
        check(unsafe {
            nearstate_dpdk_state(device.number, &raw mut is_up, &raw mut mtu, &raw mut index)
        })
        .ok()?;
        Some(State { is_up, mtu, interface: (index != 0).then_some(index), lost })
    }

    /// Sets the MTU.
    ///
    /// # Errors
    /// If the device is closed, or its driver refuses.
    pub fn set_mtu(&self, mtu: u16) -> io::Result<()> {
        let device = self.0.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let _only_call = device.lock();
        // SAFETY: the device is open, and the call takes and returns numbers only.
        check(unsafe { nearstate_dpdk_set_mtu(device.number, mtu) })
    }
}

/// One receive queue and one send queue of a DPDK device.
#[derive(Debug)]
pub struct Port {
    device: Arc<Started>,
    queue: u16,
    /// Longest IP packet that the port takes.
    pub mtu: u16,
}

impl Port {
    /// Opens the device of this name with one pair of queues. To be called after [`start`].
    ///
    /// # Errors
    /// If the port does not exist or cannot be used.
    pub fn open(name: &CStr) -> io::Result<Self> {
        Ok(Device::find(name)?.open(1)?.remove(0))
    }

    /// Returns the control of the port's device.
    #[must_use]
    pub fn control(&self) -> Control {
        Control(Arc::downgrade(&self.device))
    }

    /// Copies received frames into these buffers. Returns their number, and the length of each.
    pub fn receive<'a>(
        &mut self,
        buffers: impl Iterator<Item = &'a mut [u8]>,
    ) -> (usize, [u16; BURST_MAX]) {
        let mut frames = [Frame::NONE; BURST_MAX];
        let mut count = 0;
        for (frame, buffer) in frames.iter_mut().zip(buffers) {
            let length = buffer.len().min(u16::MAX.into()) as u16;
            *frame = Frame { bytes: buffer.as_mut_ptr(), length };
            count += 1;
        }
        // SAFETY: each of the first `count` frames names a live buffer that only this function
        // uses, and no more bytes than the buffer has.
        let taken = unsafe {
            nearstate_dpdk_receive(self.device.number, self.queue, frames.as_mut_ptr(), count)
        };
        (taken.into(), frames.map(|frame| frame.length))
    }

    /// Sends copies of these frames. Returns how many were sent, counted from the first.
    pub fn send<'a>(&mut self, bytes: impl Iterator<Item = &'a [u8]>) -> usize {
        let mut frames = [Frame::NONE; BURST_MAX];
        let mut count = 0;
        for (frame, bytes) in frames.iter_mut().zip(bytes) {
            *frame = Frame { bytes: bytes.as_ptr().cast_mut(), length: bytes.len() as u16 };
            count += 1;
        }
        // SAFETY: each of the first `count` frames names live bytes, which the call only reads.
        unsafe { nearstate_dpdk_send(self.device.number, self.queue, frames.as_ptr(), count) }
            .into()
    }

    /// Number of frames that the device has lost so far. Only its first port reports them.
    #[must_use]
    pub fn lost(&self) -> u64 {
        if self.queue == 0 { self.device.lost() } else { 0 }
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        // SAFETY: the port was opened, and is closed only here.
        unsafe { nearstate_dpdk_close(self.number) }
    }
}

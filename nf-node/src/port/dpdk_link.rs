//! A DPDK port: a network card or a virtual DPDK device, without the kernel.
//!
//! A DPDK port cannot wake a waiting pipe. So the pipe polls it, with short sleeps while no frames
//! arrive ([`crate::port::link`]).

use crate::frame::{BURST_MAX, Burst, Frame, FramePool};
use crate::packet::headers::ethernet::{HEADER_BYTES, TAG_BYTES, VLAN_TAGS_MAX};
use crate::port::batch::Batch;
use crate::port::interface::InterfaceError;
use crate::port::link::Link;
use arrayvec::ArrayVec;
use nearstate_dpdk_sys::{Device, Port, start};
use std::ffi::CString;
use std::io;
use std::os::fd::BorrowedFd;

/// Longest IP packet that fits into a DPDK buffer of the default size
/// (`RTE_MBUF_DEFAULT_BUF_SIZE`).
const MTU_MAX: usize = 2048 - HEADER_BYTES - VLAN_TAGS_MAX * TAG_BYTES;

/// A DPDK device before its queues are set up.
#[derive(Debug)]
pub(super) struct DpdkDevice {
    name: String,
    device: Device,
}

fn failed(action: &'static str, name: &str) -> impl FnOnce(io::Error) -> InterfaceError {
    let name = name.to_owned();
    move |source| InterfaceError::System { action, name, source }
}

impl DpdkDevice {
    /// Finds the device `name`. The first call starts DPDK with `arguments`.
    pub(super) fn find(arguments: &[String], name: &str) -> Result<Self, InterfaceError> {
        // Text with a zero byte becomes empty, which names no device.
        let text = |text: &str| CString::new(text).unwrap_or_default();
        let arguments: Vec<CString> = arguments.iter().map(|argument| text(argument)).collect();
        start(&arguments).map_err(failed("start DPDK (see `port.eal`) for", name))?;
        let device = Device::find(&text(name)).map_err(failed("open the DPDK device", name))?;
        Ok(Self { name: name.to_owned(), device })
    }

    pub(super) const fn queues_max(&self) -> usize {
        self.device.queues_max as usize
    }

    /// Starts the device with a link for each queue. The card chooses the queue of a packet by its
    /// flow.
    pub(super) fn open(self, queues: usize) -> Result<Vec<DpdkLink>, InterfaceError> {
        let ports = self.device.open(queues as u16);
        let ports = ports.map_err(failed("open the DPDK device", &self.name))?;
        tracing::info!(device = self.name, mtu = ports[0].mtu, queues, "DPDK port opened");
        let link = |port| DpdkLink { port, batch: Batch::new(), lost_before: 0 };
        Ok(ports.into_iter().map(link).collect())
    }
}

/// One queue of a DPDK port and its batch of frames to send.
#[derive(Debug)]
pub(super) struct DpdkLink {
    port: Port,
    batch: Batch,
    lost_before: u64,
}

impl Link for DpdkLink {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let mut frames: ArrayVec<Frame, BURST_MAX> =
            core::iter::from_fn(|| pool.take()).take(room.min(BURST_MAX)).collect();
        let buffers = frames.iter_mut().map(|frame| &mut frame.bytes[..]);
        let (taken, lengths) = self.port.receive(buffers);
        for (mut frame, length) in frames.drain(..taken).zip(lengths) {
            frame.len = length;
            burst.push(frame);
        }
        frames.into_iter().for_each(|frame| pool.give(frame));
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        if self.batch.is_full() {
            self.flush();
        }
        self.batch.push(frame, pool)
    }

    fn flush(&mut self) {
        while !self.batch.frames().is_empty() {
            match self.port.send(self.batch.frames().iter().map(Frame::as_slice)) {
                0 => break,
                sent => self.batch.remove(sent),
            }
        }
    }

    fn is_behind(&self) -> bool {
        !self.batch.frames().is_empty()
    }

    fn descriptor(&self, _at: usize) -> Option<BorrowedFd<'_>> {
        None
    }

    fn check(&mut self) -> Result<(), InterfaceError> {
        Ok(())
    }

    fn mtu(&self) -> usize {
        usize::from(self.port.mtu).min(MTU_MAX)
    }

    fn lost(&mut self) -> u64 {
        let lost = self.port.lost();
        let since = lost.saturating_sub(self.lost_before);
        self.lost_before = lost;
        since
    }
}

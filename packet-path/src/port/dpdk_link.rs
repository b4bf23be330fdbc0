//! A DPDK port: a network card or a virtual DPDK device, without the kernel.
//!
//! A DPDK port cannot wake a waiting pipe. So the pipe polls it, with short sleeps while no frames
//! arrive ([`crate::port::link`]).

use crate::frame::{BURST_MAX, Burst, Frame, FramePool};
use crate::packet::headers::ethernet::{HEADER_BYTES, TAG_BYTES, VLAN_TAGS_MAX};
use crate::port::batch::Batch;
use crate::port::interface::InterfaceError;
use crate::port::link::{Link, Wanted};
use crate::port::link_watch::{Condition, LinkState, Reading, Source, Watched};
use crate::port::netlink;
use crate::port::open_interface::Dealt;
use arrayvec::ArrayVec;
use nearstate_dpdk_sys::{Control, Device, Port, start};
use std::ffi::CString;
use std::io;
use std::os::fd::BorrowedFd;

/// Longest headers of a frame before its IP packet.
const LINK_BYTES: usize = HEADER_BYTES + VLAN_TAGS_MAX * TAG_BYTES;
/// Longest IP packet in a frame of 2 KiB, which every driver receives in one buffer.
const MTU_MAX: usize = 2048 - LINK_BYTES;

/// A DPDK device before its queues are set up.
#[derive(Debug)]
pub(super) struct DpdkDevice {
    name: String,
    /// The configured MTU.
    mtu: Option<usize>,
    device: Device,
}

fn failed(action: &'static str, name: &str) -> impl FnOnce(io::Error) -> InterfaceError {
    let name = name.to_owned();
    move |source| InterfaceError::System { action, name, source }
}

impl DpdkDevice {
    /// Finds a device. The first call starts DPDK with `arguments`.
    pub(super) fn find(
        arguments: &[String],
        Wanted { name, mtu, .. }: Wanted<'_>,
    ) -> Result<Self, InterfaceError> {
        // Text with a zero byte becomes empty, which names no device.
        let text = |text: &str| CString::new(text).unwrap_or_default();
        let arguments: Vec<CString> = arguments.iter().map(|argument| text(argument)).collect();
        start(&arguments).map_err(failed("start DPDK (see `port.eal`) for", name))?;
        let device = Device::find(&text(name)).map_err(failed("open the DPDK device", name))?;
        Ok(Self { name: name.to_owned(), mtu, device })
    }

    pub(super) const fn queues_max(&self) -> usize {
        self.device.queues_max as usize
    }

    /// Starts the device with a link for each queue. The card chooses the queue of a packet by its
    /// flow.
    pub(super) fn open(self, queues: usize) -> Result<Dealt, InterfaceError> {
        let Self { name, mtu: wanted, device } = self;
        let ports = device.with_mtu(wanted.unwrap_or(0).min(MTU_MAX) as u16).open(queues as u16);
        let ports = ports.map_err(failed("open the DPDK device", &name))?;
        let mtu = usize::from(ports[0].mtu);
        tracing::info!(device = name, mtu, queues, "DPDK port opened");
        if let Some(wanted) = wanted.filter(|wanted| *wanted > mtu) {
            tracing::warn!(device = name, mtu, wanted, "the device cannot have the configured MTU");
        }
        let control = ports[0].control();
        let mut refused_mtu = None;
        let source = Source::Device(Box::new(move || read_state(&control, &mut refused_mtu)));
        let link = |port| DpdkLink { port, batch: Batch::new(), longest: 0, unsent: 0 };
        let watched = Watched { name, mtu, mtu_max: MTU_MAX, source };
        Ok(Dealt::new(ports.into_iter().map(link), watched))
    }
}

/// Reads the state of a device. Some drivers share it with an interface of the kernel, where an
/// operator can change the MTU. DPDK logs each refusal, so `refused_mtu` is not asked for again.
fn read_state(control: &Control, refused_mtu: &mut Option<usize>) -> Option<Reading> {
    let state = control.state()?;
    let mut mtu = usize::from(state.mtu);
    if let Some(report) = state.interface.and_then(|index| netlink::interface(index).ok()) {
        mtu = follow_kernel(mtu, report.mtu, refused_mtu, |mtu| control.set_mtu(mtu).is_ok());
    }
    let condition = if state.is_up { Condition::Up } else { Condition::NoCarrier };
    Some(Reading { mtu, condition, carrier_losses: 0, dropped: state.lost })
}

/// Returns the MTU of a device that shares an interface with the kernel. The driver refuses to send
/// more than its `own` MTU, so `set` raises that.
fn follow_kernel(
    own: usize,
    of_kernel: usize,
    refused: &mut Option<usize>,
    set: impl FnOnce(u16) -> bool,
) -> usize {
    if of_kernel <= own {
        return of_kernel;
    }
    if *refused == Some(of_kernel) {
        return own;
    }
    // The driver also writes the MTU to the kernel's interface, so no other value may be set.
    if of_kernel <= MTU_MAX && set(of_kernel as u16) {
        return of_kernel;
    }
    *refused = Some(of_kernel);
    tracing::warn!(
        "a DPDK device cannot have the MTU {of_kernel} of its interface, and keeps {own}: longer \
         packets that arrive may be lost"
    );
    own
}

/// One queue of a DPDK port and its batch of frames to send.
#[derive(Debug)]
pub(super) struct DpdkLink {
    port: Port,
    batch: Batch,
    /// Longest frame that the device sends now; 0 while its link is down.
    longest: usize,
    /// Frames that could not be sent, since the last report.
    unsent: u64,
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
        // The device would refuse such a frame each time, and all others would wait behind it.
        if usize::from(frame.len) > self.longest {
            self.unsent += 1;
            pool.give(frame);
            return Ok(());
        }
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

    fn follow(&mut self, state: LinkState) {
        self.longest = if state.is_down { 0 } else { LINK_BYTES + state.mtu };
        let waiting = self.batch.frames();
        if waiting.iter().any(|frame| usize::from(frame.len) > self.longest) {
            self.unsent += waiting.len() as u64;
            self.batch.remove(waiting.len());
        }
    }

    fn lost(&mut self) -> u64 {
        core::mem::take(&mut self.unsent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_gets_the_mtu_of_its_interface_or_keeps_its_own() {
        let mut refused = None;
        for (what, of_kernel, is_accepted, expected) in [
            ("a lower one", 1300, true, (1300, None)),
            ("a higher one", 2000, true, (2000, Some(2000))),
            ("one beyond the port's", 9000, true, (1500, None)),
            ("one that the driver refuses", 1900, false, (1500, Some(1900))),
            ("the same again", 1900, false, (1500, None)),
        ] {
            let mut asked = None;
            let mtu = follow_kernel(1500, of_kernel, &mut refused, |mtu| {
                asked = Some(mtu);
                is_accepted
            });
            assert_eq!((mtu, asked), expected, "{what}");
        }
    }
}

//! A link that is a TAP interface. The node is at the other end of its cable.
//!
//! This link serves virtual machines and containers on the same host. Each frame needs one system
//! call. The interface offers the offloads of a network card, so one frame may have 64 KB. Each
//! packet thread has its own queue, and the kernel chooses the queue of a packet by its flow.

use crate::frame::{Burst, Frame, FramePool};
use crate::packet::integers::get_array;
use crate::port::interface::{self, Interface, InterfaceError};
use crate::port::link::Link;
use crate::port::long_input::{LONG_FRAMES_AT_ONCE, LongInput};
use crate::port::virtio::{self, NO_OFFLOAD, OFFLOAD_BYTES, Offload};
use crate::verdict::DropReason;
use rustix::io::Errno;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A queue of a TAP interface.
#[derive(Debug)]
pub(super) struct TapLink {
    tap: OwnedFd,
    input: LongInput,
    lost: u64,
}

impl TapLink {
    /// Creates the interface with a link for each queue. An existing interface may have only one.
    /// The kernel removes a new interface when all links are dropped.
    pub(super) fn make(
        name: &str,
        queues: usize,
    ) -> Result<(Interface, Vec<Self>), InterfaceError> {
        let (interface, taps) = interface::make_tap(name, queues)?;
        let link = |tap| Self { tap, input: LongInput::default(), lost: 0 };
        Ok((interface, taps.into_iter().map(link).collect()))
    }

    /// Reads the next frame. Returns whether there was one that is not refused.
    fn read(&mut self, frame: &mut Frame, pool: &mut FramePool) -> bool {
        if self.input.has_rest() {
            return self.input.take_rest(frame, pool);
        }
        let room = self.input.room();
        let Ok(length @ OFFLOAD_BYTES..) = rustix::io::read(&self.tap, &mut *room) else {
            return false;
        };
        let length = length.min(room.len());
        let offload = Offload::read(get_array(room, 0));
        self.input.take(length - OFFLOAD_BYTES, offload, None, frame, pool)
    }
}

impl Link for TapLink {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let full = burst.len() + room;
        let mut long_frames = 0;
        while burst.len() < full && long_frames < LONG_FRAMES_AT_ONCE {
            let Some(mut frame) = pool.take() else { return };
            if !self.read(&mut frame, pool) {
                return pool.give(frame);
            }
            long_frames += usize::from(pool.tails.size_of(&frame).segments > 0);
            burst.push(frame);
        }
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        let frames = 1 + u64::from(pool.tails.size_of(&frame).segments);
        let written = match pool.tails.of(&frame) {
            Some(tail) => virtio::long_message(&frame, tail)
                .map_or(Err(Errno::INVAL), |message| rustix::io::write(&self.tap, message)),
            None => {
                let parts = [IoSlice::new(&NO_OFFLOAD), IoSlice::new(frame.as_slice())];
                rustix::io::writev(&self.tap, &parts)
            }
        };
        match written {
            Ok(_) => {}
            Err(Errno::AGAIN | Errno::NOBUFS | Errno::INTR) => return Err(frame),
            Err(_) => self.lost += frames,
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {}

    fn is_behind(&self) -> bool {
        false
    }

    fn descriptor(&self, at: usize) -> Option<BorrowedFd<'_>> {
        (at == 0).then(|| self.tap.as_fd())
    }

    fn lost(&mut self) -> u64 {
        core::mem::take(&mut self.lost)
    }

    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        self.input.take_refused()
    }

    fn carries_tails(&self) -> bool {
        true
    }
}

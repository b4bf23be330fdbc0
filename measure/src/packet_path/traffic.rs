//! Frames in memory, in the order of their arrival.

use nearstate_packet_path::frame::Frame;
use nearstate_placement::Side;
use nearstate_store::splitmix::splitmix64;

/// Length of the frames in uniform rows, which are copied without a function call.
pub const SHORT: usize = 64;

/// The position of a frame.
#[derive(Clone, Copy, Debug)]
struct Place {
    at: u32,
    len: u16,
    side: Side,
}

/// Frames in contiguous memory, which are read sequentially as from a port's ring.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    bytes: Vec<u8>,
    places: Vec<Place>,
}

impl Traffic {
    /// Allocates memory for a number of frames of [`SHORT`] bytes.
    pub fn with_capacity(frames: usize) -> Self {
        Self { bytes: Vec::with_capacity(frames * SHORT), places: Vec::with_capacity(frames) }
    }

    /// Appends a frame that arrives on this side.
    pub fn push(&mut self, side: Side, frame: &[u8]) {
        let at = u32::try_from(self.bytes.len()).expect("less than 4 GiB of frames");
        let len = u16::try_from(frame.len()).expect("a frame");
        self.bytes.extend_from_slice(frame);
        self.places.push(Place { at, len, side });
    }

    /// Returns the number of frames.
    #[inline]
    #[expect(clippy::len_without_is_empty, reason = "no measurement has empty traffic")]
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns the bytes of a frame, and its side.
    #[inline]
    pub fn frame(&self, number: usize) -> (Side, &[u8]) {
        let Place { at, len, side } = self.places[number];
        (side, &self.bytes[at as usize..][..usize::from(len)])
    }

    /// Copies a frame into a buffer.
    #[inline]
    pub fn fill(&self, number: usize, frame: &mut Frame) {
        let (side, bytes) = self.frame(number);
        match <&[u8; SHORT]>::try_from(bytes) {
            Ok(short) => frame.bytes[..SHORT].copy_from_slice(short),
            Err(_) => copy_long(bytes, frame),
        }
        (frame.len, frame.side) = (bytes.len() as u16, side);
    }
}

/// A separate function, or the compiler would merge both copies into one call.
#[inline(never)]
fn copy_long(bytes: &[u8], frame: &mut Frame) {
    frame.bytes[..bytes.len()].copy_from_slice(bytes);
}

/// Returns all numbers below `count` in a random but reproducible order.
pub fn shuffled(count: u32) -> Vec<u32> {
    let mut numbers: Vec<u32> = (0..count).collect();
    let mut state = 1;
    for last in (1..numbers.len()).rev() {
        let drawn = (u128::from(splitmix64(&mut state)) * (last as u128 + 1)) >> 64;
        numbers.swap(last, drawn as usize);
    }
    numbers
}

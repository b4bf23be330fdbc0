//! Generates TCP conversations with valid sequence numbers. Each stops at a random point.

use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_store::splitmix::splitmix64;

/// The ends of a connection, as indexes.
pub(super) const CLIENT: usize = 0;
pub(super) const SERVER: usize = 1;

/// A stray reset has a sequence number this far before the right one.
const STRAY_DISTANCE: u32 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) sender: usize,
    pub(super) flags: u8,
    pub(super) seq: u32,
    pub(super) ack: u32,
    pub(super) bytes: usize,
    /// Whether this is a reset that both ends ignore.
    pub(super) is_stray: bool,
}

struct Generator<'a> {
    random: &'a mut u64,
    /// The next sequence number of each end.
    next: [u32; 2],
    segments: Vec<Segment>,
}

impl Generator<'_> {
    fn roll(&mut self, sides: u64) -> u64 {
        splitmix64(self.random) % sides
    }

    fn any_end(&mut self) -> usize {
        self.roll(2) as usize
    }

    /// Sends a segment, sometimes twice.
    fn send(&mut self, sender: usize, flags: u8, bytes: usize) {
        let seq = self.next[sender];
        let ack = if flags & ACK == 0 { 0 } else { self.next[1 - sender] };
        self.next[sender] += bytes as u32 + u32::from(flags & (SYN | FIN) != 0);
        let segment = Segment { sender, flags, seq, ack, bytes, is_stray: false };
        let count = if self.roll(8) == 0 { 2 } else { 1 };
        self.segments.extend(core::iter::repeat_n(segment, count));
    }

    fn maybe_stray_reset(&mut self) {
        if self.roll(3) == 0 {
            let sender = self.any_end();
            let seq = self.next[sender] - STRAY_DISTANCE;
            let reset = Segment { sender, flags: RST, seq, ack: 0, bytes: 0, is_stray: true };
            self.segments.push(reset);
        }
    }

    fn exchange(&mut self, sender: usize) {
        self.send(sender, ACK, 100);
        self.send(1 - sender, ACK, 0);
    }

    fn connection(&mut self, may_open_from_both_ends: bool) {
        self.next = self.next.map(|last| last + 2 * STRAY_DISTANCE);
        self.send(CLIENT, SYN, 0);
        match self.roll(8) {
            0 => return self.send(SERVER, RST | ACK, 0),
            1 if may_open_from_both_ends => {
                self.send(SERVER, SYN, 0);
                for end in [CLIENT, SERVER] {
                    self.next[end] -= 1;
                    self.send(end, SYN | ACK, 0);
                }
            }
            _ => {
                self.send(SERVER, SYN | ACK, 0);
                self.maybe_stray_reset();
            }
        }
        self.send(CLIENT, ACK, 0);
        for _ in 0..self.roll(6) {
            self.maybe_stray_reset();
            let sender = self.any_end();
            self.exchange(sender);
        }
        let first = self.any_end();
        if self.roll(3) == 0 {
            return self.send(first, RST | ACK, 0);
        }
        self.send(first, FIN | ACK, 0);
        self.send(1 - first, ACK, 0);
        if self.roll(2) == 0 {
            self.exchange(1 - first);
        }
        if self.roll(4) == 0 {
            return self.send(first, RST | ACK, 0);
        }
        self.send(1 - first, FIN | ACK, 0);
        self.send(first, ACK, 0);
    }
}

/// Returns the beginning of one or two connections between the same endpoints.
pub(super) fn generate(random: &mut u64, may_open_from_both_ends: bool) -> Vec<Segment> {
    let next = [(); 2].map(|()| splitmix64(random) as u32 / 2);
    let mut generator = Generator { random, next, segments: Vec::new() };
    for _ in 0..=generator.roll(2) {
        generator.connection(may_open_from_both_ends);
    }
    let count = 1 + generator.roll(generator.segments.len() as u64);
    generator.segments.truncate(count as usize);
    generator.segments
}

/// Describes segments by sender, flags and length, such as `c:S s:SA c:A100`.
pub(super) fn words(segments: &[Segment]) -> String {
    let word = |segment: &Segment| {
        let letters = [(SYN, 'S'), (FIN, 'F'), (RST, 'R'), (ACK, 'A')].into_iter();
        let set = letters.filter(|(flag, _)| segment.flags & flag != 0);
        let flags: String = set.map(|(_, letter)| letter).collect();
        let stray = if segment.is_stray { "(stray)" } else { "" };
        let bytes = if segment.bytes > 0 { segment.bytes.to_string() } else { String::new() };
        format!("{}:{flags}{bytes}{stray}", ['c', 's'][segment.sender])
    };
    segments.iter().map(word).collect::<Vec<_>>().join(" ")
}

//! The arrays that the program and the node share, and the layout of their words.
//!
//! The structures in `forward.bpf.c` name the same fields. The loader compares the sizes.

use super::flow_map::{LINE_WORDS, WAYS};
use super::hops::HOPS_PER_PIPE;
use crate::counters::{CounterSnapshot, Counters, Event, ExtraEvent};
use crate::packet::headers::ethernet::MacAddress;
use crate::router::detours::{DetourRegions, DetourTable, MEMBER_SETS, MEMBER_WAYS, WAY_WORDS};
use crate::state_access::Access;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use nearstate_placement::Side;
use nearstate_store::{Region, ShardId, SlotId, TableExport, Time};
use std::io;
use std::sync::Arc;

/// Most lines of the flow map. They take 32 MiB. The pipe is faster with more flows than these,
/// because it fetches the memory of a whole burst at once.
pub(crate) const LINES_MAX: usize = 1 << 18;
const LINES_MIN: usize = 1 << 12;

/// The kernel maps arrays in pages of this size.
const PAGE_BYTES: usize = 4096;
const WORD_BYTES: usize = size_of::<u64>();
/// Words of a table's standing, in whole pages.
const STANDING_WORDS: usize = TableExport::STANDING_WORDS.next_multiple_of(PAGE_BYTES / WORD_BYTES);
const _: () = assert!(STANDING_WORDS == 1536, "the program has this number");

const NODE_WORDS: usize = 8;
const CLOCK_OFFSET: usize = 0;
const PROBED_CLOCK: usize = 1;
const SEED: usize = 2;
/// The mask of sets, and the cells of each table.
const SIZES: usize = 3;
/// The outside interface, and whether the program counts the packets of each slot.
const OUTSIDE: usize = 4;
const SIDE_WORDS: usize = 4;
const IGNORES_DROPS: usize = 3;
const PIPE_WORDS: usize = 8;
const HOP_WORDS: usize = 2;
const COUNT_WORDS: usize = 16;

/// What the sizes of the arrays depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) tables: u16,
    pub(crate) table_capacity: u32,
    pub(crate) slots: u32,
    pub(crate) pipes: usize,
}

/// The size of one array.
#[derive(Clone, Copy, Debug)]
pub(super) struct Array {
    /// Its name in the program.
    pub(super) name: &'static str,
    pub(super) value_bytes: usize,
    pub(super) entries: usize,
}

/// A part of an array that the node maps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub(super) array: &'static str,
    pub(super) offset: usize,
    pub(super) bytes: usize,
}

impl Shape {
    /// Returns the cells of each table, so that its marks fill whole pages.
    fn cells(self) -> usize {
        let cells = TableExport::cells_for(self.table_capacity).unwrap_or(1) as usize;
        cells.next_multiple_of(PAGE_BYTES / TableExport::CELL_BYTES)
    }

    /// Returns the bytes of the marks of all tables. A node without the kernel path needs them too.
    pub(super) fn marks_bytes(self) -> u64 {
        (self.cells() * TableExport::CELL_BYTES) as u64 * u64::from(self.tables)
    }

    pub(super) fn lines(self) -> usize {
        let entries = self.table_capacity as usize * usize::from(self.tables);
        // An entry may serve both directions of a flow.
        (2 * entries).next_power_of_two().clamp(LINES_MIN, LINES_MAX)
    }

    /// Returns all arrays, for a host with this number of processors.
    pub(super) fn arrays(self, processors: usize) -> [Array; 13] {
        let tables = usize::from(self.tables);
        let of_words =
            |name, words, entries| Array { name, value_bytes: words * WORD_BYTES, entries };
        [
            of_words("nodes", NODE_WORDS, 1),
            of_words("sides", SIDE_WORDS, 2),
            of_words("pipes", PIPE_WORDS, self.pipes),
            of_words("hops", HOP_WORDS, self.pipes * HOPS_PER_PIPE),
            of_words("tags", 1, self.lines() / WAYS),
            of_words("lines", LINE_WORDS, self.lines()),
            of_words("arrivals", 1, self.slots as usize),
            of_words("counts", COUNT_WORDS, processors),
            of_words("standings", 1, tables * STANDING_WORDS),
            of_words("cells", TableExport::CELL_BYTES / WORD_BYTES, tables * self.cells()),
            of_words("members", MEMBER_WAYS, MEMBER_SETS),
            of_words("shards", 1, self.slots as usize),
            of_words("ways", WAY_WORDS, tables + 1),
        ]
    }
}

/// One interface of the node, as the program knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) shared_mac: MacAddress,
    pub(super) node_mac: MacAddress,
    pub(super) interface: u32,
}

/// What all lines of a pipe depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) epoch: u32,
    /// The MTU inside and outside.
    pub(super) mtus: [u16; 2],
}

/// The words of a next hop.
#[derive(Clone, Copy, Debug)]
pub(super) struct HopWords<'a> {
    /// The Ethernet address, or 0.
    pub(super) mac: &'a AtomicU64,
    pub(super) is_used: &'a AtomicU64,
}

/// Counts of the pipes' work on the flow map.
#[derive(Debug, Default)]
pub(super) struct MapCounts {
    pub(super) lines_added: AtomicU64,
    pub(super) map_full: AtomicU64,
    pub(super) hops_full: AtomicU64,
    pub(super) overtakings: AtomicU64,
}

/// Everything that the kernel path has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KernelCounts {
    /// Forwarded packets. Each segment of a long frame is one.
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
    pub(crate) long_frames: u64,
    pub(crate) reads: u64,
    /// The part of them under a replica lease.
    pub(crate) replica_reads: u64,
    /// Frames to the node's addresses that went to a pipe.
    pub(crate) returned: u64,
    /// Frames that are neither IP nor ARP.
    pub(crate) foreign: u64,
    /// Packets sent to their owner, and forwarded ones that a member had sent.
    pub(crate) detoured: u64,
    pub(crate) detours_received: u64,
    pub(crate) lines_added: u64,
    pub(crate) map_full: u64,
    pub(crate) hops_full: u64,
    pub(crate) overtakings: u64,
}

impl KernelCounts {
    /// Returns what a pipe would have counted for the forwarded packets.
    pub(crate) fn as_pipe(&self) -> CounterSnapshot {
        let counters = Counters::default();
        counters.add(Event::PacketsIn, self.packets);
        counters.add(Event::PacketsOut, self.packets);
        counters.add(Event::BytesIn, self.bytes);
        counters.add(Event::BytesOut, self.bytes);
        counters.add(Event::LongFrames, self.long_frames);
        counters.add_accesses(Access::Local, self.reads);
        counters.add_extra(ExtraEvent::ReplicaReads, self.replica_reads);
        counters.add_extra(ExtraEvent::Detoured, self.detoured);
        counters.add_extra(ExtraEvent::DetoursReceived, self.detours_received);
        counters.snapshot()
    }
}

/// The shared arrays.
#[derive(Debug)]
pub(crate) struct Memory {
    node: Region,
    sides: Region,
    pipes: Region,
    hops: Region,
    pub(super) tags: Region,
    pub(super) lines: Region,
    arrivals: Region,
    counts: Region,
    /// By shard, from shard 1 on.
    tables: Vec<TableExport>,
    pub(super) map_counts: MapCounts,
    pub(crate) detours: Arc<DetourTable>,
    /// Set when the program no longer sees the node's frames.
    pub(super) is_displaced: AtomicBool,
    pub(super) shape: Shape,
    /// Secret, so that senders cannot choose flows that share a set.
    pub(super) seed: u64,
}

pub(super) fn mac_word(mac: MacAddress) -> u64 {
    let [a, b, c, d, e, f] = mac.0;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

pub(super) const fn mac_of(word: u64) -> MacAddress {
    let [a, b, c, d, e, f, ..] = word.to_le_bytes();
    MacAddress([a, b, c, d, e, f])
}

/// Returns a word of two 32-bit fields.
pub(super) const fn pair(first: u32, second: u32) -> u64 {
    first as u64 | (second as u64) << 32
}

impl Memory {
    /// Maps the arrays of [`Shape::arrays`], which hold zeroes.
    pub(super) fn map(
        shape: Shape,
        processors: usize,
        seed: u64,
        map: impl Fn(Part) -> io::Result<Region>,
    ) -> io::Result<Self> {
        let [node, sides, pipes, hops, tags, lines, arrivals, counts, standings, cells, rest @ ..] =
            shape.arrays(processors);
        let part = |array: Array, number: usize, parts: usize| {
            let bytes = array.value_bytes * array.entries / parts;
            map(Part { array: array.name, offset: number * bytes, bytes })
        };
        let whole = |array| part(array, 0, 1);
        let [members, slots, ways] = rest.map(whole);
        let detours = DetourRegions { members: members?, slots: slots?, ways: ways? };
        let count = usize::from(shape.tables);
        let export =
            |at| Ok(TableExport::new(part(standings, at, count)?, part(cells, at, count)?));
        let memory = Self {
            node: whole(node)?,
            sides: whole(sides)?,
            pipes: whole(pipes)?,
            hops: whole(hops)?,
            tags: whole(tags)?,
            lines: whole(lines)?,
            arrivals: whole(arrivals)?,
            counts: whole(counts)?,
            tables: (0..count).map(export).collect::<io::Result<_>>()?,
            map_counts: MapCounts::default(),
            detours: Arc::new(DetourTable::new(detours)),
            is_displaced: AtomicBool::new(false),
            shape,
            seed,
        };
        let sizes = pair(tags.entries as u32 - 1, shape.cells() as u32);
        memory.node.words()[SEED].store(seed, Ordering::Release);
        memory.node.words()[SIZES].store(sizes, Ordering::Release);
        Ok(memory)
    }

    /// Returns the memory for the table of a flow shard.
    #[inline]
    pub(crate) fn export(&self, shard: ShardId) -> Option<&TableExport> {
        self.tables.get(usize::from(shard.0).checked_sub(1)?)
    }

    /// See [`Shape::marks_bytes`].
    pub(crate) fn marks_bytes(&self) -> u64 {
        self.shape.marks_bytes()
    }

    /// Returns the kernel's clock at the last run of `read_clock`.
    pub(super) fn probed_clock(&self) -> Time {
        Time(self.node.words()[PROBED_CLOCK].load(Ordering::Acquire))
    }

    /// Sets what the program adds to the kernel's clock.
    pub(super) fn set_clock_offset(&self, offset_ns: i64) {
        self.node.words()[CLOCK_OFFSET].store(offset_ns.cast_unsigned(), Ordering::Release);
    }

    /// Describes the interfaces, inside and outside.
    pub(super) fn set_links(&self, links: [Link; 2], counts_arrivals: bool) {
        for (words, link) in self.sides.words().as_chunks::<SIDE_WORDS>().0.iter().zip(links) {
            let shared = mac_word(link.shared_mac);
            // Equal in all nodes that take the same frames, so that none returns a frame twice.
            let token = (shared >> 32) as u16 ^ (link.interface as u16) << 1 | 1;
            let values = [shared, mac_word(link.node_mac), pair(link.interface, token.into())];
            words.iter().zip(values).for_each(|(word, value)| word.store(value, Ordering::Release));
        }
        let outside = pair(links[Side::Outside as usize].interface, counts_arrivals.into());
        self.node.words()[OUTSIDE].store(outside, Ordering::Release);
    }

    #[cfg(test)]
    pub(super) fn link(&self, side: Side) -> Link {
        let word =
            |at: usize| self.sides.words()[side as usize * SIDE_WORDS + at].load(Ordering::Acquire);
        Link { shared_mac: mac_of(word(0)), node_mac: mac_of(word(1)), interface: word(2) as u32 }
    }

    /// Tells the program that foreign frames on a side are no part of the port's losses.
    pub(super) fn ignore_drops(&self, side: Side) {
        self.sides.words()[side as usize * SIDE_WORDS + IGNORES_DROPS].store(1, Ordering::Release);
    }

    /// Whether the path has ended because the program was detached or is not the first one.
    #[inline]
    pub(crate) fn is_displaced(&self) -> bool {
        self.is_displaced.load(Ordering::Relaxed)
    }

    /// Returns the word with the time until which the lines of a pipe count.
    pub(super) fn deadline(&self, pipe: u8) -> &AtomicU64 {
        &self.pipes.words()[usize::from(pipe) * PIPE_WORDS]
    }

    fn terms_word(&self, pipe: u8) -> &AtomicU64 {
        &self.pipes.words()[usize::from(pipe) * PIPE_WORDS + 1]
    }

    pub(super) fn terms(&self, pipe: u8) -> Terms {
        let word = self.terms_word(pipe).load(Ordering::Acquire);
        Terms { epoch: word as u32, mtus: [(word >> 32) as u16, (word >> 48) as u16] }
    }

    pub(super) fn set_terms(&self, pipe: u8, Terms { epoch, mtus: [inside, outside] }: Terms) {
        let mtus = u32::from(inside) | u32::from(outside) << 16;
        self.terms_word(pipe).store(pair(epoch, mtus), Ordering::SeqCst);
    }

    pub(super) fn hop(&self, pipe: u8, hop: u16) -> HopWords<'_> {
        let at = usize::from(pipe) * HOPS_PER_PIPE + usize::from(hop);
        let [mac, is_used] = &self.hops.words().as_chunks::<HOP_WORDS>().0[at];
        HopWords { mac, is_used }
    }

    /// Returns the slots with forwarded packets since the last call, and their numbers.
    pub(crate) fn take_arrivals(&self) -> impl Iterator<Item = (SlotId, u32)> {
        let slots = (0..=u16::MAX).map(SlotId).zip(self.arrivals.words());
        let used = slots.filter(|(_, word)| word.load(Ordering::Relaxed) > 0);
        used.map(|(slot, word)| (slot, word.swap(0, Ordering::Relaxed) as u32))
    }

    /// Returns the present counts.
    pub(crate) fn counts(&self) -> KernelCounts {
        let load = |word: &AtomicU64| word.load(Ordering::Relaxed);
        let processors = self.counts.words().as_chunks::<COUNT_WORDS>().0;
        let sum = |at: usize| processors.iter().map(|words| load(&words[at])).sum();
        let [packets, bytes, long_frames, reads, returned, rest @ ..]: [u64; 9] =
            core::array::from_fn(sum);
        let [replica_reads, detoured, detours_received, foreign] = rest;
        let MapCounts { lines_added, map_full, hops_full, overtakings } = &self.map_counts;
        KernelCounts {
            packets,
            bytes,
            long_frames,
            reads,
            replica_reads,
            returned,
            foreign,
            detoured,
            detours_received,
            lines_added: load(lines_added),
            map_full: load(map_full),
            hops_full: load(hops_full),
            overtakings: load(overtakings),
        }
    }
}

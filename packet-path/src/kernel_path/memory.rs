//! The arrays that the program and the node share, and the layout of their words.
//!
//! The structures in `forward.bpf.c` name the same fields. The loader compares the sizes.

use super::flow_map::{LINE_WORDS, WAYS};
use super::hops::HOPS_PER_PIPE;
use super::line::{Change, Line, NO_EPOCH};
use crate::counters::{CounterSnapshot, Counters, Event, ExtraEvent};
use crate::frame::{LINKS_MAX, LinkNumber, Wire};
use crate::packet::headers::ethernet::MacAddress;
use crate::router::Hop;
use crate::router::detours::{DetourRegions, DetourTable, MEMBER_SETS, MEMBER_WAYS, WAY_WORDS};
use crate::state_access::Access;
use crate::tenant_counts::KernelAccounts;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use nearstate_placement::Side;
use nearstate_placement::system::usage::Usage;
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
/// Whether the program counts the packets of each slot.
const COUNTS_ARRIVALS: usize = 4;
const LINK_WORDS: usize = 4;
const PIPE_WORDS: usize = 8;
const HOP_WORDS: usize = 2;
/// Position of the wire in the word of a next hop, above the Ethernet address.
const WIRE_AT: u32 = 48;
const COUNT_WORDS: usize = 16;
/// The first of the four counts that are the usage of `default`.
const USAGE_AT: usize = 9;

/// What the sizes of the arrays depend on.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Shape {
    pub tables: u16,
    pub table_capacity: u32,
    pub slots: u32,
    pub pipes: usize,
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
    pub(super) fn arrays(self, processors: usize) -> [Array; 15] {
        let tables = usize::from(self.tables);
        let of_words =
            |name, words, entries| Array { name, value_bytes: words * WORD_BYTES, entries };
        [
            of_words("nodes", NODE_WORDS, 1),
            of_words("links", LINK_WORDS, LINKS_MAX),
            of_words("pipes", PIPE_WORDS, self.pipes),
            of_words("hops", HOP_WORDS, self.pipes * HOPS_PER_PIPE),
            of_words("tags", 1, self.lines() / WAYS),
            of_words("lines", LINE_WORDS, self.lines()),
            of_words("arrivals", 1, self.slots as usize),
            of_words("counts", COUNT_WORDS, processors),
            of_words("standings", 1, tables * STANDING_WORDS),
            of_words("cells", TableExport::CELL_BYTES / WORD_BYTES, tables * self.cells()),
            of_words("accounts", KernelAccounts::WORDS, self.pipes * KernelAccounts::COUNT),
            of_words("steps", 1, self.lines()),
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
    /// Whether foreign frames here are no part of the port's losses.
    pub(super) ignores_drops: bool,
}

/// The bit above a hop's MTU.
const FROM_NODE: u16 = 1 << 15;

/// The words of a next hop.
#[derive(Clone, Copy, Debug)]
pub(super) struct HopWords<'a> {
    /// The Ethernet address and the wire, or 0.
    way: &'a AtomicU64,
    pub(super) is_used: &'a AtomicU32,
    /// The MTU, and above it the account of the tenant.
    rest: &'a AtomicU32,
}

/// The way to a next hop, as the program reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HopWay {
    pub(super) mac: MacAddress,
    pub(super) wire: Wire,
    pub(super) mtu: usize,
    pub(super) is_from_node: bool,
}

impl HopWords<'_> {
    pub(super) fn load(self) -> Option<HopWay> {
        let way = self.way.load(Ordering::Acquire);
        let rest = self.rest.load(Ordering::Acquire) as u16;
        (way != 0).then_some(HopWay {
            mac: mac_of(way),
            wire: Wire((way >> WIRE_AT) as u16),
            mtu: (rest & !FROM_NODE).into(),
            is_from_node: rest & FROM_NODE != 0,
        })
    }

    pub(super) fn account(self) -> u16 {
        (self.rest.load(Ordering::Acquire) >> u16::BITS) as u16
    }

    /// Stores only what differs. A store takes the cache line from the program's processors.
    pub(super) fn store(self, hop: Option<Hop>, account: u16) {
        let way = hop.map_or(0, |hop| mac_word(hop.mac) | u64::from(hop.wire.0) << WIRE_AT);
        let mtu = hop.map_or(0, |hop| {
            hop.mtu.min((!FROM_NODE).into()) as u16 | if hop.is_from_node { FROM_NODE } else { 0 }
        });
        let rest = u32::from(mtu) | u32::from(account) << u16::BITS;
        if self.rest.load(Ordering::Relaxed) != rest {
            self.rest.store(rest, Ordering::Release);
        }
        if self.way.load(Ordering::Relaxed) != way {
            self.way.store(way, Ordering::Release);
        }
    }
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
#[doc(hidden)]
pub struct KernelCounts {
    /// Forwarded packets. Each segment of a long frame is one.
    pub packets: u64,
    pub(crate) bytes: u64,
    pub(crate) long_frames: u64,
    pub(crate) reads: u64,
    /// The part of them under a replica lease.
    pub(crate) replica_reads: u64,
    /// Frames to the node's addresses that went to a pipe.
    pub returned: u64,
    /// Frames that are neither IP nor ARP.
    pub(crate) foreign: u64,
    /// Packets sent to their owner, and forwarded ones that a member had sent.
    pub(crate) detoured: u64,
    pub(crate) detours_received: u64,
    /// Only that of the tenant `default`. The others have it in their counters.
    pub usage: Usage,
    pub lines_added: u64,
    pub map_full: u64,
    pub hops_full: u64,
    pub overtakings: u64,
}

impl KernelCounts {
    /// Returns what a pipe would have counted for the forwarded packets.
    pub fn as_pipe(&self) -> CounterSnapshot {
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
#[doc(hidden)]
pub struct Memory {
    node: Region,
    links: Region,
    pipes: Region,
    /// By pipe.
    accounts: Vec<Arc<KernelAccounts>>,
    hops: Region,
    pub(super) tags: Region,
    pub(super) lines: Region,
    /// By line: what `young_lines` describes.
    pub(super) steps: Region,
    arrivals: Region,
    counts: Region,
    /// By shard, from shard 1 on.
    tables: Vec<TableExport>,
    pub(super) map_counts: MapCounts,
    pub detours: Arc<DetourTable>,
    /// Set when the program no longer sees the node's frames.
    pub(super) is_displaced: AtomicBool,
    pub(super) shape: Shape,
    /// Secret, so that senders cannot choose flows that share a set.
    pub(super) seed: u64,
}

fn mac_word(mac: MacAddress) -> u64 {
    let [a, b, c, d, e, f] = mac.0;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

const fn mac_of(word: u64) -> MacAddress {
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
        let [node, links, pipes, hops, tags, lines, arrivals, counts, standings, cells, rest @ ..] =
            shape.arrays(processors);
        let part = |array: Array, number: usize, parts: usize| {
            let bytes = array.value_bytes * array.entries / parts;
            map(Part { array: array.name, offset: number * bytes, bytes })
        };
        let whole = |array| part(array, 0, 1);
        let [accounts, steps, rest @ ..] = rest;
        let of_pipe = |at| Ok(Arc::new(KernelAccounts::new(part(accounts, at, shape.pipes)?)));
        let [members, slots, ways] = rest.map(whole);
        let detours = DetourRegions { members: members?, slots: slots?, ways: ways? };
        let count = usize::from(shape.tables);
        let export =
            |at| Ok(TableExport::new(part(standings, at, count)?, part(cells, at, count)?));
        let memory = Self {
            node: whole(node)?,
            links: whole(links)?,
            pipes: whole(pipes)?,
            accounts: (0..shape.pipes).map(of_pipe).collect::<io::Result<_>>()?,
            hops: whole(hops)?,
            tags: whole(tags)?,
            lines: whole(lines)?,
            steps: whole(steps)?,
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
    pub fn export(&self, shard: ShardId) -> Option<&TableExport> {
        self.tables.get(usize::from(shard.0).checked_sub(1)?)
    }

    /// See [`Shape::marks_bytes`].
    pub fn marks_bytes(&self) -> u64 {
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

    /// Lets the program count the packets of each slot.
    pub(super) fn count_arrivals(&self) {
        self.node.words()[COUNTS_ARRIVALS].store(1, Ordering::Release);
    }

    fn link_words(&self, number: LinkNumber) -> &[AtomicU64; LINK_WORDS] {
        &self.links.words().as_chunks().0[usize::from(number.0)]
    }

    /// Describes an interface, or says that the node has none with this number.
    pub(super) fn set_link(&self, number: LinkNumber, link: Option<Link>) {
        let [shared_mac, node_mac, interface, rest] = self.link_words(number);
        let Some(link) = link else { return interface.store(0, Ordering::Release) };
        let shared = mac_word(link.shared_mac);
        // Equal in all nodes that take the same frames, so that none returns a frame twice.
        let token = (shared >> 32) as u16 ^ (link.interface as u16) << 1 | 1;
        shared_mac.store(shared, Ordering::Release);
        node_mac.store(mac_word(link.node_mac), Ordering::Release);
        rest.store(pair(link.ignores_drops.into(), number.0.into()), Ordering::Release);
        interface.store(pair(link.interface, token.into()), Ordering::Release);
    }

    /// Returns the shared and the node's own Ethernet address on an interface.
    pub(super) fn macs(&self, number: LinkNumber) -> [MacAddress; 2] {
        [0, 1].map(|at| mac_of(self.link_words(number)[at].load(Ordering::Acquire)))
    }

    /// Whether the path has ended because the program was detached or is not the first one.
    #[inline]
    pub fn is_displaced(&self) -> bool {
        self.is_displaced.load(Ordering::Relaxed)
    }

    /// Returns the word with the time until which the lines of a pipe count.
    pub(super) fn deadline(&self, pipe: u8) -> &AtomicU64 {
        &self.pipes.words()[usize::from(pipe) * PIPE_WORDS]
    }

    pub(super) fn accounts(&self, pipe: u8) -> &Arc<KernelAccounts> {
        &self.accounts[usize::from(pipe)]
    }

    /// Whether a line is of the present epoch of its tenant. An empty line is of none.
    pub(super) fn is_current(&self, line: &Line) -> bool {
        let account = match line.change {
            Some(Change::Detour(_)) => KernelAccounts::DEFAULT,
            _ => self.hop(line.pipe, line.hop).account(),
        };
        let epoch = self.accounts(line.pipe).epoch(account).load(Ordering::Acquire);
        line.epoch != NO_EPOCH && epoch == u64::from(line.epoch)
    }

    pub(super) fn hop(&self, pipe: u8, hop: u16) -> HopWords<'_> {
        let at = (usize::from(pipe) * HOPS_PER_PIPE + usize::from(hop)) * HOP_WORDS;
        let [is_used, rest] = [2, 3].map(|half| self.hops.half(2 * at + half));
        HopWords { way: &self.hops.words()[at], is_used, rest }
    }

    /// Returns the slots with forwarded packets since the last call, and their numbers.
    pub fn take_arrivals(&self) -> impl Iterator<Item = (SlotId, u32)> {
        let slots = (0..=u16::MAX).map(SlotId).zip(self.arrivals.words());
        let used = slots.filter(|(_, word)| word.load(Ordering::Relaxed) > 0);
        used.map(|(slot, word)| (slot, word.swap(0, Ordering::Relaxed) as u32))
    }

    /// Adds a packet of a line to the usage of its tenant, as the program does.
    pub(super) fn add_usage(&self, line: &Line, ip_bytes: u64) {
        let usage = match self.hop(line.pipe, line.hop).account() {
            KernelAccounts::DEFAULT => &self.counts.words()[USAGE_AT..],
            account => self.accounts(line.pipe).usage(account),
        };
        let at = if line.side == Side::Inside { 0 } else { 2 };
        usage[at].fetch_add(1, Ordering::Relaxed);
        usage[at + 1].fetch_add(ip_bytes, Ordering::Relaxed);
    }

    /// Returns the present counts.
    pub fn counts(&self) -> KernelCounts {
        let load = |word: &AtomicU64| word.load(Ordering::Relaxed);
        let processors = self.counts.words().as_chunks::<COUNT_WORDS>().0;
        let sum = |at: usize| processors.iter().map(|words| load(&words[at])).sum();
        let [packets, bytes, long_frames, reads, returned, rest @ ..]: [u64; USAGE_AT + 4] =
            core::array::from_fn(sum);
        let [replica_reads, detoured, detours_received, foreign, usage @ ..] = rest;
        let [packets_out, bytes_out, packets_in, bytes_in] = usage;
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
            usage: [packets_out, bytes_out, packets_in, bytes_in, 0].into(),
            lines_added: load(lines_added),
            map_full: load(map_full),
            hops_full: load(hops_full),
            overtakings: load(overtakings),
        }
    }
}

//! The fast path: sends plain packets by their entry in the flow cache, without a run through the
//! chain. Also creates these entries.
//!
//! The lookup passes over a burst three times, and each pass prefetches what the next step reads:
//! the tags of the set, the line of the cache entry, and the state that the entry depends on. The
//! first pass also verifies the checksums. The others are short: a prefetch may wait for the page
//! tables, and only prefetches that are close together wait at the same time.
//!
//! Each pass is a function that is never inlined, so that its loop has all registers.

use crate::counters::Counters;
use crate::frame::{Burst, Frame, Mark};
use crate::kernel_path::FlowWriter;
use crate::packet::headers::{ethernet, ipv4, ipv6, tcp};
use crate::packet::integers::get_array;
use crate::packet::plain::{self, Plain, PlainV6};
use crate::pipe::cached_flow::{
    Addresses, CacheKey, CacheTag, CachedFlow, NewFlow, set_next_number,
};
use crate::pipe::flow_cache::{FlowCache, Home, NO_LINE, Sets};
use crate::pipe::flow_order::stateless_key;
use crate::pipe::kernel_offers::NUMBER_IN_KERNEL;
use crate::pipe::tenants::{TenantChain, Tenants};
use crate::pipe::walk::Purpose;
use crate::pipe::{Output, Pipe, Stages};
use crate::state_access::StateAccess;
use crate::tail::TailSize;
use arrayvec::ArrayVec;
use core::hint::cold_path;
use nearstate_store::host::region::prefetch_bytes;
use nearstate_store::table::spot::SPOTS_MAX;
use nearstate_store::{Key, Spot, Tally, Time};

/// Result of a packet's lookup in the flow cache.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lookup {
    key: CacheKey,
    /// The earliest end of a lease for its reads. Set when the packet is decided.
    pub(super) valid_until: Time,
    home: Home,
    /// The line of the cache entry, or [`NO_LINE`] if the packet must run through the chain.
    pub(super) line: usize,
    /// Offset of the IP header.
    pub(super) ip: u8,
    /// Whether the packet is plain. If not, only `home` and `line` are set.
    pub(super) is_plain: bool,
    /// Whether other lines than the probable one have its tag. Set if that line has another key.
    has_other_lines: bool,
}

impl Lookup {
    /// A lookup that has found nothing.
    pub(super) fn empty() -> Self {
        Self { line: NO_LINE, ..Self::default() }
    }

    /// Returns the offset of a plain packet's transport header.
    #[inline(always)]
    pub(super) const fn transport_at(&self) -> usize {
        self.ip as usize + if self.key.is_v6() { ipv6::HEADER_BYTES } else { ipv4::HEADER_BYTES }
    }

    /// Checks a frame, computes its cache key and prefetches the tags of its set.
    #[inline(always)]
    fn begin(&mut self, frame: &Frame, tag: CacheTag, sets: &Sets<'_>) {
        const IPV4: u16 = ethernet::TYPE_IPV4.to_be();
        const IPV6: u16 = ethernet::TYPE_IPV6.to_be();
        const IP: usize = ethernet::HEADER_BYTES;
        // Constant offsets make frames without a VLAN tag faster.
        match u16::from_ne_bytes(get_array(&*frame.bytes, IP - 2)) {
            IPV4 => self.begin_at(frame, ethernet::TYPE_IPV4, IP, tag, sets),
            IPV6 => {
                // Leaves the registers to IPv4.
                cold_path();
                self.begin_at(frame, ethernet::TYPE_IPV6, IP, tag, sets);
            }
            _ => self.begin_behind_tags(frame, tag, sets),
        }
    }

    #[inline(never)]
    fn begin_behind_tags(&mut self, frame: &Frame, tag: CacheTag, sets: &Sets<'_>) {
        match ethernet::network_header(frame.as_slice()) {
            Ok((ether_type, ip)) => self.begin_at(frame, ether_type, ip, tag, sets),
            Err(_) => self.give_up(),
        }
    }

    #[inline(always)]
    fn begin_at(
        &mut self,
        frame: &Frame,
        ether_type: u16,
        ip: usize,
        tag: CacheTag,
        sets: &Sets<'_>,
    ) {
        let Some((key, true)) = key_at(frame, ether_type, ip, sets.seed) else {
            return self.give_up();
        };
        let key = key.tagged(tag);
        (self.key, self.ip, self.is_plain) = (key, ip as u8, true);
        self.home = sets.home_of(key);
        sets.prefetch_tags(self.home);
    }

    /// Leaves a packet that is not plain to the chain.
    #[inline(always)]
    fn give_up(&mut self) {
        cold_path();
        (self.is_plain, self.home) = (false, Home::NOWHERE);
    }

    /// Checks the key in the line, and prefetches what the entry needs. Returns whether the key is
    /// there.
    #[inline(always)]
    fn confirm(&mut self, sets: &Sets<'_>, access: &impl StateAccess) -> bool {
        let Some(cached) = sets.get(self.line).filter(|cached| cached.has_key(self.key)) else {
            cold_path();
            self.line = NO_LINE;
            return false;
        };
        if let Some(spot) = cached.simple_spot() {
            access.prefetch_spot(spot);
            return true;
        }
        if cached.has_addresses() {
            prefetch_bytes(&sets.addresses(self.line)[0]);
        }
        match cached.only_spot() {
            Some(spot) => access.prefetch_spot(spot),
            None => prefetch_all_entries(cached, access),
        }
        true
    }
}

/// Returns the cache key of a frame with its IP header at `ip`, and whether the packet is plain.
#[inline(always)]
fn key_at(frame: &Frame, ether_type: u16, ip: usize, seed: u64) -> Option<(CacheKey, bool)> {
    let packet = frame.bytes.get(ip..)?;
    let len = frame.len.into();
    match ether_type {
        ethernet::TYPE_IPV4 => {
            let plain = Plain::of_packet(packet, ip)?;
            let is_intact = plain.is_intact_in(len);
            Some((CacheKey::of(frame.side, &plain), is_intact))
        }
        ethernet::TYPE_IPV6 => {
            let plain = PlainV6::of_packet(packet, ip)?;
            let is_intact = plain.is_intact_in(len);
            Some((CacheKey::of_v6(frame.side, &plain, seed), is_intact))
        }
        _ => None,
    }
}

/// The packets that their cache entries have decided.
#[derive(Clone, Copy, Debug)]
struct Taken {
    count: usize,
    /// The earliest end of their leases.
    valid_until: Time,
    /// A bit for each watcher that has let the next packet pass.
    passed: u32,
}

/// The reads of a packet in the chain, from which a cache entry can be made.
#[derive(Debug)]
pub(super) struct ReadLog {
    /// Keys, stamps and purposes.
    reads: ArrayVec<(Key, u64, Purpose), SPOTS_MAX>,
    is_cacheable: bool,
}

impl ReadLog {
    #[inline]
    pub(super) fn new(is_wanted: bool) -> Self {
        Self { reads: ArrayVec::new_const(), is_cacheable: is_wanted }
    }

    /// Adds a read. A packet that read a missing entry cannot be cached, because the absence cannot
    /// be checked again.
    #[inline]
    pub(super) fn note(&mut self, key: &Key, stamp: Option<u64>, purpose: Purpose) {
        if self.is_cacheable {
            let read = stamp.map(|stamp| (*key, stamp, purpose));
            self.is_cacheable = read.is_some_and(|read| self.reads.try_push(read).is_ok());
        }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Looks up all packets of a burst. Returns whether any of them has no cache entry.
    #[inline]
    pub(super) fn look_up_flows(&mut self, frames: &Burst) -> bool {
        let Self { access, flow_cache, lanes, buffers, tenants, .. } = self;
        if flow_cache.is_none() {
            return true;
        }
        // No packet of an earlier burst still refers to a line, so lines can be replaced.
        flow_cache.store_pending();
        let sets = flow_cache.sets();
        let lookups = &mut lanes.lookups[..frames.len()];
        match tenants.are_marked {
            false => begin_all(lookups, frames, &sets),
            true => begin_all_of(tenants, lookups, frames, &sets),
        }
        guess_all(lookups, &sets);
        if tenants.has_extension() {
            buffers.prepare_notes(lookups, &sets);
        }
        confirm_all(lookups, &sets, access)
    }

    /// Decides packets by their cache entries, from lane `from` up to the first that cannot use
    /// one. Returns their number and the earliest end of their leases.
    #[inline(always)]
    pub(super) fn take_fast_path(
        &mut self,
        now: Time,
        frames: &[Frame],
        from: usize,
        out: &impl Output,
    ) -> (usize, Time) {
        let Taken { count, valid_until, passed } = match self.tenants.has_extension() {
            false => self.take_cached::<false, false>(now, frames, from, out),
            true if self.tenants.are_marked => {
                self.take_cached::<true, true>(now, frames, from, out)
            }
            true => self.take_cached::<true, false>(now, frames, from, out),
        };
        if let Some(frame) = frames.get(count)
            && core::mem::replace(&mut self.lanes.lookups[from + count].line, NO_LINE) != NO_LINE
        {
            // The entry is no longer valid or a watcher objects, so the packet is parsed.
            let chain = &self.tenants.of(frame).chain;
            self.lanes.lanes[from + count].prepare_after_miss(frame, chain, &self.access);
            self.buffers.passed_cached = passed;
        }
        (count, valid_until)
    }

    /// Has three copies, so that a loop looks for watchers and for their tenant only if it must.
    #[inline(never)]
    fn take_cached<const MAY_WATCH: bool, const ARE_MARKED: bool>(
        &mut self,
        now: Time,
        frames: &[Frame],
        from: usize,
        out: &impl Output,
    ) -> Taken {
        let Self { access, counters, lanes, flow_order, flow_cache, tenants, buffers, .. } = self;
        let (lines, addresses) = flow_cache.lines_mut();
        let mut taken = 0_usize;
        let mut all_until = Time(u64::MAX);
        let mut passed = 0;
        let counters = &**counters;
        for (lookup, frame) in lanes.lookups[from..].iter_mut().zip(frames) {
            let Some(line) = lines.get_mut(lookup.line) else { break };
            let cached = CachedFlow(line);
            if flow_order.may_be_claimed(cached.key_group()) {
                break;
            }
            let tail = out.tail_of(frame);
            let size = tail.tally(frame);
            // Watchers come first: entries must not count a packet that a watcher keeps from them.
            if MAY_WATCH
                && cached.is_watched()
                && let tenant = if ARE_MARKED { tenants.of_mut(frame) } else { &mut tenants.first }
                && let Some(extension) = &mut tenant.extension
                && !(is_served(cached, addresses, lookup, frame)
                    && match cached.ticket() {
                        Some(ticket) => extension.pays(ticket, size, &mut passed),
                        None => extension.passes_watchers(
                            buffers,
                            now,
                            lookup,
                            frame,
                            tail,
                            &mut passed,
                        ),
                    })
            {
                break;
            }
            let seen = (now, size);
            let until = if let Some(spot) = cached.simple_spot() {
                let Some(until) = revalidate_spots(&[spot], cached, access, counters, seen) else {
                    break;
                };
                until
            } else if is_served(cached, addresses, lookup, frame)
                && let Some(until) = revalidate(cached, access, counters, seen)
            {
                until
            } else {
                break;
            };
            if cached.is_numbered() {
                set_next_number(line, next_number(frame, lookup, tail));
            }
            passed = 0;
            lookup.valid_until = until;
            all_until = all_until.min(until);
            taken = taken.wrapping_add(1);
        }
        Taken { count: taken, valid_until: all_until, passed }
    }

    /// Creates a cache entry from the packet of a lane, which leaves and is not a hairpin.
    #[cold]
    pub(super) fn cache_flow(
        &mut self,
        at: usize,
        frame: &Frame,
        tail: TailSize,
        read_log: &ReadLog,
    ) {
        let Self { access, tenants, lanes, flow_order, flow_cache, buffers, .. } = self;
        let TenantChain { chain, extension, .. } = tenants.of(frame);
        let lookup = &lanes.lookups[at];
        let from = &lanes.lanes[at].parsed.tuple;
        let to = lanes.lanes[at].translated.as_ref().unwrap_or(from);
        if !read_log.is_cacheable {
            return;
        }
        let find = |(key, stamp, purpose): &(Key, u64, Purpose)| {
            Some((access.spot(key, *stamp)?, *purpose))
        };
        let entries: Option<ArrayVec<(Spot, Purpose), SPOTS_MAX>> =
            read_log.reads.iter().map(find).collect();
        let Some(entries) = entries else { return };
        let key_group = match read_log.reads.first().filter(|_| extension.is_none()) {
            Some((key, ..)) => flow_order.group(key),
            None => flow_order.group(&stateless_key(chain.tenant(), from)),
        };
        let is_tcp = from.protocol == tcp::PROTOCOL;
        let next_number = is_tcp.then(|| next_number(frame, lookup, tail));
        let new_flow = NewFlow { key_group, entries: &entries, from, to, next_number };
        if let Some(mut entry) = new_flow.encode(lookup.key) {
            if let Some(extension) = extension {
                extension.keep_notes(buffers, at, &mut entry);
            }
            flow_cache.insert_later(entry);
        }
    }
}

/// Checks the frames, and finds the sets of the plain ones.
#[inline(never)]
fn begin_all(lookups: &mut [Lookup], frames: &[Frame], sets: &Sets<'_>) {
    // With `zip` the compiler would compute both addresses from an index.
    let mut lookups = lookups.iter_mut();
    for frame in frames {
        let Some(lookup) = lookups.next() else { break };
        lookup.begin(frame, CacheTag::NONE, sets);
    }
}

/// Does the same for the frames of tenants.
#[inline(never)]
fn begin_all_of(
    tenants: &Tenants<impl Stages>,
    lookups: &mut [Lookup],
    frames: &[Frame],
    sets: &Sets<'_>,
) {
    for (lookup, frame) in lookups.iter_mut().zip(frames) {
        lookup.begin(frame, tenants.tag_of(frame), sets);
    }
}

/// Finds the probable lines.
#[inline(never)]
fn guess_all(lookups: &mut [Lookup], sets: &Sets<'_>) {
    for lookup in lookups {
        lookup.line = sets.guess(lookup.home);
    }
}

/// Finds the cache entries. Returns whether any packet has none.
#[inline(never)]
fn confirm_all(lookups: &mut [Lookup], sets: &Sets<'_>, access: &impl StateAccess) -> bool {
    let mut is_any_left = false;
    let mut is_any_missing = false;
    for lookup in &mut *lookups {
        if !lookup.confirm(sets, access) {
            let may_have_entry = prefetch_other_lines(lookup, sets);
            is_any_left |= may_have_entry;
            is_any_missing |= !may_have_entry;
        }
    }
    if is_any_left { search_other_lines(lookups, sets, access) } else { is_any_missing }
}

/// Rewrites the frames that have a cache entry, and turns them to the other side. Returns their
/// number.
#[inline(never)]
pub(super) fn rewrite_cached(lookups: &[Lookup], frames: &mut [Frame], sets: &Sets<'_>) -> usize {
    let mut count = lookups.len();
    for (lookup, frame) in lookups.iter().zip(frames) {
        match sets.get(lookup.line) {
            Some(cached) => {
                cached.apply(frame, lookup.ip, || sets.addresses(lookup.line));
                frame.side = frame.side.opposite();
            }
            None => {
                cold_path();
                count = count.wrapping_sub(1);
            }
        }
    }
    count
}

/// Whether the entry of a packet's key can rewrite it.
#[inline(always)]
fn is_served(cached: CachedFlow<'_>, all: &[Addresses], lookup: &Lookup, frame: &Frame) -> bool {
    !cached.has_addresses() || cached.serves(&all[lookup.line], frame, lookup.ip)
}

/// Returns the sequence number of the segment after a plain one and its tail.
#[inline(always)]
fn next_number(frame: &Frame, lookup: &Lookup, tail: TailSize) -> u32 {
    let after = plain::number_after(&*frame.bytes, lookup.ip.into(), lookup.key.is_v6());
    after.wrapping_add(tail.payload_bytes.into())
}

/// Prefetches the lines in which the entry of a packet may be. Returns whether there are any.
#[inline(always)]
fn prefetch_other_lines(lookup: &mut Lookup, sets: &Sets<'_>) -> bool {
    lookup.has_other_lines = lookup.is_plain && sets.prefetch_all(lookup.key, lookup.home);
    lookup.has_other_lines
}

/// Looks for the packets that were not in their probable line. Returns whether any has no entry.
#[inline(never)]
fn search_other_lines(lookups: &mut [Lookup], sets: &Sets<'_>, access: &impl StateAccess) -> bool {
    let mut is_any_missing = false;
    for lookup in lookups.iter_mut().filter(|lookup| lookup.line == NO_LINE) {
        if lookup.has_other_lines {
            lookup.line = sets.find(lookup.key).unwrap_or(NO_LINE);
        }
        is_any_missing |= !lookup.confirm(sets, access);
    }
    is_any_missing
}

#[inline(never)]
fn prefetch_all_entries(cached: CachedFlow<'_>, access: &impl StateAccess) {
    cached.spots().iter().for_each(|spot| access.prefetch_spot(*spot));
}

/// Checks that a cache entry is still valid. If so, counts the packet at the entries that it
/// depends on and returns the end of its lease.
#[inline(always)]
fn revalidate(
    cached: CachedFlow<'_>,
    access: &mut impl StateAccess,
    counters: &Counters,
    seen: (Time, Tally),
) -> Option<Time> {
    match cached.only_spot() {
        Some(spot) => revalidate_spots(&[spot], cached, access, counters, seen),
        None => revalidate_all(cached, access, counters, seen),
    }
}

/// Does the same as [`revalidate`] for a cache entry that depends on several entries or on none.
#[inline(never)]
fn revalidate_all(
    cached: CachedFlow<'_>,
    access: &mut impl StateAccess,
    counters: &Counters,
    seen: (Time, Tally),
) -> Option<Time> {
    let spots = cached.spots();
    if spots.is_empty() {
        return Some(Time(u64::MAX));
    }
    revalidate_spots(&spots, cached, access, counters, seen)
}

/// Does the same as [`revalidate`] with the spots of the cache entry.
#[inline(always)]
fn revalidate_spots(
    spots: &[Spot],
    cached: CachedFlow<'_>,
    access: &mut impl StateAccess,
    counters: &Counters,
    seen: (Time, Tally),
) -> Option<Time> {
    let (kind, until) = access.look_again(seen, spots, cached.alive())?;
    counters.add_accesses(kind, spots.len() as u64);
    Some(until)
}

/// Whether a TCP reset has another sequence number than its sender's next segment. Such a reset is
/// probably forged.
#[cold]
pub(super) fn is_unexpected_reset(
    frame: &Frame,
    flow_cache: &FlowCache,
    kernel: Option<&FlowWriter>,
    tag: CacheTag,
) -> bool {
    let sets = flow_cache.sets();
    let Ok((ether_type, ip)) = ethernet::network_header(frame.as_slice()) else { return false };
    let Some((key, _)) = key_at(frame, ether_type, ip, sets.seed) else { return false };
    let key = key.tagged(tag);
    let ip = ip as u8;
    let in_cache = sets.find(key).and_then(|line| {
        let cached = sets.get(line)?;
        let is_same = !key.is_v6() || cached.serves(sets.addresses(line), frame, ip);
        cached.next_number().filter(|_| is_same)
    });
    let in_cache = in_cache.filter(|number| *number != NUMBER_IN_KERNEL);
    let tenant = if tag == CacheTag::NONE { Mark::CLUSTER } else { frame.mark().tenant };
    let in_kernel = kernel.and_then(|kernel| kernel.next_number(tenant, frame));
    let lookup = Lookup { key, ip, ..Lookup::default() };
    let number = Some(next_number(frame, &lookup, TailSize::NONE));
    // Beside a young line, the cache may have the number of an earlier connection.
    in_cache.or(in_kernel).is_some() && ![in_cache, in_kernel].contains(&number)
}

//! Ranges of addresses or ports, and a search in them that needs few accesses to memory.
//!
//! An address is its 128 bits, and an IPv4 address is IPv4-mapped.

use core::hint::black_box;
use core::ops::Range;

/// The numbers of all IPv4 addresses.
pub(crate) const IPV4: Span = Span { first: 0xffff << 32, last: (1 << 48) - 1 };
/// Most numbers that a search examines without a directory.
const UNDIRECTED_MAX: usize = 8;
/// Most numbers that get a bucket each. A larger directory would leave the processor's cache.
const FINE_MAX: usize = 1 << 13;
/// Numbers in a bucket of a long list. Most such buckets lie in one or two cache lines.
const BUCKET_NUMBERS: usize = 8;

/// A range of numbers, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) first: u128,
    pub(crate) last: u128,
}

impl Span {
    pub(crate) const ALL: Self = Self::up_to(u128::MAX);

    pub(crate) const fn one(number: u128) -> Self {
        Self { first: number, last: number }
    }

    pub(crate) const fn up_to(last: u128) -> Self {
        Self { first: 0, last }
    }

    #[inline]
    pub(crate) const fn holds(self, number: u128) -> bool {
        self.first <= number && number <= self.last
    }

    /// Returns the numbers that both ranges have, if any.
    pub(crate) fn within(self, other: Self) -> Option<Self> {
        let both = Self { first: self.first.max(other.first), last: self.last.min(other.last) };
        (both.first <= both.last).then_some(both)
    }

    /// Returns the parts of this range that none of the others contains.
    pub(crate) fn without(self, others: Vec<Self>) -> Vec<Self> {
        let mut gaps = Vec::new();
        let mut first = self.first;
        for other in merged(others).into_iter().filter_map(|other| other.within(self)) {
            if other.first > first {
                gaps.push(Self { first, last: other.first - 1 });
            }
            if other.last == self.last {
                return gaps;
            }
            first = other.last + 1;
        }
        gaps.push(Self { first, last: self.last });
        gaps
    }

    /// Returns the first number, and the one behind the last.
    pub(super) fn edges(self) -> impl Iterator<Item = u128> {
        [self.first].into_iter().chain(self.last.checked_add(1))
    }
}

/// Sorts ranges, and joins those that overlap or touch.
pub(super) fn merged(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    spans.dedup_by(|next, kept| {
        let touches = next.first <= kept.last.saturating_add(1);
        if touches {
            kept.last = kept.last.max(next.last);
        }
        touches
    });
    spans
}

/// Sorted numbers, with a directory by their leading bits.
#[derive(Debug, PartialEq, Eq)]
struct Sorted<N> {
    numbers: Box<[N]>,
    /// The count of numbers before each bucket. Empty for a short list.
    directory: Box<[u32]>,
    least: u128,
    shift: u32,
}

impl<N: Copy + Ord + Into<u128>> Sorted<N> {
    fn new(numbers: Box<[N]>) -> Self {
        if numbers.len() <= UNDIRECTED_MAX {
            return Self { numbers, directory: Box::default(), least: 0, shift: 0 };
        }
        let least = numbers[0].into();
        let width = numbers[numbers.len() - 1].into() - least;
        let buckets = numbers.len().min(FINE_MAX).max(numbers.len() / BUCKET_NUMBERS);
        let shift = (width.ilog2() + 1).saturating_sub(buckets.ilog2());
        let mut directory = Vec::new();
        for (at, number) in (0..).zip(&numbers) {
            directory.resize((((*number).into() - least) >> shift) as usize + 1, at);
        }
        directory.push(numbers.len() as u32);
        Self { numbers, directory: directory.into(), least, shift }
    }

    /// Returns the positions of the numbers in the bucket of this one.
    #[inline(always)]
    fn near(&self, number: N) -> Range<usize> {
        self.directory.len().checked_sub(2).map_or(0..self.numbers.len(), |last| {
            let bucket = number.into().saturating_sub(self.least) >> self.shift;
            let bucket = bucket.min(last as u128) as usize;
            self.directory[bucket] as usize..self.directory[bucket + 1] as usize
        })
    }

    /// Counts the numbers up to this one.
    #[inline]
    fn rank(&self, number: N) -> usize {
        let near = self.near(number);
        near.start + self.numbers[near].partition_point(|other| *other <= number)
    }

    /// Loads both ends of a number's bucket. No branch waits for them.
    #[inline(always)]
    fn warm(&self, number: N) {
        let Range { start, end } = self.near(number);
        black_box([start, end.wrapping_sub(1)].map(|at| self.numbers.get(at).copied()));
    }
}

/// Divides all numbers into cells. Each cut is the first number of a cell.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cuts {
    /// IPv4 addresses lie close together, so they need a directory of their own.
    ipv4: Sorted<u32>,
    others: Sorted<u128>,
    before_ipv4: usize,
}

impl Cuts {
    /// Takes rising numbers.
    pub(super) fn new(cuts: impl Iterator<Item = u128>) -> Self {
        let (ipv4, others): (Vec<_>, Vec<_>) = cuts.partition(|cut| IPV4.holds(*cut));
        Self {
            before_ipv4: others.partition_point(|cut| *cut < IPV4.first),
            ipv4: Sorted::new(ipv4.into_iter().map(|cut| cut as u32).collect()),
            others: Sorted::new(others.into()),
        }
    }

    pub(super) fn cells(&self) -> usize {
        self.ipv4.numbers.len() + self.others.numbers.len() + 1
    }

    #[inline]
    pub(super) fn cell_of(&self, number: u128) -> usize {
        if IPV4.holds(number) {
            return self.before_ipv4 + self.ipv4.rank(number as u32);
        }
        self.others.rank(number) + if number > IPV4.last { self.ipv4.numbers.len() } else { 0 }
    }
}

/// A set of numbers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ranges {
    /// Sorted, with gaps between them.
    pub(super) spans: Vec<Span>,
    edges: Cuts,
}

impl Ranges {
    pub(super) fn new(spans: Vec<Span>) -> Self {
        let spans = merged(spans);
        Self { edges: Cuts::new(spans.iter().flat_map(|span| span.edges())), spans }
    }

    #[inline]
    pub(super) fn holds(&self, number: u128) -> bool {
        self.edges.cell_of(number) % 2 == 1
    }

    /// Whether a search is likely to wait for memory.
    pub(super) fn is_large(&self) -> bool {
        self.edges.cells() > FINE_MAX
    }

    /// Brings into the processor's cache what [`Ranges::holds`] will read.
    #[inline(always)]
    pub(super) fn warm(&self, number: u128) {
        let Cuts { ipv4, others, .. } = &self.edges;
        if IPV4.holds(number) { ipv4.warm(number as u32) } else { others.warm(number) }
    }

    /// Returns the parts of the set in a range.
    pub(super) fn within(&self, span: Span) -> impl Iterator<Item = Span> {
        self.spans[self.edges.cell_of(span.first) / 2..].iter().map_while(move |it| it.within(span))
    }
}

//! Sets of numbers: protocols, ports, zones, and addresses with IPv4 mapped into IPv6.

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Span {
    pub(crate) first: u128,
    pub(crate) last: u128,
}

const IPV4: Span = Span { first: 0xffff << 32, last: (0x1_0000 << 32) - 1 };

pub(crate) fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

pub(crate) fn address_of(number: u128) -> IpAddr {
    Ipv6Addr::from_bits(number).to_canonical()
}

impl Span {
    pub(crate) const fn one(number: u128) -> Self {
        Self { first: number, last: number }
    }

    pub(crate) fn of_network(network: &IpNet) -> Self {
        Self { first: number_of(network.network()), last: number_of(network.broadcast()) }
    }

    /// Returns the prefixes of addresses of one IP version.
    pub(crate) fn prefixes(self) -> IpSubnets {
        match [self.first, self.last].map(address_of) {
            [IpAddr::V4(first), IpAddr::V4(last)] => Ipv4Subnets::new(first, last, 0).into(),
            _ => Ipv6Subnets::new(self.first.into(), self.last.into(), 0).into(),
        }
    }

    pub(crate) fn address_text(self) -> String {
        let Self { first, last } = self;
        let host_bits = first ^ last;
        let longest = if address_of(first).is_ipv4() { 32 } else { 128 };
        if first == last {
            address_of(first).to_string()
        } else if first & host_bits == 0 && host_bits & host_bits.wrapping_add(1) == 0 {
            format!("{}/{}", address_of(first), longest - host_bits.count_ones())
        } else {
            format!("{}-{}", address_of(first), address_of(last))
        }
    }

    pub(crate) fn number_text(self) -> String {
        let Self { first, last } = self;
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    }
}

/// Sorted spans that do not touch. Clones are cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ranges(Rc<[Span]>);

impl FromIterator<Span> for Ranges {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut all = Vec::from_iter(spans.into_iter().filter(|it| it.first <= it.last));
        all.sort_unstable();
        all.dedup_by(|next, kept| {
            let touches = next.first <= kept.last.saturating_add(1);
            kept.last = if touches { kept.last.max(next.last) } else { kept.last };
            touches
        });
        Self(all.into())
    }
}

impl Ranges {
    pub(crate) fn between(first: u128, last: u128) -> Self {
        Self::from_iter([Span { first, last }])
    }

    pub(crate) fn of(numbers: impl IntoIterator<Item = u128>) -> Self {
        numbers.into_iter().map(Span::one).collect()
    }

    pub(crate) fn ipv4() -> Self {
        Self::from_iter([IPV4])
    }

    pub(crate) fn ipv6() -> Self {
        Self::ipv4().not()
    }

    pub(crate) fn spans(&self) -> &[Span] {
        &self.0
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u128> {
        self.0.iter().flat_map(|it| it.first..=it.last)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the spans that overlap one.
    fn at(&self, span: Span) -> &[Span] {
        let rest = &self.0[self.0.partition_point(|it| it.last < span.first)..];
        &rest[..rest.partition_point(|it| it.first <= span.last)]
    }

    fn holds(&self, span: Span) -> bool {
        matches!(self.at(span), [it] if it.first <= span.first && span.last <= it.last)
    }

    pub(crate) fn has(&self, number: u128) -> bool {
        self.holds(Span::one(number))
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        let ends = other.0.first().zip(other.0.last());
        Rc::ptr_eq(&self.0, &other.0)
            || ends.is_none_or(|(low, high)| self.holds(Span { last: high.last, ..*low }))
            || other.0.iter().all(|it| self.holds(*it))
    }

    fn shorter_first<'a>(&'a self, other: &'a Self) -> [&'a Self; 2] {
        if self.0.len() <= other.0.len() { [self, other] } else { [other, self] }
    }

    pub(crate) fn meets(&self, other: &Self) -> bool {
        let [short, long] = self.shorter_first(other);
        short.0.iter().any(|it| !long.at(*it).is_empty())
    }

    pub(crate) fn and(&self, other: &Self) -> Self {
        let [short, long] = self.shorter_first(other);
        if long.covers(short) {
            return short.clone();
        } else if short.covers(long) {
            return long.clone();
        }
        let cut =
            |a: Span, b: &Span| Span { first: a.first.max(b.first), last: a.last.min(b.last) };
        Self(short.0.iter().flat_map(|a| long.at(*a).iter().map(move |b| cut(*a, b))).collect())
    }

    pub(crate) fn or(&self, other: &Self) -> Self {
        self.0.iter().chain(other.spans()).copied().collect()
    }

    pub(crate) fn not(&self) -> Self {
        let firsts = [Some(0)].into_iter().chain(self.0.iter().map(|it| it.last.checked_add(1)));
        let lasts = self.0.iter().map(|it| it.first.checked_sub(1)).chain([Some(u128::MAX)]);
        Self(
            firsts
                .zip(lasts)
                .filter_map(|(first, last)| Some(Span { first: first?, last: last? }))
                .collect(),
        )
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        self.and(&other.not())
    }
}

//! The ports of services and backends.
//!
//! The first listed port stands for a service with several: in tables, verdicts, counts and labels.

use super::{BackendConfig, LoadBalancerConfig, ServiceConfig};
use core::net::SocketAddr;
use nearstate_placement::{EndRange, EndRanges};
use std::collections::BTreeSet;

impl ServiceConfig {
    fn ranges_at(&self, end: SocketAddr, has_all: bool) -> impl Iterator<Item = EndRange> {
        let all = if has_all { &self.ports[..] } else { &[] };
        let one = all.is_empty().then_some(end.port()..=end.port());
        let range = move |ports| EndRange::new(self.protocol.number(), end.ip().into(), &ports);
        all.iter().cloned().chain(one).map(range)
    }

    /// Returns the endpoints that clients connect to.
    #[doc(hidden)]
    pub fn ranges(&self) -> impl Iterator<Item = EndRange> {
        self.ranges_at(self.address, true)
    }

    /// Whether clients reach both services at one endpoint.
    pub(crate) fn shares_port(&self, other: &Self) -> bool {
        let holds = |one: EndRange, other: EndRange| one.holds(other.protocol, &other.first);
        self.address.ip() == other.address.ip()
            && self.ranges().any(|own| other.ranges().any(|it| holds(own, it) || holds(it, own)))
    }

    /// Returns the endpoints at which a backend gets flows.
    pub(crate) fn ranges_of(&self, backend: &BackendConfig) -> impl Iterator<Item = EndRange> {
        self.ranges_at(backend.endpoint, self.keeps_port)
    }
}

/// Returns the holders of the ranges that overlap another one.
fn overlapping<T: Copy + Ord>(all: impl Iterator<Item = (EndRange, T)>) -> BTreeSet<T> {
    let mut all = Vec::from_iter(all);
    all.sort_unstable();
    let mut found = BTreeSet::new();
    let mut longest: Option<(EndRange, T)> = None;
    for (range, holder) in all {
        longest = longest.filter(|(it, _)| it.holds(range.protocol, &range.first));
        found.extend(longest.into_iter().flat_map(|(_, other)| [other, holder]));
        longest =
            longest.filter(|(it, _)| it.last_port > range.last_port).or(Some((range, holder)));
    }
    found
}

impl LoadBalancerConfig {
    fn with_several_ports(&self) -> impl Iterator<Item = &ServiceConfig> {
        self.service.iter().filter(|it| !it.ports.is_empty())
    }

    /// Returns the endpoints of the services with several ports.
    pub(crate) fn service_ranges(&self) -> EndRanges {
        let all = self.with_several_ports();
        all.flat_map(|it| it.ranges().map(|range| (range, it.address.port()))).collect()
    }

    /// Returns the endpoints of their backends.
    pub(crate) fn backend_ranges(&self) -> EndRanges {
        let all = self.with_several_ports();
        let ranges = all.flat_map(|it| it.backends.iter().flat_map(|one| it.ranges_of(one)));
        ranges.map(|range| (range, range.first.port)).collect()
    }

    /// Returns the positions of the services that lead to a backend's endpoint which clients also
    /// reach by another service or another port.
    pub(crate) fn sharing_backends(&self) -> BTreeSet<usize> {
        let numbered = self.service.iter().enumerate();
        let mut all = overlapping(numbered.clone().flat_map(|(at, it)| {
            it.backends.iter().flat_map(|one| it.ranges_of(one)).map(move |range| (range, at))
        }));
        all.extend(
            numbered.filter(|(_, it)| !it.ports.is_empty() && !it.keeps_port).map(|it| it.0),
        );
        all
    }

    /// Returns the position of a service with a port that another service or a backend has too.
    pub(crate) fn with_taken_port(&self) -> Option<usize> {
        self.with_several_ports().next()?;
        let numbered = self.service.iter().enumerate();
        let own = numbered.flat_map(|(at, it)| it.ranges().map(move |range| (range, Some(at))));
        let services = self.service.iter();
        let backends = services.flat_map(|it| it.backends.iter().flat_map(|one| it.ranges_of(one)));
        overlapping(own.chain(backends.map(|range| (range, None)))).pop_last()?
    }
}

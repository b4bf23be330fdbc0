//! The endpoints of a load balancer that decide the slot of a packet.
//!
//! A NAT keeps its state by inside host, and a balancer by client. In a chain with both, the
//! endpoints of services and backends select the branch. With source NAT an answer does not name
//! its client, so its port names the slot.

use crate::steering::end_ranges::EndRanges;
use crate::steering::flow::{FlowTuple, Side};
use nearstate_store::{Address, Endpoint};

const TCP: u8 = 6;
const UDP: u8 = 17;

/// Why a packet belongs to the load balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Balanced {
    /// It goes to a service, or from a service to a client inside.
    Service,
    /// It comes from a backend's endpoint. Only the state shows whether it answers a client.
    Backend,
    /// It goes to a port of source NAT.
    SourcePort,
}

/// The endpoints of services and backends, and the addresses of source NAT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceMap {
    services: Vec<(u8, Endpoint)>,
    backends: Vec<(u8, Endpoint)>,
    sources: Vec<Address>,
    service_ranges: EndRanges,
    backend_ranges: EndRanges,
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items.dedup();
    items
}

impl ServiceMap {
    /// Creates a map from the protocols and endpoints of services and backends.
    #[must_use]
    pub fn new(
        services: impl IntoIterator<Item = (u8, Endpoint)>,
        backends: impl IntoIterator<Item = (u8, Endpoint)>,
    ) -> Self {
        Self { services: sorted(services), backends: sorted(backends), ..Self::default() }
    }

    /// Sets the further ports of services and backends.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ranges(self, service_ranges: EndRanges, backend_ranges: EndRanges) -> Self {
        Self { service_ranges, backend_ranges, ..self }
    }

    /// Sets the addresses of source NAT.
    #[must_use]
    pub fn with_sources(self, sources: impl IntoIterator<Item = Address>) -> Self {
        Self { sources: sorted(sources), ..self }
    }

    /// Protocol and endpoint of each service, sorted.
    #[must_use]
    pub fn services(&self) -> &[(u8, Endpoint)] {
        &self.services
    }

    /// Protocol and endpoint of each backend, sorted.
    #[must_use]
    pub fn backends(&self) -> &[(u8, Endpoint)] {
        &self.backends
    }

    /// The addresses of source NAT, sorted.
    #[must_use]
    pub fn sources(&self) -> &[Address] {
        &self.sources
    }

    /// Whether source NAT has this address.
    #[must_use]
    #[inline]
    pub fn is_source(&self, address: &Address) -> bool {
        self.sources.binary_search(address).is_ok()
    }

    /// Returns why a packet from this side belongs to the balancer, if it does. A later fragment
    /// never does, because it shows no ports.
    #[must_use]
    pub fn classify(&self, side: Side, tuple: &FlowTuple) -> Option<Balanced> {
        let FlowTuple { protocol, source, destination } = *tuple;
        if !matches!(protocol, TCP | UDP) || destination.port == 0 {
            return None;
        }
        let has = |ends: &[(u8, Endpoint)], end| ends.binary_search(&(protocol, end)).is_ok();
        let is_service = |end| has(&self.services, end) || self.service_ranges.has(protocol, &end);
        let is_backend = |end| has(&self.backends, end) || self.backend_ranges.has(protocol, &end);
        match side {
            _ if is_service(destination) => Some(Balanced::Service),
            Side::Inside if self.is_source(&destination.address) => Some(Balanced::SourcePort),
            Side::Inside => is_backend(source).then_some(Balanced::Backend),
            // A service knows its clients inside by ports of its own address.
            Side::Outside => (source.address == destination.address && is_service(source))
                .then_some(Balanced::Service),
        }
    }
}

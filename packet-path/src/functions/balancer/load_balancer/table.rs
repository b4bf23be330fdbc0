//! The backends of one service, and the way from any port of a service to them.

use super::LoadBalancer;
use super::standing::Standing;
use crate::config::chain::LoadBalancerConfig;
use crate::functions::balancer::maglev::{Maglev, Share};
use crate::functions::balancer::policy::endpoint;
use nearstate_placement::{EndRange, EndRanges};
use nearstate_store::Endpoint;
use std::sync::Arc;

/// A service with its Maglev table.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(super) protocol: u8,
    pub(crate) address: Endpoint,
    /// Whether a backend gets each flow at the port that the client has called.
    pub(super) keeps_port: bool,
    /// Sorted by endpoint.
    pub(crate) backends: Vec<Share>,
    /// In the same order. Copies of the balancer share them.
    pub(crate) standings: Arc<[Standing]>,
    pub(crate) maglev: Maglev,
}

impl Table {
    /// Returns the place of a backend in the lists.
    #[inline]
    pub(crate) fn number_of(&self, backend: &Endpoint) -> Option<usize> {
        let found = self.backends.binary_search_by_key(backend, |share| share.endpoint);
        found.ok().or_else(|| self.number_of_host(backend))
    }

    #[cold]
    fn number_of_host(&self, backend: &Endpoint) -> Option<usize> {
        let found = self.backends.binary_search_by_key(&backend.address, |it| it.endpoint.address);
        found.ok().filter(|_| self.keeps_port)
    }

    /// Returns where a backend gets a flow to an endpoint of the service.
    #[inline]
    pub(crate) fn end_of(&self, backend: usize, called: &Endpoint) -> Endpoint {
        let listed = self.backends[backend].endpoint;
        if self.keeps_port { Endpoint { port: called.port, ..listed } } else { listed }
    }
}

impl LoadBalancer {
    /// Adds the further ports of the services.
    pub(crate) fn with_ranges(mut self, section: &LoadBalancerConfig) -> Self {
        for service in section.service.iter().filter(|it| it.keeps_port && !it.ports.is_empty()) {
            if let Some(at) = self.position(service.protocol.number(), &endpoint(service.address)) {
                self.services[at].keeps_port = true;
            }
        }
        Self { ranges: section.service_ranges(), backend_ranges: section.backend_ranges(), ..self }
    }

    pub(crate) const fn ranges(&self) -> &EndRanges {
        &self.ranges
    }

    /// Returns the endpoints of all services.
    #[doc(hidden)]
    pub fn all_ends(&self) -> impl Iterator<Item = EndRange> {
        let single = self.services().filter(|(protocol, end)| !self.ranges.has(*protocol, end));
        let range = |(protocol, first)| EndRange { protocol, first, last_port: first.port };
        single.map(range).chain(self.ranges.all())
    }

    #[inline(always)]
    fn position(&self, protocol: u8, address: &Endpoint) -> Option<usize> {
        self.services
            .binary_search_by_key(&(protocol, *address), |it| (it.protocol, it.address))
            .ok()
    }

    pub(crate) fn service(&self, protocol: u8, address: &Endpoint) -> Option<&Table> {
        match self.position(protocol, address) {
            Some(at) => Some(&self.services[at]),
            None => self.service_of_range(protocol, address),
        }
    }

    #[inline(never)]
    fn service_of_range(&self, protocol: u8, address: &Endpoint) -> Option<&Table> {
        self.services.get(self.position(protocol, &self.ranges.leader(protocol, address)?)?)
    }

    pub(super) fn is_backend(&self, protocol: u8, endpoint: &Endpoint) -> bool {
        self.backends.binary_search(&(protocol, *endpoint)).is_ok()
            || self.backend_ranges.has(protocol, endpoint)
    }
}

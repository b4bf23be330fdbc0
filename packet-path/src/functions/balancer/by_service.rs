//! What a stage keeps for each of some services, found by any of their ports.

use super::policy::endpoint;
use crate::config::chain::ServiceConfig;
use crate::extension::Setup;
use nearstate_placement::EndRanges;
use nearstate_store::Endpoint;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct ByService<T> {
    values: BTreeMap<(u8, Endpoint), T>,
    ranges: EndRanges,
}

impl<T> ByService<T> {
    pub(super) fn new(setup: &Setup<'_>) -> Self {
        let ranges = setup.built().balancer().map(|it| it.ranges().clone());
        Self { values: BTreeMap::new(), ranges: ranges.unwrap_or_default() }
    }

    pub(super) fn insert(&mut self, service: &ServiceConfig, value: T) {
        self.values.insert((service.protocol.number(), endpoint(service.address)), value);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    #[inline(always)]
    pub(super) fn get(&self, protocol: u8, end: &Endpoint) -> Option<&T> {
        let of_range = || self.values.get(&(protocol, self.ranges.leader(protocol, end)?));
        self.values.get(&(protocol, *end)).or_else(of_range)
    }
}

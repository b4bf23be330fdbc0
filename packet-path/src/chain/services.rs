//! The endpoints of a load balancer for steering, and the checks that no NAT uses them.

use super::{Chain, NAT64_POOL, parts};
use crate::config::chain::{ChainConfig, ChainConfigError, ServiceConfig};
use core::net::SocketAddr;
use nearstate_placement::{Affinity, ServiceMap, StaticMap};
use nearstate_store::Endpoint;
use std::sync::Arc;

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

/// Returns the endpoints that steering needs beside the affinity, if there are any.
pub fn service_map(config: &ChainConfig) -> Option<Arc<ServiceMap>> {
    let section = config.load_balancer.as_ref()?;
    let services = &section.service;
    let sources = services.iter().flat_map(|it| &it.source_nat).map(|address| (*address).into());
    if parts::affinity(&config.functions) == Affinity::OutsideEndpoint {
        let map = ServiceMap::default().with_sources(sources);
        return (!map.sources().is_empty()).then(|| map.into());
    }
    let backends = services.iter().flat_map(|service| {
        service.backends.iter().map(|it| (service.protocol.number(), endpoint(it.endpoint)))
    });
    let services = services.iter().map(|it| (it.protocol.number(), endpoint(it.address)));
    let map = ServiceMap::new(services, backends).with_sources(sources);
    Some(map.with_ranges(section.service_ranges(), section.backend_ranges()).into())
}

impl Chain {
    /// Checks that the endpoints of services and backends have no other use in a NAT.
    pub(super) fn check_services(&self, config: &ChainConfig) -> Result<(), ChainConfigError> {
        let forwards = self.static_map()?;
        for (number, service) in config.services().iter().enumerate() {
            if let Some(why) = self.clash(service, &forwards) {
                let key = format!("load_balancer.service.{number}");
                let message = format!("service {}: {why}", service.address);
                return Err(ChainConfigError::Function { key, message });
            }
        }
        Ok(())
    }

    fn clash(&self, service: &ServiceConfig, forwards: &StaticMap) -> Option<&'static str> {
        let protocol = service.protocol.number();
        let own = endpoint(service.address);
        let pool_of = |end: Endpoint| {
            self.pools.iter().find(|pool| end.ipv4().is_some_and(|address| pool.holds(address)))
        };
        let is_of_nat64 = pool_of(own)
            .is_some_and(|pool| pool.nat().of_tenant() == NAT64_POOL.of_tenant())
            || self.prefix().is_some_and(|prefix| prefix.holds(&own.address));
        let is_external =
            |end| pool_of(end).is_some() || forwards.inside_of(protocol, &end).is_some();
        let ends = || {
            let ports = service.ranges().flat_map(|range| range.first.port..=range.last_port);
            ports.map(|port| Endpoint { port, ..own })
        };
        if ends().any(|end| forwards.inside_of(protocol, &end).is_some()) {
            Some("a static mapping has this external port too; give the port to one of them")
        } else if ends().any(|end| forwards.external_of(protocol, &end).is_some()) {
            Some("a static mapping leads to it; add a service with the external endpoint instead")
        } else if is_of_nat64 {
            Some(
                "its address belongs to nat64, so answers to hosts inside could not be told \
                 apart; give it an address of nat, or one of its own",
            )
        } else if service.backends.iter().any(|backend| is_external(endpoint(backend.endpoint))) {
            Some("a backend has an external address of the NAT; name its inside address")
        } else {
            None
        }
    }
}

//! The addresses of a backend's name, and the backends that they become.
//!
//! An address takes the steps that an operator would: it joins with the weight 0, so that all nodes
//! translate its answers, and it drains before it goes.
//!
//! **Invariant:** No answer makes a chain invalid. Test: `unusable_addresses_are_left_out`.

use super::{FeedId, HEAD};
use crate::config::chain::{
    BackendConfig, BalancingMethod, ChainConfig, NamedBackend, ServiceConfig, ServiceProtocol,
};
use crate::config::tenant::{addresses_in, covers, probes_fit};
use crate::frame::Mark;
use crate::functions::balancer::CHECKED_MAX;
use crate::functions::balancer::maglev::BACKENDS_MAX;
use crate::packet::prefix::Prefix;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_store::TenantId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Most addresses of a name that get new flows, and most that drain.
pub const ADDRESSES_MAX: usize = 256;

/// The cluster's answer for one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Addresses {
    pub serving: Vec<IpAddr>,
    pub joining: Vec<IpAddr>,
    /// The newest first.
    pub draining: Vec<IpAddr>,
}

impl Addresses {
    pub fn read(id: &FeedId, pages: &Pages) -> Self {
        id.head(pages).unwrap_or_default()
    }

    pub fn writing(&self, id: &FeedId, pages: &Pages) -> PageChange {
        id.writing(pages, HEAD, serde_json::to_string(self).expect("plain values"))
    }

    /// Returns the next step towards an answer. All nodes must have this one before.
    #[must_use]
    pub fn towards(&self, answer: &BTreeSet<IpAddr>) -> Self {
        let (mut kept, mut draining): (Vec<_>, Vec<_>) =
            self.serving.iter().partition(|it| answer.contains(it));
        let new = answer.iter().copied().filter(|it| !kept.contains(it));
        let joining = Vec::from_iter(new.take(ADDRESSES_MAX.saturating_sub(kept.len())));
        if !joining.iter().all(|it| self.joining.contains(it)) {
            return Self { joining, ..self.clone() };
        }
        kept.extend(joining);
        draining.extend(self.draining.iter().filter(|it| !kept.contains(it)));
        draining.truncate(ADDRESSES_MAX);
        Self { serving: kept, joining: Vec::new(), draining }
    }
}

/// Returns the addresses at which a chain can have no backend.
pub fn own_addresses(chain: &ChainConfig) -> Vec<Prefix> {
    let sources = chain.services().iter().flat_map(|it| &it.source_nat);
    sources.copied().map(Prefix::alone).chain(addresses_in(chain)).collect()
}

/// Whether a backend can have this address, beside those of [`own_addresses`].
pub fn is_usable(address: IpAddr, own: &[Prefix]) -> bool {
    let is_special =
        address.is_unspecified() || address.is_multicast() || address == Ipv4Addr::BROADCAST;
    !is_special && address.to_canonical() == address && !covers(own, &Prefix::alone(address))
}

/// Says why a service of a fed chain lacks addresses of a name.
pub fn problem(
    pages: &Pages,
    tenant: TenantId,
    service: &ServiceConfig,
    name: &NamedBackend,
) -> Option<String> {
    let id = FeedId::of_name(tenant, service, name);
    id.problem(pages).or_else(|| {
        let used = BTreeSet::from_iter(service.backends.iter().map(|it| it.endpoint.ip()));
        let serving = Addresses::read(&id, pages).serving;
        let fitting = serving.iter().filter(|it| used.contains(it)).count();
        (fitting < serving.len()).then(|| {
            format!(
                "only {fitting} of its {} addresses fit: the chain has too many backends",
                serving.len()
            )
        })
    })
}

struct Wanted {
    /// The position of the service.
    at: usize,
    /// The position among the addresses of its name.
    rank: usize,
    backend: BackendConfig,
}

pub(super) fn add_backends(chain: &mut ChainConfig, pages: &Pages, tenant: TenantId) {
    if chain.names().next().is_none() {
        return;
    }
    let own = own_addresses(chain);
    let room = Room { tenant, measures_all: chain.function_names().contains(&"feedback") };
    let Some(section) = &mut chain.load_balancer else { return };
    let services = &mut section.service;
    let mut wanted = Vec::new();
    for (at, service) in services.iter_mut().enumerate() {
        service.backends.retain(|it| it.of_name.is_none());
        for name in &service.named_backends {
            let known = Addresses::read(&FeedId::of_name(tenant, service, name), pages);
            wanted.extend(
                backends_of(service, name, known).enumerate().map(|(rank, backend)| Wanted {
                    at,
                    rank,
                    backend,
                }),
            );
        }
    }
    // Of two names with one address, that which gives it new flows counts.
    wanted.sort_by_key(|it| (it.backend.weight == 0, it.backend.backup));
    let mut seen = BTreeSet::new();
    wanted.retain(|it| seen.insert((it.at, it.backend.endpoint)));
    // The names take turns, so that a large answer cannot displace a small one.
    wanted.sort_by_key(|it| it.rank);
    for Wanted { at, backend, .. } in wanted {
        if is_usable(backend.endpoint.ip(), &own) && is_free(services, at, backend.endpoint) {
            services[at].backends.push(backend);
            if !room.has(services) {
                services[at].backends.pop();
            }
        }
    }
    services.iter_mut().for_each(restore_order);
}

fn backends_of(
    service: &ServiceConfig,
    name: &NamedBackend,
    Addresses { serving, joining, draining }: Addresses,
) -> impl Iterator<Item = BackendConfig> {
    // A busy UDP flow would never leave its address.
    let draining = draining.into_iter().filter(|_| service.protocol == ServiceProtocol::Tcp);
    let idle = draining.chain(joining).map(|address| (address, 0));
    let all = serving.into_iter().map(|address| (address, name.template.weight)).chain(idle);
    all.filter(|it| it.0.is_ipv4() == service.address.is_ipv4()).map(|(address, weight)| {
        let endpoint = SocketAddr::new(address, name.template.endpoint.port());
        BackendConfig { endpoint, weight, ..name.template }
    })
}

/// Whether a service lacks an endpoint, and may share it with those that have it.
fn is_free(services: &[ServiceConfig], at: usize, end: SocketAddr) -> bool {
    let own = &services[at];
    services.iter().enumerate().all(|(position, other)| {
        let excludes = position == at
            || own.protocol == other.protocol
                && [own.method, other.method].contains(&BalancingMethod::EachDatagram);
        let has_ranges = [own, other].iter().any(|it| it.keeps_port && !it.ports.is_empty());
        let is_same = |it: SocketAddr| {
            it.ip().to_canonical() == end.ip() && (has_ranges || it.port() == end.port())
        };
        !excludes || !other.backends.iter().any(|it| is_same(it.endpoint))
    })
}

/// The order of the written list decides between backups.
fn restore_order(service: &mut ServiceConfig) {
    let names = &service.named_backends;
    let mut fixed = (0..).filter(|at| names.iter().all(|name| name.at != *at));
    let place =
        |it: BackendConfig| (it.of_name.map(|at| names[at].at).or_else(|| fixed.next()), it);
    let mut placed = Vec::from_iter(service.backends.drain(..).map(place));
    placed.sort_by_key(|(at, _)| *at);
    service.backends.extend(placed.into_iter().map(|(_, backend)| backend));
}

struct Room {
    tenant: TenantId,
    /// Whether backends without a check count like those with one.
    measures_all: bool,
}

impl Room {
    fn has(&self, services: &[ServiceConfig]) -> bool {
        // Addresses that join or drain have a budget of their own, so a full tenant can change all.
        let is_idle = |it: &BackendConfig| it.of_name.is_some() && it.weight == 0;
        let fit = |idle| probes_fit(services, |it| is_idle(it) == idle).is_ok();
        let watched = services.iter().filter(|it| self.measures_all || it.check.is_some());
        watched.map(|it| it.backends.len()).sum::<usize>() <= CHECKED_MAX
            && services.iter().all(|it| it.backends.len() <= BACKENDS_MAX)
            && (self.tenant == Mark::CLUSTER || [true, false].into_iter().all(fit))
    }
}

//! How one service treats its flows, in the form that packets read.

use super::limits::Limits;
use super::{BACKEND_DOWN, BACKEND_REFUSED, BACKEND_TAKEN, RETRIES, SERVICE_DOWN};
use crate::config::chain::{BalancingMethod, ServiceConfig};
use crate::extension::{Counter, Reason, Setup};
use crate::verdict::DropReason;
use core::net::SocketAddr;
use core::ops::Range;
use nearstate_store::Endpoint;

#[derive(Debug)]
pub(super) struct Policy {
    pub(super) method: BalancingMethod,
    pub(super) keeps_connections: bool,
    pub(super) shares_backends: bool,
    /// Whether the choice follows more than a hash of the flow and the settings.
    pub(super) is_adaptive: bool,
    /// The words of a pipe's memory for the method, one for each backend.
    pub(super) picks: Range<usize>,
    /// The numbers of the backups, in the order of the settings.
    pub(super) backups: Vec<usize>,
    /// By the number of the backend.
    pub(super) is_backup: Vec<bool>,
    pub(super) all_backups: bool,
    pub(super) slow_start_ns: u64,
    pub(super) has_affinity: bool,
    pub(super) has_names: bool,
    pub(super) limits: Option<Limits>,
    pub(super) retries: Option<Retries>,
    pub(super) backend_down: Reason,
    pub(super) service_down: Reason,
    pub(super) backend_taken: Reason,
}

/// What a service needs to give a failed SYN another backend.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retries {
    pub(super) most: u8,
    pub(super) made: Counter,
    pub(super) refused: Reason,
}

pub(super) fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

impl Policy {
    /// Returns `None` if a hash is all that the service needs. Its memory begins at `first_word`.
    pub(super) fn of(
        service: &ServiceConfig,
        shares_backends: bool,
        first_word: usize,
        setup: &mut Setup<'_>,
    ) -> Option<Self> {
        use BalancingMethod::{EachDatagram, Hash, LeastConnections, RoundRobin};
        let ServiceConfig { protocol, address, method, retries, .. } = *service;
        let table = setup.built().balancer()?.service(protocol.number(), &endpoint(address))?;
        let backups = service.backends.iter().filter(|it| it.backup);
        let backups =
            Vec::from_iter(backups.flat_map(|it| table.number_of(&endpoint(it.endpoint))));
        let is_adaptive = method != Hash
            || !backups.is_empty()
            || service.slow_start_s > 0
            || service.affinity_s > 0
            || service.has_limits()
            || setup.chain().function_names().contains(&"feedback");
        let has_names = !service.named_backends.is_empty();
        if !(is_adaptive || has_names || shares_backends || service.check.is_some() || retries > 0)
        {
            return None;
        }
        let count = service.backends.len();
        let has_memory = matches!(method, LeastConnections | RoundRobin | EachDatagram);
        let label = format!("{} {address}", protocol.name());
        let retries = (retries > 0).then(|| Retries {
            most: retries,
            made: setup.counter(&RETRIES, &label),
            refused: setup.labelled_reason(&BACKEND_REFUSED, &label).of_class(DropReason::TcpState),
        });
        let limits = service.has_limits().then(|| Limits::new(service, table, &label, setup));
        let mut reason = |term| setup.labelled_reason(term, &label).of_class(DropReason::NoBackend);
        Some(Self {
            method,
            keeps_connections: service.check.as_ref().is_some_and(|it| it.keeps_connections),
            shares_backends,
            is_adaptive,
            picks: first_word..first_word + if has_memory { count } else { 0 },
            is_backup: (0..count).map(|backend| backups.contains(&backend)).collect(),
            backups,
            all_backups: service.all_backups,
            slow_start_ns: u64::from(service.slow_start_s) * 1_000_000_000,
            has_affinity: service.affinity_s > 0,
            has_names,
            limits,
            retries,
            backend_down: reason(&BACKEND_DOWN),
            service_down: reason(&SERVICE_DOWN),
            backend_taken: reason(&BACKEND_TAKEN),
        })
    }
}

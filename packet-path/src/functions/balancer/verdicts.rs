//! The cluster's verdicts on backends: one record of the system shard for each that is down.
//! Under `starts_down` a backend that is up has one too, and a backend without any waits.
//!
//! Verdicts are not in the settings, because each version of those moves the marker of every slot.

use super::balancer_in;
use super::findings::{Finding, ProbeFailure};
use crate::chain::{Chain, Function};
use crate::config::chain::{BackendConfig, ServiceConfig, WhenAllDown};
use crate::frame::Mark;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::balancer::load_balancer::entries::REVISION_WORD;
use crate::functions::balancer::load_balancer::standing::{Health, Standing};
use core::fmt;
use core::net::SocketAddr;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Endpoint, TenantId, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The beginning of the records' keys. A cluster that starts with a backup probes anew.
const PREFIX: &str = "transient/backend-down/";
/// The same for further tenants, from level 3 on. The tenant's id and a slash follow.
const TENANTS_PREFIX: &str = "transient/tenant-backend-down/";

/// The beginning of the keys of backends that are up. A tenant's id and a slash follow.
const UP_PREFIX: &str = "transient/backend-up/";

fn with_tenant(name: &str) -> Option<(TenantId, BackendId)> {
    let (id, backend) = name.split_once('/')?;
    Some((TenantId(id.parse().ok()?), BackendId::parse(backend)?))
}

fn prefix_of(tenant: TenantId) -> String {
    match tenant {
        Mark::CLUSTER => PREFIX.to_owned(),
        _ if AnyMutant::VerdictWithoutTenant.is_present() => format!("{TENANTS_PREFIX}1/"),
        TenantId(id) => format!("{TENANTS_PREFIX}{id}/"),
    }
}

/// Names a backend of a service. As text it is `6/203.0.113.80:443/10.0.0.11:8443`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct BackendId {
    #[doc(hidden)]
    pub protocol: u8,
    #[doc(hidden)]
    pub service: Endpoint,
    #[doc(hidden)]
    pub backend: Endpoint,
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

impl BackendId {
    /// Names a backend in the settings.
    #[must_use]
    pub fn new(service: &ServiceConfig, backend: &BackendConfig) -> Self {
        let protocol = service.protocol.number();
        Self { protocol, service: endpoint(service.address), backend: endpoint(backend.endpoint) }
    }

    fn parse(text: &str) -> Option<Self> {
        let (protocol, rest) = text.split_once('/')?;
        let (service, backend) = rest.split_once('/')?;
        let [service, backend] = [service, backend].map(|text| text.parse().ok().map(endpoint));
        Some(Self { protocol: protocol.parse().ok()?, service: service?, backend: backend? })
    }

    /// Takes the endpoints of a flow, and names the backend that a chain has for them.
    #[doc(hidden)]
    pub fn listed_in(self, functions: &[Function]) -> Option<Self> {
        let table = balancer_in(functions)?.service(self.protocol, &self.service)?;
        let backend = table.backends[table.number_of(&self.backend)?].endpoint;
        Some(Self { service: table.address, backend, ..self })
    }

    /// Returns what the pipes of a chain know about this backend.
    #[doc(hidden)]
    pub fn standing(self, chain: &Chain) -> Option<&Standing> {
        let table = chain.balancer()?.service(self.protocol, &self.service)?;
        table.standings.get(table.number_of(&self.backend)?)
    }

    /// Adds a verdict on this backend to a change. It takes effect only if the verdict in the
    /// `known` records is still the newest.
    pub fn judge(
        self,
        change: RecordChange,
        known: &Records,
        verdict: Finding,
        now_s: u64,
    ) -> RecordChange {
        self.judge_in(Mark::CLUSTER, change, known, verdict, now_s)
    }

    /// Does [`Self::judge`] for the backend of a tenant. The id 0 stands for `default`.
    #[doc(hidden)]
    pub fn judge_in(
        self,
        tenant: TenantId,
        change: RecordChange,
        known: &Records,
        verdict: Finding,
        now_s: u64,
    ) -> RecordChange {
        let key = prefix_of(tenant) + &String::from(self);
        let change = change.expect(&key, known.revision_of(&key));
        match verdict {
            Ok(()) => change.delete(key),
            Err(reason) => change.put(key, &Outage { reason, since_s: now_s }),
        }
    }

    /// Adds the record that this backend is up to a change, or removes it.
    #[doc(hidden)]
    pub fn note_up(self, tenant: TenantId, change: RecordChange, is_up: bool) -> RecordChange {
        let key = format!("{UP_PREFIX}{}/{}", tenant.0, String::from(self));
        if is_up { change.put(key, &true) } else { change.delete(key) }
    }
}

impl From<BackendId> for String {
    fn from(BackendId { protocol, service, backend }: BackendId) -> Self {
        let [service, backend] = [service, backend].map(|it| SocketAddr::new(it.ip(), it.port));
        format!("{protocol}/{service}/{backend}")
    }
}

impl TryFrom<String> for BackendId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("this names no backend")
    }
}

impl fmt::Display for BackendId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {}", self.backend, Named(self.protocol), self.service)
    }
}

/// Whether an entry's backend was chosen under newer settings than a chain, or under newer verdicts
/// than a revision of the records. A node must then leave the connection alone.
#[doc(hidden)]
pub fn is_newer_choice(value: &Value, chain: &Chain, revision: u64) -> bool {
    chain.balancer().is_some_and(|it| Choice::decode(value).epoch > it.epoch())
        || value.0[REVISION_WORD] > revision
}

/// The verdict that a backend is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outage {
    /// Why its probes failed at that time.
    pub reason: ProbeFailure,
    /// The time of the verdict, in seconds since 1970.
    pub since_s: u64,
}

/// The verdicts in one revision of the records.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    revision: u64,
    #[doc(hidden)]
    pub down: BTreeMap<BackendId, Outage>,
    up: BTreeSet<BackendId>,
}

impl Verdicts {
    /// Reads the verdicts on the backends of the cluster's own chain.
    #[must_use]
    pub fn read(records: &Records) -> Self {
        Self::of_tenant(records, Mark::CLUSTER)
    }

    /// Returns the backends of all further tenants that are down.
    #[doc(hidden)]
    pub fn of_further_tenants(records: &Records) -> impl Iterator<Item = (TenantId, BackendId)> {
        records.under::<Outage>(TENANTS_PREFIX).filter_map(|(name, _)| with_tenant(name))
    }

    /// Returns the backends of all tenants that have a record of being up.
    #[doc(hidden)]
    pub fn all_up(records: &Records) -> impl Iterator<Item = (TenantId, BackendId)> {
        records.under::<bool>(UP_PREFIX).filter_map(|(name, _)| with_tenant(name))
    }

    /// Reads the verdicts on the backends of a tenant. The id 0 stands for `default`.
    #[doc(hidden)]
    pub fn of_tenant(records: &Records, tenant: TenantId) -> Self {
        let prefix = prefix_of(tenant);
        let all = records.under(&prefix);
        let down = all.filter_map(|(name, outage)| Some((BackendId::parse(name)?, outage)));
        let up_prefix = format!("{UP_PREFIX}{}/", tenant.0);
        let up = records.under::<bool>(&up_prefix).filter_map(|(name, _)| BackendId::parse(name));
        Self { revision: records.revision(), down: down.collect(), up: up.collect() }
    }

    /// Whether a backend gets no new flows until its first verdict.
    #[doc(hidden)]
    pub fn is_waiting(&self, service: &ServiceConfig, backend: &BackendConfig) -> bool {
        let id = BackendId::new(service, backend);
        service.starts_down() && !self.up.contains(&id) && !self.down.contains_key(&id)
    }

    /// Whether a backend is neither down nor waits.
    #[doc(hidden)]
    pub fn is_up(&self, service: &ServiceConfig, backend: &BackendConfig) -> bool {
        self.outage(service, backend).is_none() && !self.is_waiting(service, backend)
    }

    /// Returns why a backend is down. Without a check it never is.
    #[must_use]
    pub fn outage(&self, service: &ServiceConfig, backend: &BackendConfig) -> Option<Outage> {
        service.check.as_ref().and(self.down.get(&BackendId::new(service, backend)).copied())
    }

    /// Whether a service has backends with a weight, and all of them are down or wait.
    #[must_use]
    pub fn are_all_down(&self, service: &ServiceConfig) -> bool {
        let mut weighted = service.backends.iter().filter(|it| it.weight > 0).peekable();
        weighted.peek().is_some() && weighted.all(|it| !self.is_up(service, it))
    }

    /// Returns the backends of a service that keep their open connections.
    #[doc(hidden)]
    pub fn keeping_connections<'a>(
        &'a self,
        service: &'a ServiceConfig,
    ) -> impl Iterator<Item = &'a BackendConfig> {
        let keeps_all = service.check.as_ref().is_none_or(|check| {
            let uses_all = check.when_all_down == WhenAllDown::UseAll;
            check.keeps_connections || uses_all && self.are_all_down(service)
        });
        service.backends.iter().filter(move |it| keeps_all || self.outage(service, it).is_none())
    }

    /// Tells the pipes of a chain with these services which backends to avoid, and returns those.
    #[doc(hidden)]
    pub fn impose(&self, services: &[ServiceConfig], chain: &Chain) -> BTreeSet<BackendId> {
        let mut avoided = BTreeSet::new();
        let mut healths = Vec::new();
        for service in services {
            let Some(check) = &service.check else { continue };
            let uses_all = check.when_all_down == WhenAllDown::UseAll && self.are_all_down(service);
            for backend in &service.backends {
                let id = BackendId::new(service, backend);
                let is_avoided = !uses_all && self.down.contains_key(&id);
                let is_waiting = self.is_waiting(service, backend);
                let health = Health { revision: self.revision, is_avoided, is_waiting };
                healths.extend(id.standing(chain).map(|standing| (standing, health)));
                avoided.extend(is_avoided.then_some(id));
            }
        }
        // Backends return before others go, so that no packet in between finds a service empty.
        healths.sort_by_key(|(_, health)| health.is_avoided);
        healths.into_iter().for_each(|(standing, health)| standing.set_health(health));
        avoided
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Customers in VPNs may have equal services with equal backends.
    fn keeps_verdicts_apart() -> bool {
        let backend = BackendId::parse("6/192.0.2.1:80/10.0.0.2:80").unwrap();
        let mut records = Records::default();
        let refused = Err(ProbeFailure::Refused);
        let change = backend.judge_in(TenantId(12), RecordChange::new(), &records, refused, 7);
        records.apply(&change).unwrap();
        let is_down = |id| Verdicts::of_tenant(&records, TenantId(id)).down.contains_key(&backend);
        [0, 1, 12, 120].map(is_down) == [false, false, true, false]
            && Verdicts::of_further_tenants(&records).eq([(TenantId(12), backend)])
    }

    #[test]
    fn a_verdict_holds_only_for_its_tenant() {
        assert!(keeps_verdicts_apart());
    }

    #[test]
    #[cfg(debug_assertions)]
    fn the_mutant_with_verdicts_without_tenants_is_found() {
        AnyMutant::set(Some(AnyMutant::VerdictWithoutTenant));
        let is_right = keeps_verdicts_apart();
        AnyMutant::set(None);
        assert!(!is_right);
    }
}

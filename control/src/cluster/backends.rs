//! The services of the load balancer, with the health and the connections of their backends.

use super::settings::SettingsError;
use crate::client::{ClusterClient, To};
use crate::numbers;
use futures::future::{join, join_all};
use nearstate_nf_node::config::chain::{BackendConfig, ServiceConfig, WhenAllDown};
use nearstate_nf_node::config::feeds::{NAMES, names};
use nearstate_nf_node::service::live::{
    BackendId, Census, Findings, LiveAnswer, LiveQuestion, Verdicts,
};
use nearstate_placement::Member;
use nearstate_placement::system::pages::Pages;
use nearstate_store::{ShardId, TenantId};
use nearstate_text::grouped;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// The backends of all services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct BackendsReport {
    /// The services, in the order of the settings.
    pub services: Vec<ServiceStatus>,
    /// Shards that are missing in the counts, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
}

/// A service with its backends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// Its name in the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// The endpoint that clients connect to.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The same with all its ports, as the settings have it.
    pub full_address: String,
    /// Whether backends get each flow at the port that the client has called.
    pub keeps_port: bool,
    /// What is wrong with the names of its backends, by the name.
    pub failing_names: BTreeMap<String, String>,
    /// The method in its settings, such as `hash` or `round-robin`.
    pub method: &'static str,
    /// The kind of its health check, if it has one.
    pub check: Option<&'static str>,
    /// What happens to its clients, while no backend with a weight is up.
    pub problem: Option<&'static str>,
    /// Its backends, in the order of the settings.
    pub backends: Vec<BackendStatus>,
}

/// A backend of one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct BackendStatus {
    /// The endpoint that it listens on.
    #[schema(value_type = String)]
    pub endpoint: SocketAddr,
    /// The name in DNS that has, or had, this address.
    pub name: Option<String>,
    /// Its name in the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// Its limit of connections.
    pub max_connections: Option<u32>,
    /// Its share of new connections. With 0 it drains.
    pub weight: u16,
    /// Whether it gets new flows only while all other backends are down or drained.
    pub backup: bool,
    /// The cluster's verdict.
    pub health: BackendHealth,
    /// Why it is down.
    pub reason: Option<String>,
    /// When it was found down, in seconds since 1970.
    pub down_since_s: Option<u64>,
    /// Its UDP flows, or the TCP connections that it has not closed.
    pub connections: u32,
    /// Why probes fail now, by the name of the node that sends them.
    pub failing_probes: BTreeMap<String, String>,
}

/// The cluster's verdict on a backend. Only one that is down gets no connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BackendHealth {
    /// It passes its check.
    Up,
    /// Most probers have seen it fail, or it starts down and has passed no probe yet.
    Down,
    /// The check has only begun, or no node can send its probes.
    Unknown,
    /// Its service has no check.
    Unchecked,
}

impl BackendHealth {
    /// Returns the word in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Unknown => "unknown",
            Self::Unchecked => "unchecked",
        }
    }
}

impl BackendsReport {
    /// Returns `draining` or `drained` for a backend with the weight 0.
    #[must_use]
    pub fn drain_of(&self, backend: &BackendStatus) -> Option<&'static str> {
        let is_empty = backend.connections == 0 && self.no_answer.is_empty();
        (backend.weight == 0).then_some(if is_empty { "drained" } else { "draining" })
    }
}

impl ServiceStatus {
    /// Names a backend for people.
    #[doc(hidden)]
    pub fn label_of(&self, BackendStatus { endpoint, name, item, .. }: &BackendStatus) -> String {
        let end = if self.keeps_port { endpoint.ip().to_string() } else { endpoint.to_string() };
        item.iter().chain(name).fold(end, |end, name| format!("{end} ({name})"))
    }

    /// Names the service for people.
    #[doc(hidden)]
    pub fn label(&self) -> String {
        let name = self.name.as_ref().map(|it| format!("{it}, ")).unwrap_or_default();
        format!("{name}{} {}", self.protocol, self.full_address)
    }

    /// Names the method and the check.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("method {}, {} check", self.method, self.check.unwrap_or("no"))
    }
}

impl BackendStatus {
    /// Returns its connections for people, with its limit.
    #[doc(hidden)]
    pub fn load(&self) -> String {
        let open = grouped(self.connections.into());
        self.max_connections
            .iter()
            .fold(open, |open, it| format!("{open} of {}", grouped((*it).into())))
    }

    /// Says why the backend is down, or else which nodes see its probes fail.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let failing = self.failing_probes.iter().map(|(node, why)| format!("from {node}: {why}"));
        self.reason.clone().or_else(|| failing.reduce(|all, one| format!("{all}; {one}")))
    }
}

/// What the nodes have answered.
#[derive(Default)]
struct Answers<'a> {
    verdicts: Verdicts,
    census: Census,
    feeds: Pages,
    tenant: u16,
    /// By the name of the node.
    findings: BTreeMap<&'a str, Findings>,
}

impl Answers<'_> {
    fn service(&self, service: &ServiceConfig) -> ServiceStatus {
        let failed_check = service.check.as_ref().filter(|_| self.verdicts.are_all_down(service));
        let is_drained = service.backends.iter().all(|backend| backend.weight == 0);
        let problem = match failed_check.map(|check| check.when_all_down) {
            Some(WhenAllDown::Reject) => {
                Some("All backends in use are down, so clients are rejected.")
            }
            Some(_) => Some("All backends in use are down, so the balancer tries all of them."),
            None if service.backends.is_empty() && !service.named_backends.is_empty() => {
                Some("No name has an address, so new connections fail.")
            }
            None => is_drained.then_some("No backend has a weight, so new connections fail."),
        };
        let failing_names = service.named_backends.iter().filter_map(|name| {
            let problem = names::problem(&self.feeds, TenantId(self.tenant), service, name)?;
            Some((name.host.clone(), problem))
        });
        ServiceStatus {
            name: service.name.map(String::from),
            full_address: service.written_address(),
            keeps_port: service.keeps_port,
            failing_names: failing_names.collect(),
            protocol: service.protocol.name(),
            address: service.address,
            method: service.method.name(),
            check: service.check.as_ref().map(|check| check.kind.name()),
            problem,
            backends: service.backends.iter().map(|it| self.backend(service, it)).collect(),
        }
    }

    fn backend(&self, service: &ServiceConfig, backend: &BackendConfig) -> BackendStatus {
        let id = BackendId::new(service, backend);
        let findings =
            || self.findings.iter().filter_map(|(node, all)| Some((*node, *all.get(&id)?)));
        let failures = || findings().filter_map(|(node, finding)| Some((node, finding.err()?)));
        let outage = self.verdicts.outage(service, backend);
        let waits = self.verdicts.is_waiting(service, backend);
        let health = match outage {
            Some(_) => BackendHealth::Down,
            None if waits => BackendHealth::Down,
            None if service.check.is_none() => BackendHealth::Unchecked,
            None if findings().any(|(_, finding)| finding.is_ok()) => BackendHealth::Up,
            None => BackendHealth::Unknown,
        };
        // The reason may have changed since the verdict.
        let newest = failures().map(|(_, failure)| failure).find(|failure| !failure.is_local());
        let unproven = waits.then(|| match failures().next() {
            Some((_, why)) => format!("no probe has passed yet: {why}"),
            None => "no probe has passed yet".to_owned(),
        });
        BackendStatus {
            endpoint: backend.endpoint,
            name: backend.of_name.map(|at| service.named_backends[at].host.clone()),
            item: backend.name.map(String::from),
            max_connections: backend.max_connections,
            weight: backend.weight,
            backup: backend.backup,
            health,
            reason: outage.map(|outage| newest.unwrap_or(outage.reason).to_string()).or(unproven),
            down_since_s: outage.map(|outage| outage.since_s),
            connections: self.census.connections.of(id),
            failing_probes: failures().map(|(node, why)| (node.into(), why.to_string())).collect(),
        }
    }
}

impl ClusterClient {
    /// Returns the health and the open connections of all backends.
    ///
    /// # Errors
    /// If the cluster is at level 0, or no node answers.
    pub async fn backends(&self) -> Result<BackendsReport, SettingsError> {
        self.until_settled(|| self.backends_once(), |it| it.no_answer.is_empty()).await
    }

    async fn backends_once(&self) -> Result<BackendsReport, SettingsError> {
        let mut chain = self.chain_in_force().await?.chain;
        if chain.services().is_empty() {
            return Ok(BackendsReport { services: Vec::new(), no_answer: Vec::new() });
        }
        let map = self.map().await?;
        let members: Vec<_> = map.members.iter().filter(|it| it.state.is_live()).collect();
        let asked: Vec<_> = members.iter().map(|member| self.ask_about_backends(member)).collect();
        let tenant = self.mark();
        let mut all = Answers { tenant: tenant.0, ..Answers::default() };
        if chain.names().next().is_some() {
            all.feeds = self.feeds(NAMES).await?;
            chain.feed(&all.feeds, tenant);
        }
        for (member, answers) in members.iter().zip(join_all(asked).await) {
            for answer in answers {
                match answer {
                    LiveAnswer::BackendCensus(census) => all.census.merge(&census),
                    LiveAnswer::BackendFindings(own) => {
                        drop(all.findings.insert(&member.name, own))
                    }
                    _ => {}
                }
            }
        }
        all.verdicts = Verdicts::of_tenant(&self.records().await?, tenant);
        let services = chain.services().iter().map(|service| all.service(service)).collect();
        Ok(BackendsReport { services, no_answer: all.census.missing(&map) })
    }

    async fn ask_about_backends(&self, member: &Member) -> Vec<LiveAnswer> {
        let (census, findings) = join(
            self.send(To::member(member), &self.about_tenant(LiveQuestion::BackendCensus {})),
            self.send(To::member(member), &self.about_tenant(LiveQuestion::BackendFindings {})),
        )
        .await;
        census.into_iter().chain(findings).map(|reply| reply.answer).collect()
    }
}

//! Asks all nodes which subscriber had an external port at a time.

use crate::client::{ClusterClient, RequestError, To};
use core::net::{Ipv4Addr, SocketAddrV4};
use core::time::Duration;
use futures::future::join_all;
use nearstate_nf_node::nat_records::{
    CLOCK_ERROR_MS, Judgement, PERIOD_MS_MAX, PortQuery, Tenure, Verdict,
};
use nearstate_placement::steering::ip_protocol::{self, Named, has_ports};
use nearstate_store::host::clock::wall_ms;
use nearstate_text::moment::{self, MomentError};
use serde::Serialize;
use thiserror::Error;
use utoipa::ToSchema;

/// Why a request for a holder is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HolderQueryError {
    /// The endpoint cannot be read.
    #[error("{0:?} is no external address; write one like 198.51.100.7:40123")]
    Endpoint(String),
    /// The time cannot be read.
    #[error(transparent)]
    Time(#[from] MomentError),
    /// The time has not come yet.
    #[error("{0} is in the future; check the time and its zone")]
    Future(String),
    /// The margin makes the period too long.
    #[error("the period is longer than {} hours; give a smaller margin", PERIOD_MS_MAX / 3_600_000)]
    TooLong,
    /// The protocol cannot be read.
    #[error("{0:?} is no protocol; give a name such as tcp or gre, or a number up to 255")]
    Protocol(String),
    /// The protocol has no ports.
    #[error("{0} has no ports at a NAT; give the address alone, and the remote host if known")]
    NoPorts(String),
}

/// An external address or port, and a period in the past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderQuery(PortQuery);

impl HolderQuery {
    /// Reads `ADDRESS:PORT` or `ADDRESS`, and a time as people write it. A time stands for all of
    /// its last written unit, and `margin` widens it on both sides.
    ///
    /// # Errors
    /// If a text cannot be read, or the time is in the future.
    pub fn new(endpoint: &str, at: &str, margin: Duration) -> Result<Self, HolderQueryError> {
        let with_port = endpoint.parse().map(|it: SocketAddrV4| (*it.ip(), Some(it.port())));
        let (address, port) = with_port
            .or_else(|_| endpoint.parse().map(|address| (address, None)))
            .map_err(|_| HolderQueryError::Endpoint(endpoint.to_owned()))?;
        let now_ms = wall_ms();
        let period = moment::period(at, now_ms)?;
        if period.first_ms > now_ms + CLOCK_ERROR_MS {
            return Err(HolderQueryError::Future(moment::utc(period.first_ms)));
        }
        let margin_ms = margin.as_millis().min(PERIOD_MS_MAX.into()) as u64;
        let first_ms = period.first_ms.saturating_sub(margin_ms);
        let last_ms = (period.last_ms + margin_ms).min(now_ms.max(period.first_ms));
        if last_ms - first_ms > PERIOD_MS_MAX || margin_ms == PERIOD_MS_MAX {
            return Err(HolderQueryError::TooLong);
        }
        let mut query = PortQuery::new(address, first_ms, last_ms);
        query.port = port;
        Ok(Self(query))
    }

    /// Asks only for one protocol, and for one remote host.
    ///
    /// # Errors
    /// If the protocol is unknown, or has no ports although the query has one.
    pub fn narrowed(
        mut self,
        protocol: Option<&str>,
        remote: Option<Ipv4Addr>,
    ) -> Result<Self, HolderQueryError> {
        if let Some(name) = protocol {
            let number = ip_protocol::number(&name.to_lowercase()).or_else(|| name.parse().ok());
            let number = number.ok_or_else(|| HolderQueryError::Protocol(name.to_owned()))?;
            if self.0.port.is_some() && !has_ports(number) {
                return Err(HolderQueryError::NoPorts(Named(number).to_string()));
            }
            self.0.protocol = Some(number);
        }
        self.0.remote = remote;
        Ok(self)
    }

    /// Does the same with a remote end that may have a port.
    #[doc(hidden)]
    pub fn narrowed_to(
        mut self,
        protocol: Option<&str>,
        remote: Option<RemoteEnd>,
    ) -> Result<Self, HolderQueryError> {
        self.0.remote_port = remote.and_then(|remote| remote.port);
        self.narrowed(protocol, remote.map(|remote| remote.address))
    }
}

/// The remote end in a query: `ADDRESS` or `ADDRESS:PORT`.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct RemoteEnd {
    address: Ipv4Addr,
    port: Option<u16>,
}

impl core::str::FromStr for RemoteEnd {
    type Err = core::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if !text.contains(':') {
            return Ok(Self { address: text.parse()?, port: None });
        }
        let end: core::net::SocketAddrV4 = text.parse()?;
        Ok(Self { address: *end.ip(), port: Some(end.port()) })
    }
}

/// What the records say about a port in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum HolderVerdict {
    /// One subscriber had it throughout, and no other one had it.
    Held,
    /// Only one subscriber can have had it, but perhaps not throughout.
    PartlyHeld,
    /// Several subscribers may have had it.
    Ambiguous,
    /// No subscriber had it.
    Free,
    /// No subscriber of the given tenant had it.
    NotOfTenant,
    /// Records are missing.
    Gap,
    /// No subscriber had it, and the cluster does not have the address now.
    Foreign,
}

/// Which subscriber had an external port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct HolderReport {
    /// The external address, with the port if the question has one.
    pub endpoint: String,
    /// The start of the period, as RFC 3339 in UTC.
    pub from: String,
    /// Its last millisecond.
    pub to: String,
    /// What the records say.
    pub verdict: HolderVerdict,
    /// The possible holders. Empty for a gap.
    pub holders: Vec<NatHolder>,
    /// Whether no possible holder is left out.
    pub is_all: bool,
    /// Shards with a part of the period that no node has records of. 0 stands for static mappings.
    pub missing_shards: Vec<u16>,
    /// Why records may be missing, each with the name of its node.
    pub notes: Vec<String>,
}

/// A subscriber, and what it had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NatHolder {
    /// The inside address, or the IPv6 prefix of the subscriber.
    pub host: String,
    /// The name of its tenant.
    pub tenant: String,
    /// `block`, `static` or `portless`.
    pub kind: String,
    /// The first external port of the block or mapping.
    pub first_port: Option<u16>,
    /// The last one.
    pub last_port: Option<u16>,
    /// The protocol, if the mapping is for one only.
    pub protocol: Option<String>,
    /// The remote end of a connection, or the remote host of a protocol without ports.
    pub remote: Option<String>,
    /// When the subscriber got it, if the searched files have that.
    pub given: Option<String>,
    /// When it was free again, if the searched files have that.
    pub freed: Option<String>,
}

impl NatHolder {
    fn new(tenure: &Tenure) -> Self {
        let holding = &tenure.holding;
        Self {
            host: holding.subscriber(),
            tenant: holding.tenant.clone(),
            kind: holding.kind.name().to_owned(),
            first_port: holding.ports.map(|[first, _]| first),
            last_port: holding.ports.map(|[_, last]| last),
            protocol: holding.protocol.map(|protocol| Named(protocol).to_string()),
            remote: holding.remote.map(|remote| {
                holding.remote_port.map_or(remote.to_string(), |port| format!("{remote}:{port}"))
            }),
            given: tenure.given_ms.map(moment::utc),
            freed: tenure.freed_ms.map(moment::utc),
        }
    }
}

impl ClusterClient {
    /// Returns which subscriber had an external port, by the records of all nodes that answer.
    /// With a tenant, the report tells nothing about the subscribers of others.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_holder(
        &self,
        query: &HolderQuery,
        tenant: Option<&str>,
    ) -> Result<HolderReport, RequestError> {
        let map = self.map().await?;
        let members = map.members.iter().filter(|member| member.state.is_live());
        let asked = members.map(async |it| (&it.name, self.send(To::member(it), &query.0).await));
        let mut testimonies = Vec::new();
        let mut notes = Vec::new();
        for (name, reply) in join_all(asked).await {
            match reply {
                Ok(reply) => {
                    notes.extend(reply.answer.notes.iter().map(|note| format!("{name}: {note}")));
                    testimonies.push(reply.answer);
                }
                Err(error) => notes.push(format!("{name}: its records are not read: {error}")),
            }
        }
        let mut report = report(&query.0, &Judgement::of(&query.0, &testimonies), tenant, notes);
        if report.verdict == HolderVerdict::Free && testimonies.iter().any(|it| it.is_foreign) {
            report.verdict = HolderVerdict::Foreign;
        }
        Ok(report)
    }
}

fn report(
    query: &PortQuery,
    judgement: &Judgement,
    tenant: Option<&str>,
    notes: Vec<String>,
) -> HolderReport {
    let is_shown = |it: &&Tenure| tenant.is_none_or(|tenant| it.holding.tenant == tenant);
    let holders: Vec<_> = judgement.tenures.iter().filter(is_shown).map(NatHolder::new).collect();
    // A record without the name of its tenant may belong to any.
    let may_miss_own =
        judgement.is_cut || judgement.tenures.iter().any(|it| it.holding.tenant.starts_with('#'));
    let verdict = match judgement.verdict {
        Verdict::Gap => HolderVerdict::Gap,
        _ if tenant.is_some() && holders.is_empty() && may_miss_own => HolderVerdict::Gap,
        _ if tenant.is_some() && holders.is_empty() => HolderVerdict::NotOfTenant,
        Verdict::Held => HolderVerdict::Held,
        Verdict::PartlyHeld => HolderVerdict::PartlyHeld,
        Verdict::Free => HolderVerdict::Free,
        _ => HolderVerdict::Ambiguous,
    };
    let port = query.port.map_or(String::new(), |port| format!(":{port}"));
    HolderReport {
        endpoint: format!("{}{port}", query.address),
        from: moment::utc(query.first_ms),
        to: moment::utc(query.last_ms),
        verdict,
        holders,
        is_all: !judgement.is_cut,
        missing_shards: judgement.missing_shards.clone(),
        notes,
    }
}

//! Gives a new host the cluster's key and a configuration, in return for a token that expires.
//!
//! The token has a secret and the hash of the cluster's authority. So the host knows the server
//! before it sends the secret, and the key crosses the network only within TLS.
#![doc(hidden)]

mod client;

pub use client::ask;

use super::Client;
use super::authority::authority_certificate;
use crate::access::secret::random;
use crate::audit::AuditEntry;
use crate::clock::{milliseconds, now_ms};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Extension, State};
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::api::ApiTls;
use nearstate_placement::system::records::{RecordChange, WRITES_MAX};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(super) const PATH: &str = "/join";
const PREFIX: &str = "transient/api/invitations/";
/// Bytes of each half of a token.
const HALF_BYTES: usize = 16;
const REMEDY: &str = "`nearstate invite` on a node prints a new one";

/// A token as the cluster stores it, under the hash of its secret.
#[derive(Serialize, Deserialize)]
struct Invitation {
    expires_ms: u64,
    hosts_max: usize,
    /// The name of each host that has used it. Such a host may ask again.
    hosts: BTreeMap<IpAddr, String>,
    template: String,
}

#[derive(Serialize, Deserialize)]
struct Application {
    secret: String,
    name: Option<String>,
}

/// All that a new node needs.
#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub name: String,
    /// The text of the key file.
    pub key: String,
    /// The configuration of the inviting node, without `[chain]`.
    pub template: String,
    pub settings: String,
    pub members: Vec<SocketAddr>,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|it| format!("{it:02x}")).collect()
}

fn hash_of(bytes: &[u8]) -> String {
    hex(&digest(&SHA256, bytes).as_ref()[..HALF_BYTES])
}

fn key_of(secret: &str) -> String {
    format!("{PREFIX}{}", hash_of(secret.as_bytes()))
}

/// Returns a new token, and removes expired ones.
pub async fn invite(
    client: &ClusterClient,
    template: String,
    hosts_max: usize,
    lifetime: Duration,
) -> Result<String, Box<dyn Error>> {
    let authority =
        CertificateDer::from_pem_slice(authority_certificate(client).await?.as_bytes())?;
    let secret = hex(&random::<HALF_BYTES>());
    let expires_ms = now_ms().saturating_add(milliseconds(lifetime));
    let mut change = RecordChange::new().put(
        key_of(&secret),
        &Invitation { expires_ms, hosts_max, hosts: BTreeMap::new(), template },
    );
    let records = client.records().await?;
    let expired = records.under::<Invitation>(PREFIX).filter(|(_, it)| it.expires_ms <= now_ms());
    for (rest, _) in expired.take(WRITES_MAX / 2) {
        change = change.delete(format!("{PREFIX}{rest}"));
    }
    client.change_records(&AuditEntry::done(None, "invite new hosts").append_to(change)).await?;
    Ok(format!("{secret}.{}", hash_of(&authority)))
}

pub(super) async fn admit(
    State(api): State<Api>,
    Extension(client): Extension<Client>,
    body: Bytes,
) -> Result<Json<Welcome>, Problem> {
    let denied = |why: &str| {
        Problem::new(ProblemKind::Unauthenticated, format_args!("the token {why}: {REMEDY}"))
    };
    let key_file = api
        .client()
        .target()
        .key_file
        .as_ref()
        .filter(|_| api.options().config.tls == ApiTls::Cluster);
    let key_file = key_file.ok_or_else(|| {
        Problem::new(
            ProblemKind::Forbidden,
            "only a node with a key and `api.tls = \"cluster\"` admits hosts",
        )
    })?;
    let Application { secret, name } =
        serde_json::from_slice(&body).map_err(|it| Problem::new(ProblemKind::Malformed, it))?;
    let key = key_of(&secret);
    let mut followed = api.follow_records();
    // The token may still be on its way from the node that has stored it.
    let arrival = tokio::time::timeout(
        Duration::from_secs(1),
        followed.wait_for(|it| it.records.revision_of(&key) > 0),
    );
    arrival.await.map(drop).map_err(|_| denied("is wrong or has expired"))?;
    let _turn = api.settings_turn().await;
    let records = api.records();
    let invitation = records.get(&key).filter(|it: &Invitation| it.expires_ms > now_ms());
    let mut invitation = invitation.ok_or_else(|| denied("has expired"))?;
    let host = client.address();
    let earlier = invitation.hosts.remove(&host);
    if invitation.hosts.len() >= invitation.hosts_max {
        return Err(denied("was used by all hosts that it is for"));
    }
    let map = api.client().map().await?;
    let members = map.members.iter().filter(|it| it.state.is_live());
    let valid = records.under::<Invitation>(PREFIX).filter(|(_, it)| it.expires_ms > now_ms());
    let is_awaited = |name: &String| map.members.iter().all(|it| it.name != *name);
    let invited = valid.flat_map(|(_, it)| it.hosts).filter(|it| it.0 != host && is_awaited(&it.1));
    let taken =
        Vec::from_iter(members.clone().map(|it| it.name.clone()).chain(invited.map(|it| it.1)));
    let name = free_name(name, earlier, &taken)?;
    invitation.hosts.insert(host, name.clone());
    let change = RecordChange::new().expect(&key, records.revision_of(&key)).put(&key, &invitation);
    api.change_records(
        &AuditEntry::done(None, &format!("give the cluster's key to {name} at {host}"))
            .append_to(change),
    )
    .await?;
    let members = members.map(|it| it.address).collect();
    let settings = api.client().settings(None).await?.document;
    Ok(Json(Welcome {
        name,
        key: std::fs::read_to_string(key_file)?,
        template: invitation.template,
        settings,
        members,
    }))
}

/// Returns the name that a host asks for, the one that it has got earlier, or a new one.
fn free_name(
    name: Option<String>,
    earlier: Option<String>,
    taken: &[String],
) -> Result<String, Problem> {
    if let Some(name) = name.as_ref().filter(|it| taken.contains(it)) {
        return Err(Problem::new(
            ProblemKind::Conflict,
            format_args!("a member has the name {name}: choose another, or `nearstate forget` it"),
        ));
    }
    let numbered = (1..=taken.len() + 1).map(|it| format!("n{it}"));
    let name = name
        .into_iter()
        .chain(earlier)
        .chain(numbered)
        .find(|it| !taken.contains(it))
        .expect("one number is free");
    Ok(name)
}

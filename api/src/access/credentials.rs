//! Tokens, login links and sessions. Each is one record with a name, a role, an expiry and a hash.
//! Those of tenants are in [`super::shelves`].
//!
//! **Invariant:** A login link becomes a session by a change that expects the link's revision. So
//! it works once in the whole cluster. Test: `a_login_link_works_once_at_all_nodes_together`.

use super::caller::Caller;
use super::role::Role;
use super::secret::{SecretHash, new_secret, new_suffix, transfer_of};
use super::shelves::{self, ITEMS_MAX};
use super::tenants::Binding;
use crate::audit::AuditEntry;
use crate::clock::{milliseconds, now_ms};
use core::fmt;
use nearstate_control::{ClusterClient, RecordsError, RequestError, TenantLookupError};
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Tenant};
use nearstate_placement::system::records::{RecordChange, RecordRefusal, Records, WRITES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use thiserror::Error;
use utoipa::ToSchema;

const PREFIX: &str = "api/credentials/";
/// Valid tokens, login links and sessions of a cluster.
const CREDENTIALS_MAX: usize = 512;
/// Expired credentials that a new one removes. Its change has other writes too.
const REMOVALS_MAX: usize = WRITES_MAX / 2;
/// Bytes of a name that an operator chooses.
const NAME_BYTES_MAX: usize = 48;
/// Longest lifetime of a token or a login link.
const LIFETIME_MAX: Duration = Duration::from_secs(3650 * 86_400);
/// Lifetime of a session.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Lifetime of a login link, unless the operator gives another one.
const LOGIN_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// Tries of a change while other clients change the same records.
const TRIES_MAX: usize = 4;

/// How a client presents a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CredentialKind {
    /// In the header `Authorization`.
    Token,
    /// In a link, once.
    Login,
    /// In a cookie.
    Session,
}

impl fmt::Display for CredentialKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Token => "token",
            Self::Login => "login",
            Self::Session => "session",
        })
    }
}

/// A token, a login link or a session, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Credential {
    /// The name, which the audit log shows. That of a tenant's credential is `TENANT/NAME`.
    pub name: String,
    /// How a client presents it.
    pub kind: CredentialKind,
    /// What it allows.
    pub role: Role,
    /// When it was made, in milliseconds since 1970.
    pub created_ms: u64,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The only tenant in which its role applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// A credential as the cluster stores it.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    credential: Credential,
    hash: SecretHash,
    /// That of the code which moves a session to another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transfer: Option<SecretHash>,
}

/// A new credential. The cluster cannot show its secret again.
#[derive(Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Issued {
    /// Name, role and expiry.
    #[serde(flatten)]
    pub credential: Credential,
    /// The secret.
    pub secret: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("credential", &self.credential).finish_non_exhaustive()
    }
}

impl Issued {
    pub(super) fn new(name: String, kind: CredentialKind, role: Role, lifetime: Duration) -> Self {
        let created_ms = now_ms();
        let expires_ms = created_ms + milliseconds(lifetime);
        let credential = Credential { name, kind, role, created_ms, expires_ms, tenant: None };
        Self { credential, secret: new_secret() }
    }

    /// Returns the link of a login at the server with this URL.
    #[must_use]
    pub fn link(&self, url: &str) -> String {
        format!("{}/login?code={}", url.trim_end_matches('/'), self.secret)
    }

    pub(super) fn is_in(&self, records: &Records) -> bool {
        Keyring::of(records).get(&SecretHash::of(&self.secret)).is_some()
    }

    /// Returns the change that stores the credential in place of the record that `records` have.
    fn storing(&self, records: &Records) -> RecordChange {
        let key = key_of(&self.credential.name);
        let hash = SecretHash::of(&self.secret);
        let is_session = self.credential.kind == CredentialKind::Session;
        let transfer = is_session.then(|| SecretHash::of(&transfer_of(&self.secret)));
        let stored = Stored { credential: self.credential.clone(), hash, transfer };
        RecordChange::new().expect(&key, records.revision_of(&key)).put(&key, &stored)
    }

    /// Returns the change that adds the credential, and removes expired ones.
    fn adding(&self, records: &Records, by: Option<&Caller>) -> Result<RecordChange, AccessError> {
        let Credential { name, created_ms, .. } = &self.credential;
        let all = records.under::<Stored>(PREFIX).map(|(_, stored)| stored.credential);
        let (valid, expired): (Vec<_>, Vec<_>) = all.partition(|it| it.expires_ms > *created_ms);
        if valid.iter().any(|other| other.name == *name) {
            return Err(AccessError::Taken(name.clone()));
        }
        if valid.len() >= CREDENTIALS_MAX {
            return Err(AccessError::Full);
        }
        let mut change = self.storing(records);
        let removed = expired.iter().filter(|it| it.name != *name).take(REMOVALS_MAX);
        for key in removed.map(|it| key_of(&it.name)) {
            change = change.expect(&key, records.revision_of(&key)).delete(&key);
        }
        Ok(self.audit_entry(by).append_to(change))
    }

    /// Stores the credential. That of a tenant's caller is bound to the caller's tenant.
    async fn add(
        self,
        client: &ClusterClient,
        tenant: Option<&str>,
        by: Option<&Caller>,
    ) -> Result<Self, AccessError> {
        let binding = match (by.and_then(|caller| caller.tenant.clone()), tenant) {
            (Some(own), _) => own,
            (None, Some(DEFAULT_TENANT)) => return Err(AccessError::DefaultTenant),
            (None, Some(name)) => Binding::of(&*client.existing_tenant(name).await?),
            (None, None) => {
                change(client, |records| self.adding(records, by), |it| self.is_in(it)).await?;
                return Ok(self);
            }
        };
        shelves::add(client, &binding, self, by).await
    }
}

/// Describes a new token.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TokenRequest {
    /// A name that no valid credential has.
    pub name: String,
    /// What the token allows.
    pub role: Role,
    /// Time until the token expires.
    pub lifetime: Duration,
    /// The name of the only tenant that the token opens.
    pub tenant: Option<String>,
}

impl TokenRequest {
    /// Describes a token.
    #[must_use]
    pub fn new(name: &str, role: Role, lifetime: Duration) -> Self {
        Self { name: name.to_owned(), role, lifetime, tenant: None }
    }
}

/// Describes a new login link.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LoginRequest {
    /// The beginning of the session's name, such as that of a person.
    pub name: String,
    /// What the session allows.
    pub role: Role,
    /// Time until the unused link expires.
    pub lifetime: Duration,
    /// The name of the only tenant that the session opens.
    pub tenant: Option<String>,
}

impl LoginRequest {
    /// Describes a link that is valid for 15 minutes.
    #[must_use]
    pub fn new(role: Role) -> Self {
        Self { name: "login".to_owned(), role, lifetime: LOGIN_LIFETIME, tenant: None }
    }
}

/// Why credentials were not shown or changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum AccessError {
    /// No node answers.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The cluster does not store the change.
    #[error("{0}")]
    Records(#[from] RecordsError),
    /// The name is invalid.
    #[error(
        "a name has 1 to {NAME_BYTES_MAX} letters, digits and the signs - _ . @, and begins with a \
         letter or digit"
    )]
    Name,
    /// The lifetime is zero or too long.
    #[error("give a lifetime from one second to {} days", LIFETIME_MAX.as_secs() / 86_400)]
    Lifetime,
    /// The role may see no page.
    #[error("a reporter has no dashboard: create a token for it")]
    NoPages,
    /// A valid credential has this name.
    #[error("the name {0} is in use: revoke that token, or choose another name")]
    Taken(String),
    /// The cluster has as many credentials as it may have.
    #[error("the cluster has {CREDENTIALS_MAX} tokens and sessions: revoke some of them")]
    Full,
    /// No credential has this name.
    #[error("no token or session has the name `{0}`; `nearstate token list` shows their names")]
    Unknown(String),
    /// The tenant was not found.
    #[error("{0}")]
    Tenant(#[from] TenantLookupError),
    /// The cluster's own chain has no tokens of its own.
    #[error("the tenant default is the cluster's own chain: its tokens name no tenant")]
    DefaultTenant,
    /// The tenant has as many credentials as it may have.
    #[error("the tenant has {ITEMS_MAX} tokens and sessions: revoke some of them")]
    TenantFull,
    /// The credentials of all tenants fill their room.
    #[error("the cluster has no room for more tokens of tenants: revoke those that are not used")]
    TenantsFull,
}

fn key_of(name: &str) -> String {
    format!("{PREFIX}{name}")
}

pub(crate) fn check_terms(name: &str, lifetime: Duration) -> Result<(), AccessError> {
    let is_allowed = |symbol: char| symbol.is_ascii_alphanumeric() || "-_.@".contains(symbol);
    let begins_well = name.starts_with(|symbol: char| symbol.is_ascii_alphanumeric());
    if !(begins_well && name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed)) {
        return Err(AccessError::Name);
    }
    let fits = (Duration::from_secs(1)..=LIFETIME_MAX).contains(&lifetime);
    if fits { Ok(()) } else { Err(AccessError::Lifetime) }
}

/// Applies the change that `plan` makes of the records. Plans again if they have changed meanwhile.
/// Returns a revision that has the change.
///
/// After a change of owner, the client's second copy may be refused because of its first one.
/// `is_done` recognizes that.
pub(super) async fn change(
    client: &ClusterClient,
    plan: impl Fn(&Records) -> Result<RecordChange, AccessError>,
    is_done: impl Fn(&Records) -> bool,
) -> Result<u64, AccessError> {
    let mut records = client.records().await?;
    for _ in 1..TRIES_MAX {
        match client.change_records(&plan(&records)?).await {
            Err(RecordsError::Refused(RecordRefusal::Changed(_))) => {
                records = client.newer_records(records.revision()).await?.unwrap_or(records);
            }
            result => return Ok(result?),
        }
        if is_done(&records) {
            return Ok(records.revision());
        }
    }
    Ok(client.change_records(&plan(&records)?).await?)
}

/// Creates a token, with the rights of the cluster's key.
///
/// # Errors
/// If the name is invalid or in use, or the cluster has no majority.
pub async fn create_token(
    client: &ClusterClient,
    request: &TokenRequest,
) -> Result<Issued, AccessError> {
    issuing_token(client, request, None).await
}

/// Does [`create_token`] for a caller.
pub(crate) async fn issuing_token(
    client: &ClusterClient,
    request: &TokenRequest,
    by: Option<&Caller>,
) -> Result<Issued, AccessError> {
    let TokenRequest { name, role, lifetime, tenant } = request;
    check_terms(name, *lifetime)?;
    let issued = Issued::new(name.clone(), CredentialKind::Token, *role, *lifetime);
    issued.add(client, tenant.as_deref(), by).await
}

/// Creates a login link, with the rights of the cluster's key. [`Issued::link`] returns the link.
///
/// # Errors
/// If the name is invalid, or the cluster has no majority.
pub async fn create_login(
    client: &ClusterClient,
    request: &LoginRequest,
) -> Result<Issued, AccessError> {
    issuing_login(client, request, None).await
}

/// Does [`create_login`] for a caller.
pub(crate) async fn issuing_login(
    client: &ClusterClient,
    request: &LoginRequest,
    by: Option<&Caller>,
) -> Result<Issued, AccessError> {
    let LoginRequest { name, role, lifetime, tenant } = request;
    check_terms(name, *lifetime)?;
    if !role.includes(Role::Reader) {
        return Err(AccessError::NoPages);
    }
    let name = format!("{name}-{}", new_suffix());
    let issued = Issued::new(name, CredentialKind::Login, *role, *lifetime);
    issued.add(client, tenant.as_deref(), by).await
}

/// Returns the valid tokens, login links and sessions by name, and then those of tenants.
///
/// # Errors
/// If no node answers.
pub async fn list_credentials(client: &ClusterClient) -> Result<Vec<Credential>, AccessError> {
    let records = client.records().await?;
    let now_ms = now_ms();
    let all = records.under::<Stored>(PREFIX).map(|(_, stored)| stored.credential);
    let (mut all, mut of_tenants): (Vec<_>, Vec<_>) =
        (all.collect(), shelves::all(&records).collect());
    // Without a majority the list may have some of removed tenants.
    if !of_tenants.is_empty()
        && let Ok(roster) = client.roster().await
    {
        of_tenants.retain(|it| it.binding.is_in(&roster));
    }
    all.extend(of_tenants.into_iter().map(|it| it.credential));
    all.retain(|credential| credential.expires_ms > now_ms);
    Ok(all)
}

/// Returns the valid credentials of one tenant.
pub(crate) fn credentials_of(records: &Records, tenant: &Tenant) -> Vec<Credential> {
    let binding = Binding::of(tenant);
    let now_ms = now_ms();
    let own = shelves::all(records).filter(|it| it.binding == binding).map(|it| it.credential);
    own.filter(|credential| credential.expires_ms > now_ms).collect()
}

/// Ends a token, a login link or a session at all nodes.
///
/// # Errors
/// If none has the name, or the cluster has no majority.
pub async fn revoke_credential(client: &ClusterClient, name: &str) -> Result<(), AccessError> {
    revoking(client, name, None).await.map(drop)
}

/// Does [`revoke_credential`] for a caller. Returns the revision of the change.
pub(super) async fn revoking(
    client: &ClusterClient,
    name: &str,
    by: Option<&Caller>,
) -> Result<u64, AccessError> {
    let key = key_of(name);
    let removing = |records: &Records| match name.split_once('/') {
        Some((tenant, own)) => shelves::removing(records, tenant, own),
        None => records.get::<Stored>(&key).map(|stored| {
            let seen = RecordChange::new().expect(&key, records.revision_of(&key));
            (stored.credential.kind, seen.delete(&key))
        }),
    };
    let plan = |records: &Records| {
        let (kind, change) =
            removing(records).ok_or_else(|| AccessError::Unknown(name.to_owned()))?;
        Ok(AuditEntry::done(by, &format!("revoke the {kind} {name}")).append_to(change))
    };
    let revision = change(client, plan, |records| removing(records).is_none()).await?;
    AuditEntry::done(by, &format!("revoke {name}")).log_unless_kept();
    Ok(revision)
}

/// Returns the session of a login, and the change that replaces the link by it. Returns `None` if
/// `records` no longer have the link.
pub(super) fn redeem(records: &Records, login: &Caller) -> Option<(Issued, RecordChange)> {
    let name = login.name.clone();
    let mut session = Issued::new(name, CredentialKind::Session, login.role, SESSION_LIFETIME);
    let change = match &login.tenant {
        Some(binding) => shelves::replacing(records, binding, &login.hash, &session)?,
        None => {
            let stored: Stored = records.get(&key_of(&login.name))?;
            if stored.hash != login.hash {
                // A session that moves keeps its end.
                stored.transfer.filter(|it| *it == login.hash)?;
                session.credential = stored.credential;
            }
            session.storing(records)
        }
    };
    Some((session, change))
}

/// The credentials of one revision of the records, by the hashes of their secrets.
#[derive(Debug, Default)]
pub(crate) struct Keyring(BTreeMap<SecretHash, (Credential, Option<Binding>)>);

impl Keyring {
    pub(crate) fn of(records: &Records) -> Self {
        let own = records.under::<Stored>(PREFIX).flat_map(|(_, it)| {
            let link = Credential { kind: CredentialKind::Login, ..it.credential.clone() };
            let transfer = it.transfer.map(|hash| (hash, (link, None)));
            transfer.into_iter().chain([(it.hash, (it.credential, None))])
        });
        let bound = shelves::all(records).map(|it| (it.hash, (it.credential, Some(it.binding))));
        Self(own.chain(bound).collect())
    }

    /// Returns the credential with this hash, even if it has expired.
    pub(super) fn get(&self, hash: &SecretHash) -> Option<&Credential> {
        self.0.get(hash).map(|(credential, _)| credential)
    }

    /// Does [`Self::get`], with the tenant that the credential is bound to.
    pub(super) fn with_binding(&self, hash: &SecretHash) -> Option<&(Credential, Option<Binding>)> {
        self.0.get(hash)
    }

    /// Whether the caller's credential is still valid.
    pub(crate) fn knows(&self, caller: &Caller, now_ms: u64) -> bool {
        self.get(&caller.hash).is_some_and(|credential| credential.expires_ms > now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn add(records: &mut Records, name: &str, lifetime: Duration) -> Result<Issued, AccessError> {
        let issued = Issued::new(name.to_owned(), CredentialKind::Token, Role::Reader, lifetime);
        records.apply(&issued.adding(records, None)?).unwrap();
        Ok(issued)
    }

    #[test]
    fn the_records_have_the_hash_of_a_secret_and_not_the_secret() {
        let mut records = Records::default();
        let issued = add(&mut records, "ci", DAY).unwrap();
        let found = Keyring::of(&records).get(&SecretHash::of(&issued.secret)).cloned();
        assert_eq!(found.as_ref(), Some(&issued.credential));
        let shown = format!("{}{issued:?}", serde_json::to_string(&records).unwrap());
        assert!(!shown.contains(&issued.secret), "{shown}");
    }

    #[test]
    fn an_expired_credential_frees_its_name_and_its_record() {
        let mut records = Records::default();
        for name in ["old", "again"] {
            add(&mut records, name, Duration::ZERO).unwrap();
        }
        add(&mut records, "again", DAY).unwrap();
        assert!(records.under::<Stored>(PREFIX).map(|(name, _)| name).eq(["again"]));
        assert!(matches!(add(&mut records, "again", DAY), Err(AccessError::Taken(_))));
    }

    #[test]
    fn names_and_lifetimes_are_checked() {
        assert!(check_terms("ann@example.com", DAY).is_ok());
        for name in ["", "..", "a/b", "<b>", "a\nb", "ä", &"a".repeat(49)] {
            assert!(matches!(check_terms(name, DAY), Err(AccessError::Name)), "{name}");
        }
        for lifetime in [Duration::ZERO, Duration::MAX] {
            assert!(matches!(check_terms("ci", lifetime), Err(AccessError::Lifetime)));
        }
    }
}

//! The caller of a request: the token or session that it presents, and its role.

use super::credentials::CredentialKind;
use super::role::Role;
use super::secret::{SecretHash, transfer_of};
use super::tenants::Binding;
use crate::clock::now_ms;
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::extract::FromRequestParts;
use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE};
use axum::http::request::Parts;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// The cookie with the secret of a session.
pub(super) const SESSION_COOKIE: &str = "nearstate_session";
/// Precedes a token in that cookie. Such a login ends with its token.
pub(super) const TOKEN_MARK: &str = "token.";

const COMMAND: &str = "a command";

/// Time for which an unknown secret may still arrive from the node that has just issued it.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A client with a valid token or session.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Name of the token or session.
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) address: IpAddr,
    /// The only tenant in which the role applies.
    pub(super) tenant: Option<Binding>,
    pub(super) kind: CredentialKind,
    pub(super) hash: SecretHash,
}

impl Caller {
    /// Returns the caller of a command that has the cluster's key. No credential can have its name.
    pub(crate) fn of_command() -> Self {
        Self {
            name: COMMAND.to_owned(),
            role: Role::Administrator,
            address: [0; 4].into(),
            tenant: None,
            kind: CredentialKind::Token,
            hash: SecretHash::of(""),
        }
    }

    pub(crate) fn is_command(&self) -> bool {
        self.name == COMMAND
    }

    /// Finds the caller of a request with these headers.
    pub(crate) async fn identify(
        api: &Api,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Result<Self, Problem> {
        let Some((kind, secret)) = presented(headers) else {
            let detail = "send the header `Authorization: Bearer TOKEN`; `nearstate token create` \
                          makes a token";
            return Err(Problem::new(ProblemKind::Unauthenticated, detail));
        };
        Self::with_secret(api, kind, secret, address).await
    }

    /// Finds the caller that has the secret of a credential of this kind.
    pub(super) async fn with_secret(
        api: &Api,
        kind: CredentialKind,
        secret: &str,
        address: IpAddr,
    ) -> Result<Self, Problem> {
        let hash = SecretHash::of(secret);
        let mut followed = api.follow_records();
        let arrival = followed.wait_for(|it| it.keyring.get(&hash).is_some());
        let found = timeout(ARRIVAL_TIMEOUT, arrival).await.ok().and_then(Result::ok);
        let found = found.and_then(|it| it.keyring.with_binding(&hash).cloned());
        match found.filter(|(it, _)| it.kind == kind) {
            Some((it, tenant)) if it.expires_ms > now_ms() => {
                Ok(Self { name: it.name, role: it.role, address, tenant, kind, hash })
            }
            None if api.records().revision() == 0 => {
                let detail = "this node knows no tokens yet: it is starting, or the cluster needs \
                              `nearstate upgrade confirm`";
                Err(Problem::new(ProblemKind::Unavailable, detail))
            }
            found => Err(invalid(kind, found.is_some())),
        }
    }

    /// Returns the name of the tenant that the caller is bound to.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.tenant.as_ref().map(|binding| &*binding.name)
    }

    /// Returns the name under which its scans count. All callers of a tenant share one.
    pub(crate) fn account(&self) -> String {
        self.tenant().map_or_else(|| self.name.clone(), |tenant| format!("{tenant}/"))
    }

    /// Checks that the token or session has not ended while the request has waited.
    pub(crate) fn require_valid(&self, api: &Api) -> Result<(), Problem> {
        if api.is_valid(self) {
            return Ok(());
        }
        let is_known = api.follow_records().borrow().keyring.get(&self.hash).is_some();
        Err(invalid(self.kind, is_known))
    }

    /// Checks that the caller has this role or a higher one.
    pub(crate) fn require(&self, needed: Role) -> Result<(), Problem> {
        if self.role.includes(needed) {
            return Ok(());
        }
        let Self { name, role, .. } = self;
        let detail = format_args!("this needs the role {needed}, but {name} has the role {role}");
        Err(Problem::new(ProblemKind::Forbidden, detail))
    }
}

/// The problem of a secret that is unknown or has expired.
pub(super) fn invalid(kind: CredentialKind, has_expired: bool) -> Problem {
    let (noun, unknown, command) = match kind {
        CredentialKind::Token => ("token", "is unknown or was revoked", "token create"),
        CredentialKind::Login => ("login link", "is unknown or was used already", "login"),
        CredentialKind::Session => ("session", "has ended", "login"),
    };
    let state = if has_expired { "has expired" } else { unknown };
    let detail = format_args!("the {noun} {state}; `nearstate {command}` makes a new one");
    Problem::new(ProblemKind::Unauthenticated, detail)
}

/// Returns the secret in the headers. Beside a bearer token, a cookie does not count.
fn presented(headers: &HeaderMap) -> Option<(CredentialKind, &str)> {
    if let Some(authorization) = headers.get(AUTHORIZATION) {
        let (scheme, token) = authorization.to_str().ok()?.split_once(' ')?;
        // A proxy in front may use the header for another scheme.
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some((CredentialKind::Token, token.trim()));
        }
    }
    // Other sites of this host may set cookies that are not ASCII.
    let lines = headers.get_all(COOKIE).iter().map(|line| line.as_bytes());
    let cookies = lines.flat_map(|line| line.split(|byte| *byte == b';'));
    let mut cookies = cookies.filter_map(|it| str::from_utf8(it).ok()?.trim().split_once('='));
    let (_, secret) = cookies.find(|(name, _)| *name == SESSION_COOKIE)?;
    Some(
        secret
            .strip_prefix(TOKEN_MARK)
            .map_or((CredentialKind::Session, secret), |it| (CredentialKind::Token, it)),
    )
}

/// Returns the code of a link that moves the request's session to another node.
pub(crate) fn transfer_code(headers: &HeaderMap) -> Option<String> {
    presented(headers).filter(|it| it.0 == CredentialKind::Session).map(|it| transfer_of(it.1))
}

/// Returns the caller of a request, which may be bound to a tenant.
pub(super) fn any_caller(parts: &Parts) -> Result<Caller, Problem> {
    let found = parts.extensions.get::<Result<Caller, Problem>>().cloned();
    found.expect("the guard identifies the caller of each request")
}

/// Returns the caller of a request, if it has this role in the whole cluster.
fn caller_of(parts: &Parts, needed: Role) -> Result<Caller, Problem> {
    let caller = any_caller(parts)?;
    if let Some(tenant) = caller.tenant() {
        let detail = format_args!(
            "this is for the cluster's operators, and {} belongs to a tenant: its API is below \
             /v1/tenants/{tenant}, and its pages are below /tenants/{tenant}",
            caller.name
        );
        return Err(Problem::new(ProblemKind::Forbidden, detail));
    }
    caller.require(needed).map(|()| caller)
}

/// A handler that names no role needs a reader, so a reporter reaches only its own route.
impl FromRequestParts<Api> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, Problem> {
        caller_of(parts, Role::Reader)
    }
}

/// Defines an extractor that refuses lower roles before the request is parsed.
macro_rules! caller_with_role {
    ($role:ident) => {
        /// A caller that has at least the role of this name.
        pub(crate) struct $role(pub(crate) Caller);

        impl FromRequestParts<Api> for $role {
            type Rejection = Problem;

            async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, Problem> {
                caller_of(parts, Role::$role).map(Self)
            }
        }
    };
}

/// Stands for the lowest role. Each route for it also takes the reporters of tenants.
pub(crate) enum Reporter {}

caller_with_role!(Operator);
caller_with_role!(Administrator);

#[cfg(test)]
mod tests {
    use super::*;
    use CredentialKind::{Session, Token};

    #[test]
    fn a_bearer_token_comes_before_the_cookie() {
        let cookie = (COOKIE, "theme=dünn; nearstate_session=s");
        for (headers, expected) in [
            (vec![(AUTHORIZATION, "bearer t"), cookie.clone()], Some((Token, "t"))),
            (vec![(AUTHORIZATION, "Basic dTpw"), cookie.clone()], Some((Session, "s"))),
            (vec![cookie], Some((Session, "s"))),
            (vec![(COOKIE, "x_nearstate_session=s")], None),
            (vec![(AUTHORIZATION, "Bearer")], None),
        ] {
            let headers =
                headers.into_iter().map(|(name, it)| (name, it.as_bytes().try_into().unwrap()));
            assert_eq!(presented(&headers.collect()), expected);
        }
    }
}

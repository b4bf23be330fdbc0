//! Lets a caller into one tenant.
//!
//! **Invariant:** Only [`OrTenant`] takes a caller that is bound to a tenant, and it gives the
//! caller out only for that tenant, while the tenant exists. All other extractors refuse such a
//! caller. Test: `a_token_of_a_tenant_opens_only_the_routes_of_that_tenant`.

use super::caller::{Administrator, Caller, Operator, Reporter, any_caller};
use super::role::Role;
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use core::marker::PhantomData;
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Tenant};
use std::sync::Arc;

/// Names one tenant for all time. A later tenant of the same name has another binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    pub(crate) name: String,
    pub(super) id: u16,
    pub(super) added_after: u64,
}

impl Binding {
    pub(super) fn of(Tenant { record, file, .. }: &Tenant) -> Self {
        Self { name: file.name.clone(), id: record.id, added_after: record.added_after }
    }
}

/// An extractor that stands for a role.
pub(crate) trait Needs {
    const ROLE: Role;
}

impl Needs for Reporter {
    const ROLE: Role = Role::Reporter;
}

impl Needs for Caller {
    const ROLE: Role = Role::Reader;
}

impl Needs for Operator {
    const ROLE: Role = Role::Operator;
}

impl Needs for Administrator {
    const ROLE: Role = Role::Administrator;
}

/// A caller that has the role of `N` in the whole cluster, or in one tenant.
pub(crate) struct OrTenant<N>(pub(super) Caller, PhantomData<fn() -> N>);

impl<N: Needs> FromRequestParts<Api> for OrTenant<N> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self, Problem> {
        let caller = any_caller(parts)?;
        caller.require(N::ROLE).map(|()| Self(caller, PhantomData))
    }
}

/// A caller that may ask about a name. For an operator, no tenant need have that name.
pub(crate) struct Admitted {
    pub(crate) caller: Caller,
    /// The name that the request has given, or else that of the caller's tenant.
    pub(crate) name: Option<String>,
    /// The tenant that the caller is bound to.
    pub(crate) own: Option<Arc<Tenant>>,
}

impl Admitted {
    /// Returns the name, or else that of the cluster's own chain.
    pub(crate) fn name_or_default(&self) -> &str {
        self.name.as_deref().unwrap_or(DEFAULT_TENANT)
    }
}

/// A caller inside a tenant that exists.
pub(crate) struct Visit {
    pub(crate) caller: Caller,
    pub(crate) tenant: Arc<Tenant>,
    /// Lists only what belongs to the tenant.
    pub(crate) client: ClusterClient,
}

impl<N> OrTenant<N> {
    /// Returns the name of the tenant that the caller is bound to.
    pub(crate) fn home(&self) -> Option<&str> {
        self.0.tenant.as_ref().map(|binding| &*binding.name)
    }

    /// Checks that the caller may ask about this name.
    pub(crate) async fn admit(self, api: &Api, name: Option<&str>) -> Result<Admitted, Problem> {
        let caller = self.0;
        let Some(binding) = &caller.tenant else {
            return Ok(Admitted { caller, name: name.map(str::to_owned), own: None });
        };
        // Neither the answer nor its time depends on whether the other tenant exists.
        if name.is_some_and(|name| name != binding.name) {
            let detail = format!("{} sees only the tenant {}", caller.name, binding.name);
            return Err(Problem::new(ProblemKind::NotFound, detail));
        }
        let present = api.client().tenant(&binding.name).await?;
        let Some(own) = present.filter(|tenant| Binding::of(tenant) == *binding) else {
            let detail = format!("the tenant of {} was removed, and its tokens too", caller.name);
            return Err(Problem::new(ProblemKind::Unauthenticated, detail));
        };
        Ok(Admitted { name: Some(own.file.name.clone()), own: Some(own), caller })
    }

    /// Does [`Self::admit`], and finds the tenant.
    pub(crate) async fn visit(self, api: &Api, name: &str) -> Result<Visit, Problem> {
        let Admitted { caller, own, .. } = self.admit(api, Some(name)).await?;
        let tenant = match own {
            Some(own) => own,
            None => api.client().existing_tenant(name).await?,
        };
        Ok(Visit { caller, client: api.client().within(tenant.clone()), tenant })
    }
}

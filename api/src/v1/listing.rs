//! Lets one handler serve a list below `/v1` and below `/v1/tenants/{tenant}`.

use super::input::{Path, Query};
use crate::access::{Caller, OrTenant, Visit};
use crate::problem::Problem;
use crate::state::Api;
use axum::extract::{FromRequestParts, MatchedPath};
use axum::http::request::Parts;
use nearstate_control::ClusterClient;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct Named {
    /// The name of the tenant.
    #[param(example = "acme")]
    pub(super) tenant: String,
}

/// The query of a list without parameters. The layer `no_query` refuses any other.
#[derive(Deserialize)]
pub(super) struct NoQuery {}

/// An admitted request for a list.
pub(super) struct Listing<Q = NoQuery> {
    pub(super) api: Api,
    pub(super) caller: Caller,
    /// Lists only what belongs to the tenant in the path, or else to `default`.
    pub(super) client: ClusterClient,
    pub(super) query: Q,
}

impl<Q: DeserializeOwned + Send> FromRequestParts<Api> for Listing<Q> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let route = parts.extensions.get::<MatchedPath>();
        if !route.is_some_and(|it| it.as_str().starts_with("/v1/tenants/")) {
            let caller = Caller::from_request_parts(parts, api).await?;
            let Query(query) = Query::from_request_parts(parts, api).await?;
            return Ok(Self { api: api.clone(), caller, client: api.client().clone(), query });
        }
        let caller = OrTenant::<Caller>::from_request_parts(parts, api).await?;
        let Path(Named { tenant }) = Path::from_request_parts(parts, api).await?;
        let Query(query) = Query::from_request_parts(parts, api).await?;
        let Visit { caller, client, .. } = caller.visit(api, &tenant).await?;
        Ok(Self { api: api.clone(), caller, client, query })
    }
}

//! The named sets of addresses and ports. Changes are versions of the settings, unless timed.

use super::conditional_reads::HasState;
use super::input::{Object, Path, Query, page_size};
use super::listing::{Listing, Named};
use super::parts::change;
use super::settings::{ChangeHeader, ChangeQuery, Changed, Versioned};
use crate::access::{Caller, Operator, OrTenant, Visit};
use crate::audit::AuditEntry;
use crate::problem::{Problem, ProblemKind};
use crate::settings::parts::SetChange;
use crate::settings::{ChangeOptions, ChangeReport};
use crate::state::Api;
use axum::extract::State;
use axum::{Extension, Json};
use nearstate_control::{
    ClusterClient, SetElements, SetFeeds, SetList, TimedList, TimedOrder, TimedReport,
};
use nearstate_nf_node::config::files::{FileContent, SettingsFile};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_sets))
        .routes(routes!(list_elements, change_elements))
        .routes(routes!(put_set_file))
        .routes(routes!(list_timed, change_timed))
        .routes(routes!(list_tenant_timed, change_tenant_timed))
}

/// An answer with the version of the settings, which says nothing about feeds.
pub(super) type OfSets<T> = (Extension<HasState>, Versioned<T>);

/// Lists the sets.
#[utoipa::path(
    get, path = "/v1/sets", responses((status = OK, body = SetList, headers(("ETag" = String))))
)]
pub(super) async fn list_sets(listing: Listing) -> Result<OfSets<SetList>, Problem> {
    let Listing { api, caller, client, .. } = listing;
    let list = api.paced(&caller, client.sets()).await??;
    let has_feeds = list.sets.iter().any(|set| set.feeds != SetFeeds::default());
    Ok((Extension(HasState(has_feeds)), Versioned(list.version, list)))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ElementQuery {
    /// The number of elements to skip.
    offset: Option<u32>,
    /// Most elements in the response.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

impl ElementQuery {
    pub(super) async fn page(
        self,
        api: &Api,
        caller: &Caller,
        client: &ClusterClient,
        name: &str,
    ) -> Result<OfSets<SetElements>, Problem> {
        let limit = page_size(self.limit)?;
        let set = api.paced(caller, client.named_set_again(name, api.last_set())).await??;
        let page = set.elements(self.offset.unwrap_or(0) as usize, limit);
        Ok((Extension(HasState(set.config.has_feed())), Versioned(set.version, page)))
    }
}

/// Lists the elements of a set in order. Those that overlap or touch are joined.
#[utoipa::path(
    get, path = "/v1/sets/{name}",
    params(("name" = String, Path, example = "office"), ElementQuery),
    responses((status = OK, body = SetElements, headers(("ETag" = String))))
)]
async fn list_elements(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Query(query): Query<ElementQuery>,
) -> Result<OfSets<SetElements>, Problem> {
    query.page(&api, &caller, api.client(), &name).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ElementChange {
    /// Elements that the set loses.
    #[serde(default)]
    remove: Vec<String>,
    /// Elements that it gets after that, such as `192.0.2.0/24` or `8000-8099`.
    #[serde(default)]
    add: Vec<String>,
}

/// Removes and adds elements in one step.
#[utoipa::path(
    post, path = "/v1/sets/{name}", security(("token" = ["operator"])),
    params(("name" = String, Path, example = "office"), ChangeQuery, ChangeHeader),
    request_body = ElementChange,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn change_elements(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(name): Path<String>,
    options: ChangeOptions,
    Object(ElementChange { remove, add }): Object<ElementChange>,
) -> Changed {
    let action = format!("change the set `{name}`: remove {remove:?}, add {add:?}");
    let edit = SetChange { remove, add, file: None }.prepare(api.client(), &name).await?;
    change(&api, &caller, &action, &options, &|it| it.change_set(&edit)).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetFile {
    /// The text of the file.
    #[schema(example = "192.0.2.0/24\n198.51.100.7\n")]
    content: String,
}

/// Replaces the file of a set. Its `elements` and `except` stay.
#[utoipa::path(
    put, path = "/v1/sets/{name}/file", security(("token" = ["operator"])),
    params(("name" = String, Path, example = "office"), ChangeQuery, ChangeHeader),
    request_body = SetFile,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn put_set_file(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(name): Path<String>,
    options: ChangeOptions,
    Object(SetFile { content }): Object<SetFile>,
) -> Changed {
    let content = FileContent::decode(content.as_bytes());
    let content = content.map_err(|why| Problem::new(ProblemKind::Refused, why))?;
    let file = Some(SettingsFile::new(format!("{name}.txt"), content));
    let edit = SetChange { file, ..SetChange::default() }.prepare(api.client(), &name).await?;
    let action = format!("replace the file of the set `{name}`");
    change(&api, &caller, &action, &options, &|it| it.change_set(&edit)).await
}

async fn timed_page(
    listing: Listing<ElementQuery>,
    name: &str,
) -> Result<Json<TimedList>, Problem> {
    let Listing { api, caller, client, query } = listing;
    let offset = query.offset.unwrap_or(0) as usize;
    let list = client.timed_elements(name, offset, page_size(query.limit)?);
    Ok(Json(api.paced(&caller, list).await??))
}

/// Lists the elements of a set that will expire.
#[utoipa::path(
    get, path = "/v1/sets/{name}/timed",
    params(("name" = String, Path, example = "office"), ElementQuery),
    responses((status = OK, body = TimedList))
)]
async fn list_timed(
    listing: Listing<ElementQuery>,
    Path(name): Path<String>,
) -> Result<Json<TimedList>, Problem> {
    timed_page(listing, &name).await
}

/// Lists the elements of a tenant's set that will expire.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/sets/{name}/timed",
    params(Named, ("name" = String, Path, example = "office"), ElementQuery),
    responses((status = OK, body = TimedList))
)]
async fn list_tenant_timed(
    listing: Listing<ElementQuery>,
    Path((_tenant, name)): Path<(String, String)>,
) -> Result<Json<TimedList>, Problem> {
    timed_page(listing, &name).await
}

/// Scripts send such changes so often that they would displace all others from the audit log.
async fn carry_out(
    api: &Api,
    caller: &Caller,
    client: &ClusterClient,
    name: &str,
    order: &TimedOrder,
) -> Result<Json<TimedReport>, Problem> {
    api.require_majority().await?;
    let change = client.change_timed(name, order);
    let is_paced = caller.tenant().is_some() || order.end_denied_flows;
    let report = if is_paced { api.paced(caller, change).await? } else { change.await }?;
    if !order.dry_run {
        let TimedOrder { remove, add, .. } = order;
        let action = format!("change timed elements of `{name}`: remove {remove:?}, add {add:?}");
        AuditEntry::done(Some(caller), &action).log();
    }
    Ok(Json(report))
}

/// Removes and adds elements that expire. That makes no version of the settings.
#[utoipa::path(
    post, path = "/v1/sets/{name}/timed", security(("token" = ["operator"])),
    params(("name" = String, Path, example = "office")),
    request_body = TimedOrder, responses((status = OK, body = TimedReport))
)]
async fn change_timed(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(name): Path<String>,
    Object(order): Object<TimedOrder>,
) -> Result<Json<TimedReport>, Problem> {
    carry_out(&api, &caller, api.client(), &name, &order).await
}

/// Removes and adds elements that expire, in the set of a tenant.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/sets/{name}/timed", security(("token" = ["operator"])),
    params(Named, ("name" = String, Path, example = "office")),
    request_body = TimedOrder, responses((status = OK, body = TimedReport))
)]
async fn change_tenant_timed(
    State(api): State<Api>,
    caller: OrTenant<Operator>,
    Path((tenant, name)): Path<(String, String)>,
    Object(order): Object<TimedOrder>,
) -> Result<Json<TimedReport>, Problem> {
    let Visit { caller, client, .. } = caller.visit(&api, &tenant).await?;
    carry_out(&api, &caller, &client, &name, &order).await
}

//! Single flows and packets: explain, trace and end.

use super::input::{Object, Path, Query, parse};
use super::listing::Named;
use crate::access::{Caller, Operator, OrTenant, Role, Visit};
use crate::problem::{Problem, ProblemKind};
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nearstate_control::{EndPreview, EndReport, FlowReport, FlowSelection, NamedFlow, Trace};
use nearstate_placement::Side;
use nearstate_store::TenantId;
use serde::Deserialize;
use utoipa::openapi::schema::{AnyOfBuilder, Schema};
use utoipa::{IntoParams, PartialSchema, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(explain_flow))
        .routes(routes!(explain_tenant_flow))
        .routes(routes!(trace_packet))
        .routes(routes!(preview_end))
        .routes(routes!(end_flows))
}

/// The side on which a packet arrives.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum SideName {
    Inside,
    Outside,
}

impl From<SideName> for Side {
    fn from(name: SideName) -> Self {
        match name {
            SideName::Inside => Self::Inside,
            SideName::Outside => Self::Outside,
        }
    }
}

/// Clients that were generated for release 0.3.0 send a number.
fn name_or_id() -> Schema {
    Schema::AnyOf(AnyOfBuilder::new().item(String::schema()).item(u16::schema()).build())
}

/// Defines a query that names a flow. Serde cannot flatten a struct and refuse unknown keys.
macro_rules! flow_query {
    ($name:ident { $($further:tt)* }) => {
        #[derive(Deserialize, IntoParams)]
        #[serde(deny_unknown_fields)]
        #[into_params(parameter_in = Query)]
        struct $name {
            /// A name such as `tcp`, `udp` or `icmp`, or a protocol number.
            #[param(example = "udp")]
            protocol: String,
            /// One endpoint as IP:PORT, inside or outside of a NAT. IP for protocols without ports.
            #[param(example = "10.0.0.7:5000")]
            source: String,
            /// The other endpoint. Without it, the report has only the mappings of the first.
            #[param(example = "192.0.2.1:443")]
            destination: Option<String>,
            /// Where the traced packet arrives. Default: the side that entries or routes show.
            #[param(inline)]
            side: Option<SideName>,
            $($further)*
        }
    };
}

flow_query!(TenantFlowQuery {});
flow_query!(ExplainQuery {
    /// The name of the flow's tenant, or else its id. Default: the cluster's own chain.
    #[param(schema_with = name_or_id)]
    tenant: Option<String>,
});

/// Shows the entries of a flow, its dropped packets, and traces of its next packet and the reply.
#[utoipa::path(
    get, path = "/v1/explain", params(ExplainQuery), responses((status = OK, body = FlowReport))
)]
async fn explain_flow(
    State(api): State<Api>,
    _: Caller,
    Query(query): Query<ExplainQuery>,
) -> Result<Json<FlowReport>, Problem> {
    let flow = NamedFlow::parse(&query.protocol, &query.source, query.destination.as_deref())?;
    let (client, tenant) = api.client().within_name_or_id(query.tenant.as_deref()).await?;
    Ok(Json(client.explain_from(flow.with_tenant(tenant), query.side.map(Side::from)).await?))
}

/// Explains a flow of a tenant, as `GET /v1/explain` does. Its own tokens see only its own steps.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/explain", params(Named, TenantFlowQuery),
    responses((status = OK, body = FlowReport))
)]
async fn explain_tenant_flow(
    State(api): State<Api>,
    caller: OrTenant<Caller>,
    Path(named): Path<Named>,
    Query(query): Query<TenantFlowQuery>,
) -> Result<Json<FlowReport>, Problem> {
    let Visit { caller, client, tenant } = caller.visit(&api, &named.tenant).await?;
    let flow = NamedFlow::parse(&query.protocol, &query.source, query.destination.as_deref())?;
    let explaining = client.explain_from(flow.with_tenant(tenant.id()), query.side.map(Side::from));
    Ok(Json(caller.shown(api.paced(&caller, explaining).await??)))
}

/// A packet, and where it arrives.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ArrivingPacket {
    #[schema(inline)]
    side: SideName,
    /// The Ethernet frame, in Base64.
    #[schema(content_encoding = "base64")]
    #[schema(example = "AgAAAAACAgAAAAABCABFAAAcAAAAAEARrskKAAAHwAACAROIAbsACAAA")]
    frame: String,
    /// The tenant of the packet. Default: the cluster's own chain.
    tenant: Option<String>,
}

/// Traces one packet through chain and store. No state changes.
#[utoipa::path(
    post, path = "/v1/trace", request_body = ArrivingPacket, responses((status = OK, body = Trace))
)]
async fn trace_packet(
    State(api): State<Api>,
    _: Caller,
    Object(packet): Object<ArrivingPacket>,
) -> Result<Json<Trace>, Problem> {
    let no_base64 = |_| Problem::new(ProblemKind::Refused, "`frame`: give the bytes in Base64");
    let frame = STANDARD.decode(packet.frame).map_err(no_base64)?;
    let client = api.client().within_named(packet.tenant.as_deref()).await?;
    Ok(Json(client.trace(packet.side.into(), frame).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct EndQuery {
    /// All flows of this address. For an external address of a NAT: all its mappings.
    #[param(example = "10.0.0.7")]
    host: Option<String>,
    /// Instead of `host`: the protocol of one flow or endpoint.
    protocol: Option<String>,
    /// One endpoint as IP:PORT.
    source: Option<String>,
    /// The other endpoint. Without it, all entries of the first end, with its NAT mapping.
    destination: Option<String>,
    /// The name of the flow's tenant, or else its id. Default: the cluster's own chain.
    #[param(schema_with = name_or_id)]
    tenant: Option<String>,
}

impl EndQuery {
    /// Returns the selected entries, and words for them.
    fn selection(&self, tenant: TenantId) -> Result<(FlowSelection, String), Problem> {
        match (&self.host, &self.protocol, &self.source) {
            (Some(host), None, None) if self.destination.is_none() => {
                Ok((FlowSelection::Host { address: parse("host", host)?, tenant }, host.clone()))
            }
            (None, Some(protocol), Some(source)) => {
                let flow = NamedFlow::parse(protocol, source, self.destination.as_deref())?;
                Ok((FlowSelection::Flow(flow.with_tenant(tenant)), format!("{protocol} {flow}")))
            }
            _ => Err(Problem::new(ProblemKind::Refused, "give `host`, or `protocol` and `source`")),
        }
    }
}

/// Lists the entries that `DELETE /v1/flows` would end.
///
/// Without `destination` this scans all tables, and needs the role `operator`.
#[utoipa::path(
    get, path = "/v1/plans/end", params(EndQuery), responses((status = OK, body = EndPreview))
)]
async fn preview_end(
    State(api): State<Api>,
    caller: Caller,
    Query(query): Query<EndQuery>,
) -> Result<Json<EndPreview>, Problem> {
    let (client, tenant) = api.client().within_name_or_id(query.tenant.as_deref()).await?;
    let (selection, _) = query.selection(tenant)?;
    if query.destination.is_none() {
        caller.require(Role::Operator)?;
    }
    Ok(Json(api.paced(&caller, client.preview_end(selection)).await??))
}

/// Ends a flow, or all flows of a host, even if they are in use.
///
/// Change the firewall's rules first: otherwise the next first packet opens the flow again.
#[utoipa::path(
    delete, path = "/v1/flows", security(("token" = ["operator"])),
    params(EndQuery), responses((status = OK, body = EndReport))
)]
async fn end_flows(
    State(api): State<Api>,
    Operator(caller): Operator,
    Query(query): Query<EndQuery>,
) -> Result<Json<EndReport>, Problem> {
    let (client, tenant) = api.client().within_name_or_id(query.tenant.as_deref()).await?;
    let (selection, words) = query.selection(tenant)?;
    let ending = async { Ok(client.end_flows(selection).await?) };
    api.audited(&caller, &format!("end the flows of {words}"), ending).await.map(Json)
}

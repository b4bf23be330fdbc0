//! Single firewall rules, forwards of a NAT, and backends of the load balancer.
//!
//! Each change is a new version of the settings, with the parameters of any such change.

use super::input::{Object, Path, parse};
use super::settings::{ChangeHeader, ChangeQuery, Changed, Versioned};
use crate::access::{Caller, Operator};
use crate::problem::{Problem, ProblemKind};
use crate::settings::parts::{BackendName, Editor, ForwardName, forwards};
use crate::settings::{self, ChangeOptions, ChangeReport};
use crate::state::Api;
use axum::extract::State;
use core::num::NonZeroUsize;
use nearstate_control::RuleList;
use nearstate_nf_node::config::chain::{ChainConfig, ServiceProtocol};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::static_mapping::check_single_port;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_rules, add_rule))
        .routes(routes!(replace_rule, remove_rule))
        .routes(routes!(list_forwards))
        .routes(routes!(put_forward, remove_forward))
        .routes(routes!(list_services))
        .routes(routes!(put_backend, remove_backend))
}

/// Returns the number and the values of the settings in force.
async fn in_force(api: &Api) -> Result<(u64, ChainConfig), Problem> {
    let settings = api.client().settings(None).await?;
    Ok((settings.version, ClusterDocument::parse(&settings.document)?.chain))
}

pub(super) async fn change(
    api: &Api,
    caller: &Caller,
    action: &str,
    options: &ChangeOptions,
    edit: &(dyn Fn(&mut Editor) -> Result<(), Problem> + Sync),
) -> Changed {
    let edit = |document: &str| Editor::edit(document, edit);
    Ok(settings::edit(api, caller, action, &edit, options).await?.into())
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewRule {
    #[schema(example = "allow in tcp to 10.0.0.5 port 443")]
    rule: String,
    /// The place that the rule gets, from 1. Default: after the last one.
    #[schema(value_type = Option<u32>, minimum = 1, example = 1)]
    position: Option<NonZeroUsize>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RuleText {
    #[schema(example = "deny out udp to any port 53")]
    rule: String,
}

/// Lists the firewall's rules with their counts.
#[utoipa::path(
    get, path = "/v1/rules", responses((status = OK, body = RuleList, headers(("ETag" = String))))
)]
async fn list_rules(State(api): State<Api>, _: Caller) -> Result<Versioned<RuleList>, Problem> {
    let list = api.client().rules().await?;
    Ok(Versioned(list.version, list))
}

/// Adds a rule.
#[utoipa::path(
    post, path = "/v1/rules", security(("token" = ["operator"])),
    params(ChangeQuery, ChangeHeader), request_body = NewRule,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn add_rule(
    State(api): State<Api>,
    Operator(caller): Operator,
    options: ChangeOptions,
    Object(NewRule { rule, position }): Object<NewRule>,
) -> Changed {
    let edit = |it: &mut Editor| it.insert_rule(position.map(NonZeroUsize::get), &rule);
    change(&api, &caller, &format!("add the rule `{rule}`"), &options, &edit).await
}

/// Replaces a rule. Send `If-Match`, because other changes may move it.
#[utoipa::path(
    put, path = "/v1/rules/{position}", security(("token" = ["operator"])),
    params(("position" = u32, Path, example = 1), ChangeQuery, ChangeHeader),
    request_body = RuleText,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn replace_rule(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(position): Path<usize>,
    options: ChangeOptions,
    Object(RuleText { rule }): Object<RuleText>,
) -> Changed {
    let action = format!("replace rule {position} by `{rule}`");
    change(&api, &caller, &action, &options, &|it| it.set_rule(position, Some(&rule))).await
}

/// Removes a rule. Send `If-Match`, because other changes may move it.
#[utoipa::path(
    delete, path = "/v1/rules/{position}", security(("token" = ["operator"])),
    params(("position" = u32, Path, example = 1), ChangeQuery, ChangeHeader),
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn remove_rule(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(position): Path<usize>,
    options: ChangeOptions,
) -> Changed {
    let action = format!("remove rule {position}");
    change(&api, &caller, &action, &options, &|it| it.set_rule(position, None)).await
}

/// The static mappings of NAT44 and NAT64.
#[derive(Serialize, ToSchema)]
struct ForwardList {
    /// The version of the settings.
    version: u64,
    forwards: Vec<Forward>,
}

#[derive(Serialize, ToSchema)]
struct Forward {
    /// `tcp` or `udp`, or `any` for a whole address.
    protocol: &'static str,
    /// The external endpoint, or a whole address.
    external: String,
    /// The inside endpoint or address that gets its packets.
    inside: String,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ForwardProtocol {
    Tcp,
    Udp,
    Any,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct ForwardPath {
    /// `any` is for a whole address.
    #[param(inline, example = "tcp")]
    protocol: ForwardProtocol,
    /// The external ports as IP:PORT or IP:FIRST-LAST, or an address.
    #[param(example = "198.19.0.1:443")]
    external: String,
}

impl ForwardPath {
    fn name(&self) -> Result<ForwardName, Problem> {
        let protocol = match self.protocol {
            ForwardProtocol::Tcp => Some(ServiceProtocol::Tcp),
            ForwardProtocol::Udp => Some(ServiceProtocol::Udp),
            ForwardProtocol::Any => None,
        };
        Ok(ForwardName { protocol, external: parse("external", &self.external)? })
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ForwardTarget {
    /// The inside ports as IP:PORT or IP:FIRST-LAST, or an address. An IPv6 address selects NAT64.
    #[schema(example = "10.0.0.5:8443")]
    inside: String,
}

/// Lists the forwards.
#[utoipa::path(
    get, path = "/v1/forwards",
    responses((status = OK, body = ForwardList, headers(("ETag" = String))))
)]
async fn list_forwards(
    State(api): State<Api>,
    _: Caller,
) -> Result<Versioned<ForwardList>, Problem> {
    let (version, chain) = in_force(&api).await?;
    let all = forwards(&chain).into_iter().flat_map(|(_, all)| all).map(|forward| Forward {
        protocol: forward.protocol.map_or("any", ServiceProtocol::name),
        external: forward.external_ports().to_string(),
        inside: forward.inside_ports().to_string(),
    });
    Ok(Versioned(version, ForwardList { version, forwards: all.collect() }))
}

/// Adds a forward, or gives it another inside endpoint.
#[utoipa::path(
    put, path = "/v1/forwards/{protocol}/{external}", security(("token" = ["operator"])),
    params(ForwardPath, ChangeQuery, ChangeHeader), request_body = ForwardTarget,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn put_forward(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(path): Path<ForwardPath>,
    options: ChangeOptions,
    Object(target): Object<ForwardTarget>,
) -> Changed {
    let name = path.name()?;
    let inside = parse("inside", &target.inside)?;
    check_single_port(&path.external, &target.inside)
        .map_err(|why| Problem::new(ProblemKind::Refused, why))?;
    let action = format!("forward {name} to {inside}");
    change(&api, &caller, &action, &options, &|it| it.set_forward(name, Some(inside))).await
}

/// Removes a forward.
#[utoipa::path(
    delete, path = "/v1/forwards/{protocol}/{external}", security(("token" = ["operator"])),
    params(ForwardPath, ChangeQuery, ChangeHeader),
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn remove_forward(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(path): Path<ForwardPath>,
    options: ChangeOptions,
) -> Changed {
    let name = path.name()?;
    let action = format!("remove the forward of {name}");
    change(&api, &caller, &action, &options, &|it| it.set_forward(name, None)).await
}

/// The services of the load balancer.
#[derive(Serialize, ToSchema)]
struct ServiceList {
    /// The version of the settings.
    version: u64,
    services: Vec<Service>,
}

#[derive(Serialize, ToSchema)]
struct Service {
    /// `tcp` or `udp`.
    protocol: &'static str,
    /// The endpoint that clients connect to.
    address: String,
    /// The same with all its ports.
    full_address: String,
    backends: Vec<Backend>,
}

#[derive(Serialize, ToSchema)]
struct Backend {
    endpoint: String,
    /// The share of new connections, relative to the other backends.
    weight: u16,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct BackendPath {
    /// The protocol of the service: `tcp` or `udp`.
    #[param(value_type = String, pattern = "^(tcp|udp)$", example = "tcp")]
    protocol: ServiceProtocol,
    /// The endpoint of the service, as IP:PORT with its first port or all ports.
    #[param(example = "203.0.113.80:443")]
    address: String,
    /// The endpoint of the backend, as IP:PORT or NAME:PORT. The port may be missing.
    #[param(example = "10.0.1.2:8443")]
    endpoint: String,
}

impl BackendPath {
    fn name(&self) -> Result<BackendName, Problem> {
        Ok(BackendName {
            protocol: self.protocol,
            service: parse("address", self.address.split([',', '-']).next().unwrap_or_default())?,
            endpoint: parse("endpoint", &self.endpoint)?,
        })
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BackendWeight {
    /// The share of new connections. With 0, the backend keeps only its open ones.
    #[schema(maximum = 65535, example = 0)]
    weight: u16,
}

/// Lists the services with their backends.
#[utoipa::path(
    get, path = "/v1/services",
    responses((status = OK, body = ServiceList, headers(("ETag" = String))))
)]
async fn list_services(
    State(api): State<Api>,
    _: Caller,
) -> Result<Versioned<ServiceList>, Problem> {
    let (version, chain) = in_force(&api).await?;
    let services = chain.load_balancer.into_iter().flat_map(|it| it.service).map(|service| {
        let backends = service.written_backends().into_iter();
        let backends =
            backends.map(|it| Backend { endpoint: it.endpoint.to_string(), weight: it.weight });
        Service {
            protocol: service.protocol.name(),
            address: service.address.to_string(),
            full_address: service.written_address(),
            backends: backends.collect(),
        }
    });
    Ok(Versioned(version, ServiceList { version, services: services.collect() }))
}

/// Adds a backend, or gives it another weight.
///
/// Add a backend with weight 0 first, so that all nodes know it before it gets connections.
#[utoipa::path(
    put, path = "/v1/services/{protocol}/{address}/backends/{endpoint}",
    security(("token" = ["operator"])),
    params(BackendPath, ChangeQuery, ChangeHeader), request_body = BackendWeight,
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn put_backend(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(path): Path<BackendPath>,
    options: ChangeOptions,
    Object(BackendWeight { weight }): Object<BackendWeight>,
) -> Changed {
    let name = path.name()?;
    let action = format!("give the backend {name} the weight {weight}");
    change(&api, &caller, &action, &options, &|it| it.set_backend(&name, Some(weight))).await
}

/// Removes a backend.
#[utoipa::path(
    delete, path = "/v1/services/{protocol}/{address}/backends/{endpoint}",
    security(("token" = ["operator"])), params(BackendPath, ChangeQuery, ChangeHeader),
    responses((status = OK, body = ChangeReport, headers(("ETag" = String))))
)]
async fn remove_backend(
    State(api): State<Api>,
    Operator(caller): Operator,
    Path(path): Path<BackendPath>,
    options: ChangeOptions,
) -> Changed {
    let name = path.name()?;
    let action = format!("remove the backend {name}");
    change(&api, &caller, &action, &options, &|it| it.set_backend(&name, None)).await
}

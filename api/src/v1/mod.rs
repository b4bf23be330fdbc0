//! The routes below `/v1`, and the OpenAPI document that is generated from them.
//!
//! The first paragraph of a handler's comment is its summary there, and the rest its description.

mod backups;
mod cluster;
mod conditional_reads;
mod edge;
mod events;
mod feedback;
mod flows;
mod functions;
mod input;
mod items;
mod listing;
mod live;
mod nat;
mod no_query;
mod parts;
mod placement;
mod routing;
mod sets;
mod settings;
mod tenants;
mod tokens;

use crate::problem::{PROBLEM_JSON, ProblemDocument, STALE};
use crate::state::Api;
use axum::Router;
use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::get;
use no_query::Operations;
use utoipa::OpenApi;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, ResponseBuilder};
use utoipa_axum::router::OpenApiRouter;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Nearstate",
        version = "1",
        description = "Shows and changes a running cluster. Each node serves each request. The \
                       scope of an operation's token is the lowest role that may call it. A token \
                       of a tenant calls only the operations below /v1/tenants/{tenant}, those of \
                       the feedback and the search for port holders, and only for its tenant. \
                       Later releases add keys to responses."
    ),
    components(schemas(ProblemDocument)),
    security(("token" = ["reader"]))
)]
struct Head;

/// Returns the routes, and their document.
fn routes() -> (Router<Api>, utoipa::openapi::OpenApi) {
    let groups = [
        ("cluster", cluster::routes()),
        ("placement", placement::routes()),
        ("flows", flows::routes()),
        ("flows", live::routes()),
        ("functions", functions::routes()),
        ("nat", nat::routes()),
        ("routing", routing::routes()),
        ("settings", settings::routes()),
        ("rules, forwards and backends", parts::routes()),
        ("items by name", items::routes()),
        ("feedback", feedback::routes()),
        ("sets", sets::routes()),
        ("tenants", tenants::routes()),
        ("edge", edge::routes()),
        ("backups", backups::routes()),
        ("events", events::routes()),
        ("tokens", tokens::routes()),
    ];
    let mut all = OpenApiRouter::with_openapi(Head::openapi());
    for (tag, mut group) in groups {
        for path in group.get_openapi_mut().paths.paths.values_mut() {
            let operations = [&mut path.get, &mut path.put, &mut path.post, &mut path.delete];
            operations.into_iter().flatten().for_each(|operation| complete(operation, tag));
        }
        all = all.merge(group);
    }
    let (router, mut document) = all.split_for_parts();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("token", bearer);
    (router, document)
}

/// Adds what all operations have in common.
fn complete(operation: &mut Operation, tag: &str) {
    operation.tags = Some(vec![tag.to_owned()]);
    let responses = &mut operation.responses.responses;
    for response in responses.values_mut() {
        if let RefOr::T(response) = response {
            if response.description.is_empty() {
                "Success".clone_into(&mut response.description);
            }
            let cause = "Why the answer may be outdated: `no-majority` or `other-cluster`";
            let header = HeaderBuilder::new().description(Some(cause)).build();
            response.headers.insert(STALE.to_owned(), header.into());
        }
    }
    for (status, meaning) in [("4XX", "The request is refused"), ("5XX", "The cluster has failed")]
    {
        let problem = Content::new(Some(Ref::from_schema_name("Problem")));
        let response = ResponseBuilder::new().description(meaning).content(PROBLEM_JSON, problem);
        responses.insert(status.to_owned(), response.into());
    }
}

fn text_of(document: &utoipa::openapi::OpenApi) -> String {
    document.to_pretty_json().expect("the keys of the document are text") + "\n"
}

pub(crate) fn router() -> Router<Api> {
    let (router, document) = routes();
    let router =
        router.route_layer(from_fn_with_state(Operations::of(&document), no_query::refuse));
    let router = router.route_layer(from_fn(conditional_reads::evaluate));
    // The document says nothing about the cluster, so tools may fetch it without a token.
    let response = ([(CONTENT_TYPE, "application/json")], Bytes::from(text_of(&document)));
    router.route("/v1/openapi.json", get(|| async { response }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    #[test]
    fn the_golden_file_has_the_document_and_the_manual_has_each_path() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        let (_, document) = routes();
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(docs.join("openapi.json"), text_of(&document)).unwrap();
        }
        let is_current =
            fs::read_to_string(docs.join("openapi.json")).unwrap() == text_of(&document);
        assert!(is_current, "docs/openapi.json is out of date: UPDATE_GOLDEN=1 writes it");
        let manual = fs::read_to_string(docs.join("api.md")).unwrap();
        for path in document.paths.paths.keys() {
            assert!(manual.contains(&format!("`{path}`")), "docs/api.md lacks {path}");
        }
    }
}

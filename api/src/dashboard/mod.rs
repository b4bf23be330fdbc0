//! The dashboard: pages and forms that the server renders, for operators with a browser.
//!
//! Each page has a handler that asks the cluster, and pure functions that turn the reports into
//! HTML. A live page asks for itself again while it is visible. Only the samples of the graphs are
//! taken without a viewer.
//!
//! **Invariant:** Text from outside stays text. `maud` escapes it, [`layout`] makes control
//! characters visible, and the server's policy lets browsers run no inline script.

mod cached;
mod demo;
mod features;
mod health;
mod layout;
mod navigation;
mod pages;
mod parts;
mod readings;
mod scope;
mod traffic;
mod trend;
mod viewer;

pub use demo::{DemoFigures, DemoLink};
pub(crate) use layout::login_page;
pub(crate) use traffic::{History, record_history};

use crate::state::Api;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router};
use pages::{
    backends, capacity, drops, flows, functions, map, overview, placement, rules, settings,
    timeline, why,
};
use readings::Readings;
use std::sync::Arc;

const STYLE: &str = include_str!("assets/style.css");
const SCRIPT: &str = include_str!("assets/script.js");
const ICON: &str = include_str!("assets/icon.svg");

/// The routes of all pages, forms and files.
pub(crate) fn router() -> Router<Api> {
    form_router()
        .route("/", get(overview::show))
        .route("/map", get(map::show))
        .route("/flows", get(flows::show))
        .route("/drops", get(drops::show))
        .route("/alerts", get(pages::alerts::show))
        .route("/why", get(why::show))
        .route("/functions", get(functions::show))
        .route("/backends", get(backends::show))
        .route("/decisions", get(pages::decisions::show).post(pages::decisions::block))
        .route("/decisions/remove", post(pages::decisions::remove))
        .route("/routing", get(pages::routing::show))
        .route("/edge", get(pages::edge::show))
        .route("/rules", get(rules::show))
        .route("/capacity", get(capacity::show))
        .route("/meter", get(pages::meter::show))
        .route("/timeline", get(timeline::show))
        .route("/settings", get(settings::show).post(settings::submit))
        .route("/settings/confirm", post(settings::confirm))
        .route("/settings/roll-back", post(settings::roll_back))
        .route("/map/rebalance", get(placement::plan_rebalance).post(placement::rebalance))
        .route("/map/drain", get(placement::plan_drain).post(placement::drain))
        .route("/map/undrain", post(placement::undrain))
        .route("/tenants", get(pages::tenants::list::show).post(pages::tenants::forms::add))
        .route("/remove-tenant", post(pages::tenants::forms::remove))
        .nest("/tenants/{tenant}", tenant_router())
        .route("/demo/kill", post(demo::kill))
        .route("/assets/style.css", asset("text/css; charset=utf-8", STYLE))
        .route("/assets/script.js", asset("text/javascript; charset=utf-8", SCRIPT))
        .route("/assets/icon.svg", asset("image/svg+xml", ICON))
        .layer(Extension(Arc::new(Readings::default())))
}

/// The forms that the cluster and each tenant have.
fn form_router() -> Router<Api> {
    use pages::{items, tokens};
    Router::new()
        .route("/items/{kind}", get(items::show).post(items::submit))
        .route("/tokens", get(tokens::show).post(tokens::create))
        .route("/tokens/revoke", post(tokens::revoke))
}

/// The pages of one tenant. No other page takes a viewer that is bound to a tenant.
fn tenant_router() -> Router<Api> {
    use pages::{alerts, decisions, tenants};
    form_router()
        .route("/", get(tenants::overview::show))
        .route("/flows", get(flows::show))
        .route("/drops", get(drops::show))
        .route("/why", get(why::show))
        .route("/alerts", get(alerts::show))
        .route("/functions", get(functions::show))
        .route("/backends", get(backends::show))
        .route("/ports", get(capacity::show_ports))
        .route("/decisions", get(decisions::show).post(decisions::block))
        .route("/decisions/remove", post(decisions::remove))
        .route("/edge", get(pages::edge::show))
        .route("/rules", get(rules::show))
        .route("/usage", get(tenants::usage::show))
        .route("/settings", get(tenants::file::show).post(tenants::file::submit))
        .route("/settings/confirm", post(tenants::file::confirm))
        .route("/settings/roll-back", post(tenants::file::undo))
}

/// Serves a file. Pages name it with a hash of all files, so browsers may keep it.
fn asset(kind: &'static str, text: &'static str) -> MethodRouter<Api> {
    get(move || async move { ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=86400")], text) })
}

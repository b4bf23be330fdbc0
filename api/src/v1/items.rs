//! Rules, forwards, sets, services, backends and pools by their names, also those of a tenant.

use super::input::{Object, Path};
use super::listing::Named;
use super::settings::{ChangeHeader, ChangeQuery, Versioned};
use crate::access::{Caller, Operator, OrTenant};
use crate::items::{InForce, Item, ItemChange, ItemKind, ItemList, ItemReport, Keys, Order};
use crate::problem::{Problem, ProblemKind};
use crate::settings::ChangeOptions;
use crate::state::Api;
use axum::extract::{FromRequestParts, MatchedPath};
use axum::http::request::Parts;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_items))
        .routes(routes!(get_item, put_item, change_item, remove_item))
        .routes(routes!(list_tenant_items))
        .routes(routes!(get_tenant_item, put_tenant_item, change_tenant_item, remove_tenant_item))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct OfKind {
    #[param(inline, example = "forwards")]
    kind: ItemKind,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct OfName {
    /// The name of the item. That of a backend is `NAME@SERVICE`.
    #[param(example = "web")]
    name: String,
}

/// An item's keys, as `GET` gives them.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewItem {
    /// It has no effect, so that a client can send back what it has read.
    #[serde(rename = "name")]
    _name: Option<String>,
    #[schema(value_type = Object, example = json!({ "external": "443", "inside": "10.0.0.5" }))]
    keys: Keys,
}

/// An admitted request about the items of one kind.
struct About {
    api: Api,
    caller: Caller,
    tenant: Option<String>,
    kind: ItemKind,
}

impl FromRequestParts<Api> for About {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let path = parts.extensions.get::<MatchedPath>();
        let of_cluster = match path.is_some_and(|it| it.as_str().starts_with("/v1/tenants/")) {
            true => None,
            false => Some(Caller::from_request_parts(parts, api).await?),
        };
        if !parts.method.is_safe() {
            OrTenant::<Operator>::from_request_parts(parts, api).await?;
            // As at other routes, a malformed request fails before its tenant is looked up.
            ChangeOptions::from_request_parts(parts, api).await?;
        }
        let mut tenant = None;
        let caller = if let Some(caller) = of_cluster {
            caller
        } else {
            let caller = OrTenant::<Caller>::from_request_parts(parts, api).await?;
            let Path(Named { tenant: name }) = Path::from_request_parts(parts, api).await?;
            caller.visit(api, tenant.insert(name)).await?.caller
        };
        let Path(OfKind { kind }) = Path::from_request_parts(parts, api).await?;
        Ok(Self { api: api.clone(), caller, tenant, kind })
    }
}

type Changed = Result<Versioned<ItemReport>, Problem>;

impl About {
    async fn in_force(&self) -> Result<InForce, Problem> {
        InForce::of(self.api.client(), self.tenant.as_deref()).await
    }

    async fn change(
        self,
        Path(OfName { name }): Path<OfName>,
        order: Order,
        options: ChangeOptions,
    ) -> Changed {
        // A repeated request would meet the next rule.
        let is_position = self.kind == ItemKind::Rules && name.parse::<usize>().is_ok();
        if is_position && !options.preconditions.match_versions() {
            let why = "positions change: send the list's ETag as If-Match, or name the rule";
            return Err(Problem::new(ProblemKind::Refused, why));
        }
        let change = ItemChange { kind: self.kind, name, order };
        let report =
            self.api.change_item(&self.caller, self.tenant.as_deref(), &change, &options).await?;
        Ok(Versioned(report.version, report))
    }
}

/// Defines the five operations below one path.
macro_rules! operations {
    ($all:literal, $one:literal, [$($above:ident)?], $list:ident, $get:ident, $put:ident,
     $change:ident, $remove:ident) => {
        /// Lists the items of one kind.
        #[utoipa::path(
            get, path = $all, params($($above,)? OfKind),
            responses((status = OK, body = ItemList, headers(("ETag" = String))))
        )]
        async fn $list(about: About) -> Result<Versioned<ItemList>, Problem> {
            about.in_force().await?.list(about.kind).map(|it| Versioned(it.version, it))
        }

        /// Shows an item.
        #[utoipa::path(
            get, path = $one, params($($above,)? OfKind, OfName),
            responses((status = OK, body = Item, headers(("ETag" = String))))
        )]
        async fn $get(about: About, Path(of): Path<OfName>) -> Result<Versioned<Item>, Problem> {
            let present = about.in_force().await?;
            Ok(Versioned(present.version, present.item(about.kind, &of.name)?))
        }

        /// Adds or replaces an item. A forward or a service gets its firewall rule too.
        #[utoipa::path(
            put, path = $one, security(("token" = ["operator"])), request_body = NewItem,
            params($($above,)? OfKind, OfName, ChangeQuery, ChangeHeader),
            responses((status = OK, body = ItemReport, headers(("ETag" = String))))
        )]
        async fn $put(
            about: About, name: Path<OfName>, options: ChangeOptions, new: Object<NewItem>,
        ) -> Changed {
            about.change(name, Order::Put(new.0.keys), options).await
        }

        /// Sets some keys of an item. Null removes a key, and the key `name` renames the item.
        #[utoipa::path(
            post, path = $one, security(("token" = ["operator"])), request_body = NewItem,
            params($($above,)? OfKind, OfName, ChangeQuery, ChangeHeader),
            responses((status = OK, body = ItemReport, headers(("ETag" = String))))
        )]
        async fn $change(
            about: About, name: Path<OfName>, options: ChangeOptions, new: Object<NewItem>,
        ) -> Changed {
            about.change(name, Order::Change(new.0.keys), options).await
        }

        /// Removes an item with its rule. `applied` is false if there is no such item.
        #[utoipa::path(
            delete, path = $one, security(("token" = ["operator"])),
            params($($above,)? OfKind, OfName, ChangeQuery, ChangeHeader),
            responses((status = OK, body = ItemReport, headers(("ETag" = String))))
        )]
        async fn $remove(about: About, name: Path<OfName>, options: ChangeOptions) -> Changed {
            about.change(name, Order::Remove, options).await
        }
    };
}

operations!(
    "/v1/items/{kind}",
    "/v1/items/{kind}/{name}",
    [],
    list_items,
    get_item,
    put_item,
    change_item,
    remove_item
);
operations!(
    "/v1/tenants/{tenant}/items/{kind}",
    "/v1/tenants/{tenant}/items/{kind}/{name}",
    [Named],
    list_tenant_items,
    get_tenant_item,
    put_tenant_item,
    change_tenant_item,
    remove_tenant_item
);

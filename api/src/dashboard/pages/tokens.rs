//! The tokens and sessions of the cluster or of a tenant, for administrators.

use crate::access::{
    Credential, Role, TokenRequest, credentials_of, issuing_token, list_credentials,
};
use crate::dashboard::layout::Page;
use crate::dashboard::parts::{table, text_field, utc};
use crate::dashboard::viewer::{Viewer, fields};
use crate::problem::Problem;
use axum::body::Bytes;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;
use std::time::Duration;

const PATH: &str = "/tokens";
const PAGE: Page = Page {
    section: PATH,
    title: "Tokens",
    lead: "A token opens the API, and logs a person in at any node.",
    is_live: false,
};

#[derive(Deserialize)]
struct NewToken {
    name: String,
    role: Role,
    days: u32,
}

#[derive(Deserialize)]
struct Revocation {
    name: String,
}

async fn credentials(viewer: &Viewer) -> Result<Vec<Credential>, Problem> {
    viewer.caller.require(Role::Administrator)?;
    let client = viewer.api.client();
    Ok(match &viewer.tenant {
        Some(tenant) => credentials_of(&client.records().await?, tenant),
        None => {
            list_credentials(client).await?.into_iter().filter(|it| it.tenant.is_none()).collect()
        }
    })
}

pub(in crate::dashboard) async fn show(viewer: Viewer) -> Response {
    let content =
        credentials(&viewer).await.map(|all| html! { (list(&all, &viewer)) (form(&viewer)) });
    viewer.respond(PAGE, content)
}

pub(in crate::dashboard) async fn create(viewer: Viewer, body: Bytes) -> Response {
    let path = viewer.scope.path(PATH);
    let issuing = async {
        viewer.caller.require(Role::Administrator)?;
        viewer.api.require_majority().await?;
        let NewToken { name, role, days } = fields(&body)?;
        let request = TokenRequest::new(name.trim(), role, Duration::from_secs(86_400) * days);
        let request = TokenRequest { tenant: viewer.scope.tenant.clone(), ..request };
        Ok(issuing_token(viewer.api.client(), &request, Some(&viewer.caller)).await?)
    };
    let issued = match issuing.await {
        Ok(issued) => issued,
        failed => return viewer.lead_to(&path, PAGE, failed),
    };
    let content = html! {
        section.card {
            h2 { "The token " (issued.credential.name) }
            p { "Copy it now. The cluster cannot show it again." }
            p { code #secret { (issued.secret) } }
            p { a href=(path) { "Back to the list" } }
        }
    };
    viewer.respond(PAGE, Ok(content))
}

pub(in crate::dashboard) async fn revoke(viewer: Viewer, body: Bytes) -> Response {
    let revoking = async {
        let Revocation { name } = fields(&body)?;
        // Only the list of the scope decides, so a tenant reaches no other credential.
        match credentials(&viewer).await?.iter().any(|it| it.name == name) {
            true => viewer.api.revoke(&name, &viewer.caller).await,
            false => Ok(()),
        }
    };
    viewer.lead_to(&viewer.scope.path(PATH), PAGE, revoking.await)
}

fn list(all: &[Credential], viewer: &Viewer) -> Markup {
    let rows = html! {
        @for it in all {
            tr {
                th scope="row" { (it.name) }
                td { (it.kind) }
                td { (it.role) }
                td data-label="until" { (utc(it.expires_ms)) }
                td {
                    form method="post" action=(viewer.scope.path("/tokens/revoke")) {
                        input type="hidden" name="name" value=(it.name);
                        button.small { "Revoke " (it.name) }
                    }
                }
            }
        }
    };
    html! { section.card { (table("Tokens", &["Name", "Kind", "Role", "Expires", "End"], &rows)) } }
}

fn form(viewer: &Viewer) -> Markup {
    let roles = [Role::Reader, Role::Operator, Role::Administrator, Role::Reporter];
    html! {
        form.card method="post" action=(viewer.scope.path(PATH)) {
            h2 { "Add a token" }
            .fields {
                (text_field(&"Name", "name", "", "ci"))
                label.field {
                    span { "Role" }
                    select name="role" { @for role in roles { option { (role) } } }
                }
                label.field {
                    span { "Days" }
                    input type="number" name="days" value="90" min="1" max="3650" required;
                }
                button.solid { "Create" }
            }
            (viewer.scope.command("nearstate token create NAME"))
        }
    }
}

//! The pages for browsers.

use crate::problem::Problem;
use crate::state::Api;
use axum::Router;
use maud::{DOCTYPE, Markup, html};

pub(crate) fn router() -> Router<Api> {
    Router::new()
}

/// The page of a login link, or else the way to get one.
pub(crate) fn login_page(code: Option<&str>, problem: Option<&Problem>) -> Markup {
    html! {
        (DOCTYPE)
        title { "Log in" }
        @if let Some(problem) = problem { p { (problem) } }
        @if let Some(code) = code {
            form method="post" action="/login" {
                input type="hidden" name="code" value=(code);
                button { "Log in" }
            }
        } @else {
            p { code { "nearstate login" } " prints a link." }
        }
    }
}

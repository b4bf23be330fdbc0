//! The filter of the lists of flows, drops and alerts. It is part of the address, so links keep it.

use crate::dashboard::parts::prose;
use crate::dashboard::scope::Scope;
use crate::dashboard::viewer::Viewer;
use crate::problem::{Problem, ProblemKind};
use crate::tenants::check_filter;
use maud::{Markup, html};
use nearstate_control::Filter;
use serde::Deserialize;
use std::net::SocketAddr;

/// Number of rows of a list.
pub(super) const ROWS: usize = 40;

/// The fields in the address of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListQuery {
    pub(super) filter: String,
    /// Which form of the list is shown.
    pub(super) view: String,
    /// Where the list begins.
    pub(super) cursor: String,
    #[serde(skip)]
    pub(super) scope: Scope,
}

pub(super) fn malformed(error: impl ToString) -> Problem {
    Problem::new(ProblemKind::Malformed, error.to_string())
}

impl ListQuery {
    pub(super) fn of(viewer: &Viewer) -> Result<Self, Problem> {
        Ok(Self { scope: viewer.scope.clone(), ..viewer.query()? })
    }

    pub(super) fn filter(&self) -> Result<Filter, Problem> {
        if self.scope.is_own {
            check_filter(&self.filter)?;
        }
        self.filter.parse().map_err(malformed)
    }

    /// The address of the same list with one more term.
    pub(super) fn narrowed(&self, path: &str, term: &str) -> String {
        let others = self.filter.split_whitespace().filter(|other| *other != term);
        let filter = others.chain([term]).collect::<Vec<_>>().join(" ");
        self.scope.address(path, &[("filter", &filter), ("view", &self.view)])
    }

    /// An endpoint, as a link to the rows of its host.
    pub(super) fn endpoint(&self, path: &str, end: SocketAddr) -> Markup {
        html! {
            a.mono href=(self.narrowed(path, &format!("host={}", end.ip()))) {
                @if end.port() == 0 { (end.ip()) } @else { (end) }
            }
        }
    }

    pub(super) fn form(&self, path: &str, example: &str) -> Markup {
        html! {
            form.card action=(self.scope.path(path)) role="search" {
                .row {
                    input.mono.grow type="search" name="filter" value=(self.filter)
                        aria-label="Filter" placeholder=(example)
                        autocapitalize="off" spellcheck="false";
                    @if !self.view.is_empty() { input type="hidden" name="view" value=(self.view); }
                    button.solid { "Filter" }
                    @if !self.filter.is_empty() {
                        @let whole = self.scope.address(path, &[("view", &self.view)]);
                        a.button href=(whole) { "Clear" }
                    }
                }
                details.small { summary { "How to filter" } p { (prose(Filter::HELP)) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_adds_its_term_once_and_begins_the_list_again() {
        let filter = "udp a=1".into();
        let view = "top".into();
        let cursor = "7".into();
        let query = ListQuery { filter, view, cursor, scope: Scope::default() };
        assert_eq!(query.narrowed("/x", "b=2"), "/x?filter=udp+a%3D1+b%3D2&view=top");
        assert_eq!(query.narrowed("/x", "a=1"), "/x?filter=udp+a%3D1&view=top");
    }
}

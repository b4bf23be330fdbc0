//! What a page is about: the whole cluster, or one tenant. Pure.

use super::parts;
use maud::{Markup, html};

/// The pages of a tenant are those of the cluster, below another path.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    /// The name of the tenant.
    pub(super) tenant: Option<String>,
    /// Whether the viewer belongs to that tenant, and so has neither other pages nor commands.
    pub(super) is_own: bool,
}

impl Scope {
    pub(super) const fn is_cluster(&self) -> bool {
        self.tenant.is_none()
    }

    /// Returns the path that a page of the cluster has here.
    pub(super) fn path(&self, path: &str) -> String {
        match &self.tenant {
            Some(tenant) => format!("/tenants/{tenant}{}", path.trim_end_matches('/')),
            None => path.to_owned(),
        }
    }

    /// Does [`parts::address`] here.
    pub(super) fn address(&self, path: &str, fields: &[(&str, &str)]) -> String {
        parts::address(&self.path(path), fields)
    }

    /// The command that shows the same.
    pub(super) fn command(&self, line: &str) -> Markup {
        match &self.tenant {
            Some(_) if self.is_own => html! { span {} },
            Some(tenant) => parts::command(&format!("{line} --tenant {tenant}")),
            None => parts::command(line),
        }
    }

    /// Returns the headings of a table. Only the cluster's pages have the last ones, about nodes.
    pub(super) fn columns<'a>(&self, all: &'a [&'a str], about_nodes: usize) -> &'a [&'a str] {
        if self.is_cluster() { all } else { &all[..all.len() - about_nodes] }
    }
}

//! The panel of `nearstate demo --watch`: what its hosts notice, and the button that kills a node.

use super::pages::overview::PAGE;
use super::parts::facts;
use super::viewer::Viewer;
use crate::access::Role;
use crate::limits::lock;
use crate::problem::{Problem, ProblemKind};
use axum::response::Response;
use maud::{Markup, html};
use nearstate_text::grouped;
use std::sync::{Arc, Mutex};

/// What the hosts of a demo have noticed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DemoFigures {
    /// Connections that are open.
    pub open: u64,
    /// Connections that have lost their state.
    pub broken: u64,
    /// The longest time that a packet has waited since the last kill.
    pub longest_wait_ms: u64,
    /// What has become of the node that was killed last.
    pub last_kill: Option<String>,
    /// Whether the cluster would survive a kill now.
    pub may_kill: bool,
}

#[derive(Debug, Default)]
struct Shared {
    figures: DemoFigures,
    is_kill_wanted: bool,
}

impl Shared {
    fn check_kill(&self) -> Result<(), Problem> {
        let why = "the cluster would not survive a kill now: it needs three nodes, and the \
                   replacement of the last killed one must have caught up";
        self.figures.may_kill.then_some(()).ok_or_else(|| Problem::new(ProblemKind::Conflict, why))
    }
}

/// Connects a demo with its dashboard. Clones are the same link.
#[derive(Clone, Debug, Default)]
pub struct DemoLink(Arc<Mutex<Shared>>);

impl DemoLink {
    /// Gives the dashboard new figures. Returns whether a viewer has asked for a kill since the
    /// last call.
    pub fn exchange(&self, figures: DemoFigures) -> bool {
        let mut shared = lock(&self.0);
        let kills = std::mem::take(&mut shared.is_kill_wanted) && figures.may_kill;
        shared.figures = DemoFigures { may_kill: figures.may_kill && !kills, ..figures };
        kills
    }

    fn ask_for_kill(&self) -> Result<(), Problem> {
        let mut shared = lock(&self.0);
        shared.check_kill()?;
        (shared.figures.may_kill, shared.is_kill_wanted) = (false, true);
        Ok(())
    }
}

pub(super) async fn kill(viewer: Viewer) -> Response {
    let Viewer { api, caller, .. } = &viewer;
    let done = async {
        caller.require(Role::Operator)?;
        let no_demo = || Problem::new(ProblemKind::NotFound, "this cluster is not a demo");
        let link = api.options().demo.as_ref().ok_or_else(no_demo)?;
        // The entry of the audit log is complete first, because the victim may be writing it.
        api.audited(caller, "kill the busiest node", async { lock(&link.0).check_kill() }).await?;
        link.ask_for_kill()
    };
    viewer.lead_to("/", PAGE, done.await)
}

pub(super) fn panel(link: &DemoLink, may_change: bool) -> Markup {
    let figures = lock(&link.0).figures.clone();
    let invitation = "Kill the busiest node with SIGKILL, and see what the connections notice.";
    html! {
        section.card.demo {
            div {
                h2 { "Demo" }
                p.quiet role="status" { (figures.last_kill.as_deref().unwrap_or(invitation)) }
            }
            (facts(&[
                ("Open connections", grouped(figures.open)),
                ("Broken", grouped(figures.broken)),
                ("Longest wait", format!("{} ms", grouped(figures.longest_wait_ms))),
            ]))
            form method="post" action="/demo/kill" {
                button.solid.bad disabled[!(figures.may_kill && may_change)] { "Kill a node" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clicks_kill_one_node() {
        let link = DemoLink::default();
        let whole = DemoFigures { may_kill: true, ..DemoFigures::default() };
        assert!(link.ask_for_kill().is_err() && !link.exchange(whole.clone()));
        assert!(link.ask_for_kill().is_ok() && link.ask_for_kill().is_err());
        assert!(link.exchange(whole) && link.ask_for_kill().is_err());
        assert!(!link.exchange(DemoFigures::default()));
    }
}

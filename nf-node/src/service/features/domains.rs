//! The report on the domains that the firewall has denied, logged or learned.

use crate::service::messages::detours::encode;
use crate::service::messages::domains::DomainQuestion;
use crate::service::messages::envelope::names_of;
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use futures::future::BoxFuture;

pub(super) struct Domains;

impl Feature for Domains {
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let mut changes = node.served.subscribe();
            // The node's state has the sender, so this never ends.
            while changes.changed().await.is_ok() {
                let served = node.served();
                node.alerts.domains().keep_tenants(|mark| served.with_mark(mark).is_some());
            }
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<DomainQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let DomainQuestion::SeenDomains { after } = asked.decode()?;
            let page = node.alerts.domains().page(asked.tenant.mark(), after);
            Ok(encode(&page))
        })
    }
}

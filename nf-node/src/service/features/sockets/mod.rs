//! The connections that a node opens for a chain: probes, lookups and downloads.
//!
//! **Invariant:** Those of a further tenant leave only by its own router ([`relay`]). Test:
//! `a_tenant_resolves_and_downloads_only_in_its_own_network`.

mod http;
mod network;
mod probers;
mod relay;
mod router_sockets;

use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::refusal::Refusal;
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedPage;
use core::net::IpAddr;
use futures::future::BoxFuture;
pub(super) use http::exchange_http;
pub(super) use network::{Network, Stream};
pub(super) use probers::probers;
use relay::{Question, Relay};
use router_sockets::RouterSockets;
use std::sync::{Arc, OnceLock};

/// The first further tenant with sockets starts the relay. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Sockets(Arc<OnceLock<Arc<Relay>>>);

/// The ways of one prober to all servers of a tenant.
#[derive(Clone)]
pub(super) enum Networks {
    Host,
    Router { relay: Arc<Relay>, page: Arc<ServedPage>, rank: usize },
}

impl Networks {
    pub(super) fn to(&self, server: IpAddr) -> Network {
        let Self::Router { relay, page, rank } = self.clone() else { return Network::Host };
        // The chain would get the answers to an address that the router shares with a NAT.
        let source = page.routing.layout.socket_source(server);
        let source = source.filter(|own| !page.routing.addresses.external.contains(&(*own).into()));
        Network::Router(RouterSockets { relay, tenant: page.served.mark(), source, rank })
    }
}

impl Sockets {
    fn relay(&self, node: &NodeState) -> &Arc<Relay> {
        self.0.get_or_init(|| Relay::start(node.routing()))
    }

    pub(super) fn of_page(
        &self,
        node: &NodeState,
        page: &Arc<ServedPage>,
        rank: usize,
    ) -> Networks {
        Networks::Router { relay: self.relay(node).clone(), page: page.clone(), rank }
    }

    /// Returns how many packets have found no room, once a tenant has had sockets.
    pub(super) fn lost(&self) -> Option<u64> {
        self.0.get().map(|relay| relay.lost())
    }
}

impl Feature for Sockets {
    /// All nodes need the relay, because any of them may get an answer.
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let mut served = node.served.subscribe();
            // The node's state has the sender, so this wait cannot fail.
            let _ =
                served.wait_for(|it| it.all().skip(1).any(|it| it.config.contacts_servers())).await;
            self.relay(node).forward(node).await;
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<Question>()
    }

    fn answer<'a>(&'a self, _: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let Question::ProbeAnswers(answers) = asked.decode()?;
            asked.caller.node().ok_or_else(|| Refusal::for_good("only members relay packets"))?;
            self.0.get().inspect(|relay| relay.on_relayed(&answers));
            Ok(encode(&()))
        })
    }
}

//! Commits the entries of connections that bring their external port to a NAT for servers.

use crate::functions::nat::nat44::adopted::is_written;
use crate::pipe::SteeredChain;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::nat::adoption::{
    ADOPTED_MAX, Adopted, AdoptionQuestion, OpenConnection,
};
use crate::service::messages::refusal::Refusal;
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use crate::service::state::nonce::draw_nonce;
use core::net::SocketAddr;
use core::sync::atomic::{AtomicU64, Ordering};
use futures::future::try_join_all;
use nearstate_placement::FlowTuple;
use nearstate_store::transaction::Refusal::{IdForgotten, NotThisSlot};
use nearstate_store::{Endpoint, Outcome, Transaction, TransactionId, Write};
use std::sync::OnceLock;

#[derive(Default)]
pub(super) struct Adoption {
    client: OnceLock<Client>,
}

/// This process among the clients of the store.
struct Client {
    number: u64,
    serials: AtomicU64,
}

impl Feature for Adoption {
    fn questions(&self) -> &'static [&'static str] {
        names_of::<AdoptionQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let AdoptionQuestion::AdoptConnections(all) = asked.decode()?;
            if all.len() > ADOPTED_MAX {
                return Err(Refusal::for_good(format!("send at most {ADOPTED_MAX} connections")));
            }
            let number = draw_nonce().map_err(Refusal::for_now)?;
            let client = self.client.get_or_init(|| Client { number, serials: AtomicU64::new(1) });
            let adopting = all.into_iter().map(|it| client.adopt(node, &asked.tenant.chain, it));
            Ok(encode(&try_join_all(Vec::from_iter(adopting)).await?))
        })
    }
}

impl Client {
    async fn adopt(
        &self,
        node: &NodeState,
        chain: &SteeredChain,
        connection: OpenConnection,
    ) -> Result<Adopted, Refusal> {
        let OpenConnection { protocol, inside, external, remote } = connection;
        let end = |it: SocketAddr| Endpoint::new(it.ip(), it.port());
        let flow = FlowTuple { protocol, source: end(inside), destination: end(remote) };
        let steps = match chain.chain().adoption(chain.steering(), &flow, end(external)) {
            Ok(steps) => steps,
            Err(error) => return Ok(Err(error.to_string())),
        };
        for step in steps {
            let serial = self.serials.fetch_add(1, Ordering::Relaxed);
            let id = TransactionId { client: self.number, serial };
            if let Err(why) = commit(node, &Transaction { id, ..step }).await? {
                return Ok(Err(why));
            }
        }
        Ok(Ok(()))
    }
}

/// Commits a step, unless an earlier question has.
async fn commit(node: &NodeState, step: &Transaction) -> Result<Adopted, Refusal> {
    let store = node.cluster.running_store()?;
    let busy = || Refusal::for_now("a slot is moving, or its owner is busy; try again");
    let shard = node.cluster.view.map().shard_of(step.slot).ok_or_else(busy)?;
    match store.commit(shard, step).await.map_err(Refusal::for_now)? {
        Outcome::Committed(_) => return Ok(Ok(())),
        Outcome::Elsewhere(_) | Outcome::Refused(NotThisSlot | IdForgotten) => return Err(busy()),
        Outcome::Refused(_) => return Ok(Err("the table or the quota has no room".to_owned())),
        Outcome::ConditionFailed(_) => {}
    }
    for write in &step.writes {
        let Write::Put { key, value, .. } = write else { continue };
        let found = store.read(shard, step.slot, key).await.map_err(Refusal::for_now)?;
        if !found.is_some_and(|entry| is_written(value, &entry)) {
            return Ok(Err("another mapping has its inside or its external endpoint".to_owned()));
        }
    }
    Ok(Ok(()))
}

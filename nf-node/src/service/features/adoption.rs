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
use nearstate_store::{
    Condition, Endpoint, Key, Outcome, ShardId, Transaction, TransactionId, Version, Write,
};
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
        for (done, step) in steps.iter().enumerate() {
            if let Err(why) = self.take(node, step).await? {
                // The port would stay in use for hours.
                for taken in &steps[..done] {
                    self.undo(node, taken).await?;
                }
                return Ok(Err(why));
            }
        }
        Ok(Ok(()))
    }

    /// Commits a step, unless an earlier question has.
    async fn take(&self, node: &NodeState, step: &Transaction) -> Result<Adopted, Refusal> {
        match self.commit(node, step.clone()).await? {
            Outcome::Committed(_) => return Ok(Ok(())),
            Outcome::ConditionFailed(_) => {}
            _ => return Ok(Err("the table or the quota has no room".to_owned())),
        }
        let found = entries_of(node, step).await?;
        if found.is_empty() {
            return Err(busy());
        }
        let is_held = found.len() == step.writes.len() && found.iter().all(|it| it.is_written);
        let conflict = || "another mapping has its inside or its external endpoint".to_owned();
        Ok(is_held.then_some(()).ok_or_else(conflict))
    }

    async fn undo(&self, node: &NodeState, step: &Transaction) -> Result<(), Refusal> {
        for Found { key, version, is_written } in entries_of(node, step).await? {
            if is_written {
                let mut removal = Transaction { slot: step.slot, ..Transaction::default() };
                removal.conditions.push(Condition::Version(key, version));
                removal.writes.push(Write::Delete(key));
                self.commit(node, removal).await?;
            }
        }
        Ok(())
    }

    async fn commit(&self, node: &NodeState, mut step: Transaction) -> Result<Outcome, Refusal> {
        let serial = self.serials.fetch_add(1, Ordering::Relaxed);
        step.id = TransactionId { client: self.number, serial };
        let outcome = node.cluster.running_store()?.commit(shard_of(node, &step)?, &step).await;
        match outcome.map_err(Refusal::for_now)? {
            Outcome::Elsewhere(_) | Outcome::Refused(NotThisSlot | IdForgotten) => Err(busy()),
            decided => Ok(decided),
        }
    }
}

/// An entry under a key that a step writes.
struct Found {
    key: Key,
    version: Version,
    /// Whether it is that of the step.
    is_written: bool,
}

async fn entries_of(node: &NodeState, step: &Transaction) -> Result<Vec<Found>, Refusal> {
    let store = node.cluster.running_store()?;
    let mut found = Vec::new();
    for write in &step.writes {
        let Write::Put { key, value, .. } = *write else { continue };
        let entry = store.read(shard_of(node, step)?, step.slot, &key).await.map_err(|_| busy())?;
        found.extend(entry.map(|it| Found {
            key,
            version: it.version,
            is_written: is_written(&value, &it),
        }));
    }
    Ok(found)
}

fn shard_of(node: &NodeState, step: &Transaction) -> Result<ShardId, Refusal> {
    node.cluster.view.map().shard_of(step.slot).ok_or_else(busy)
}

fn busy() -> Refusal {
    Refusal::for_now("a slot, its owner or a mapping is changing; try again")
}

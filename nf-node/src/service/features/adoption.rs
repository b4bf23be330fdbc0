//! Commits the entries of connections that bring their external port to a NAT for servers.

use super::store_client::{StoreClient, busy, read};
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
use core::net::SocketAddr;
use futures::future::try_join_all;
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, Endpoint, Entry, Key, Outcome, Transaction, Write};

#[derive(Default)]
pub(super) struct Adoption(pub(super) StoreClient);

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
            let adopting = all.into_iter().map(|it| self.adopt(node, &asked.tenant.chain, it));
            Ok(encode(&try_join_all(Vec::from_iter(adopting)).await?))
        })
    }
}

impl Adoption {
    async fn adopt(
        &self,
        node: &NodeState,
        chain: &SteeredChain,
        connection: OpenConnection,
    ) -> Result<Adopted, Refusal> {
        let OpenConnection { protocol, inside, external, remote } = connection;
        let end = |it: SocketAddr| Endpoint::new(it.ip(), it.port());
        let flow = FlowTuple { protocol, source: end(inside), destination: end(remote) };
        match chain.chain().adoption(chain.steering(), &flow, end(external)) {
            Ok(steps) => self.take_all(node, &steps).await,
            Err(error) => Ok(Err(error.to_string())),
        }
    }

    pub(super) async fn take_all(
        &self,
        node: &NodeState,
        steps: &[Transaction],
    ) -> Result<Adopted, Refusal> {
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
        match self.0.commit(node, step.clone()).await? {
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

    pub(super) async fn undo(&self, node: &NodeState, step: &Transaction) -> Result<(), Refusal> {
        for Found { key, entry, is_written } in entries_of(node, step).await? {
            if is_written {
                let mut removal = Transaction { slot: step.slot, ..Transaction::default() };
                removal.conditions.push(Condition::Version(key, entry.version));
                removal.writes.push(Write::Delete(key));
                self.0.commit(node, removal).await?;
            }
        }
        Ok(())
    }
}

/// An entry under a key that a step writes.
pub(super) struct Found {
    pub(super) key: Key,
    pub(super) entry: Entry,
    /// Whether it is that of the step.
    is_written: bool,
}

pub(super) async fn entries_of(
    node: &NodeState,
    step: &Transaction,
) -> Result<Vec<Found>, Refusal> {
    let mut found = Vec::new();
    for write in &step.writes {
        let Write::Put { key, value, .. } = *write else { continue };
        let entry = read(node, step.slot, &key).await?;
        found.extend(entry.map(|it| Found { key, entry: it, is_written: is_written(&value, &it) }));
    }
    Ok(found)
}

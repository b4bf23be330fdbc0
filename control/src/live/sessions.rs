//! Clears, shuts and unshuts the BGP sessions with one peer, at the nodes and at the edge.

use crate::RecordsError;
use crate::client::{ClusterClient, RequestError, To};
use futures::future::join_all;
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use nearstate_nf_node::service::routing_state::sessions::{SessionChoice, SessionQuestion};
use serde::Serialize;
use std::net::IpAddr;
use utoipa::ToSchema;

/// What an operator does with a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionOrder {
    /// Ends it, so that a new one begins at once.
    Clear,
    /// Ends it, and allows no new one, also after a restart.
    Shut,
    /// Allows it again.
    Unshut,
}

/// The nodes that an order for sessions concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct OrderedSessions {
    /// The nodes that have the peer.
    pub nodes: Vec<String>,
    /// The nodes that did not answer, or run an earlier release.
    pub no_answer: Vec<String>,
}

/// Why an order for sessions has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// No node that has answered has the peer.
    #[error(
        "no session has the peer {0:?}: `nearstate bgp` and `nearstate edge sessions` list all"
    )]
    UnknownPeer(String),
    /// The order does not name the sessions as the one did that has shut them.
    #[error(
        "to allow {peer:?} again, name the same peer and node as the order that shut it: the \
         orders in force are {orders:?}"
    )]
    NotShut {
        /// The peer that the order names.
        peer: String,
        /// The arguments of the tenant's orders that keep sessions shut.
        orders: Vec<String>,
    },
    /// The node of the order is no live member, or lacks the peer.
    #[error("no running node {0:?} has this peer: `nearstate bgp` lists the nodes and their peers")]
    UnknownAtNode(String),
    /// No node answers.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The cluster does not store the order.
    #[error(transparent)]
    Records(#[from] RecordsError),
}

impl ClusterClient {
    /// Gives an order for the sessions with a peer, which its address or its attachment names. With
    /// `only` it holds for the own sessions of one node.
    ///
    /// # Errors
    /// If no session matches, or the cluster does not take the order.
    pub async fn order_sessions(
        &self,
        order: SessionOrder,
        peer: &str,
        only: Option<&str>,
    ) -> Result<OrderedSessions, SessionError> {
        let choice = SessionChoice {
            tenant: self.tenant.as_ref().map_or(DEFAULT_TENANT, |it| &it.file.name).to_owned(),
            peer: peer.parse().map_or_else(|_| peer.to_owned(), |it: IpAddr| it.to_string()),
            node: only.map(str::to_owned),
        };
        let found = self.ask_for_sessions(order, &choice).await?;
        match order {
            SessionOrder::Unshut => self.unshut(choice).await?,
            _ if found.nodes.is_empty() => {
                let anywhere = SessionError::UnknownPeer(choice.peer);
                return Err(choice.node.map_or(anywhere, SessionError::UnknownAtNode));
            }
            SessionOrder::Shut => drop(self.change_records(&choice.set_shut(true)).await?),
            SessionOrder::Clear => {}
        }
        Ok(found)
    }

    async fn ask_for_sessions(
        &self,
        order: SessionOrder,
        choice: &SessionChoice,
    ) -> Result<OrderedSessions, RequestError> {
        let question = match order {
            SessionOrder::Clear => SessionQuestion::ClearSessions(choice.clone()),
            _ => SessionQuestion::FindSessions(choice.clone()),
        };
        let mut members = self.map().await?.members;
        members.retain(|it| {
            it.state.is_live() && choice.node.as_ref().is_none_or(|name| *name == it.name)
        });
        let asked: Vec<_> = members.iter().map(|it| self.send(To::member(it), &question)).collect();
        let mut found = OrderedSessions::default();
        for (member, reply) in members.iter().zip(join_all(asked).await) {
            match reply.map(|it| it.answer.sessions) {
                Ok(0) => {}
                Ok(_) => found.nodes.push(member.name.clone()),
                Err(_) => found.no_answer.push(member.name.clone()),
            }
        }
        Ok(found)
    }

    /// Without a node it also removes the orders for single nodes.
    async fn unshut(&self, choice: SessionChoice) -> Result<(), SessionError> {
        let mut shut = SessionChoice::all_shut(&self.records().await?);
        let words = |it: &SessionChoice| match &it.node {
            Some(node) => format!("{} --only {node}", it.peer),
            None => it.peer.clone(),
        };
        let orders = shut.iter().filter(|it| it.tenant == choice.tenant).map(words).collect();
        shut.retain(|it| *it == choice || SessionChoice { node: None, ..it.clone() } == choice);
        for it in &shut {
            self.change_records(&it.set_shut(false)).await?;
        }
        if shut.is_empty() {
            Err(SessionError::NotShut { peer: choice.peer, orders })
        } else {
            Ok(())
        }
    }
}

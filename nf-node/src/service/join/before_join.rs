//! Answers requests before a node has an id. It says that the node is still starting, and which
//! cluster the node was in.
//!
//! By these answers, other nodes that look for their cluster can tell a starting node from a member
//! that hangs. The answer to every other request asks for a retry, in a form that nodes of any
//! version understand. The edge: listens.

use super::last_settings::exchange;
use super::last_settings::saved::SavedSettings;
use crate::service::messages::file_transfer::FileMessage;
use crate::service::messages::refusal::{Refusal, RefusalForm};
use crate::service::state::error::NodeError;
use crate::service::state::shelf::Shelf;
use nearstate_placement::limits::MEMBERS_MAX;
use nearstate_placement::messages::questions::{Answer, Presence, Question};
use nearstate_store::NodeId;
use nearstate_store::host::world::{Bound, Listener};
use nearstate_store::server::before_join;
use nearstate_store::server::client::Wanted;
use nearstate_store::server::driver::AppHandler;
use std::collections::VecDeque;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Answers at a node's address until the node has an id.
#[derive(Debug)]
pub struct BeforeJoinServer {
    server: before_join::Lobby,
    shown: SharedPresence,
    /// Address at which it listens.
    pub(crate) address: SocketAddr,
}

/// What this node tells others, and what they have told it.
#[derive(Debug)]
struct Exchanged {
    /// The presence that other nodes get as an answer.
    presence: Presence,
    /// Addresses of the last starting nodes that have asked, at most [`MEMBERS_MAX`].
    callers: VecDeque<SocketAddr>,
    /// The answer with the node's saved settings, if it has some.
    saved: Option<Vec<u8>>,
    /// The files that the node has saved with them.
    shelf: Arc<Shelf>,
}

impl Exchanged {
    /// Records the address that a starting node lists under its own name.
    fn record(&mut self, caller: &Presence) {
        let Some(own) = caller.members.iter().find(|it| it.name == caller.name) else { return };
        self.callers.retain(|address| *address != own.address);
        self.callers.truncate(MEMBERS_MAX - 1);
        self.callers.push_front(own.address);
    }
}

#[derive(Clone, Debug)]
struct SharedPresence(Arc<Mutex<Exchanged>>);

impl SharedPresence {
    fn lock(&self) -> MutexGuard<'_, Exchanged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AppHandler for SharedPresence {
    fn handle(
        &self,
        _: Option<NodeId>,
        request: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send>> {
        const STARTING: &str = "this node is only starting and in no cluster yet; try again";
        if let Some(FileMessage::Get(digest, offset)) = FileMessage::decode(&request) {
            let shelf = self.lock().shelf.clone();
            let refusal = Refusal::for_now(STARTING).encode(RefusalForm::for_bytes(&request));
            return Box::pin(async move {
                exchange::answer_part(shelf, digest, offset).await.unwrap_or(refusal)
            });
        }
        let answer = match Question::decode(&request) {
            Ok(Question::Presence { from }) => {
                let mut exchanged = self.lock();
                from.iter().for_each(|caller| exchanged.record(caller));
                Answer::Presence(exchanged.presence.clone()).encode()
            }
            _ => match self.lock().saved.as_ref().filter(|_| request == exchange::QUESTION) {
                Some(saved) => saved.clone(),
                None => Refusal::for_now(STARTING).encode(RefusalForm::for_bytes(&request)),
            },
        };
        Box::pin(async move { answer })
    }
}

impl BeforeJoinServer {
    /// Starts to answer, because other nodes may look for their cluster at this address. `shown`
    /// describes this node to them.
    ///
    /// # Errors
    /// If the system does not let it listen.
    pub fn open(
        listener: impl Bound + 'static,
        address: SocketAddr,
        cluster: &Wanted,
        shown: Presence,
    ) -> Result<Self, NodeError> {
        let exchanged = Exchanged {
            presence: shown,
            callers: VecDeque::new(),
            saved: None,
            shelf: Arc::default(),
        };
        let shown = SharedPresence(Arc::new(Mutex::new(exchanged)));
        let identity = (cluster.cluster, cluster.key.clone());
        let server = before_join::Lobby::open(listener, identity, Arc::new(shown.clone()));
        let server = server.map_err(|source| NodeError::Listen { address, source })?;
        Ok(Self { server, shown, address })
    }

    /// Sets whether this node is about to form a cluster.
    pub(crate) fn claim(&self, claims: bool) {
        self.shown.lock().presence.claims = claims;
    }

    /// Returns the addresses of starting nodes that wait for this one.
    pub(crate) fn callers(&self) -> Vec<SocketAddr> {
        self.shown.lock().callers.iter().copied().collect()
    }

    /// Lets a founder get the settings that this node has saved, and their files in `directory`.
    pub(crate) fn show_saved(&self, saved: Option<&SavedSettings>, directory: PathBuf) {
        self.shown.lock().saved = saved.map(exchange::answer);
        self.shelf().place_in(directory);
    }

    /// Returns the files that this node has saved.
    pub(super) fn shelf(&self) -> Arc<Shelf> {
        self.shown.lock().shelf.clone()
    }

    /// Returns the name of this node and the random number of its process.
    pub(crate) fn rank(&self) -> (String, u64) {
        let shown = &self.shown.lock().presence;
        (shown.name.clone(), shown.nonce)
    }

    /// Stops answering, and returns the listener for the store.
    ///
    /// # Errors
    /// If the runtime ends.
    pub async fn close(self) -> Result<Box<dyn Listener>, NodeError> {
        let address = self.address;
        self.server.close().await.map_err(|source| NodeError::Listen { address, source })
    }

    /// Frees the address, because another start may follow, and returns the error.
    pub async fn end_with(self, error: NodeError) -> NodeError {
        drop(self.close().await);
        error
    }
}

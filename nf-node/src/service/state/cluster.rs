//! A node's way to its cluster: the newest map, calls to other members, and commands to the system
//! shard.

use super::shelf::Shelf;
use super::system_view::SystemView;
use crate::config::address_plan::AddressPlan;
use crate::service::messages::refusal::Refusal;
use core::time::Duration;
use nearstate_placement::Member;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::system::records::{RECORDS_LEVEL, RecordChange, RecordRefusal, Records};
use nearstate_placement::system::settings::{
    Settings, SettingsCommand, SettingsRefusal, SettingsReply,
};
use nearstate_placement::system::{SystemCommand, SystemReply};
use nearstate_store::consensus::ProposeError;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::server::driver::Store;
use nearstate_store::{Epoch, NodeId, Reply, ShardId};
use std::sync::{Arc, OnceLock, Weak};

/// Timeout for a member's sign of life.
const ALIVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the log entry of a change of the settings. Shorter than that of the commands.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node waits until it has the records that it has changed.
const OWN_CHANGE_WAIT_MS: u32 = 1_000;
/// Reason for a refusal if the system shard's reply does not fit the command.
pub(crate) const UNEXPECTED_REPLY: &str = "the system shard gave an unexpected answer";

/// The cluster as one of its members reaches it.
pub(crate) struct Cluster {
    /// This node's id.
    pub(crate) me: NodeId,
    /// The newest map and settings.
    pub(crate) view: SystemView,
    /// The files of the settings.
    pub(crate) shelf: Arc<Shelf>,
    /// The store keeps the handler of control messages, and that keeps this. So the reference is
    /// weak, and set after the store has started.
    store: OnceLock<Weak<Store>>,
}

impl Cluster {
    pub(crate) fn new(me: NodeId, view: SystemView) -> Self {
        Self { me, view, shelf: Arc::default(), store: OnceLock::new() }
    }

    /// Connects to the node's store, once that has started.
    pub(crate) fn attach(&self, store: &Arc<Store>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    /// Returns the store while it runs.
    pub(crate) fn store(&self) -> Option<Arc<Store>> {
        self.store.get()?.upgrade()
    }

    /// Returns the store, or a refusal if it does not run yet.
    pub(crate) fn running_store(&self) -> Result<Arc<Store>, Refusal> {
        self.store().ok_or_else(|| Refusal::for_now("this node is only starting; try again"))
    }

    /// Whether this node owns the system shard, and so carries out the changes of the cluster.
    pub(crate) fn owns_system_shard(&self) -> bool {
        let status = self.store().and_then(|store| store.status(ShardId::SYSTEM));
        status.is_some_and(|status| status.owns(boot_now()))
    }

    /// Returns what operators have told the planner.
    pub(crate) fn preferences(&self) -> Preferences {
        Preferences::read(&self.view.records())
    }

    /// Sends a control message to another member. Returns `None` without an answer in time.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        message: Vec<u8>,
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        self.store()?.call(node, message, timeout).await.ok()
    }

    /// Whether a member answers. This node always does.
    pub(crate) async fn lives(&self, member: &Member) -> bool {
        if member.id == self.me {
            return true;
        }
        let answer = self.call(member.id, Request::Status.encode(), ALIVE_TIMEOUT).await;
        answer.is_some_and(|bytes| matches!(Response::decode(&bytes), Ok(Response::Status(_))))
    }

    /// Passes an order to the system shard. Returns the epoch of the first map that shows it.
    pub(crate) async fn order(&self, order: &SystemCommand) -> Result<Epoch, Refusal> {
        match self.ask_system(order.encode()).await? {
            SystemReply::Done(epoch) => Ok(epoch),
            SystemReply::Refused(refusal) => Err(Refusal::for_good(refusal)),
            SystemReply::Joined(..) => Err(Refusal::for_now(UNEXPECTED_REPLY)),
        }
    }

    /// Sends an encoded command to the system shard. The error explains why there is no reply.
    pub(crate) async fn ask_system(&self, command: Vec<u8>) -> Result<SystemReply, Refusal> {
        match self.running_store()?.propose(ShardId::SYSTEM, command).await {
            Ok(Reply::System(bytes)) => SystemReply::decode(&bytes).map_err(Refusal::for_now),
            Ok(_) => Err(Refusal::for_now("the system shard gave no answer")),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a command about settings to the system shard. The error explains why there is no
    /// reply.
    pub(crate) async fn command_settings(
        &self,
        command: &SettingsCommand,
    ) -> Result<SettingsReply, Refusal> {
        let store = self.running_store()?;
        match store.propose_within(ShardId::SYSTEM, command.encode(), SETTINGS_TIMEOUT).await {
            Ok(Reply::System(bytes)) => SettingsReply::decode(&bytes).map_err(Refusal::for_now),
            Ok(_) => Err(Refusal::for_now("the system shard gave no reply")),
            Err(ProposeError::Unknown) => Err(Refusal::for_now(
                "no majority has confirmed the change in time, and it may still take effect: \
                 `nearstate config history` shows whether it does",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Changes records, and waits a moment until this node has them. The inner result has the new
    /// revision, and the outer error explains why there is no reply.
    pub(crate) async fn change_records(
        &self,
        change: &RecordChange,
    ) -> Result<Result<u64, RecordRefusal>, Refusal> {
        if self.view.settings().level < RECORDS_LEVEL {
            return Ok(Err(RecordRefusal::LevelTooLow));
        }
        // Services repeat their changes, and each refusal of the system shard is a log entry.
        if Records::clone(&self.view.records()).apply(change) == Err(RecordRefusal::Full) {
            return Ok(Err(RecordRefusal::Full));
        }
        let store = self.running_store()?;
        let reply = store.propose_within(ShardId::SYSTEM, change.encode(), SETTINGS_TIMEOUT).await;
        let outcome = match reply {
            Ok(Reply::System(bytes)) => RecordChange::decode_reply(&bytes),
            Ok(_) => None,
            Err(ProposeError::Unknown) => {
                return Err(Refusal::for_now(
                    "no majority has confirmed the change in time, and it may still take effect",
                ));
            }
            Err(error) => return Err(error.into()),
        };
        let outcome = outcome.ok_or_else(|| Refusal::for_now(UNEXPECTED_REPLY))?;
        if let Ok(revision) = outcome {
            self.view.records_within(revision, OWN_CHANGE_WAIT_MS).await;
        }
        Ok(outcome)
    }

    /// Adds a version of the settings that differs from `settings` only in its plan. Returns the
    /// number of the new version.
    pub(crate) async fn apply_plan(
        &self,
        settings: &Settings,
        plan: &AddressPlan,
        note: String,
    ) -> Result<u64, Refusal> {
        let newest =
            settings.newest().ok_or_else(|| Refusal::for_now(SettingsRefusal::NoSettings))?;
        let command = SettingsCommand::Apply {
            after: newest.number,
            applied_s: wall_ms() / 1000,
            note,
            document: newest.document.clone(),
            address_plan: plan.replacing(&settings.address_plan).map_err(Refusal::for_good)?,
        };
        match self.command_settings(&command).await? {
            SettingsReply::Done { version, .. } => Ok(version),
            SettingsReply::Refused(refusal) => Err(Refusal::for_now(refusal)),
        }
    }
}

//! What all requests and background tasks of one server share.

use crate::access::{Caller, Keyring};
use crate::clock::now_ms;
use crate::dashboard::{DemoLink, History};
use crate::events::Timeline;
use crate::limits::{
    Limit, LimitCounts, REQUESTS_MAX, RETRY_PAUSE, STREAMS_MAX, TENANT_REQUESTS_MAX, TURN_TIMEOUT,
    lock,
};
use crate::pace::ScanPace;
use crate::problem::{Problem, ProblemKind};
use crate::settings::KeptDocuments;
use nearstate_control::{ClusterClient, LastSet, SettingsDoubt};
use nearstate_nf_node::config::api::ApiConfig;
use nearstate_placement::system::records::{RecordChange, Records};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

/// Time for which the server reuses its finding on the majority.
const DOUBT_KEPT: Duration = Duration::from_secs(1);
/// Timeout until the server's copy of the records has a change that the cluster has confirmed.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// The records with the URL of each node's server, by the node's name.
pub(crate) const SERVERS_PREFIX: &str = "transient/api/servers/";

/// How a server runs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ApiOptions {
    /// The address and the kind of TLS.
    pub config: ApiConfig,
    /// The demo that runs the server, if one does. The dashboard then can kill its nodes.
    pub demo: Option<DemoLink>,
    /// The node that runs the server, if one does.
    pub(crate) node: Option<HostNode>,
}

/// The node that runs a server.
#[derive(Clone, Debug)]
pub(crate) struct HostNode {
    pub(crate) name: String,
    /// The address at which other nodes reach it.
    pub(crate) address: IpAddr,
}

impl ApiOptions {
    /// The options of a server that runs outside the nodes.
    #[must_use]
    pub const fn new(config: ApiConfig) -> Self {
        Self { config, demo: None, node: None }
    }

    /// Names the node that runs the server. The certificate then has that name and address, and
    /// [`crate::server_url`] finds the server.
    #[must_use]
    pub fn in_node(self, name: &str, address: IpAddr) -> Self {
        Self { node: Some(HostNode { name: name.to_owned(), address }), ..self }
    }
}

/// The server's copy of the cluster's records.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    pub(crate) records: Arc<Records>,
    pub(crate) keyring: Keyring,
}

/// The last finding on the majority.
#[derive(Clone, Copy)]
struct Finding {
    doubt: Option<SettingsDoubt>,
    at: Instant,
}

/// The shared state of a server. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Api(Arc<Shared>);

struct Shared {
    options: ApiOptions,
    client: ClusterClient,
    followed: watch::Sender<Followed>,
    finding: Mutex<Option<Finding>>,
    timeline: Timeline,
    history: std::sync::Mutex<History>,
    limits: LimitCounts,
    pace: ScanPace,
    last_set: LastSet,
    rollback_documents: KeptDocuments,
    requests: Arc<Semaphore>,
    /// The turns of the tenants that have requests now.
    tenant_requests: std::sync::Mutex<BTreeMap<String, Arc<Semaphore>>>,
    streams: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    diff_turn: Mutex<()>,
    settings_turn: Mutex<()>,
}

impl Api {
    pub(crate) fn new(options: ApiOptions, client: ClusterClient) -> Self {
        Self(Arc::new(Shared {
            options,
            client: client.caching_settings(),
            followed: watch::Sender::default(),
            finding: Mutex::default(),
            timeline: Timeline::default(),
            history: std::sync::Mutex::default(),
            limits: LimitCounts::default(),
            pace: ScanPace::default(),
            last_set: LastSet::default(),
            rollback_documents: KeptDocuments::default(),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            tenant_requests: std::sync::Mutex::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            // A backup has the state of a whole shard in memory.
            backups: Arc::new(Semaphore::new(1)),
            diff_turn: Mutex::default(),
            settings_turn: Mutex::default(),
        }))
    }

    pub(crate) fn options(&self) -> &ApiOptions {
        &self.0.options
    }

    pub(crate) fn client(&self) -> &ClusterClient {
        &self.0.client
    }

    pub(crate) fn last_set(&self) -> &LastSet {
        &self.0.last_set
    }

    pub(crate) fn rollback_documents(&self) -> &KeptDocuments {
        &self.0.rollback_documents
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        &self.0.timeline
    }

    pub(crate) fn history(&self) -> std::sync::MutexGuard<'_, History> {
        lock(&self.0.history)
    }

    pub(crate) fn limits(&self) -> &LimitCounts {
        &self.0.limits
    }

    /// Returns the newest records that the server knows.
    pub(crate) fn records(&self) -> Arc<Records> {
        self.0.followed.borrow().records.clone()
    }

    pub(crate) fn follow_records(&self) -> watch::Receiver<Followed> {
        self.0.followed.subscribe()
    }

    pub(crate) fn set_records(&self, records: Records) {
        let keyring = Keyring::of(&records);
        self.0.followed.send_replace(Followed { records: Arc::new(records), keyring });
    }

    /// Keeps the copy of the records up to date. Never ends.
    pub(crate) async fn keep_records_current(self) {
        loop {
            match self.client().newer_records(self.records().revision()).await {
                Ok(Some(records)) => self.set_records(records),
                Ok(None) => {}
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Changes records, and waits until the server's copy has the change. Returns its revision.
    pub(crate) async fn change_records(&self, change: &RecordChange) -> Result<u64, Problem> {
        let revision = self.client().change_records(change).await?;
        self.wait_for_records(revision).await;
        Ok(revision)
    }

    /// Waits a while until the server's copy has a revision. The cluster has it in any case.
    pub(crate) async fn wait_for_records(&self, revision: u64) {
        let mut followed = self.follow_records();
        let has_change = followed.wait_for(|it| it.records.revision() >= revision);
        drop(timeout(FOLLOW_TIMEOUT, has_change).await);
    }

    /// Whether the caller's token or session has neither expired nor been revoked.
    pub(crate) fn is_valid(&self, caller: &Caller) -> bool {
        caller.is_command() || self.0.followed.borrow().keyring.knows(caller, now_ms())
    }

    /// Returns why the answers of this server may be outdated.
    pub(crate) async fn doubt(&self) -> Option<SettingsDoubt> {
        self.probe_unless(|finding| finding.at.elapsed() < DOUBT_KEPT).await
    }

    /// Asks the members, unless the last finding is recent enough.
    async fn probe_unless(&self, is_recent: impl Fn(&Finding) -> bool) -> Option<SettingsDoubt> {
        let mut last = self.0.finding.lock().await;
        if let Some(finding) = last.filter(is_recent) {
            return finding.doubt;
        }
        let doubt = self.client().settings_doubt().await;
        *last = Some(Finding { doubt, at: Instant::now() });
        doubt
    }

    /// Refuses a change at once that would only wait for its timeout.
    pub(crate) async fn require_majority(&self) -> Result<(), Problem> {
        if self.doubt().await.is_none() {
            return Ok(());
        }
        // A busy member may miss one probe.
        let now = Instant::now();
        let Some(doubt) = self.probe_unless(|finding| finding.at > now).await else {
            return Ok(());
        };
        Err(Problem::new(ProblemKind::NoMajority, format_args!("nothing has changed: {doubt}")))
    }

    /// Shortens the page of a caller that scans without pause.
    pub(crate) fn paced_size(&self, caller: &Caller, wanted: usize) -> usize {
        self.0.pace.page_size(&caller.account(), wanted)
    }

    /// Runs a scan of the tables when the caller's share of the processor allows it.
    pub(crate) async fn paced<T>(
        &self,
        caller: &Caller,
        scan: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        self.0.pace.run(&caller.account(), self.limits(), scan).await
    }

    /// Waits until the server has room for one more request.
    pub(crate) async fn request_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let permit = timeout(TURN_TIMEOUT, self.0.requests.clone().acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok);
        permit.ok_or_else(|| self.busy(Limit::Requests, "is busy with other requests"))
    }

    /// Waits until a tenant may have one more request, so that it leaves room for others.
    pub(crate) async fn tenant_permit(&self, name: &str) -> Result<OwnedSemaphorePermit, Problem> {
        let turns = {
            let mut all = lock(&self.0.tenant_requests);
            all.retain(|_, turns| Arc::strong_count(turns) > 1);
            let new = || Arc::new(Semaphore::new(TENANT_REQUESTS_MAX));
            all.entry(name.to_owned()).or_insert_with(new).clone()
        };
        let permit = timeout(TURN_TIMEOUT, turns.acquire_owned()).await.ok().and_then(Result::ok);
        permit.ok_or_else(|| self.busy(Limit::TenantRequests, "is busy with your other requests"))
    }

    /// Returns the right to keep an event stream open.
    pub(crate) fn stream_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let permit = self.0.streams.clone().try_acquire_owned();
        permit.map_err(|_| self.busy(Limit::Streams, "has no room for another event stream"))
    }

    /// Returns the right to make a backup.
    pub(crate) fn backup_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let permit = self.0.backups.clone().try_acquire_owned();
        permit.map_err(|_| self.busy(Limit::Backups, "is making another backup"))
    }

    /// Waits until the node checks no other document for a comparison.
    pub(crate) async fn diff_turn(&self) -> Result<MutexGuard<'_, ()>, Problem> {
        let turn = timeout(TURN_TIMEOUT, self.0.diff_turn.lock()).await;
        turn.map_err(|_| self.busy(Limit::Diffs, "is comparing other documents"))
    }

    fn busy(&self, limit: Limit, state: &str) -> Problem {
        self.limits().reached(limit);
        let detail = format_args!("this node {state}: try again, or ask another node");
        Problem::new(ProblemKind::Busy, detail)
    }

    /// Waits until no other request to this server changes the settings.
    pub(crate) async fn settings_turn(&self) -> MutexGuard<'_, ()> {
        self.0.settings_turn.lock().await
    }
}

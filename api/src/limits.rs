//! The limits of one server, and how often clients have reached each.

use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use utoipa::ToSchema;

/// Pause before a background task repeats a step that has failed.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Open connections. One more replaces an idle one, so the node keeps its file descriptors.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Requests with valid credentials that are served at the same time. Further ones wait.
pub(crate) const REQUESTS_MAX: usize = 32;
/// Those of one tenant.
pub(crate) const TENANT_REQUESTS_MAX: usize = 4;
/// Time for which a request waits for its turn.
pub(crate) const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// Open event streams.
pub(crate) const STREAMS_MAX: usize = 64;
/// Scans of one caller that run or wait.
pub(crate) const SCANS_MAX: usize = 4;
/// Time for the TLS handshake, for the head of a request, and between two requests.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of the request line and the headers.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;
/// Time for the body of a request.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a body. The largest settings fit, with the escapes of JSON or of a form.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;
/// Bytes of a body from a tenant. Its largest file fits in the same way.
pub(crate) const TENANT_BODY_BYTES_MAX: usize = 512 << 10;
/// Bytes of a body without valid credentials. A login needs fewer.
pub(crate) const ANONYMOUS_BODY_BYTES_MAX: usize = 1 << 10;
/// Levels of arrays and objects in a body.
pub(crate) const NESTING_MAX: usize = 16;

/// A limit that clients can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Limit {
    Connections,
    Requests,
    TenantRequests,
    Streams,
    Backups,
    Diffs,
    Scans,
    ScanPace,
    HeadTime,
    HeadBytes,
    BodyTime,
    BodyBytes,
    Nesting,
}

/// How often each limit was reached.
#[derive(Debug, Default)]
pub(crate) struct LimitCounts(Mutex<BTreeMap<Limit, u64>>);

impl LimitCounts {
    /// Counts that a client has reached a limit.
    pub(crate) fn reached(&self, limit: Limit) {
        *lock(&self.0).entry(limit).or_default() += 1;
    }

    /// Returns the counts of the limits that were reached.
    pub(crate) fn all(&self) -> BTreeMap<Limit, u64> {
        lock(&self.0).clone()
    }
}

/// Locks a mutex. The server outlives the panic of a request, so it ignores poisoning.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

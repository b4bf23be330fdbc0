//! Why a request has failed, in the form of RFC 9457.

use crate::access::AccessError;
use axum::Json;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use core::fmt;
use nearstate_control::{
    BackupError, FeedbackRefusal, ForgetError, PlacementError, RecordsError, RequestError,
    SettingsError, TenantLookupError, UnknownFunction,
};
use nearstate_placement::system::records::RecordRefusal;
use serde::Serialize;
use std::error::Error;
use utoipa::ToSchema;

/// The media type of a problem.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";
/// The header that marks an answer as possibly outdated. Its value is the cause.
pub(crate) const STALE: &str = "nearstate-stale";
/// Seconds after which a client may repeat a request that has changed nothing.
pub(crate) const RETRY_AFTER_S: &str = "1";
/// Bytes of a detail. It may quote a line of the request, which can be far longer.
const DETAIL_BYTES_MAX: usize = 2048;

/// The kinds of failure that a client can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    /// The request does not fit the OpenAPI document.
    Malformed,
    Unauthenticated,
    Forbidden,
    OtherOrigin,
    NotFound,
    Method,
    Timeout,
    Conflict,
    /// The settings are not those that `If-Match` names.
    Outdated,
    TooLarge,
    MediaType,
    /// The request fits the OpenAPI document, but the cluster refuses its values.
    Refused,
    Busy,
    Internal,
    Unavailable,
    NoMajority,
}

/// What all problems of one kind have in common.
struct Description {
    status: u16,
    name: &'static str,
    title: &'static str,
}

impl ProblemKind {
    const fn description(self) -> Description {
        let (status, name, title) = match self {
            Self::Malformed => (400, "malformed", "The request is malformed"),
            Self::Unauthenticated => (401, "unauthenticated", "No valid credentials"),
            Self::Forbidden => (403, "forbidden", "The role does not allow this"),
            Self::OtherOrigin => (403, "other-origin", "The request comes from another site"),
            Self::NotFound => (404, "not-found", "Not found"),
            Self::Method => (405, "method", "The method is not allowed"),
            Self::Timeout => (408, "timeout", "The request took too long to arrive"),
            Self::Conflict => (409, "conflict", "The present state does not allow this"),
            Self::Outdated => (412, "outdated", "The settings have changed"),
            Self::TooLarge => (413, "too-large", "The request is too large"),
            Self::MediaType => (415, "media-type", "The media type is not supported"),
            Self::Refused => (422, "refused", "The cluster refuses this"),
            Self::Busy => (429, "busy", "Too many requests"),
            Self::Internal => (500, "internal", "The server has failed"),
            Self::Unavailable => (503, "unavailable", "The cluster cannot do this now"),
            Self::NoMajority => (503, "no-majority", "The cluster has no majority"),
        };
        Description { status, name, title }
    }

    /// Returns the kind of an error that has one of its own, whatever its cause is.
    fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(error) = as_request_error(error) {
            return Some(Self::of_request(error));
        }
        match error.downcast_ref() {
            Some(RecordsError::Refused(RecordRefusal::TooLarge)) => return Some(Self::Refused),
            Some(_) => return Some(Self::Conflict),
            None => {}
        }
        match error.downcast_ref() {
            Some(FeedbackRefusal::NoTenant(_)) => return Some(Self::NotFound),
            Some(FeedbackRefusal::Off | FeedbackRefusal::Full(_)) => return Some(Self::Conflict),
            _ => {}
        }
        if matches!(error.downcast_ref(), Some(SettingsError::NoVersion(_)))
            || error.is::<UnknownFunction>()
            || matches!(error.downcast_ref(), Some(TenantLookupError::Unknown(_)))
            || matches!(error.downcast_ref(), Some(ForgetError::Unknown(_)))
            || matches!(error.downcast_ref(), Some(SettingsError::NoSet(_)))
            || matches!(error.downcast_ref(), Some(AccessError::Unknown(_)))
            || matches!(error.downcast_ref(), Some(PlacementError::UnknownNode(_)))
        {
            Some(Self::NotFound)
        } else if matches!(error.downcast_ref(), Some(AccessError::Taken(_) | AccessError::Full))
            || matches!(error.downcast_ref(), Some(AccessError::TenantFull))
            || matches!(error.downcast_ref(), Some(AccessError::TenantsFull))
            || matches!(error.downcast_ref(), Some(ForgetError::Answers(_)))
            || matches!(error.downcast_ref(), Some(BackupError::SlotsMove | BackupError::PortsPass))
            || matches!(error.downcast_ref(), Some(PlacementError::LastNode(_)))
        {
            Some(Self::Conflict)
        } else if matches!(error.downcast_ref(), Some(BackupError::NoOwner(_))) {
            Some(Self::Unavailable)
        } else {
            None
        }
    }

    const fn of_request(error: &RequestError) -> Self {
        match error {
            RequestError::Refused { retry: false, .. } => Self::Refused,
            RequestError::NoMajority { .. } => Self::NoMajority,
            RequestError::TooLarge(_) => Self::TooLarge,
            _ => Self::Unavailable,
        }
    }
}

fn as_request_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a RequestError> {
    match error.downcast_ref() {
        Some(RecordsError::Request(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

/// Describes a failed request without the names and addresses of nodes.
fn without_nodes(error: &RequestError) -> String {
    match error {
        RequestError::Refused { retry: false, reason, .. } => reason.clone(),
        RequestError::TooLarge(_) => error.to_string(),
        _ => {
            "the cluster cannot do this now, and a change may still take effect: try again later, \
              or tell the operator"
                .to_owned()
        }
    }
}

/// A failed request, with a text that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    kind: ProblemKind,
    detail: String,
    /// Whether a request to the cluster has failed. An order may take effect all the same.
    is_from_cluster: bool,
    /// What tenants get in place of a detail that names nodes.
    plain_detail: Option<String>,
}

/// Why a request has failed (RFC 9457).
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemDocument {
    /// The kind of the problem, for programs.
    #[serde(rename = "type")]
    #[schema(example = "urn:nearstate:problem:no-majority")]
    kind: String,
    /// The kind of the problem, for people.
    title: &'static str,
    /// The status code of the response.
    status: u16,
    /// What has happened, and what to do.
    detail: String,
}

impl Problem {
    /// Makes a problem. The detail says what to do.
    pub(crate) fn new(kind: ProblemKind, detail: impl fmt::Display) -> Self {
        let mut detail = detail.to_string();
        detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
        Self { kind, detail, is_from_cluster: false, plain_detail: None }
    }

    /// Returns the problem as the caller of a tenant may see it.
    pub(crate) fn for_tenants(&self) -> Self {
        let detail = self.plain_detail.as_ref().unwrap_or(&self.detail);
        Self { is_from_cluster: self.is_from_cluster, ..Self::new(self.kind, detail) }
    }

    pub(crate) fn with_kind(self, kind: ProblemKind) -> Self {
        Self { kind, ..self }
    }

    pub(crate) const fn kind(&self) -> ProblemKind {
        self.kind
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.kind.description().status).expect("the table has valid codes")
    }

    pub(crate) const fn title(&self) -> &'static str {
        self.kind.description().title
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// The first known error among the causes decides. Any other error is about the request's values.
impl<E: Error + 'static> From<E> for Problem {
    fn from(error: E) -> Self {
        let first: &(dyn Error + 'static) = &error;
        let causes = || core::iter::successors(Some(first), |error| (*error).source());
        let kind = causes().find_map(ProblemKind::of).unwrap_or(ProblemKind::Refused);
        let plain_detail = causes().find_map(as_request_error).map(without_nodes);
        Self { is_from_cluster: true, plain_detail, ..Self::new(kind, &error) }
    }
}

/// Goes with a response that names nodes. The guard gives it to the caller of a tenant instead.
#[derive(Clone)]
pub(crate) struct ForTenants(pub(crate) Problem);

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.status();
        let plain = self.plain_detail.is_some().then(|| ForTenants(self.for_tenants()));
        let document = ProblemDocument {
            kind: format!("urn:nearstate:problem:{}", self.kind.description().name),
            title: self.title(),
            status: status.as_u16(),
            detail: self.detail,
        };
        let mut response = (status, [(CONTENT_TYPE, PROBLEM_JSON)], Json(document)).into_response();
        let advice = match status {
            StatusCode::UNAUTHORIZED => Some((WWW_AUTHENTICATE, "Bearer realm=\"nearstate\"")),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
                if !self.is_from_cluster =>
            {
                Some((RETRY_AFTER, RETRY_AFTER_S))
            }
            _ => None,
        };
        let advice = advice.map(|(name, value)| (name, HeaderValue::from_static(value)));
        response.headers_mut().extend(advice);
        if let Some(plain) = plain {
            response.extensions_mut().insert(plain);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_an_error_decides_on_the_status() {
        let unreachable = || RequestError::NoNodes;
        for (problem, status) in [
            (Problem::from(SettingsError::from(unreachable())), 503),
            (Problem::from(AccessError::from(RecordsError::from(unreachable()))), 503),
            (Problem::from(AccessError::from(RecordsError::from(RecordRefusal::Full))), 409),
            (Problem::from(SettingsError::NoVersion(7)), 404),
            (Problem::from(SettingsError::LongNote), 422),
        ] {
            assert_eq!(problem.status(), status, "{problem}");
        }
    }

    #[test]
    fn only_a_refusal_before_the_change_invites_a_repetition() {
        let invites = |it: Problem| it.into_response().headers().contains_key(RETRY_AFTER);
        assert!(invites(Problem::new(ProblemKind::NoMajority, "nothing has changed")));
        assert!(!invites(RequestError::NoNodes.into()));
    }

    #[test]
    fn a_long_detail_is_cut_between_characters() {
        let problem = Problem::new(ProblemKind::Refused, "€".repeat(DETAIL_BYTES_MAX));
        assert_eq!(problem.detail().len(), DETAIL_BYTES_MAX / 3 * 3);
    }
}

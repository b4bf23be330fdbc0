//! The refusal of a control message, and the forms in which callers understand it.

use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::backup::BackupAnswer;
use nearstate_placement::messages::questions::{self, Answer};
use nearstate_store::consensus::ProposeError;
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use nearstate_store::net::messages::APP_BYTES_MAX;
use thiserror::Error;

/// Why a node does not do what a control message asks for.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{reason}")]
pub(crate) struct Refusal {
    /// The reason, and what the operator can do.
    reason: String,
    /// Whether the same message may succeed later.
    retry: bool,
}

/// The encoding of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalForm {
    /// A [`Response`], which all releases read.
    Archive,
    /// An [`Answer`].
    Text,
    /// A [`BackupAnswer`]. It does not say whether a retry helps.
    Backup,
}

impl RefusalForm {
    /// Returns a form that the sender of these bytes reads, whatever they mean.
    pub(crate) fn for_bytes(message: &[u8]) -> Self {
        if questions::is_text(message) { Self::Text } else { Self::Archive }
    }
}

impl Refusal {
    /// Refuses a message that would be refused again.
    pub(crate) fn for_good(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), retry: false }
    }

    /// Refuses a message that may succeed later.
    pub(crate) fn for_now(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), retry: true }
    }

    /// Refuses a question that this node cannot read.
    pub(crate) fn of_question(error: impl core::fmt::Display) -> Self {
        Self::for_good(format!("this release cannot answer the question: {error}"))
    }

    /// Refuses a question about a tenant that the pipes do not have.
    pub(crate) fn of_unserved_tenant() -> Self {
        Self::for_now("this node does not serve the tenant; try again")
    }

    /// Refuses a caller that cannot get an answer of so many bytes.
    pub(crate) fn of_long_answer(bytes: usize) -> Self {
        Self::for_good(if bytes > ANSWER_BYTES_MAX {
            format!(
                "the answer has {bytes} bytes, and the limit is {ANSWER_BYTES_MAX}: ask for less"
            )
        } else {
            format!(
                "the answer has {bytes} bytes, and releases up to 0.3.0 read at most \
                 {APP_BYTES_MAX}: use the release that this node runs"
            )
        })
    }

    /// Whether the same message may succeed later.
    pub(crate) const fn may_pass(&self) -> bool {
        self.retry
    }

    /// Encodes the refusal for the network.
    pub(crate) fn encode(self, form: RefusalForm) -> Vec<u8> {
        match form {
            RefusalForm::Archive => Response::from(self).encode(),
            RefusalForm::Text => {
                Answer::Refused { reason: self.reason, retry: self.retry }.encode()
            }
            RefusalForm::Backup => BackupAnswer::Refused(self.reason).encode(),
        }
    }
}

impl From<Refusal> for Response {
    fn from(Refusal { reason, retry }: Refusal) -> Self {
        Self::Refused { reason, retry }.within_limits()
    }
}

impl From<ProposeError> for Refusal {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::TooLarge(_) => Self::for_good(format!("{error}: shorten the change")),
            _ => Self::for_now(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_released_bytes_in_each_form() {
        let text = |refusal: Refusal, form| String::from_utf8(refusal.encode(form)).unwrap();
        assert_eq!(
            text(Refusal::for_now("busy"), RefusalForm::Text),
            r#"{"refused":{"reason":"busy","retry":true}}"#
        );
        assert_eq!(
            text(Refusal::for_now("busy"), RefusalForm::Backup),
            r#"{"refused":{"reason":"busy"}}"#
        );
        assert_eq!(
            Response::decode(&Refusal::for_good("no").encode(RefusalForm::Archive)),
            Ok(Response::Refused { reason: "no".to_owned(), retry: false })
        );
    }

    #[test]
    fn released_commands_read_a_long_reason_and_repeat_no_change_that_is_too_large() {
        let long = Refusal::for_good("x".repeat(5000)).encode(RefusalForm::Archive);
        assert!(matches!(Response::decode(&long), Ok(Response::Refused { .. })));
        assert!(!Refusal::from(ProposeError::TooLarge(1 << 20)).may_pass());
        assert!(Refusal::from(ProposeError::NoOwner).may_pass());
    }
}

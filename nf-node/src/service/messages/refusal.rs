//! The refusal of a control message, and the forms in which callers understand it.

use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::backup::BackupAnswer;
use nearstate_placement::messages::questions::{self, Answer};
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
        Self::Refused { reason, retry }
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
}

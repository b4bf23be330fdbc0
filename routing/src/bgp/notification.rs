//! The message that ends a session, and its words for the log.

use super::{Kind, message};
use std::fmt;

const CEASE: u8 = 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) code: u8,
    pub(crate) subcode: u8,
    data: Vec<u8>,
}

impl Notification {
    pub(super) const NOT_SYNCHRONIZED: Self = Self::new(1, 1);
    pub(super) const BAD_LENGTH: Self = Self::new(1, 2);
    pub(super) const BAD_TYPE: Self = Self::new(1, 3);
    pub(super) const MALFORMED_OPEN: Self = Self::new(2, 0);
    pub(super) const BAD_VERSION: Self = Self::new(2, 1);
    pub(crate) const BAD_AS: Self = Self::new(2, 2);
    pub(crate) const BAD_IDENTIFIER: Self = Self::new(2, 3);
    pub(super) const BAD_PARAMETER: Self = Self::new(2, 4);
    pub(super) const BAD_HOLD_TIME: Self = Self::new(2, 6);
    pub(super) const BAD_CAPABILITY: Self = Self::new(2, 7);
    pub(super) const BAD_ATTRIBUTE_LIST: Self = Self::new(3, 1);
    pub(super) const BAD_OPTIONAL_ATTRIBUTE: Self = Self::new(3, 9);
    pub(super) const BAD_PREFIX: Self = Self::new(3, 10);
    pub(crate) const HOLD_EXPIRED: Self = Self::new(4, 0);
    pub(crate) const UNEXPECTED_IN_OPEN_SENT: Self = Self::new(5, 1);
    pub(crate) const UNEXPECTED_IN_OPEN_CONFIRM: Self = Self::new(5, 2);
    pub(crate) const UNEXPECTED_IN_ESTABLISHED: Self = Self::new(5, 3);
    pub(crate) const TOO_MANY_PREFIXES: Self = Self::new(CEASE, 1);
    pub(crate) const SHUTDOWN: Self = Self::new(CEASE, 2);
    pub(crate) const DECONFIGURED: Self = Self::new(CEASE, 3);
    pub(crate) const RESET: Self = Self::new(CEASE, 4);
    pub(crate) const RECONFIGURED: Self = Self::new(CEASE, 6);
    pub(crate) const COLLISION: Self = Self::new(CEASE, 7);
    pub(crate) const HARD_RESET: Self = Self::new(CEASE, 9);
    pub(crate) const BFD_DOWN: Self = Self::new(CEASE, 10);

    const fn new(code: u8, subcode: u8) -> Self {
        Self { code, subcode, data: Vec::new() }
    }

    pub(crate) fn with(self, data: &[u8]) -> Self {
        Self { data: data.to_vec(), ..self }
    }

    /// Adds the text of a shutdown (RFC 9003), which has at most 255 bytes.
    pub(crate) fn with_text(self, text: &str) -> Self {
        self.with(&[&[text.len() as u8], text.as_bytes()].concat())
    }

    /// Returns the form after which the peer keeps no routes (RFC 8538).
    pub(crate) fn hardened(self) -> Self {
        Self::HARD_RESET.with(&[&[self.code, self.subcode], &self.data[..]].concat())
    }

    /// Returns the reason inside a hard reset.
    fn inner(&self) -> Option<Self> {
        let inner = self.is(&Self::HARD_RESET).then(|| Self::parse(&self.data));
        inner.filter(|inner| !inner.is(&Self::HARD_RESET))
    }

    pub(crate) fn parse(body: &[u8]) -> Self {
        match body {
            [code, subcode, data @ ..] => Self::new(*code, *subcode).with(data),
            _ => Self::new(0, 0),
        }
    }

    pub(crate) fn to_message(&self) -> Vec<u8> {
        message(Kind::Notification, &[&[self.code, self.subcode], &self.data[..]].concat())
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        (self.code, self.subcode) == (other.code, other.subcode)
    }

    /// Tells whether an operator has asked for the end of the session.
    pub(crate) fn is_intended(&self) -> bool {
        let is_wish = |it: &Self| it.code == CEASE && matches!(it.subcode, 2 | 3 | 4 | 6);
        is_wish(self) || self.inner().as_ref().is_some_and(is_wish)
    }

    fn name(&self) -> &'static str {
        match (self.code, self.subcode) {
            (1, _) => "bad message header",
            (2, 1) => "unsupported version",
            (2, 2) => "bad peer AS",
            (2, 3) => "bad router id",
            (2, 6) => "unacceptable hold time",
            (2, 7) => "unsupported capability",
            (2, 11) => "role mismatch",
            (2, _) => "bad OPEN",
            (3, 1) => "malformed attribute list",
            (3, 9) => "malformed optional attribute",
            (3, 10) => "malformed prefix",
            (3, _) => "malformed update",
            (4, _) => "hold timer expired",
            (5, _) => "unexpected message",
            (CEASE, 1) => "too many prefixes",
            (CEASE, 2) => "administrative shutdown",
            (CEASE, 3) => "peer de-configured",
            (CEASE, 4) => "administrative reset",
            (CEASE, 5) => "connection rejected",
            (CEASE, 6) => "configuration change",
            (CEASE, 7) => "connection collision",
            (CEASE, 8) => "out of resources",
            (CEASE, 10) => "BFD down",
            (CEASE, _) => "cease",
            (7, _) => "bad route refresh",
            (8, _) => "send hold timer expired",
            _ => "unknown error",
        }
    }

    fn text(&self) -> Option<&str> {
        let (length, rest) = self.data.split_first()?;
        let has_text = self.code == CEASE && matches!(self.subcode, 2 | 4) && *length > 0;
        str::from_utf8(rest.get(..usize::from(*length))?).ok().filter(|_| has_text)
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(inner) = self.inner() {
            return write!(f, "a hard reset for {inner}");
        }
        write!(f, "{} ({}/{})", self.name(), self.code, self.subcode)?;
        // The escapes keep a peer from forging lines of the log.
        self.text().map_or(Ok(()), |text| write!(f, " {text:?}"))
    }
}

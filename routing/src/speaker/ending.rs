//! The reasons for which a session ends: what each tells the peer, the counters and the log.

use crate::bgp::Notification;
use crate::config::{ANY_EXTERNAL_AS, PeerConfig};
use crate::report::Count;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    NoAnswer,
    /// The peer has reset or closed the connection before its OPEN.
    Refused,
    ConnectionLost,
    /// Another connection with the peer takes the place of this one.
    Collision,
    Notified(Notification),
    /// The peer has broken the protocol, and gets this notification.
    Violation(Notification),
    MalformedUpdate(Notification),
    WrongAs(u32),
    SameRouterId,
    NoCommonFamily(Notification),
    HoldExpired,
    SendStalled,
    TooManyPrefixes,
    BfdDown,
    LinkDown,
    Reconfigured,
    Removed,
    ShutDown,
    /// An operator has asked for a new session.
    Cleared,
    /// An operator wants no session.
    Shut,
}

impl Ending {
    /// Returns the last message for the peer. Without one, the connection is reset.
    pub(crate) fn notification(&self) -> Option<Notification> {
        Some(match self {
            Self::Violation(it) | Self::MalformedUpdate(it) | Self::NoCommonFamily(it) => {
                it.clone()
            }
            Self::Collision => Notification::COLLISION,
            Self::WrongAs(_) => Notification::BAD_AS,
            Self::SameRouterId => Notification::BAD_IDENTIFIER,
            Self::HoldExpired => Notification::HOLD_EXPIRED,
            Self::TooManyPrefixes => Notification::TOO_MANY_PREFIXES,
            Self::BfdDown => Notification::BFD_DOWN,
            Self::Reconfigured => Notification::RECONFIGURED,
            Self::Removed => Notification::DECONFIGURED,
            Self::ShutDown => Notification::SHUTDOWN.with_text("the node stops"),
            Self::Cleared => Notification::RESET,
            Self::Shut => Notification::SHUTDOWN.with_text("an operator has shut the session"),
            _ => return None,
        })
    }

    pub(crate) fn count(&self) -> Option<Count> {
        Some(match self {
            Self::NoAnswer | Self::Refused => Count::NoAnswer,
            Self::ConnectionLost => Count::ConnectionsLost,
            Self::Collision => Count::Collisions,
            Self::Notified(it) if it.is(&Notification::BAD_AS) => Count::WrongAs,
            Self::Notified(_) => Count::NotificationsReceived,
            Self::Violation(_) | Self::SameRouterId | Self::NoCommonFamily(_) => {
                Count::ProtocolErrors
            }
            Self::MalformedUpdate(_) => Count::UpdatesMalformed,
            Self::WrongAs(_) => Count::WrongAs,
            Self::HoldExpired => Count::HoldExpired,
            Self::SendStalled => Count::SendStalled,
            Self::TooManyPrefixes => Count::TooManyPrefixes,
            Self::BfdDown => Count::BfdDown,
            Self::LinkDown => Count::LinkDown,
            Self::Reconfigured | Self::Removed | Self::ShutDown | Self::Cleared | Self::Shut => {
                return None;
            }
        })
    }

    /// Tells whether the speaker's own settings or its operator caused the end.
    pub(crate) fn is_own_wish(&self) -> bool {
        matches!(
            self,
            Self::Reconfigured | Self::Removed | Self::ShutDown | Self::Cleared | Self::Shut
        )
    }

    pub(crate) fn is_fault(&self) -> bool {
        match self {
            Self::Notified(notification) => !notification.is_intended(),
            _ => !self.is_own_wish(),
        }
    }

    /// Says what happened and what to do.
    pub(crate) fn text(&self, own_as: u32, config: &PeerConfig) -> String {
        let PeerConfig { asn, local, prefixes_max, .. } = config;
        match self {
            Self::NoAnswer => format!(
                "no answer: check the link and the address, that the peer has {local} as a \
                 neighbour, and that both sides have the same key or none"
            ),
            Self::Refused => format!(
                "the peer refuses the connection: check that it runs BGP and has {local} as a \
                 neighbour; after a restart, it may still hold the earlier session"
            ),
            Self::ConnectionLost => "the peer closed the connection: see its log".into(),
            Self::Collision => "the peer prefers another connection, perhaps an earlier one".into(),
            Self::Notified(it) if it.is(&Notification::BAD_AS) => {
                format!("the peer expects another AS than {own_as}: correct it on one side")
            }
            Self::Notified(it) if it.is_intended() => format!("the peer reports {it}"),
            Self::Notified(it) => format!("the peer reports {it}: see its log"),
            Self::Violation(it) => format!("the peer broke the protocol, {it}: check its software"),
            Self::MalformedUpdate(it) => {
                format!("the peer sent a malformed update, {it}: check its software")
            }
            Self::WrongAs(found) if *asn == ANY_EXTERNAL_AS => {
                format!("the peer has AS {found}, but must be external: correct one side")
            }
            Self::WrongAs(found) => {
                format!("the peer has AS {found}, but the settings say {asn}: correct one of them")
            }
            Self::SameRouterId => "the peer has this node's router id: change one of them".into(),
            Self::NoCommonFamily(_) => {
                "the peer has none of the configured families: enable one on both sides".into()
            }
            Self::HoldExpired => {
                "the peer was silent for the hold time: check the peer and the link".into()
            }
            Self::SendStalled => "the peer has stopped reading: check its load".into(),
            Self::TooManyPrefixes => format!(
                "too many prefixes, more than {prefixes_max}: raise the limit or accept fewer"
            ),
            Self::BfdDown => "BFD is down: check the peer and the link".into(),
            Self::LinkDown => "the link is down: check the interface and its cable".into(),
            Self::Reconfigured => "the settings have changed".into(),
            Self::Removed => "the peer was removed from the settings".into(),
            Self::ShutDown => "the node stops".into(),
            Self::Cleared => "an operator has cleared it".into(),
            Self::Shut => "an operator has shut it, until `nearstate bgp unshut`".into(),
        }
    }
}

//! The known faults of the product that the soak keeps out. Each run prints this list.
//!
//! The clients exist already. So the fix of a fault only deletes its entry here.

/// What the soak does about a known fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Avoidance {
    /// The client of this name does not run.
    Client(&'static str),
    /// The lab repeats a command that has failed.
    RepeatCommands,
}

pub(super) struct KnownFault {
    pub(super) fault: &'static str,
    pub(super) avoidance: Avoidance,
}

pub(super) const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        fault: "with `ips`, an FTP session hangs after the helper has rewritten a line",
        avoidance: Avoidance::Client("FTP, active, NAT"),
    },
    KnownFault {
        fault: "a command may fail while a shard changes its owner",
        avoidance: Avoidance::RepeatCommands,
    },
];

pub(super) fn applies(avoidance: Avoidance) -> bool {
    KNOWN_FAULTS.iter().any(|known| known.avoidance == avoidance)
}

impl Avoidance {
    /// Names what the run lacks.
    pub(super) fn missing(self) -> String {
        match self {
            Self::Client(name) => name.to_owned(),
            Self::RepeatCommands => "first try of commands".to_owned(),
        }
    }
}

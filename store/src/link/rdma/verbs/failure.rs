//! Explains the errors of a card to the operator.

use crate::link::rdma::CardError;
use core::error::Error;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::{fs, io};

/// Returns the system's reason for an error. The errors of `sideway` only name the failed call.
pub(super) fn cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Returns the bytes that this thread may lock, or `None` if the kernel applies no limit.
pub(super) fn lock_limit() -> Option<u64> {
    let has_capability =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    // The capability counts only in the host's user namespace, which maps all user ids.
    let is_in_user_namespace = fs::read_to_string("/proc/self/uid_map")
        .is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]));
    getrlimit(Resource::Memlock).current.filter(|_| !has_capability || is_in_user_namespace)
}

/// Explains why a card has not registered memory, given the limit of locked memory.
pub(super) fn not_registered(bytes: usize, error: &io::Error, limit: Option<u64>) -> CardError {
    let advice = match (Errno::from_io_error(error), limit) {
        // The kernel answers with `EPERM` if the limit is 0.
        (Some(Errno::NOMEM | Errno::PERM), Some(limit)) => format!(
            "raise the limit of locked memory from {limit} bytes to more than all tables need \
             (`LimitMEMLOCK=` of a service, `ulimit -l`)"
        ),
        (Some(Errno::NOMEM), None) => {
            "the host or the card has too little memory: lower `table-capacity`".to_owned()
        }
        (Some(Errno::IO), _) => "the card has failed or was removed: see `dmesg`".to_owned(),
        _ => "the card's driver may give the reason in `dmesg`".to_owned(),
    };
    CardError(format!("the RDMA card cannot lock {bytes} bytes of memory: {error}: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sideway::ibverbs::queue_pair::{CreateQueuePairError, CreateQueuePairErrorKind};

    #[test]
    fn a_failed_registration_blames_the_limit_only_where_it_applies() {
        let rows = [
            (Errno::NOMEM, Some(8192), "from 8192 bytes"),
            (Errno::PERM, Some(0), "from 0 bytes"),
            (Errno::NOMEM, None, "too little memory"),
            (Errno::IO, Some(8192), "was removed"),
            (Errno::FAULT, Some(8192), "driver"),
        ];
        for (errno, limit, advice) in rows {
            let error = io::Error::from(errno);
            let CardError(text) = not_registered(1 << 20, &error, limit);
            assert!(text.contains(advice) && text.contains(&error.to_string()), "{text}");
            assert_eq!(text.contains("LimitMEMLOCK"), advice.starts_with("from"), "{text}");
        }
    }

    #[test]
    fn the_cause_of_a_failed_call_is_the_systems_error() {
        let system = || io::Error::from(Errno::OPNOTSUPP);
        let error = CreateQueuePairError::from(CreateQueuePairErrorKind::from(system()));
        assert_eq!(cause(&error), system().to_string());
    }
}

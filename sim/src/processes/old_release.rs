//! How a process of release 0.1.0 reads the log of the system shard.

use crate::log::{self, Member};
use core::cell::RefCell;
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::settings::SettingsCommand;
use nearstate_store::Machine as _;
use nearstate_store::flow::machine::PayloadError;

thread_local! {
    /// Nodes of release 0.1.0 that have refused a log entry since the last step.
    static REFUSED: RefCell<Vec<Member>> = const { RefCell::new(Vec::new()) };
}

/// Checks an entry of the system shard as release 0.1.0 does.
pub(crate) fn check_as_old_release(payload: &[u8]) -> Result<(), PayloadError> {
    if SettingsCommand::is_one(payload) {
        REFUSED.with_borrow_mut(|refused| refused.push(log::member()));
        return Err(PayloadError::Version { found: payload[0], expected: 1 });
    }
    SystemMachine::check(payload)
}

/// Returns the nodes that have refused a log entry since the last call.
pub(crate) fn take_refusals() -> Vec<Member> {
    REFUSED.take()
}

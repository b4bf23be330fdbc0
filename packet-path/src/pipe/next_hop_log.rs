//! Logs gateways that stop answering, and their return.

use crate::router::{NextHop, Router};

/// Logs each change since the last call.
#[cold]
pub(super) fn log_changes(router: &mut Router) {
    router.report_silent_hops();
    while let Some(NextHop { station, is_silent }) = router.own.take_next_hop_change() {
        let side = router.layout().name_of(station.attachment);
        let table = if station.attachment.0 < 2 { side } else { "attachment" };
        let next_hop = station.address.ip();
        if is_silent {
            tracing::warn!(
                %side,
                %next_hop,
                "a next hop does not answer ARP or neighbour discovery. Its packets take another \
                 route, or are dropped: check it and `router.{table}.routes`. \
                 If the link delivers only the interface's own Ethernet address, give that as \
                 `router.{table}.mac`"
            );
        } else {
            tracing::info!(%side, %next_hop, "a next hop answers again");
        }
    }
}

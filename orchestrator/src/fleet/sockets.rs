//! Finds nodes of a policy that would listen at the same address of one machine. Pure.

use super::seats::Seat;
use nearstate_nf_node::config::node::NodeConfig;
use std::net::SocketAddr;

/// An address at which a node listens.
pub(super) struct Socket<'a> {
    pub(super) seat: &'a Seat,
    /// The key of the node's configuration.
    pub(super) key: &'static str,
    pub(super) address: SocketAddr,
}

impl<'a> Socket<'a> {
    /// Returns the addresses of a node that have a fixed port.
    pub(super) fn all_of(seat: &'a Seat, config: &NodeConfig) -> Vec<Self> {
        let api = config.api.as_ref().map(|api| api.listen);
        let all = [("listen", Some(seat.listen)), ("metrics", config.metrics), ("api.listen", api)];
        let all = all.into_iter().filter_map(|(key, at)| Some(Self { seat, key, address: at? }));
        all.filter(|socket| socket.address.port() != 0).collect()
    }

    /// Whether only one of the two could listen. Hosts with one address are one machine.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        let ours = self.address.ip();
        let theirs = other.address.ip();
        self.seat.listen.ip() == other.seat.listen.ip()
            && self.address.port() == other.address.port()
            && (ours == theirs || ours.is_unspecified() || theirs.is_unspecified())
    }
}

//! The open connections of a server. A new one replaces the least valuable one, so idle
//! connections cannot lock out a client.
//!
//! Connections that have never shown valid credentials go first, the oldest of them. One that is
//! serving a caller stays.

use crate::limits::{CONNECTIONS_MAX, lock};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The value of a connection. The lowest one is closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Anonymous { since: Instant },
    Idle { since: Instant },
    Serving,
}

/// The other end of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Client(Arc<Place>);

#[derive(Debug)]
struct Place {
    address: IpAddr,
    standing: Mutex<Standing>,
    replaced: Notify,
}

/// Keeps a connection from being replaced until it is dropped.
pub(super) struct Serving(Client);

impl Drop for Serving {
    fn drop(&mut self) {
        *lock(&self.0.0.standing) = Standing::Idle { since: Instant::now() };
    }
}

impl Client {
    pub(crate) fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Notes that the connection serves a request with valid credentials.
    pub(super) fn begin_serving(&self) -> Serving {
        *lock(&self.0.standing) = Standing::Serving;
        Serving(self.clone())
    }

    /// Resolves when another connection has taken the place of this one.
    pub(super) async fn replaced(&self) {
        self.0.replaced.notified().await;
    }
}

/// The places of the open connections.
#[derive(Default)]
pub(super) struct Room(Vec<Weak<Place>>);

impl Room {
    /// Whether a new connection would have to replace another one.
    pub(super) fn is_full(&mut self) -> bool {
        self.0.retain(|place| place.strong_count() > 0);
        self.0.len() >= CONNECTIONS_MAX
    }

    /// Gives a new connection a place. Returns `None` if all connections are serving.
    pub(super) fn enter(&mut self, address: IpAddr, now: Instant) -> Option<Client> {
        if self.is_full() {
            let places = self.0.iter().enumerate().filter_map(|(at, it)| Some((at, it.upgrade()?)));
            let closable = places.filter(|(_, place)| *lock(&place.standing) != Standing::Serving);
            let (at, lowest) = closable.min_by_key(|(_, place)| *lock(&place.standing))?;
            lowest.replaced.notify_one();
            self.0.remove(at);
        }
        let standing = Mutex::new(Standing::Anonymous { since: now });
        let place = Arc::new(Place { address, standing, replaced: Notify::new() });
        self.0.push(Arc::downgrade(&place));
        Some(Client(place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn anonymous_connections_go_first_then_idle_ones_and_never_serving_ones() {
        let mut room = Room::default();
        let mut enter = || room.enter([127, 0, 0, 1].into(), Instant::now());
        let all: Vec<Client> = (0..CONNECTIONS_MAX).map(|_| enter().unwrap()).collect();
        let mut serving: Vec<Serving> = all[2..].iter().map(Client::begin_serving).collect();
        drop(all[0].begin_serving());
        for replaced in [&all[1], &all[0]] {
            assert!(replaced.replaced().now_or_never().is_none());
            serving.push(enter().unwrap().begin_serving());
            assert!(replaced.replaced().now_or_never().is_some());
        }
        assert!(enter().is_none(), "all are serving");
        serving.pop();
        assert!(enter().is_some(), "an ended connection frees its place");
    }
}

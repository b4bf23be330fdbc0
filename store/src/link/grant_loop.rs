//! Renews read leases for tables of other nodes, while packets use them.

#![expect(clippy::disallowed_methods, reason = "waits until the lease is to be asked for again")]

use super::rdma::card_status::CardFallback;
use super::{LinkContext, ReadGrant};
use crate::host::clock::boot_now;
use crate::mutant::{self, Mutant};
use crate::net::messages::{Request, Response};
use crate::net::ways::{self, LeaseWays};
use crate::shard::Shard;
use crate::shard::lease::read_lease_end;
use crate::table::place::TablePlace;
use crate::types::NodeId;
use core::time::Duration;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::time::sleep;

/// Delays before the next request for a read lease: after a refusal, and while no owner is known.
const GRANT_RETRY: Duration = Duration::from_millis(10);
const GRANT_IDLE: Duration = Duration::from_millis(500);

impl LinkContext {
    /// Keeps a read lease from the owner while packet threads use it. Runs on nodes that map tables
    /// of other processes, or read them with a network card.
    pub(crate) async fn grant_loop(self, shard: Arc<Shard>) {
        let mut unoffered = None;
        loop {
            let moved = shard.moved.notified();
            let owner = self.target(&shard).filter(|owner| *owner != self.node);
            let wait = match owner {
                Some(owner) => self.fetch_grant(&shard, owner, &mut unoffered).await,
                None => GRANT_IDLE,
            };
            tokio::select! {
                () = moved => {}
                () = sleep(wait) => {}
            }
            shard.view.grants.wait_until_used().await;
        }
    }

    /// Requests a read lease. Returns the delay until the next request.
    async fn fetch_grant(
        &self,
        shard: &Shard,
        owner: NodeId,
        unoffered: &mut Option<NodeId>,
    ) -> Duration {
        let timeout = shard.response_timeout();
        if self.cards.is_used()
            && let Some(wait) = self.fetch_ways(shard, owner, unoffered).await
        {
            return wait;
        }
        if !shard.maps_regions() {
            return GRANT_RETRY;
        }
        // The reader counts the lease from here, before it sends the request.
        let asked = boot_now();
        let request = Request::ReadLease(shard.id);
        let answer = self.transport.call(owner, &request, timeout).await;
        shard.view.learn(owner, answer.as_ref());
        let Ok(Response::ReadLease(grant)) = answer else { return GRANT_RETRY };
        let path = PathBuf::from(grant.path);
        // A path that does not exist here belongs to another host.
        if !shard.view.grants.has_path(&path) && !path.exists() {
            return GRANT_IDLE;
        }
        let asked = if mutant::is(Mutant::LeaseFromAnswer) { boot_now() } else { asked };
        let until = read_lease_end(asked, grant.left_ns);
        shard.view.grants.put(ReadGrant::new(path, grant.generation, owner, until));
        Duration::from_nanos(grant.left_ns / 3)
    }

    /// Requests a read lease that names all ways to the owner's memory. `None` if the node did not
    /// grant it, or its release knows only files. `unoffered` is the last node that offered no
    /// reads by card.
    async fn fetch_ways(
        &self,
        shard: &Shard,
        owner: NodeId,
        unoffered: &mut Option<NodeId>,
    ) -> Option<Duration> {
        let asked = boot_now();
        let request = Request::App(ways::question(shard.id));
        let answer = self.transport.call(owner, &request, shard.response_timeout()).await;
        let Ok(Response::App(answer)) = answer else { return None };
        if answer.is_empty() {
            // It does not own the shard.
            return None;
        }
        let lease = LeaseWays::decode(&answer);
        let way = |kind| lease.as_ref().and_then(|lease| lease.way(kind));
        let card = way(ways::CARD).and_then(TablePlace::decode);
        let file = way(ways::FILE).and_then(|path| core::str::from_utf8(path).ok());
        let file = file.map(PathBuf::from).filter(|path| {
            shard.maps_regions() && (shard.view.grants.has_path(path) || path.exists())
        });
        if card.is_none() && file.is_none() {
            // A node that has just started offers its tables a little later.
            if unoffered.replace(owner) == Some(owner) {
                self.cards.status.fell_back(
                    &self.transport.names,
                    owner,
                    CardFallback::NotOffered,
                    "it names no place",
                );
            }
            return (lease.is_some() || !shard.maps_regions()).then_some(GRANT_IDLE);
        }
        *unoffered = None;
        let (generation, left_ns) = lease.map(|lease| (lease.generation, lease.left_ns))?;
        let asked = if mutant::is(Mutant::LeaseFromAnswer) { boot_now() } else { asked };
        let until = read_lease_end(asked, left_ns);
        let grant = ReadGrant::new(file.unwrap_or_default(), generation, owner, until);
        shard.view.grants.put(grant.with_card(card));
        Some(Duration::from_nanos(left_ns / 3))
    }
}

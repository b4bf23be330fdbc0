//! The routes of a session that belongs to one node, in both directions.

use super::ending::Ending;
use super::exchange::{Exchange, read_update};
use super::journal::Journal;
use super::outbox::Outbox;
use super::refused::Heard;
use super::restarts::Restarts;
use super::session::Agreement;
use crate::bgp::{self, Attributes, Export, Restart, Update};
use crate::config::{Offer, PeerConfig, Withheld};
use crate::neighbour::{BLACKHOLE, Family, Neighbour};
use crate::policy::{self, Actions, NO_ACTIONS, PrefixRule};
use crate::report::Count;
use crate::rib::{Import, Refusals, Rib, SourceId};
use crate::time::Instant;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::sync::Arc;

const UNUSABLE: &str = "the node ignores routes with a next hop that is off the link or its own: \
                        let the peer name itself as their next hop, or set `multihop`";

type Shared = super::Shared<OwnRoutes>;

/// What a node announces, and what it has learned.
pub(super) struct OwnRoutes {
    pub(super) offer: Offer,
    pub(super) withheld: Withheld,
    pub(super) rib: Rib,
    pub(super) restarts: Restarts,
}

/// Returns the own prefixes of a family that a peer should have, by the actions for them.
fn wanted<'a>(
    config: &'a PeerConfig,
    own: &OwnRoutes,
    family: Family,
) -> BTreeMap<&'a Actions, Vec<IpNet>> {
    let withheld = own.withheld.get(&config.neighbour);
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for prefix in config.announce.iter().flat_map(|line| own.offer.prefixes(*line, config)) {
        let rule = policy::first_match(&config.export, prefix, &Attributes::default());
        if let Some(actions) = rule.map_or(Some(&NO_ACTIONS), PrefixRule::actions)
            && Family::of(prefix.addr()) == family
            && withheld.is_none_or(|it| !it.contains(&prefix))
        {
            all.entry(actions).or_default().push(prefix);
        }
    }
    all
}

pub(super) struct OwnExchange {
    pub(super) agreement: Agreement,
    pub(super) source: SourceId,
    outboxes: Vec<Outbox>,
    /// Whether the session has refused routes, which only the peer can bring back.
    has_filtered: bool,
    has_unusable: bool,
    /// The routes from before a change of settings, which the running sweep may still remove.
    unswept: u64,
}

impl OwnExchange {
    /// Marks the prefixes that differ from the present settings and offer.
    pub(super) fn plan(&mut self, config: &PeerConfig, journal: &mut Journal, shared: &mut Shared) {
        let Agreement { dialect, has_extended_next_hop, .. } = self.agreement;
        for outbox in &mut self.outboxes {
            let family = outbox.family;
            let groups = wanted(config, &shared.routes, family);
            let mut wanted = BTreeMap::new();
            for (actions, prefixes) in &groups {
                let export = Export::new(
                    shared.asn,
                    config,
                    dialect,
                    family,
                    has_extended_next_hop,
                    actions,
                );
                let Some(export) = export.map(Arc::new) else { break };
                wanted.extend(prefixes.iter().map(|prefix| (*prefix, export.clone())));
            }
            if wanted.is_empty() && !groups.is_empty() {
                journal.add(Count::NoNextHop, 1);
                let advice = match family {
                    Family::Ipv4 => ", or enable extended next hops at the peer",
                    _ => "",
                };
                let text = format!(
                    "{family} routes have no next hop, and are not announced: give the node an \
                     {family} address on this link{advice}"
                );
                journal.report(&mut shared.events, true, text);
            }
            outbox.set(wanted);
        }
    }

    /// Applies new settings to the learned routes. Fails if only a new session can do that.
    fn set_import(&mut self, config: &PeerConfig, shared: &mut Shared) -> Result<(), Ending> {
        let new = Import::new(config);
        let old = shared.routes.rib.import(self.source);
        let accepts_more = new.accepts_more_than(old);
        let reaches_more = self.has_unusable && new.reaches_more_than(old);
        if self.agreement.has_refresh {
            // The RIB keeps one address of a next hop. Its link-local one may still be usable.
            let loses_hops =
                old.has_network_beyond(&new) && shared.routes.rib.accepted(self.source) > 0;
            // After a narrower filter the peer's routes also renew the list of refused ones.
            let has_new_filter = new.filters_unlike(old) || new.finds_other_loops(old);
            for outbox in &mut self.outboxes {
                outbox.owes_refresh |= has_new_filter || reaches_more || loses_hops;
            }
        } else if (accepts_more && self.has_filtered) || reaches_more || new.finds_other_loops(old)
        {
            return Err(Ending::Reconfigured);
        }
        if new != *old {
            self.unswept = shared.routes.rib.accepted(self.source);
        }
        shared.routes.rib.set_import(self.source, new);
        Ok(())
    }

    pub(super) fn announced(&self) -> impl Iterator<Item = &IpNet> {
        self.outboxes.iter().flat_map(|outbox| &outbox.announced)
    }

    fn apply(
        &self,
        update: &Update,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) {
        let rib = &mut shared.routes.rib;
        for prefix in update.withdrawn.iter().flat_map(|prefixes| prefixes.iter()) {
            rib.withdraw(self.source, prefix);
        }
        let Update { attributes, originator, .. } = update;
        let is_loop =
            config.is_loop(shared.asn, attributes) || *originator == Some(shared.router_id);
        for reach in &update.reached {
            let prefixes = reach.prefixes.iter();
            let heard = Heard { via: reach.next_hop.address, attributes };
            let mut unusable = None;
            if !self.agreement.families.contains(&reach.prefixes.family) {
                journal.add(Count::RoutesFiltered, prefixes.count() as u64);
            } else if is_loop {
                for prefix in prefixes {
                    journal.add(Count::RoutesLooped, 1);
                    journal.note_route(prefix, Some(Count::RoutesLooped), heard);
                    rib.withdraw(self.source, prefix);
                }
            } else {
                let via = rib.import(self.source).choose(reach.next_hop).unwrap_or(BLACKHOLE);
                rib.announce(self.source, prefixes, via, attributes.clone(), |prefix, refusal| {
                    journal.note_route(prefix, refusal, heard);
                    unusable =
                        unusable.or((refusal == Some(Count::RoutesUnusable)).then_some(prefix));
                });
            }
            if let Some(prefix) = unusable {
                let example = format!("{prefix} via {}", heard.via);
                journal.report_routes(&mut shared.events, UNUSABLE.to_owned(), Some(example));
            }
        }
        if let Some(ended) = update.ends {
            shared.routes.restarts.keep(config.neighbour, rib, |family| family != ended);
        }
    }

    fn count_refusals(&mut self, journal: &mut Journal, shared: &mut Shared) {
        let Refusals { filtered, unusable, table_full } =
            shared.routes.rib.take_refusals(self.source);
        self.has_filtered |= filtered > 0;
        self.has_unusable |= unusable > 0;
        journal.add(Count::RoutesFiltered, filtered);
        journal.add(Count::RoutesUnusable, unusable);
        journal.add(Count::TableFull, table_full);
        if table_full > 0 {
            journal.report(&mut shared.events, true, crate::fib::FibFull.to_string());
        }
    }

    fn check_limit(&mut self, config: &PeerConfig, shared: &Shared) -> Result<(), Ending> {
        if !shared.routes.rib.is_sweeping() {
            self.unswept = 0;
        }
        let limit = u64::from(config.prefixes_max) + self.unswept;
        let is_over = shared.routes.rib.accepted(self.source) > limit;
        if is_over { Err(Ending::TooManyPrefixes) } else { Ok(()) }
    }
}

impl Exchange for OwnExchange {
    type Routes = OwnRoutes;
    const IS_OF_EDGE: bool = false;

    /// A node lists no family: it does not forward while it restarts, so its routes must go.
    fn restart(config: &PeerConfig, _: &OwnRoutes) -> Option<Restart> {
        config.helps_restart.then(|| Restart { forwards: false, ..Restart::of_all(0, false) })
    }

    fn begin(
        agreement: Agreement,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Self {
        shared.routes.restarts.on_return(config.neighbour, &agreement, &mut shared.routes.rib);
        let source =
            shared.routes.rib.add_source(Import::new(config), agreement.dialect.is_internal);
        let outboxes = agreement.families.iter().copied().map(Outbox::new).collect();
        let mut exchange = Self {
            agreement,
            source,
            outboxes,
            has_filtered: false,
            has_unusable: false,
            unswept: 0,
        };
        exchange.plan(config, journal, shared);
        exchange
    }

    fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    fn on_refresh(&mut self, family: Option<Family>) {
        if let Some(outbox) = self.outboxes.iter_mut().find(|it| Some(it.family) == family) {
            outbox.announce_again();
        }
    }

    fn has_output(&self) -> bool {
        self.outboxes.iter().any(Outbox::has_output)
    }

    fn next_message(&mut self, journal: &mut Journal) -> Option<Vec<u8>> {
        self.outboxes.iter_mut().find_map(|outbox| {
            if std::mem::take(&mut outbox.owes_refresh) {
                return Some(bgp::route_refresh(outbox.family));
            }
            outbox.next_update().inspect(|_| journal.add(Count::UpdatesSent, 1))
        })
    }

    fn on_update(
        &mut self,
        body: &[u8],
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Result<(), Ending> {
        let update = read_update(body, &self.agreement, journal, shared)?;
        self.apply(&update, config, journal, shared);
        self.poll(config, journal, shared)
    }

    fn poll(
        &mut self,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Result<(), Ending> {
        self.count_refusals(journal, shared);
        self.check_limit(config, shared)
    }

    fn reconfigure(
        &mut self,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Result<(), Ending> {
        self.agreement.restart.take_if(|_| !config.helps_restart);
        self.set_import(config, shared).map(|()| self.plan(config, journal, shared))
    }

    fn end(self, now: Instant, ending: &Ending, journal: &mut Journal, shared: &mut Shared) {
        // Only the routes of the last session may stay (RFC 4724, 4.2).
        Self::drop_stale(shared.routes.rib.import(self.source).peer, &mut shared.routes);
        let OwnRoutes { rib, restarts, .. } = &mut shared.routes;
        if *ending != Ending::ConnectionLost {
            rib.end_source(self.source);
        } else if let Some(time_s) = restarts.begin(now, self.source, &self.agreement, rib) {
            journal.add(Count::RestartsHelped, 1);
            let text = format!("its routes stay for a graceful restart of up to {time_s} s");
            journal.report(&mut shared.events, false, text);
        }
    }

    fn drop_stale(peer: Neighbour, routes: &mut OwnRoutes) {
        routes.restarts.keep(peer, &mut routes.rib, |_| false);
    }
}

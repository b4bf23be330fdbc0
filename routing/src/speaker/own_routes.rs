//! The routes of a session that belongs to one node, in both directions.
//!
//! A change of the own routes only marks its prefixes. Updates are written when TCP has room, so a
//! slow peer costs no memory, and gets only the latest state.

use super::ending::Ending;
use super::exchange::{Exchange, read_update};
use super::journal::Journal;
use super::session::Agreement;
use crate::bgp::{self, Export, PREFIXES_PER_UPDATE, Update};
use crate::config::{Offer, PeerConfig};
use crate::neighbour::Family;
use crate::policy::Announce;
use crate::report::Count;
use crate::rib::{Import, Refusals, Rib, SourceId};
use ipnet::IpNet;
use std::collections::BTreeSet;

const UNUSABLE: &str = "the node ignores routes with a next hop that is off the link or its own: \
                        let the peer name itself as their next hop";

type Shared = super::Shared<OwnRoutes>;

/// What a node announces, and what it has learned.
pub(super) struct OwnRoutes {
    pub(super) offer: Offer,
    pub(super) rib: Rib,
}

/// The own routes of one family.
struct Outbox {
    family: Family,
    export: Option<Export>,
    wanted: BTreeSet<IpNet>,
    /// The prefixes that the peer has, once it has read all updates.
    announced: BTreeSet<IpNet>,
    to_announce: BTreeSet<IpNet>,
    to_withdraw: BTreeSet<IpNet>,
    owes_end_of_rib: bool,
    owes_refresh: bool,
}

impl Outbox {
    fn new(family: Family) -> Self {
        Self {
            family,
            export: None,
            wanted: BTreeSet::new(),
            announced: BTreeSet::new(),
            to_announce: BTreeSet::new(),
            to_withdraw: BTreeSet::new(),
            owes_end_of_rib: true,
            owes_refresh: false,
        }
    }

    fn set(&mut self, export: Option<Export>, wanted: BTreeSet<IpNet>) {
        let is_new = export != self.export;
        let is_current = |prefix: &IpNet| {
            let is_sent = self.announced.contains(prefix) && !self.to_announce.contains(prefix);
            is_sent && !is_new && self.wanted.contains(prefix)
        };
        self.to_announce = wanted.iter().copied().filter(|prefix| !is_current(prefix)).collect();
        self.to_withdraw = self.announced.difference(&wanted).copied().collect();
        (self.export, self.wanted) = (export, wanted);
    }

    fn has_output(&self) -> bool {
        let has_changes = !self.to_announce.is_empty() || !self.to_withdraw.is_empty();
        has_changes || self.owes_end_of_rib || self.owes_refresh
    }

    /// Returns the next update. New prefixes go first, since they may replace withdrawn ones.
    fn next_update(&mut self) -> Option<Vec<u8>> {
        let some_of = |set: &mut BTreeSet<IpNet>| -> Vec<IpNet> {
            std::iter::from_fn(|| set.pop_first()).take(PREFIXES_PER_UPDATE).collect()
        };
        if let Some(export) = self.export.as_ref().filter(|_| !self.to_announce.is_empty()) {
            let prefixes = some_of(&mut self.to_announce);
            self.announced.extend(&prefixes);
            return Some(export.announcement(&prefixes));
        }
        let prefixes = some_of(&mut self.to_withdraw);
        for prefix in &prefixes {
            self.announced.remove(prefix);
        }
        let is_due = !prefixes.is_empty() || std::mem::take(&mut self.owes_end_of_rib);
        is_due.then(|| bgp::withdrawal(self.family, &prefixes))
    }
}

fn wanted(config: &PeerConfig, offer: &Offer, family: Family) -> BTreeSet<IpNet> {
    let default = [family.default_route()];
    let pools = &offer.pools_by_link.get(&config.neighbour.link).unwrap_or(&offer.pools)[..];
    let named = config.announce.iter().flat_map(|announce| match announce {
        _ if !offer.can_forward => &[],
        Announce::Pools => pools,
        Announce::Services => &offer.services,
        Announce::Default => &default,
        Announce::Prefix(prefix) => std::slice::from_ref(prefix),
    });
    named.filter(|prefix| Family::of(prefix.addr()) == family).map(IpNet::trunc).collect()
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
            let export = Export::new(shared.asn, config, dialect, family, has_extended_next_hop);
            let mut wanted = wanted(config, &shared.routes.offer, family);
            if export.is_none() && !wanted.is_empty() {
                wanted.clear();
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
            outbox.set(export, wanted);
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
            for outbox in &mut self.outboxes {
                outbox.owes_refresh |= accepts_more || reaches_more || loses_hops;
            }
        } else if (accepts_more && self.has_filtered) || reaches_more {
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

    fn apply(&mut self, update: &Update, journal: &mut Journal, shared: &mut Shared) {
        let rib = &mut shared.routes.rib;
        for prefix in update.withdrawn.iter().flat_map(|prefixes| prefixes.iter()) {
            rib.withdraw(self.source, prefix);
        }
        let is_loop = update.attributes.path.contains(shared.asn)
            || update.originator == Some(shared.router_id);
        for reach in &update.reached {
            let prefixes = reach.prefixes.iter();
            let refusal = match rib.import(self.source).choose(reach.next_hop) {
                _ if !self.agreement.families.contains(&reach.prefixes.family) => {
                    Count::RoutesFiltered
                }
                _ if is_loop => Count::RoutesLooped,
                None => Count::RoutesUnusable,
                Some(via) => {
                    rib.announce(self.source, prefixes, via, update.attributes.clone());
                    continue;
                }
            };
            if refusal == Count::RoutesUnusable {
                self.has_unusable = true;
                // The next hop of a route that the filter refuses anyway is no fault.
                let import = rib.import(self.source);
                if let Some(prefix) = reach.prefixes.iter().find(|it| import.accepts(*it)) {
                    let example = format!("{prefix} via {}", reach.next_hop.address);
                    journal.report_routes(&mut shared.events, UNUSABLE.to_owned(), Some(example));
                }
            }
            for prefix in prefixes {
                journal.add(refusal, 1);
                rib.withdraw(self.source, prefix);
            }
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

    fn begin(
        agreement: Agreement,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Self {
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
            outbox.to_announce.clone_from(&outbox.wanted);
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
        self.apply(&update, journal, shared);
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
        self.set_import(config, shared).map(|()| self.plan(config, journal, shared))
    }

    fn end(self, _ending: &Ending, shared: &mut Shared) {
        shared.routes.rib.end_source(self.source);
    }
}

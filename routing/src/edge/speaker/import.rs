//! What a session of an edge does with the messages of its peer: it drafts changes for the log.

use crate::bgp::{Attributes, Exceptions, NextHop, Notification, Prefixes, Reach, Restart, Route};
use crate::config::PeerConfig;
use crate::edge::change::{
    Announcement, Change, Debts, EXCEPTIONS_LEVEL, Established, PeerId, RouteScope, Source,
    SourceId, Walk,
};
use crate::names::{Label, RouteTarget};
use crate::neighbour::{BLACKHOLE, Families, Family, is_host, is_link_local};
use crate::policy::{Actions, accepts, decide};
use crate::report::Count;
use crate::speaker::{Agreement, Ending, Exchange, Heard, Journal, read_update};
use crate::time::Instant;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

const OFF_LINK: &str = "the edge ignores routes with a next hop that is off the peer's link or its \
                        own: let the peer name itself as their next hop";
const STACKED: &str = "the edge ignores routes with more than one label: let the peer send one";
const NO_EDGE: &str = "the edge ignores VPN routes that lack a label or the IPv4 address of \
                       another edge: for IPv6 routes let that edge use ::ffff:A.B.C.D as next hop";

type Shared = crate::speaker::Shared<Draft>;

/// The changes for the next record, and what sessions need to know of the tables.
pub(super) struct Draft {
    pub(super) changes: Vec<Change>,
    /// The bytes of the messages that have caused them.
    pub(super) bytes: usize,
    pub(super) last_source: SourceId,
    /// The sessions that have ended.
    pub(super) ended: Vec<(SourceId, Aftermath)>,
    /// If this speaker has begun with an empty log: the peers that have had a session since.
    pub(super) met_since_empty: Option<BTreeSet<PeerId>>,
    pub(super) level: u32,
    pub(super) imported: BTreeSet<RouteTarget>,
    /// The hashes of the settings by which sessions now filter. The log may have newer ones.
    pub(super) import_hashes: BTreeMap<PeerId, u64>,
    pub(super) address: Ipv4Addr,
    pub(super) restart_time_s: u16,
    /// In seconds since 1970.
    pub(super) now_s: u64,
}

/// What the end of a session means for its routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aftermath {
    Removal,
    /// They stay in the families that the peer forwards during a restart.
    PeerRestart,
    /// They all stay: the peer has given up while the cluster had no speaker.
    OwnOutage,
}

/// How far a session has read a journal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Places {
    pub(super) unicast: u64,
    pub(super) vpn: u64,
}

pub(super) struct EdgeExchange {
    pub(super) agreement: Agreement,
    pub(super) established: Established,
    pub(super) debts: Debts,
    /// `None` until the session first writes updates.
    pub(super) places: Option<Places>,
    /// When it was last at the end of its journals.
    pub(super) level_at: Instant,
    /// The bytes of updates that no record has yet.
    pub(super) drafted_bytes: usize,
    /// False from a takeover until the peer shows that the session has survived it.
    pub(super) is_confirmed: bool,
}

impl Debts {
    /// Has all routes sent again.
    pub(super) fn owe_walk(&mut self) {
        match self.walk {
            Walk::Done | Walk::Begins => self.walk = Walk::Begins,
            _ => self.repeats = true,
        }
    }
}

fn scope_of(family: Family, route: &Route) -> RouteScope {
    match family {
        Family::Ipv4 | Family::Ipv6 => RouteScope::Unicast,
        Family::Ipv4Labelled => RouteScope::Transport,
        Family::Vpnv4 | Family::Vpnv6 => RouteScope::Vpn(route.distinguisher),
    }
}

/// Returns the address to forward to, if the edge can use it.
fn usable(hop: NextHop, family: Family, config: &PeerConfig, own: Ipv4Addr) -> Option<IpAddr> {
    let via = hop.address.to_canonical();
    if family.is_vpn() {
        return (via.is_ipv4() && is_host(via) && via != own).then_some(via);
    }
    // A link-local address names no attachment, but can only be the peer's.
    let via =
        if via.is_unspecified() || is_link_local(via) { config.neighbour.address } else { via };
    let beyond = config.beyond_link.iter().filter(|_| !family.has_labels());
    let has_way = config.on_link.iter().chain(beyond).any(|network| network.contains(&via));
    (has_way && is_host(via) && via != own && !config.own_addresses.contains(&via)).then_some(via)
}

/// Returns the next hop of an accepted route. `hop` is that of its update, if that is usable.
fn via_of(
    route: &Route,
    family: Family,
    hop: Option<IpAddr>,
    actions: &Actions,
) -> Result<IpAddr, Count> {
    let via = match family {
        Family::Vpnv4 | Family::Vpnv6 => hop.filter(|_| route.label >= Some(Label::FIRST)),
        Family::Ipv4Labelled => route.label.and(hop),
        _ if actions.is_blackhole => Some(BLACKHOLE),
        _ => hop,
    };
    via.ok_or(Count::RoutesUnusable)
}

impl Draft {
    fn withdraw(&mut self, from: SourceId, scope: RouteScope, prefix: IpNet) {
        match self.changes.last_mut() {
            Some(Change::Withdraw(source, of, all)) if (*source, *of) == (from, scope) => {
                all.push(prefix)
            }
            _ => self.changes.push(Change::Withdraw(from, scope, vec![prefix])),
        }
    }

    fn withdraw_all(&mut self, source: SourceId, prefixes: Prefixes<'_>, config: &PeerConfig) {
        prefixes.routes().for_each(|it| self.withdraw_route(source, prefixes.family, &it, config));
    }

    fn withdraw_route(
        &mut self,
        source: SourceId,
        family: Family,
        route: &Route,
        config: &PeerConfig,
    ) {
        if accepts(&config.accept, route.prefix) {
            self.withdraw(source, scope_of(family, route), route.prefix);
        }
    }
}

impl EdgeExchange {
    pub(super) fn resume(agreement: Agreement, established: Established, debts: Debts) -> Self {
        Self {
            agreement,
            established,
            debts,
            places: None,
            level_at: Instant::NEVER,
            drafted_bytes: 0,
            is_confirmed: true,
        }
    }

    /// Whether the peer has sent all its routes of a family, or will send none.
    pub(super) fn has_heard_all(&self, family: Family) -> bool {
        let at = self.agreement.families.iter().position(|it| *it == family);
        at.is_none_or(|at| self.debts.ends_heard & 1 << at != 0)
    }

    /// Drafts the routes that the filter accepts. Returns one that lacks a next hop or a label.
    fn announce(
        &self,
        reach: &Reach<'_>,
        attributes: &Attributes,
        config: &PeerConfig,
        journal: &mut Journal,
        draft: &mut Draft,
    ) -> Option<IpNet> {
        let source = self.established.source;
        let family = reach.prefixes.family;
        let hop = usable(reach.next_hop, family, config, draft.address);
        let mut last_actions = None;
        let mut unusable = None;
        for route @ Route { prefix, label, .. } in reach.prefixes.routes() {
            let scope = scope_of(family, &route);
            let verdict = decide(&config.accept, prefix, attributes).ok_or(Count::RoutesFiltered);
            let verdict = verdict.and_then(|it| Ok((it, via_of(&route, family, hop, it)?)));
            let heard = Heard { via: reach.next_hop.address, attributes };
            journal.note_route(prefix, verdict.err(), heard);
            let Ok((actions, via)) = verdict.inspect_err(|why| journal.add(*why, 1)) else {
                unusable = unusable.or((verdict == Err(Count::RoutesUnusable)).then_some(prefix));
                draft.withdraw_route(source, family, &route, config);
                continue;
            };
            if last_actions.replace(actions) == Some(actions)
                && let Some(Change::Announce(last)) = draft.changes.last_mut()
                && last.scope == scope
            {
                last.routes.push((prefix, label));
                continue;
            }
            let mut attributes = actions.on_import(attributes, config.local_preference);
            if !family.is_vpn() {
                // A customer must not choose the VPNs that get its routes.
                attributes.set_targets(&[]);
            }
            let routes =
                Announcement { source, scope, via, attributes, routes: vec![(prefix, label)] };
            draft.changes.push(Change::Announce(Box::new(routes)));
        }
        unusable
    }

    /// Tells whether the routes stay on both sides after this end (RFC 4724, 8538).
    fn is_graceful(&self, ending: &Ending) -> bool {
        let Some(Restart { forwards, covers_notifications, .. }) = self.agreement.restart else {
            return false;
        };
        let is_failure = match ending {
            Ending::ConnectionLost => true,
            Ending::Notified(it) => covers_notifications && !it.is(&Notification::HARD_RESET),
            Ending::HoldExpired | Ending::SendStalled => covers_notifications,
            // The peer has given up while the cluster had no speaker.
            Ending::BfdDown => !self.is_confirmed,
            _ => false,
        };
        is_failure && (forwards || !self.is_confirmed)
    }
}

/// Returns the exceptions among the agreed families. The agreement then equals its copy in the log.
fn take_exceptions(Agreement { restart, families, .. }: &mut Agreement) -> Exceptions {
    let Some(restart) = restart else { return Exceptions::default() };
    let Exceptions { unlisted, lost } = std::mem::take(&mut restart.exceptions);
    let agreed = |all: Families| {
        Families::with(|it| restart.forwards && all.contains(it) && families.contains(&it))
    };
    Exceptions { unlisted: agreed(unlisted), lost: agreed(lost) }
}

impl Exchange for EdgeExchange {
    type Routes = Draft;
    const IS_OF_EDGE: bool = true;

    fn restart(config: &PeerConfig, draft: &Draft) -> Option<Restart> {
        let mut restart = Restart::of_all(draft.restart_time_s, true);
        // After a start from a backup the edge has none of the peer's routes (RFC 4724, 4.1).
        let met = draft.met_since_empty.as_ref();
        let is_first = met.is_some_and(|met| !met.contains(&config.neighbour.into()));
        restart.exceptions.lost = Families::with(|_| is_first);
        (restart.time_s > 0).then_some(restart)
    }

    fn begin(
        mut agreement: Agreement,
        config: &PeerConfig,
        _: &mut Journal,
        shared: &mut Shared,
    ) -> Self {
        let draft = &mut shared.routes;
        draft.last_source.0 = draft.last_source.0.wrapping_add(1);
        let of_peer = agreement.restart.filter(|restart| restart.forwards).map(|it| it.time_s);
        let source = Source {
            peer: config.neighbour.into(),
            is_internal: agreement.dialect.is_internal,
            restart_time_s: of_peer.unwrap_or(draft.restart_time_s),
        };
        draft.changes.push(Change::Source(draft.last_source, Some(source)));
        draft.met_since_empty.iter_mut().for_each(|met| met.extend([source.peer]));
        let exceptions = take_exceptions(&mut agreement);
        if exceptions != Exceptions::default() && draft.level >= EXCEPTIONS_LEVEL {
            draft.changes.push(Change::Exceptions(draft.last_source, exceptions));
        }
        let debts = Debts {
            walk: Walk::Begins,
            repeats: false,
            repairs: false,
            owes_ends: true,
            ends_heard: 0,
            import_hash: draft.import_hashes.get(&source.peer).copied().unwrap_or(0),
            export_hash: 0,
        };
        let established =
            Established { source: draft.last_source, began_s: draft.now_s, takeovers: 0 };
        Self::resume(agreement, established, debts)
    }

    fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    fn on_update(
        &mut self,
        body: &[u8],
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared,
    ) -> Result<(), Ending> {
        let update = read_update(body, &self.agreement, journal, shared)?;
        let source = self.established.source;
        let families = &self.agreement.families;
        self.drafted_bytes += body.len();
        shared.routes.bytes += body.len();
        let ended = families.iter().position(|family| Some(*family) == update.ends);
        self.debts.ends_heard |= ended.map_or(0, |at| 1 << at);
        for prefixes in update.withdrawn.iter().filter(|it| families.contains(&it.family)) {
            shared.routes.withdraw_all(source, *prefixes, config);
        }
        let is_loop = config.is_loop(shared.asn, &update.attributes)
            || update.originator == Some(shared.router_id);
        let draft = &mut shared.routes;
        let is_imported = update.attributes.targets().iter().any(|it| draft.imported.contains(it));
        for reach in update.reached.iter().filter(|it| families.contains(&it.prefixes.family)) {
            let prefixes = reach.prefixes;
            let family = reach.prefixes.family;
            if is_loop || family.is_vpn() && !is_imported {
                draft.withdraw_all(source, prefixes, config);
                let why = if is_loop { Count::RoutesLooped } else { Count::RoutesFiltered };
                journal.add(why, prefixes.iter().count() as u64);
                // The routes of other edges' VPNs would fill the list.
                let heard = Heard { via: reach.next_hop.address, attributes: &update.attributes };
                prefixes
                    .iter()
                    .filter(|_| is_loop)
                    .for_each(|it| journal.note_route(it, Some(why), heard));
            } else if let Some(prefix) =
                self.announce(reach, &update.attributes, config, journal, draft)
            {
                let text = match family {
                    _ if family.has_labels() && prefixes.routes().any(|it| it.label.is_none()) => {
                        STACKED
                    }
                    Family::Vpnv4 | Family::Vpnv6 => NO_EDGE,
                    _ => OFF_LINK,
                };
                let example = format!("{prefix} via {}", reach.next_hop.address);
                journal.report_routes(&mut shared.events, text.to_owned(), Some(example));
            }
        }
        Ok(())
    }

    fn on_refresh(&mut self, family: Option<Family>) {
        if family.is_some_and(|family| self.agreement.families.contains(&family)) {
            self.debts.owe_walk();
        }
    }

    fn farewell(&self, ending: &Ending) -> Option<Notification> {
        let is_covered = self.agreement.restart.is_some_and(|it| it.covers_notifications);
        let is_hard = is_covered && !self.is_graceful(ending);
        ending.notification().map(|it| if is_hard { it.hardened() } else { it })
    }

    fn end(self, _: Instant, ending: &Ending, _: &mut Journal, shared: &mut Shared) {
        let aftermath = match (self.is_graceful(ending), self.is_confirmed) {
            (false, _) => Aftermath::Removal,
            (true, true) => Aftermath::PeerRestart,
            (true, false) => Aftermath::OwnOutage,
        };
        shared.routes.ended.push((self.established.source, aftermath));
    }
}

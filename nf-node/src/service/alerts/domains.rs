//! Counts the domains that the firewall reports, for each tenant. The least recent one gives way.

use crate::packet::headers::tcp;
use crate::service::messages::domains::{DomainPage, SeenDomain};
use core::ops::Bound::{Excluded, Unbounded};
use nearstate_inspect::Alert;
use nearstate_store::TenantId;
use std::collections::BTreeMap;

/// Most domains of `default`, and of a further tenant.
const DEFAULT_MAX: usize = 100_000;
const TENANT_MAX: usize = 500;
/// Most domains of one answer.
const PAGE_MAX: usize = 200;
/// A packet that passes the chain again repeats its event. So many ids are remembered.
const IDS: usize = 4096;

#[derive(Debug, Default)]
struct OfTenant {
    /// Each with the number of its last event.
    domains: BTreeMap<String, (SeenDomain, u64)>,
    by_event: BTreeMap<u64, String>,
    forgotten: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SeenDomains {
    tenants: BTreeMap<u16, OfTenant>,
    ids: Vec<u64>,
    events: u64,
}

impl SeenDomains {
    /// Returns whether the event is new.
    pub(super) fn add(&mut self, event: &Alert) -> bool {
        self.ids.resize(IDS, 0);
        let id = event.id ^ u64::from(event.tenant);
        if core::mem::replace(&mut self.ids[id as usize % IDS], id) == id {
            return false;
        }
        let mut new = SeenDomain { hosts: [event.source.ip()].into(), ..SeenDomain::default() };
        *if event.rule.action.drops() { &mut new.denied } else { &mut new.allowed } = 1;
        let ports =
            if event.protocol == tcp::PROTOCOL { &mut new.tcp_ports } else { &mut new.udp_ports };
        ports.insert(event.destination.port());

        self.events += 1;
        let own = self.tenants.entry(event.tenant).or_default();
        let name = String::from_utf8_lossy(event.detail.name()).into_owned();
        let (seen, last) = own.domains.entry(name.clone()).or_default();
        seen.add(new);
        own.by_event.remove(&core::mem::replace(last, self.events));
        own.by_event.insert(self.events, name);
        if own.domains.len() > if event.tenant == 0 { DEFAULT_MAX } else { TENANT_MAX }
            && let Some((_, oldest)) = own.by_event.pop_first()
        {
            own.domains.remove(&oldest);
            own.forgotten += 1;
        }
        true
    }

    pub(crate) fn keep_tenants(&mut self, exists: impl Fn(TenantId) -> bool) {
        self.tenants.retain(|id, _| exists(TenantId(*id)));
    }

    pub(crate) fn page(&self, tenant: TenantId, after: String) -> DomainPage {
        let Some(own) = self.tenants.get(&tenant.0) else { return DomainPage::default() };
        let later = own.domains.range((Excluded(after), Unbounded)).take(PAGE_MAX);
        let domains = later.map(|(name, (seen, _))| (name.clone(), seen.clone())).collect();
        DomainPage { domains, forgotten: own.forgotten }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_inspect::{Direction, Header, Packet};

    #[test]
    fn a_flood_of_names_displaces_only_unused_ones_of_its_tenant() {
        let end = ([10, 0, 0, 1], 443).into();
        let packet = Packet::new(end, end, Header::default(), Direction::ToServer, b"");
        let mut all = SeenDomains::default();
        let mut add = |id, tenant, name: &str| {
            let mut event = Alert::new(id, 0, Default::default(), &packet);
            event.tenant = tenant;
            event.detail.set_tls_sni(name.as_bytes());
            all.add(&event)
        };
        assert_eq!([add(9, 1, "a"), add(9, 1, "a"), add(9, 2, "a")], [true, false, true]);
        (1..=600)
            .for_each(|id| assert!(add(id << 8, 2, &format!("x{id}")) && add(id << 20, 2, "b")));
        let [one, two] = [1, 2].map(|id| all.page(TenantId(id), String::new()));
        assert_eq!((one.domains["a"].allowed, two.domains["b"].allowed), (1, 600));
        assert_eq!((two.domains.get("a"), two.forgotten), (None, 102));
    }
}

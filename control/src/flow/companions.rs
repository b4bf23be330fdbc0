//! Finds the entries that other functions have for the flows that the firewall's rules deny.
//!
//! The firewall sees a flow before or after each translation. So a denied flow also stands for its
//! other forms, and each form has the key that the firewall would give it.

use nearstate_nf_node::nf::load_balancer::Choice;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_placement::FlowTuple;
use nearstate_placement::messages::store_api::HeldEntry;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Endpoint, Key};
use std::collections::BTreeSet;

/// An entry of the balancer or of an added function. It ends if its key names a denied flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Companion {
    pub(super) key: Key,
    /// The endpoint in the value of a translation.
    to: Endpoint,
}

impl Companion {
    pub(super) fn of(HeldEntry { key, value, .. }: &HeldEntry) -> Option<Self> {
        let is_of_flow =
            matches!(KeyKind::of(key), Some(KeyKind::Balance | KeyKind::HairpinOut) | None);
        // A NAT keeps mappings without ports under the balancer's kinds, and mappings stay.
        (is_of_flow && has_ports(key.protocol()))
            .then(|| Self { key: *key, to: Choice::decode(value).to })
    }

    fn form(&self, (source, destination): (Endpoint, Endpoint)) -> Key {
        let tuple = FlowTuple { protocol: self.key.protocol(), source, destination };
        state_key::firewall(self.key.tenant(), &tuple)
    }
}

/// All forms of the denied flows. They outlast a search, as the firewall's entries may end first.
#[derive(Debug, Default)]
pub(super) struct DeniedFlows(BTreeSet<Key>);

impl DeniedFlows {
    /// Adds the firewall's entries among `selected`, and the forms that `companions` give them.
    pub(super) fn add<'a>(
        &mut self,
        selected: impl Iterator<Item = &'a Key>,
        companions: &(impl Iterator<Item = &'a Companion> + Clone),
    ) {
        self.0.extend(selected.filter(|key| KeyKind::of(key) == Some(KeyKind::Firewall)));
        let of_kind =
            |kind| companions.clone().filter(move |it| KeyKind::of(&it.key) == Some(kind));
        for hairpin in of_kind(KeyKind::HairpinOut) {
            if self.have(hairpin) {
                self.0.insert(hairpin.form((hairpin.to, hairpin.key.ends().1)));
            }
        }
        for choice in of_kind(KeyKind::Balance) {
            let (client, service) = choice.key.ends();
            let forms = [service, choice.to].map(|end| choice.form((client, end)));
            if forms.iter().any(|form| self.0.contains(form)) {
                self.0.extend(forms);
            }
        }
    }

    /// Whether an entry belongs to a denied flow.
    pub(super) fn have(&self, companion: &Companion) -> bool {
        self.0.contains(&companion.form(companion.key.ends()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;
    use nearstate_store::TenantId;

    #[test]
    fn the_balancers_entries_end_wherever_the_firewall_stands() {
        let tenant = TenantId(0);
        let [client, given, other, service, backend] =
            [1, 2, 3, 4, 5].map(|host| Endpoint::v4([10, 0, 0, host], 80));
        let companions = [
            held(state_key::source_of_client(tenant, 6, given, backend), other),
            held(state_key::balance(tenant, 6, given, service), backend),
            held(state_key::hairpin_out(tenant, 6, client, service), given),
            held(state_key::balance(tenant, 6, other, service), backend),
        ]
        .map(|held| Companion::of(&held).unwrap());
        for (source, destination, expected) in [
            (given, service, [true, true, false, false]),
            (given, backend, [true, true, false, false]),
            (client, service, [true, true, true, false]),
            (client, backend, [false; 4]),
        ] {
            let key = state_key::firewall(tenant, &FlowTuple { protocol: 6, source, destination });
            let mut denied = DeniedFlows::default();
            denied.add([key].iter(), &companions.iter());
            assert_eq!(companions.map(|it| denied.have(&it)), expected, "{source} {destination}");
        }
    }
}

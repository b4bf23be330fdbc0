//! What becomes of the external addresses and port forwards of NATs when the settings of a running
//! cluster change.
//!
//! Addresses that the settings no longer contain are *closing*: their mappings go on, and no new
//! one is made. Without mappings they are *lost*, and packets to them are routed like any others.
//! An address that comes back has its earlier place.
//!
//! At level 1 the places of ports never change, and new addresses are further *rows*. From level 2
//! on, tables beside the plan say which slot has which ports (`config/port_tables`).
//!
//! The addresses of each uplink have rows of their own, so every slot has ports of every uplink.
//!
//! A new port forward *waits* while a mapping uses its external port. Meanwhile the port is
//! reserved. A service on an address of the NAT counts as a forward to itself.
//!
//! The plan is stored with each version of the settings, because it depends on all earlier ones.
//! The plan also has the size and number of tables, and the timing of the members, which change in
//! the same way.
//! This module is pure.

use crate::config::address_range::{AddressRange, covering};
use crate::config::chain::nat_pools::listed;
use crate::config::chain::{ChainConfig, ServiceConfig};
use crate::config::port_tables::PortTables;
use crate::config::static_mapping::{StaticConfig, StaticEnd, one_of_each_block};
use core::net::{IpAddr, Ipv4Addr};
use nearstate_placement::timing_bounds::TimingBounds;
use nearstate_store::Address;
use nearstate_store::pools::pool_set::ADDRESSES_OF_ALL_MAX;
use nearstate_store::pools::spec::FIRST_PORT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

/// The id of the first row of NAT44. It stands for the NAT.
pub const NAT_POOL: u8 = 0;
/// The id of the first row of NAT64.
pub const NAT64_POOL: u8 = 1;
pub(super) const NATS: [u8; 2] = [NAT_POOL, NAT64_POOL];

/// Reasons why a NAT cannot have these addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AddressPlanError {
    /// The address belonged to the other NAT before.
    #[error(
        "{0} belongs or belonged to the cluster's other NAT, whose ports keep their places: give \
         this NAT another address"
    )]
    OtherNat(Ipv4Addr),
    /// All numbers of rows are in use.
    #[error("addresses were added too often: add many at once, or form a new cluster")]
    Rows,
    /// The addresses have too few ports for the slots.
    #[error(
        "the NAT would have too few ports for the cluster's {slots} slots: keep more addresses"
    )]
    TooFewPorts {
        /// Slots of the cluster.
        slots: u32,
    },
}

/// Addresses that a NAT got at once after the cluster was formed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LaterRow {
    /// The id of the row's pool.
    pub pool: u8,
    /// The id of the NAT's first row.
    pub nat: u8,
    /// The addresses.
    pub addresses: Vec<AddressRange>,
}

/// The state of all external addresses, port forwards and tables, apart from the settings
/// themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct AddressPlan {
    /// The version of the settings that last changed the pools of the shards. 0 stands for the
    /// pools of the first settings.
    pub version: u64,
    /// Largest number of entries of a shard. 0 stands for the number of the first settings.
    #[serde(skip_serializing_if = "is_zero")]
    pub table_capacity: u32,
    /// Number of flow shards with which the cluster was formed. 0 if it still has as many.
    #[serde(skip_serializing_if = "is_zero")]
    pub formed_shards: u32,
    /// Number of flow shards that the cluster is about to get. 0 if none are being added.
    #[serde(skip_serializing_if = "is_zero")]
    pub wanted_shards: u32,
    /// Bounds of the timing of all members. `None` as long as no node with longer leases or shorter
    /// waits has joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timing: Option<TimingBounds>,
    /// The rows that were added.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rows: Vec<LaterRow>,
    /// Addresses without new mappings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closing: Vec<AddressRange>,
    /// Addresses that no NAT has any longer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<AddressRange>,
    /// Port forwards of the settings that wait for their external ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<StaticConfig>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[doc(hidden)]
pub type Addresses = BTreeSet<Ipv4Addr>;

/// Returns all addresses of these ranges.
#[doc(hidden)]
pub fn addresses_of(ranges: &[AddressRange]) -> impl Iterator<Item = Ipv4Addr> + '_ {
    ranges.iter().flat_map(|range| range.addresses())
}

/// The addresses and static mappings of a NAT.
#[derive(Clone, Copy, Default)]
pub(crate) struct Section<'a> {
    pub(crate) addresses: &'a [AddressRange],
    pub(crate) mappings: &'a [StaticConfig],
    /// The services, which may have ports of the addresses.
    pub(crate) services: &'a [ServiceConfig],
}

impl Section<'_> {
    pub(crate) fn all_addresses(&self) -> Addresses {
        addresses_of(self.addresses).collect()
    }

    /// Returns the static mappings, and the services with ports that a pool could give out.
    fn forwards(self) -> impl Iterator<Item = StaticConfig> {
        self.mappings
            .iter()
            .map(StaticConfig::unnamed)
            .chain(self.services.iter().flat_map(as_forwards))
    }

    /// Returns an external endpoint of each port forward in each of its port blocks.
    pub(crate) fn forwarded(&self) -> impl Iterator<Item = (Ipv4Addr, u16)> {
        let ends = |forward: StaticConfig| {
            let IpAddr::V4(address) = forward.external.address else { return None };
            let ports = one_of_each_block(forward.external_ports().ports()?);
            Some(ports.map(move |port| (address, port)))
        };
        self.forwards().filter_map(ends).flatten()
    }
}

/// Returns the ports of a service that a pool could give out.
fn as_forwards(service: &ServiceConfig) -> impl Iterator<Item = StaticConfig> {
    service.ranges().filter_map(|range| {
        let port = range.first.port.max(FIRST_PORT);
        let further_ports = range.last_port.checked_sub(port)?;
        let end = StaticEnd { address: service.address.ip(), port: Some(port) };
        let protocol = Some(service.protocol);
        Some(StaticConfig { name: None, external: end, inside: end, protocol, further_ports })
    })
}

/// Returns the addresses and static mappings of a NAT in a configuration.
pub(crate) fn section(config: &ChainConfig, nat: u8) -> Section<'_> {
    let nat44 = config.nat.as_ref().map(|nat| (&nat.addresses, &nat.static_mappings));
    let nat64 = config.nat64.as_ref().map(|nat| (&nat.addresses, &nat.static_mappings));
    let section = if nat == NAT_POOL { nat44 } else { nat64 };
    let services = if nat == NAT_POOL { config.services() } else { &[] };
    section
        .map(|(addresses, mappings)| Section { addresses, mappings, services })
        .unwrap_or_default()
}

/// Divides the addresses of a NAT by their uplinks. Those without one come last. No group is empty.
/// The addresses of each named pool follow, divided in the same way.
pub(crate) fn by_uplink(config: &ChainConfig, nat: u8) -> Vec<Addresses> {
    let mut groups = vec![Addresses::new(); config.uplinks.len() + 1];
    // One address more than the limit is enough for the pools to report the error.
    for address in addresses_of(section(config, nat).addresses).take(ADDRESSES_OF_ALL_MAX + 1) {
        let own = Address::v4(address.octets());
        let mut uplinks = config.uplinks.iter().map(|uplink| &uplink.addresses);
        let at = uplinks.position(|prefixes| prefixes.iter().any(|prefix| prefix.holds(&own)));
        groups[at.unwrap_or(config.uplinks.len())].insert(address);
    }
    for pool in config.pools_with_rows().iter().filter(|_| nat == NAT_POOL) {
        let named = listed(&pool.addresses);
        for at in 0..=config.uplinks.len() {
            let taken = groups[at].extract_if(.., |address| named.contains(address)).collect();
            groups.push(taken);
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}

/// Returns the rows that a new cluster has beyond the first row of each NAT.
pub(crate) fn founding_rows(config: &ChainConfig) -> Vec<LaterRow> {
    let further = |nat| by_uplink(config, nat).into_iter().skip(1).map(move |it| (nat, it));
    let row = |((nat, addresses), pool)| LaterRow { pool, nat, addresses: covering(&addresses) };
    NATS.into_iter().flat_map(further).zip(NAT64_POOL + 1..).map(row).collect()
}

pub(crate) fn all_mappings(config: &ChainConfig) -> impl Iterator<Item = StaticConfig> {
    NATS.into_iter().flat_map(|nat| section(config, nat).forwards())
}

impl AddressPlan {
    /// Returns the text in which the cluster's settings contain the plan. Empty if addresses have
    /// never changed.
    #[must_use]
    #[inline]
    pub fn to_text(&self) -> String {
        if *self == Self::default() {
            return String::new();
        }
        toml::to_string(self).expect("plain values can be written as TOML")
    }

    /// Reads a text of [`AddressPlan::to_text`].
    ///
    /// # Errors
    /// If this release cannot read the plan.
    #[inline]
    pub fn from_text(text: &str) -> Result<Self, String> {
        toml::from_str(text)
            .map_err(|error| format!("the plan for external addresses is invalid: {error}"))
    }

    /// Returns the text of a plan, changed to this plan. It keeps its tables of ports.
    #[doc(hidden)]
    #[inline]
    pub fn replacing(&self, text: &str) -> Result<String, String> {
        Ok(PortTables::from_text(text)?.text_with(self))
    }

    /// Returns the plan for new settings with this number, with new addresses as a row. `first` are
    /// the settings with which the cluster was formed, and `old` those before the new ones.
    ///
    /// # Errors
    /// If a NAT cannot have an address.
    pub fn next(
        &self,
        first: &ChainConfig,
        (old, new): (&ChainConfig, &ChainConfig),
        number: u64,
    ) -> Result<Self, AddressPlanError> {
        let known = NATS.map(|nat| self.known(first, nat));
        let mut next = self.with_addresses(&known, old, new, number)?;
        let founded = founding_rows(first).last().map_or(NAT64_POOL, |row| row.pool);
        for (nat, known) in NATS.into_iter().zip(&known) {
            let added = by_uplink(new, nat).into_iter().map(|group| &group - known);
            for added in added.filter(|added| !added.is_empty()) {
                next.add_row(founded, nat, &added)?;
            }
        }
        Ok(next)
    }

    /// Adds a row and returns its id, which is above `highest` and those of earlier added rows.
    pub(super) fn add_row(
        &mut self,
        highest: u8,
        nat: u8,
        addresses: &Addresses,
    ) -> Result<u8, AddressPlanError> {
        let last = self.rows.iter().map(|row| row.pool).fold(highest, u8::max);
        let pool = last.checked_add(1).ok_or(AddressPlanError::Rows)?;
        self.rows.push(LaterRow { pool, nat, addresses: covering(addresses) });
        Ok(pool)
    }

    /// Returns the plan for new settings, in which new addresses have no place yet. `known` are the
    /// addresses with a place in each NAT.
    pub(super) fn with_addresses(
        &self,
        known: &[Addresses; 2],
        old: &ChainConfig,
        new: &ChainConfig,
        number: u64,
    ) -> Result<Self, AddressPlanError> {
        let mut next = self.clone();
        let mut all = &known[0] | &known[1];
        let mut closing = Addresses::new();
        let mut lost = addresses_of(&self.lost).collect();
        for (at, nat) in NATS.into_iter().enumerate() {
            let wanted = section(new, nat).all_addresses();
            if let Some(foreign) = wanted.intersection(&known[1 - at]).next() {
                return Err(AddressPlanError::OtherNat(*foreign));
            }
            all.extend(&wanted);
            lost = &lost - &wanted;
            closing.extend(known[at].difference(&wanted).filter(|one| !lost.contains(one)));
        }
        (next.closing, next.lost) = (covering(&closing), covering(&lost));
        next.waiting = self.waiting_after(&all, old, new);
        if rules_of_pools(old) != rules_of_pools(new) {
            next.version = number;
        }
        Ok(next)
    }

    /// Returns the plan for shards with up to this number of entries. `number` is that of the new
    /// settings.
    #[must_use]
    pub fn with_table_capacity(self, table_capacity: u32, number: u64) -> Self {
        Self { table_capacity, version: number, ..self }
    }

    /// Returns the plan for a cluster that has `now` flow shards and gets `wanted`.
    #[must_use]
    pub fn with_shards(self, now: u16, wanted: u16) -> Self {
        let formed_shards = if self.formed_shards == 0 { now.into() } else { self.formed_shards };
        let wanted_shards = if wanted > now { wanted.into() } else { 0 };
        Self { formed_shards, wanted_shards, ..self }
    }

    /// Returns the addresses that a NAT has or had.
    fn known(&self, first: &ChainConfig, nat: u8) -> Addresses {
        let rows = self.rows.iter().filter(|row| row.nat == nat);
        let later = rows.flat_map(|row| addresses_of(&row.addresses));
        addresses_of(section(first, nat).addresses).chain(later).collect()
    }

    /// Returns the port forwards of the new settings that may have to wait: an open mapping can
    /// have the port, unless it was reserved for a forward before.
    fn waiting_after(
        &self,
        addresses: &Addresses,
        old: &ChainConfig,
        new: &ChainConfig,
    ) -> Vec<StaticConfig> {
        let has_mappings = |mapping: &StaticConfig| match mapping.external.address {
            IpAddr::V4(address) => {
                mapping.external_ports().ports().is_some_and(|ports| *ports.end() >= FIRST_PORT)
                    && addresses.contains(&address)
            }
            IpAddr::V6(_) => false,
        };
        let was_forwarded = |mapping: &StaticConfig| {
            all_mappings(old)
                .any(|before| before.covers(mapping) && !self.waiting.contains(&before))
        };
        all_mappings(new)
            .filter(|mapping| has_mappings(mapping) && !was_forwarded(mapping))
            .collect()
    }

    /// Returns the plan after addresses without mappings and ports without holders were found.
    /// `None` if nothing changes.
    #[must_use]
    pub fn after_mappings_ended(
        &self,
        is_unused: impl Fn(Ipv4Addr) -> bool,
        is_free: impl Fn(&StaticConfig) -> bool,
    ) -> Option<Self> {
        let (gone, closing): (Addresses, Addresses) =
            addresses_of(&self.closing).partition(|address| is_unused(*address));
        let lost = &addresses_of(&self.lost).collect::<Addresses>() | &gone;
        let waiting = self.waiting.iter().filter(|mapping| !is_free(mapping)).copied().collect();
        let closing = covering(&closing);
        let lost = covering(&lost);
        let next = Self { closing, lost, waiting, ..self.clone() };
        (next != *self).then_some(next)
    }

    /// Returns the settings without the port forwards that wait.
    #[must_use]
    pub fn without_waiting(&self, newest: &ChainConfig) -> ChainConfig {
        let mut config = newest.clone();
        if let Some(nat) = config.nat.as_mut().filter(|nat| nat.refuses_direct_calls) {
            let all = nat.static_mappings.iter().map(StaticConfig::unnamed);
            nat.waiting = all.filter(|mapping| self.waiting.contains(mapping)).collect();
        }
        let nat = config.nat.as_mut().map(|nat| &mut nat.static_mappings);
        let nat64 = config.nat64.as_mut().map(|nat| &mut nat.static_mappings);
        for mappings in nat.into_iter().chain(nat64) {
            mappings.retain(|mapping| !self.waiting.contains(&mapping.unnamed()));
        }
        if let Some(balancer) = &mut config.load_balancer {
            balancer
                .service
                .retain(|service| as_forwards(service).all(|it| !self.waiting.contains(&it)));
        }
        config
    }
}

/// Returns the parts of the settings by which shards give out ports.
fn rules_of_pools(config: &ChainConfig) -> impl PartialEq {
    let nat = config.nat.as_ref().map(|nat| (nat.port_blocks_per_subscriber, nat.second_address));
    let nat64 =
        config.nat64.as_ref().map(|nat| (nat.port_blocks_per_subscriber, nat.second_address));
    let sections = NATS.map(|nat| {
        let section = section(config, nat);
        let ports = |it: StaticConfig| (it.external.address, it.external.port, it.further_ports);
        (section.all_addresses(), section.forwards().map(ports).collect::<BTreeSet<_>>())
    });
    // Nodes derive the founding pools from the newest settings.
    (nat, nat64, sections, founding_rows(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(addresses: &str, mappings: &[(&str, &str)]) -> ChainConfig {
        let mut text = format!("functions = [\"nat\"]\n[nat]\naddresses = [{addresses}]\n");
        for (external, inside) in mappings {
            text.push_str(&format!(
                "[[nat.static]]\nexternal = \"{external}\"\ninside = \"{inside}\"\n\
                 protocol = \"tcp\"\n"
            ));
        }
        toml::from_str(&text).unwrap()
    }

    fn text(ranges: &[AddressRange]) -> Vec<String> {
        ranges.iter().map(ToString::to_string).collect()
    }

    const FIRST: &str = "'198.19.0.0/30'";
    const MORE: &str = "'198.19.0.0/30', '198.19.9.1'";

    #[test]
    fn addresses_come_as_rows_close_are_lost_and_come_back_to_their_place() {
        let first = config(FIRST, &[]);
        let plan = AddressPlan::default();
        let more = config(MORE, &[]);
        let grown = plan.next(&first, (&first, &more), 2).unwrap();
        assert_eq!((grown.version, grown.rows.len()), (2, 1));
        assert_eq!((grown.rows[0].pool, grown.rows[0].nat), (2, NAT_POOL));
        assert_eq!(text(&grown.rows[0].addresses), ["198.19.9.1"]);

        let less = config("'198.19.0.1', '198.19.9.1'", &[]);
        let closing = grown.next(&first, (&more, &less), 3).unwrap();
        assert_eq!(text(&closing.closing), ["198.19.0.0", "198.19.0.2/31"]);
        assert_eq!((closing.version, &closing.rows), (3, &grown.rows));

        let last = Ipv4Addr::new(198, 19, 0, 3);
        let used = |address| address != last;
        assert_eq!(closing.after_mappings_ended(|_| false, |_| false), None);
        let lost = closing.after_mappings_ended(used, |_| false).unwrap();
        assert_eq!((text(&lost.closing), lost.version), (vec!["198.19.0.3".to_owned()], 3));
        assert_eq!(text(&lost.lost), ["198.19.0.0", "198.19.0.2"]);
        assert_eq!(AddressPlan::from_text(&lost.to_text()), Ok(lost.clone()));
        assert!(plan.to_text().is_empty() && AddressPlan::from_text("[").is_err());

        let back = lost.next(&first, (&less, &more), 5).unwrap();
        assert_eq!((back.version, &back), (5, &AddressPlan { version: 5, ..grown }));
    }

    #[test]
    fn a_new_forward_waits_for_its_port_and_a_changed_one_does_not() {
        let first = config(FIRST, &[("198.19.0.1:8443", "10.0.0.5:443")]);
        let forwards = [
            ("198.19.0.1:8443", "10.0.0.6:443"),
            ("198.19.0.1:8444", "10.0.0.5:443"),
            ("198.19.0.1:443", "10.0.0.7:443"),
            ("203.0.113.1:8443", "10.0.0.8:443"),
        ];
        let new = config(FIRST, &forwards);
        let plan = AddressPlan::default().next(&first, (&first, &new), 2).unwrap();
        let external = |plan: &AddressPlan| {
            plan.waiting.iter().map(|one| one.external.to_string()).collect::<Vec<_>>()
        };
        assert_eq!((external(&plan), plan.version), (vec!["198.19.0.1:8444".to_owned()], 2));
        assert_eq!(plan.without_waiting(&new).nat.unwrap().static_mappings.len(), 3);
        // It still waits after an unrelated change.
        let again = plan.next(&first, (&new, &new), 3).unwrap();
        assert_eq!(again, plan);
        let done = again.after_mappings_ended(|_| false, |_| true).unwrap();
        assert_eq!(done, AddressPlan { waiting: vec![], ..plan });
        assert_eq!(done.next(&first, (&new, &new), 4).unwrap(), done);
    }

    #[test]
    fn an_address_stays_with_its_nat() {
        let both = |nat: &str, nat64: &str| -> ChainConfig {
            let text = format!(
                "functions = [\"nat\", \"nat64\"]\n[nat]\naddresses = ['{nat}']\n\
                 [nat64]\naddresses = ['{nat64}']"
            );
            toml::from_str(&text).unwrap()
        };
        let first = both("198.19.0.0/30", "198.19.1.0/30");
        let swapped = both("198.19.0.0/30", "198.19.0.1");
        let refused = AddressPlan::default().next(&first, (&first, &swapped), 2).unwrap_err();
        assert_eq!(refused, AddressPlanError::OtherNat(Ipv4Addr::new(198, 19, 0, 1)));
    }
}

//! Checks the file of a tenant by itself, and its chain against what the operator allows.

use super::abilities::{ABILITIES, Support, probes_fit};
use super::{DEFAULT_TENANT, Grant, TenantError, TenantFile};
use crate::config::address_plan::{NAT_POOL, NAT64_POOL, section};
use crate::config::chain::ChainConfig;
use crate::config::edge::check_customer;
use crate::config::feeds;
use crate::config::router::{Named, PortNames, is_name};
use crate::extension::registry::listable;
use crate::functions::balancer::maglev::TABLE_SIZE;
use crate::packet::prefix::Prefix;
use core::net::IpAddr;

/// Most slots of a tenant. Each has at least 15 port blocks of each address.
pub(super) const SLOTS_MAX: u16 = 64;
/// Most prefixes in a tenant's `addresses`.
const PREFIXES_MAX: usize = 256;
/// Most attachments of a tenant beyond inside and outside.
const ATTACHMENTS_MAX: usize = 14;
/// Most services of a tenant, and most places in the table of each.
const SERVICES_MAX: usize = 64;
const PLACES_MAX: u32 = 8191;

/// Returns the external addresses of a chain's NATs and services.
#[doc(hidden)]
pub fn addresses_in(chain: &ChainConfig) -> Vec<Prefix> {
    let nats = [NAT_POOL, NAT64_POOL].map(|nat| section(chain, nat));
    let mut all: Vec<_> = nats.iter().flat_map(|it| it.addresses).map(|it| it.prefix()).collect();
    let mapped = nats.iter().flat_map(|it| it.mappings).map(|it| it.external.address);
    for address in mapped.chain(chain.services().iter().map(|it| it.address.ip())) {
        let alone = Prefix::alone(address);
        if !covers(&all, &alone) {
            all.push(alone);
        }
    }
    all
}

/// Whether one of some prefixes contains a prefix.
#[doc(hidden)]
pub fn covers(all: &[Prefix], part: &Prefix) -> bool {
    all.iter().any(|it| it.overlaps(part) && it.length() <= part.length())
}

/// Returns an error about a key unless a condition holds. `why` continues the key's name.
#[doc(hidden)]
pub fn require(holds: bool, key: &str, why: impl FnOnce() -> String) -> Result<(), TenantError> {
    if holds { Ok(()) } else { Err(TenantError::at(key, format!("`{key}` {}", why()))) }
}

impl TenantFile {
    pub(super) fn check(&self) -> Result<(), TenantError> {
        let name = &self.name;
        let is_plain = is_name(name) && !name.starts_with('-') && name.to_lowercase() == *name;
        require(is_plain, "name", || {
            format!("is {name:?}: use 1 to 32 small letters, digits and hyphens, no hyphen first")
        })?;
        require(name != DEFAULT_TENANT, "name", || {
            "is that of the cluster's own chain: change it with `nearstate config apply`".into()
        })?;
        let is_run = self.slots.is_none_or(|it| it.is_power_of_two() && it <= SLOTS_MAX);
        require(is_run, "slots", || format!("must be a power of two from 1 to {SLOTS_MAX}"))?;
        let quota = &self.quota;
        for (key, rate) in [
            ("quota.packets_per_s", quota.packets_per_s),
            ("quota.new_flows_per_s", Some(quota.new_flows_per_s)),
        ] {
            require(rate != Some(0), key, || "is 0, so nothing would pass: raise it".into())?;
        }
        self.check_router()?;
        check_customer(self)?;
        self.check_filters()?;
        self.check_chain()?;
        self.check_grant()
    }

    fn check_router(&self) -> Result<(), TenantError> {
        require(self.router.attachments.len() <= ATTACHMENTS_MAX, "router.attachment", || {
            format!("stands more than {ATTACHMENTS_MAX} times")
        })?;
        let router = self.router();
        let outside = self.router.outside.as_ref().map(|_| "[router.outside]");
        let conflict = outside.or(self.is_customer().then_some("[vpn] or [[peer]]"));
        if self.router.one_interface
            && let Some(setting) = conflict.or(self.chain.needs_two_sides())
        {
            return Err(TenantError::at("router.one-interface", format!("excludes {setting}")));
        }
        for (at, Named { name, config, .. }) in router.named().enumerate() {
            let table = match at {
                1 if self.router.outside.is_none() => continue,
                0 | 1 => format!("router.{name}"),
                _ => format!("router.attachment.{}", at - 2),
            };
            require(config.vlan.is_some(), &format!("{table}.vlan"), || {
                "is missing: the VLAN tells which frames are the tenant's".into()
            })?;
            for (key, is_used) in [
                ("mac", config.mac.is_some()),
                ("node-mac", config.node_mac.is_some()),
                ("node-addresses", !config.node_addresses.is_empty()),
                ("routes", config.routes.iter().any(|route| route.has_bfd)),
            ] {
                require(!is_used, &format!("{table}.{key}"), || {
                    "has what only a node's configuration can have: tenants use the Ethernet \
                     addresses of the nodes, and no BFD"
                        .into()
                })?;
            }
        }
        // Each node knows its own names of the two.
        router.check_attachments(Some(PortNames { inside: "/", outside: "//" }))?;
        router.check().map_err(|error| TenantError::at("router", error))
    }

    fn check_chain(&self) -> Result<(), TenantError> {
        let chain = &self.chain;
        let may_lack = self.is_customer() && chain.is_of_cluster();
        require(self.has_chain() || may_lack, "chain.functions", || {
            "is missing or empty: name the tenant's functions. A customer with [vpn] or [[peer]] \
             may leave out all of [chain]"
                .into()
        })?;
        chain.check_sections()?;
        let mut lacking = ABILITIES.iter().filter(|it| matches!(it.support, Support::No(_)));
        if let Some(key) = lacking.find_map(|it| it.conflict_in(self)) {
            require(false, key, || "exists only for the cluster's own chain: remove it".into())?;
        }
        probes_fit(chain.services(), |_| true)?;
        feeds::check_tenant(chain)?;
        require(chain.services().len() <= SERVICES_MAX, "chain.load_balancer.service", || {
            format!("stands more than {SERVICES_MAX} times")
        })?;
        let places = chain.load_balancer.as_ref().map_or(0, |it| it.table_size);
        require(
            places <= PLACES_MAX || places == TABLE_SIZE,
            "chain.load_balancer.table_size",
            || format!("is {places}: a tenant may have {PLACES_MAX}"),
        )
    }

    fn check_grant(&self) -> Result<(), TenantError> {
        let grant = self.grant();
        for name in &grant.functions {
            require(listable().any(|it| it.name == name), "functions", || {
                let known: Vec<_> = listable().map(|it| it.name).collect();
                format!("has {name:?}; known are {}", known.join(", "))
            })?;
        }
        require(grant.addresses.len() <= PREFIXES_MAX, "addresses", || {
            format!("must name at most {PREFIXES_MAX} prefixes that cover the chain's addresses")
        })?;
        let needs_addresses = self.shares_outside() && !self.is_customer();
        require(!grant.addresses.is_empty() || !needs_addresses, "addresses", || {
            "is missing: on the outside of the nodes only its addresses lead to a tenant. Name its \
             public networks, or give it a VLAN in [router.outside]"
                .into()
        })?;
        let is_special = |address: IpAddr| {
            address.is_unspecified() || address.is_loopback() || address.is_multicast()
        };
        let special = grant.addresses.iter().find(|it| is_special(it.address()));
        require(special.is_none(), "addresses", || {
            format!(
                "has {}, which no host can have",
                special.map_or_else(String::new, Prefix::to_string)
            )
        })?;
        // Without the keys, a tenant keeps what its chain had when the operator last wrote it.
        grant.check(&self.chain)
    }
}

impl Grant {
    /// Checks that a chain uses only what is allowed.
    #[doc(hidden)]
    pub fn check(&self, chain: &ChainConfig) -> Result<(), TenantError> {
        let names = chain.function_names();
        if let Some(name) = names.iter().find(|name| self.functions.iter().all(|it| it != *name)) {
            let allowed = self.functions.join(", ");
            let message = format!(
                "the tenant may not use {name}, only {allowed}: the operator allows more with \
                 `functions`"
            );
            return Err(TenantError::at("chain.functions", message));
        }
        match addresses_in(chain).iter().find(|used| !covers(&self.addresses, used)) {
            Some(foreign) => {
                let why = "is no address of the tenant: the operator grants more with `addresses`";
                Err(TenantError::at("chain", format!("{foreign} {why}")))
            }
            None => Ok(()),
        }
    }
}

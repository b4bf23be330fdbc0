//! Refuses a change that gives the chain an address which cannot work beside the router. Pure.
//!
//! Only new addresses count, so a cluster that has such an address still takes other changes.

use crate::config::chain::ChainConfig;
use crate::config::tenant::{addresses_in, covers};
use crate::nf::topology::OUTSIDE;
use crate::packet::prefix::Prefix;
use crate::router::layout::{Attachment, Layout};
use crate::service::messages::refusal::Refusal;
use core::net::{IpAddr, Ipv4Addr};
use std::collections::BTreeSet;

pub(super) fn check(layout: &Layout, old: &ChainConfig, new: &ChainConfig) -> Result<(), Refusal> {
    if let Some(setting) = new.needs_two_sides().filter(|_| layout.has_one_side) {
        return Err(Refusal::for_good(format!("{setting} needs nodes with [router.outside]")));
    }
    let [had, has] = [old, new].map(addresses_in);
    let has_in = |all, address: &IpAddr| covers(all, &Prefix::alone(*address));
    let is_taken = |address: &IpAddr| has_in(&has, address) && !has_in(&had, address);
    let sources = &sources_of(new) - &sources_of(old);
    let targets = &targets_of(new) - &targets_of(old);
    let is_answered = |address: &IpAddr| is_taken(address) || sources.contains(address);
    let mut all = has.iter().map(Prefix::address).filter(is_taken).chain(targets.iter().copied());
    if let Some(address) = all.find(names_no_host) {
        return Err(Refusal::for_good(format!(
            "no host can have {address}: choose another address"
        )));
    }
    for Attachment { name, zone, config, .. } in layout.attachments() {
        let refuse = |found: Option<IpAddr>, what: &str| match found {
            Some(it) => Err(Refusal::for_good(format!("on the attachment {name}, {it} is {what}"))),
            None => Ok(()),
        };
        let shared = || config.addresses.iter().map(|it| it.address);
        let taken = shared().chain(config.node_addresses.clone()).filter(is_taken).map(Into::into);
        layout.check_external(&Vec::from_iter(taken)).map_err(Refusal::for_good)?;
        let next_hops = || config.routes.iter().map(|route| route.via);
        refuse(
            next_hops().find(is_answered),
            "a next hop, and the nodes would answer in its place: choose a free address",
        )?;
        refuse(
            next_hops().find(|it| zone == OUTSIDE && targets.contains(it)),
            "a next hop outside: let forwards and backends name inside servers",
        )?;
        let mut broadcasts = config.addresses.iter().filter_map(|it| broadcast_of(it.network));
        refuse(
            broadcasts.find(|it| is_answered(it) || targets.contains(it)),
            "the broadcast address: choose another one",
        )?;
        refuse(
            shared().find(|it| targets.contains(it) && !has_in(&has, it)),
            "the router's own address: let forwards and backends name their servers",
        )?;
    }
    Ok(())
}

fn names_no_host(address: &IpAddr) -> bool {
    address.is_unspecified() || address.is_multicast() || *address == Ipv4Addr::BROADCAST
}

/// Returns the addresses of the balancer's source NAT.
fn sources_of(chain: &ChainConfig) -> BTreeSet<IpAddr> {
    chain.services().iter().flat_map(|it| it.source_nat.iter().copied()).collect()
}

/// Returns the hosts to which forwards and services lead.
fn targets_of(chain: &ChainConfig) -> BTreeSet<IpAddr> {
    let backends = chain.services().iter().flat_map(|it| &it.backends).map(|it| it.endpoint.ip());
    let of_nat = chain.nat.iter().flat_map(|nat| &nat.static_mappings);
    let forwards = of_nat.chain(chain.nat64.iter().flat_map(|nat| &nat.static_mappings));
    backends.chain(forwards.map(|it| it.inside.address)).collect()
}

/// IPv6 networks and those of RFC 3021 have none.
fn broadcast_of(network: Prefix) -> Option<IpAddr> {
    let IpAddr::V4(first) = network.address() else { return None };
    let last = || Ipv4Addr::from_bits(first.to_bits() | (u32::MAX >> network.length())).into();
    (network.length() < 31).then(last)
}

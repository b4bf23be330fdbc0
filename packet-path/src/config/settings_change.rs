//! Decides whether a running cluster can take a change of its settings, and explains the effects to
//! operators.
//!
//! The slot of a packet, the ports of hosts and the times that all replicas must agree on cannot
//! change at once. This module names these keys and says what to do instead. It is pure.

use crate::config::address_plan::{NAT_POOL, NAT64_POOL, Section, addresses_of, section};
use crate::config::chain::{
    ChainConfig, FirewallConfig, FunctionName, ServiceConfig, SetConfig, WrittenBackend,
};
use crate::config::guards;
use crate::nf::rules::words_in;
use core::fmt::Debug;
use core::iter::zip;
use core::net::{IpAddr, SocketAddr};
use nearstate_store::Endpoint;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Why a running cluster cannot take a change. Has one reason for each key.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("nothing was changed: {}", .0.join("; "))]
pub struct FixedKeys(Vec<String>);

/// Returns what a change does to packets, one line for each effect. Returns none if both chains are
/// equal.
///
/// # Errors
/// If the change includes keys that a running cluster cannot change. Names all of them.
pub fn effects(old: &ChainConfig, new: &ChainConfig) -> Result<Vec<String>, FixedKeys> {
    let fixed = fixed_keys(old, new);
    if !fixed.is_empty() {
        return Err(FixedKeys(fixed));
    }
    let mut lines = Vec::new();
    functions(old, new, &mut lines);
    lines.extend(old.extensions.effects(&new.extensions));
    firewall(old.firewall.as_ref(), new.firewall.as_ref(), &mut lines);
    first_domains(old, new, &mut lines);
    sets(old, new, &mut lines);
    lines.extend(guards::effects(old.firewall.as_ref(), new.firewall.as_ref()));
    prefixes("inside", &old.inside, &new.inside, &mut lines);
    topology(old, new, &mut lines);
    nats(old, new, &mut lines);
    services(old, new, &mut lines);
    branches(old, new, &mut lines);
    if old.timeouts != new.timeouts || old.service_timeouts != new.service_timeouts {
        lines.push(
            "timeouts: flows get the new lifetimes when their state changes next, new flows at \
             once"
                .to_owned(),
        );
    }
    let check = |chain: &ChainConfig| chain.firewall.as_ref().and_then(|it| it.check_handshake);
    if check(old) != check(new) && has_firewall(new) {
        let effect = if new.skips_handshake_check() { "off" } else { "on" };
        lines.push(format!("check of handshakes: {effect} for new connections; open ones go on"));
    }
    if old.detours != new.detours {
        let effect = if new.detours { "on; nodes probe each other first" } else { "off" };
        lines.push(format!("detours: {effect}; open flows go on"));
    }
    if old.dns != new.dns {
        lines.push("dns: applies to the next lookups; known addresses stay till then".to_owned());
    }
    if old.pcp != new.pcp {
        lines.push("pcp: applies to the next requests; existing grants go on".to_owned());
    }
    Ok(lines)
}

/// Sets the epochs of rules and services to the version of the settings that contains them. Entries
/// of flows store these epochs.
pub fn number_parts(chain: &mut ChainConfig, version: u64) {
    if let Some(firewall) = &mut chain.firewall {
        firewall.rule_epoch = firewall.rule_epoch.max(version);
    }
    if let Some(balancer) = &mut chain.load_balancer {
        balancer.epoch = balancer.epoch.max(version);
    }
}

/// Whether both chains treat every packet of a known flow alike. Then a node keeps the decisions
/// that it remembers.
#[must_use]
pub fn keeps_decisions(old: &ChainConfig, new: &ChainConfig) -> bool {
    let without_rules = |chain: &ChainConfig| {
        let firewall = None::<FirewallConfig>;
        let (timeouts, service_timeouts, pcp) = Default::default();
        // Rules ask a set only for a new flow. Limits and other functions also do for known ones.
        let limits = chain.firewall.as_ref().map(|it| &it.limits).filter(|it| !it.is_empty());
        let matter = limits.is_some() || !chain.extensions.is_empty();
        // Feeds change often, so they count only where these tables name their set.
        let mut texts = chain.extensions.texts();
        texts.extend(limits.into_iter().flatten().map(|limit| limit.selector.as_str()));
        let ends_name = |it: char| !it.is_alphanumeric() && !"-_.".contains(it);
        let words = texts.iter().flat_map(|it| it.split(ends_name));
        let is_named = |set: &SetConfig| words.clone().any(|word| set.is_named(word));
        let sets = chain.sets.iter().filter(|it| matter && (!it.has_feed() || is_named(it)));
        ChainConfig {
            firewall,
            sets: sets.cloned().collect(),
            dns: None,
            timeouts,
            service_timeouts,
            pcp,
            detours: false,
            ..chain.clone()
        }
    };
    without_rules(old) == without_rules(new)
        && guards::effects(old.firewall.as_ref(), new.firewall.as_ref()).is_empty()
}

/// Returns the changed keys that must stay, each with its reason.
fn fixed_keys(old: &ChainConfig, new: &ChainConfig) -> Vec<String> {
    let mut fixed = Vec::new();
    let mut check = |changed: bool, key: &str, why: &str| {
        if changed {
            fixed.push(format!("a running cluster cannot change `{key}`: {why}"));
        }
    };
    check(old.tenant != new.tenant, "chain.tenant", "all stored state names it");
    check(
        old.remote != new.remote,
        "chain.remote",
        "either all nodes hand packets over, or none does",
    );
    check(
        old.timeouts.seen_within_ms != new.timeouts.seen_within_ms,
        "chain.timeouts.seen_within_ms",
        "all replicas need the same",
    );
    // Beside a NAT, the balancer only adds a branch.
    let steering = |chain: &ChainConfig| {
        let has = |function| chain.functions.contains(&function);
        let only_balances = has(FunctionName::LoadBalancer) && !chain.has_nat();
        [has(FunctionName::Nat), has(FunctionName::Nat64), only_balances]
    };
    check(
        steering(old) != steering(new),
        "chain.functions",
        "nearly every flow would belong to another node if a NAT came or went, or a load balancer \
         without a NAT",
    );
    check(
        old.nat.is_some() == new.nat.is_some() && old.maps_connections() != new.maps_connections(),
        "chain.nat.mapping",
        "nearly every flow would belong to another node; form a new cluster, or add a new tenant",
    );
    let rests = |chain: &ChainConfig| {
        let nat = chain.nat.as_ref().map(|nat| nat.port_hold_down_s);
        [nat, chain.nat64.as_ref().map(|nat| nat.port_hold_down_s)]
    };
    for (table, (old, new)) in ["chain.nat", "chain.nat64"].iter().zip(zip(rests(old), rests(new)))
    {
        let key = format!("{table}.port_hold_down_s");
        let is_changed = old.zip(new).is_some_and(|(old, new)| old != new);
        check(is_changed, &key, "returned ports rest by it in all replicas");
    }
    if has_firewall(new) && !has_firewall(old) && adoption(new).is_none() {
        fixed.push(
            "`functions` gets a firewall: say with `adopts_open_flows` in [chain.firewall] whether \
             connections that are open now go on (true) or are cut (false)"
                .to_owned(),
        );
    }
    if let Some((old, new)) = old.nat64.as_ref().zip(new.nat64.as_ref())
        && (old.prefix, old.subscriber_bits) != (new.prefix, new.subscriber_bits)
    {
        let keys = "`chain.nat64.prefix` and `subscriber_bits`";
        fixed.push(format!("a running cluster cannot change {keys}: hosts inside use them"));
    }
    fixed
}

fn has_firewall(chain: &ChainConfig) -> bool {
    chain.functions.contains(&FunctionName::Firewall)
}

fn adoption(chain: &ChainConfig) -> Option<bool> {
    chain.firewall.as_ref().and_then(|firewall| firewall.adopts_open_flows)
}

/// Returns a text by which this process compares values. It is neither shown nor stored.
fn text(value: &impl Debug) -> String {
    format!("{value:?}")
}

fn functions(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    match (has_firewall(old), has_firewall(new)) {
        (false, true) if adoption(new) == Some(true) => lines.push(
            "firewall: added; open connections go on. Until `adopts_open_flows` is removed, UDP \
             packets from outside also pass if another function accepts them"
                .to_owned(),
        ),
        (false, true) => {
            lines.push("firewall: added; it cuts connections that are open".to_owned())
        }
        (true, true) if adoption(old) == Some(true) && adoption(new) != Some(true) => lines.push(
            "firewall: connections from before it was added go on if packets have passed since"
                .to_owned(),
        ),
        (true, false) => lines
            .push("firewall: removed; all packets pass that the other functions accept".to_owned()),
        _ => {}
    }
}

/// Counts the elements that only one of two lists has, as "2 new, 1 gone".
fn count_changes<T: Ord>(old: impl Iterator<Item = T>, new: impl Iterator<Item = T>) -> String {
    // Equal elements count one by one, so a duplicate is new.
    let mut surplus = BTreeMap::<T, isize>::new();
    old.for_each(|element| *surplus.entry(element).or_default() -= 1);
    new.for_each(|element| *surplus.entry(element).or_default() += 1);
    let [added, gone] =
        [1, -1].map(|sign| surplus.values().map(|count| (sign * count).max(0)).sum::<isize>());
    match (added, gone) {
        (0, 0) => "another order".to_owned(),
        (added, 0) => format!("{added} new"),
        (0, gone) => format!("{gone} gone"),
        (added, gone) => format!("{added} new, {gone} gone"),
    }
}

fn first_domains(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    if new.may_read_domains() && !old.may_read_domains() {
        let remedy = "also with --and-open-flows; `nearstate end` ends them";
        lines.push(format!("WARNING: nodes read no domain of flows that are open now, {remedy}"));
    }
}

/// The flows that other rules and sets apply to.
const NEW_FLOWS: &str = "new flows, and open flows go on unless you also end the denied ones";
/// `--and-open-flows` does not know the domains of open flows.
const NEW_DOMAINS: &str = "new flows, and open flows keep their domain until `nearstate end`";

fn sets(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    let mut before: BTreeMap<_, _> = old.sets.iter().map(|set| (&set.name, set)).collect();
    for set in &new.sets {
        let had = before.remove(&set.name);
        let loses = |has: fn(&SetConfig) -> bool| had.is_some_and(has) && !has(set);
        if loses(|it| it.timeout_s > 0) {
            lines.push(format!("WARNING: set {} loses its timed elements", set.name));
        }
        if loses(|it| it.url.is_some()) {
            lines.push(format!("WARNING: set {} loses its download", set.name));
        } else if had.is_some_and(|it| it.url.is_some() && it.url != set.url) {
            lines.push(format!(
                "set {}: keeps the old URL's list until the new one answers",
                set.name
            ));
        }
        let change = match had {
            None => "added".to_owned(),
            Some(old) if old.file != set.file => match words_in_file(old).zip(words_in_file(set)) {
                Some((old, new)) => format!("another file, {}", count_changes(old, new)),
                None => "another file".to_owned(),
            },
            Some(old) if old.except != set.except => "other exceptions".to_owned(),
            Some(old) if old == set => continue,
            Some(old) if old.elements == set.elements => "another download or timeout".to_owned(),
            Some(old) => count_changes(old.elements.iter(), set.elements.iter()),
        };
        let flows = if set.domains { NEW_DOMAINS } else { NEW_FLOWS };
        lines.push(format!("set {}: {change}; rules apply it to {flows}", set.name));
    }
    lines.extend(before.keys().map(|name| format!("set {name}: removed")));
}

/// Returns the elements in the file of a set, or `None` if its content is not at hand.
fn words_in_file(set: &SetConfig) -> Option<impl Iterator<Item = &str>> {
    let text = set.file.as_ref().map_or(Some(""), |file| Some(file.content()?.text()))?;
    Some(text.lines().flat_map(words_in))
}

fn firewall(old: Option<&FirewallConfig>, new: Option<&FirewallConfig>, lines: &mut Vec<String>) {
    let rules = |section: Option<&FirewallConfig>| {
        section.map(|section| section.rules.clone()).unwrap_or_default()
    };
    let file = |section: Option<&FirewallConfig>| section?.rules_file.as_ref()?.digest();
    if file(old) != file(new) {
        lines.push(format!("firewall rules: another file; they decide on {NEW_FLOWS}"));
    }
    if old.is_some_and(|it| it.count_rules) != new.is_some_and(|it| it.count_rules) {
        lines.push("firewall: `count_rules` changes no verdict".to_owned());
    }
    if old.is_some_and(|it| it.log_flows) != new.is_some_and(|it| it.log_flows) {
        lines.push("firewall: `log_flows` also applies to open flows".to_owned());
    }
    match [old, new].map(|it| it.is_some_and(|it| it.judges_hairpins)) {
        [false, true] => lines.push("firewall: zones also judge open hairpins".to_owned()),
        [true, false] => lines.push("WARNING: no rule between zones meets hairpins".to_owned()),
        _ => {}
    }
    match [old, new].map(|it| it.is_some_and(|it| it.learn_domains)) {
        [false, true] => lines.push("WARNING: with `learn_domains` all domains pass".to_owned()),
        [true, false] => lines.push("firewall: rules with `domain` now drop".to_owned()),
        _ => {}
    }
    let old = rules(old);
    let new = rules(new);
    if old != new {
        let count = count_changes(old.iter(), new.iter());
        lines.push(format!("firewall rules: {count}; they decide on {NEW_FLOWS}"));
    }
}

fn prefixes<T: Debug>(key: &str, old: &[T], new: &[T], lines: &mut Vec<String>) {
    let old: Vec<String> = old.iter().map(text).collect();
    let new: Vec<String> = new.iter().map(text).collect();
    if old != new {
        let count = count_changes(old.iter(), new.iter());
        lines.push(format!("{key}: {count}; applies to all packets, also those of open flows"));
    }
}

fn topology(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    if old.zones != new.zones {
        let count = count_changes(old.zones.iter().map(text), new.zones.iter().map(text));
        lines.push(format!(
            "zones: {count}; rules apply them to {NEW_FLOWS}. Open flows break if their NAT \
             changes, or the side or the order of their zones"
        ));
    }
    if old.uplinks != new.uplinks {
        uplinks(old, new, lines);
    }
}

fn uplinks(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    let [before, after] = [old, new].map(|chain| {
        Vec::from_iter(chain.uplinks.iter().map(|it| (&it.attachment, &it.addresses)))
    });
    if before == after {
        lines.push("uplinks: other keys apply to new flows; open flows keep their line".to_owned());
    }
    prefixes("uplinks", &before, &after, lines);
    let has_uplink = |chain: &ChainConfig, address: IpAddr| {
        let address = Endpoint::new(address, 0).address;
        chain.uplinks.iter().flat_map(|it| &it.addresses).any(|it| it.holds(&address))
    };
    let nats = [NAT_POOL, NAT64_POOL].map(|nat| section(new, nat));
    let pools = nats.iter().flat_map(|it| addresses_of(it.addresses)).map(IpAddr::V4);
    let forwards = nats.iter().flat_map(|it| it.mappings).map(|it| it.external.address);
    let mut all = pools.chain(forwards).chain(new.services().iter().map(|it| it.address.ip()));
    if let Some(address) = all.find(|it| has_uplink(old, *it) && !has_uplink(new, *it)) {
        lines.push(format!(
            "WARNING: uplinks: {address} loses its uplink and stays in use; its packets then take \
             the ordinary routes, where another provider may drop them"
        ));
    }
}

fn nats(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    if let Some((old, new)) = old.nat.as_ref().zip(new.nat.as_ref()) {
        if old.untranslated != new.untranslated {
            let count =
                count_changes(old.untranslated.iter().map(text), new.untranslated.iter().map(text));
            lines.push(format!(
                "untranslated: {count}; hosts that have a mapping keep it for their open flows"
            ));
        }
        if old.refuses_direct_calls != new.refuses_direct_calls {
            let verdict = if new.refuses_direct_calls { "refused" } else { "left to the rules" };
            lines.push(format!("direct calls of forwarded endpoints: {verdict}, also open ones"));
        }
        if old.pools != new.pools {
            lines.push(
                "named pools: new flows follow them; open flows keep their address".to_owned(),
            );
        }
        filtering("nat", old.filtering != new.filtering, lines);
    }
    if let Some((old, new)) = old.nat64.as_ref().zip(new.nat64.as_ref()) {
        filtering("nat64", old.filtering != new.filtering, lines);
    }
    for (name, nat) in [("nat", NAT_POOL), ("nat64", NAT64_POOL)] {
        external_ends(name, section(old, nat), section(new, nat), lines);
    }
    if limits(old) != limits(new) {
        lines.push("port blocks of subscribers: the new limits apply to new flows".to_owned());
    }
}

/// Returns how many ports one subscriber may have.
fn limits(chain: &ChainConfig) -> impl PartialEq {
    let nat = chain.nat.as_ref();
    let nat64 = chain.nat64.as_ref();
    (
        nat.map(|nat| (nat.port_blocks_per_subscriber, nat.second_address)),
        nat64.map(|nat| (nat.port_blocks_per_subscriber, nat.second_address)),
    )
}

/// Explains changes of a NAT's addresses and port forwards.
fn external_ends(nat: &str, old: Section<'_>, new: Section<'_>, lines: &mut Vec<String>) {
    let addresses = |section: Section<'_>| addresses_of(section.addresses).collect::<BTreeSet<_>>();
    let had = addresses(old);
    let has = addresses(new);
    let added = has.difference(&had).count();
    let gone = had.difference(&has).count();
    if added > 0 {
        lines.push(format!("{nat} addresses: {added} new; hosts without ports get ports of them"));
    }
    if gone > 0 {
        lines.push(format!(
            "{nat} addresses: {gone} closing; their open flows go on, and new flows get other \
             addresses (`nearstate nat pools` shows how many mappings are left)"
        ));
    }
    let old = old.mappings.iter().map(|it| text(&it.unnamed()));
    let new = new.mappings.iter().map(|it| text(&it.unnamed()));
    if !old.clone().eq(new.clone()) {
        lines.push(format!(
            "{nat} static mappings: {}; a new one waits while another host uses its external port, \
             and flows through one that is gone end",
            count_changes(old, new)
        ));
    }
}

fn filtering(nat: &str, is_changed: bool, lines: &mut Vec<String>) {
    if is_changed {
        lines.push(format!(
            "{nat} filtering: open TCP connections go on; for UDP, a stricter filter lets a remote \
             end pass once the host inside has sent to it again"
        ));
    }
}

fn services(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    let Some((old, new)) = old.load_balancer.as_ref().zip(new.load_balancer.as_ref()) else {
        return;
    };
    let name = |service: &ServiceConfig| (service.address, service.protocol.number());
    if old.service.iter().map(name).ne(new.service.iter().map(name)) {
        let count = count_changes(old.service.iter().map(name), new.service.iter().map(name));
        let stays = |old| new.service.iter().any(|new| new.shares_port(old));
        lines.push(match old.service.iter().all(stays) {
            true => format!("services: {count}; open flows keep their backends"),
            false => format!("WARNING: services: {count}; flows of a service that is gone are cut"),
        });
    }
    for service in &new.service {
        let before = old.service.iter().find(|other| name(other) == name(service));
        let before = before.or_else(|| old.service.iter().find(|it| it.shares_port(service)));
        lines.extend(before.into_iter().flat_map(|old| service.effects_on_choices(old)));
        let now = service.written_backends();
        if let Some(before) = before.map(ServiceConfig::written_backends).filter(|it| *it != now) {
            lines.extend(backends(service.address, &before, &now));
        }
    }
    if (old.seed, old.table_size) != (new.seed, new.table_size) {
        lines.push("load balancer: new flows are spread anew, open flows keep backends".to_owned());
    }
}

/// Explains a balancer that comes or goes, and changes of source NAT.
fn branches(old: &ChainConfig, new: &ChainConfig, lines: &mut Vec<String>) {
    match (&old.load_balancer, &new.load_balancer) {
        (None, Some(_)) => lines.push("load-balancer: added; flows of the NAT go on".to_owned()),
        (Some(_), None) => lines.push(
            "WARNING: load-balancer: removed; its flows are cut, and those of the NAT go on"
                .to_owned(),
        ),
        _ => {}
    }
    for ServiceConfig { protocol, address, source_nat, .. } in new.services() {
        let is_same = |it: &&ServiceConfig| it.protocol == *protocol && it.address == *address;
        let Some(had) = old.services().iter().find(is_same).map(|it| &it.source_nat) else {
            continue;
        };
        if had.iter().any(|source| !source_nat.contains(source)) {
            lines.push(format!(
                "WARNING: source NAT of {address}: flows of removed addresses are cut"
            ));
        } else if had != source_nat {
            lines.push(format!("source NAT of {address}: open TCP connections keep their sources"));
        }
    }
}

/// Explains a change of a service's backends.
fn backends(service: SocketAddr, old: &[WrittenBackend], new: &[WrittenBackend]) -> Vec<String> {
    let has = |all: &[WrittenBackend], one: &WrittenBackend| {
        all.iter().any(|other| other.endpoint == one.endpoint)
    };
    let added = new.iter().filter(|one| !has(old, one)).count();
    let gone = old.iter().filter(|one| !has(new, one)).count();
    let changed = |differs: fn(&WrittenBackend, &WrittenBackend) -> bool| {
        let is_changed = |one: &&WrittenBackend| {
            old.iter().any(|it| it.endpoint == one.endpoint && differs(it, one))
        };
        new.iter().filter(is_changed).count()
    };
    let weighed = changed(|old, new| old.weight != new.weight);
    let mut lines = vec![format!(
        "backends of {service}: {added} new, {gone} gone, {weighed} with another weight; new flows \
         choose among them"
    )];
    if let count @ 1.. =
        changed(|old, new| *new != WrittenBackend { weight: new.weight, ..old.clone() })
    {
        let keys = "`name`, `backup`, `check_port` or `max_connections`";
        lines.push(format!("backends of {service}: {count} with another {keys}"));
    }
    if gone > 0 {
        lines.push(
            "WARNING: open flows of backends that are gone are cut; to let them end first, set the \
             weight to 0"
                .to_owned(),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::cluster_document::ClusterDocument;

    const OLD: &str = r#"
        [chain]
        functions = ["firewall", "nat"]
        inside = ["10.0.0.0/8"]
        [chain.nat]
        addresses = ["198.19.0.0/24"]
        [chain.firewall]
        rules = ["allow in tcp to 10.0.0.5 port 443", "deny out tcp port 25"]
    "#;

    const FORWARD: &str = "[[chain.nat.static]]\nexternal = \"198.19.0.1:443\"\n\
        inside = \"10.0.0.5:443\"\nprotocol = \"tcp\"\n[chain.firewall]";

    fn chain(text: &str) -> ChainConfig {
        ClusterDocument::parse(text).unwrap().chain
    }

    fn change(from: &str, to: &str) -> Result<Vec<String>, FixedKeys> {
        assert!(OLD.contains(from), "the test replaces nothing");
        effects(&chain(OLD), &chain(&OLD.replace(from, to)))
    }

    #[test]
    fn an_address_that_loses_its_uplink_gets_a_warning() {
        let with =
            |keys: &str| chain(&format!("{OLD}\n[[chain.uplink]]\nattachment = 'b'\n{keys}"));
        let old = with("addresses = ['198.19.0.0/25']");
        for (new, warns) in [
            (with("addresses = ['198.19.0.0/25']\nweight = 2"), false),
            (with("addresses = ['198.19.0.0/24']"), false),
            (with("addresses = ['198.19.1.0/25']"), true),
            (chain(OLD), true),
        ] {
            let lines = effects(&old, &new).unwrap().join("\n");
            assert!(lines.starts_with("uplinks: "), "{lines}");
            assert_eq!(lines.contains("WARNING: uplinks: 198.19.0.0 loses"), warns, "{lines}");
        }
    }

    #[test]
    fn the_first_rule_with_a_domain_warns_of_open_flows() {
        let with = |name: &str| chain(&OLD.replace("port 25", &format!("port 25 domain {name}")));
        let warns = |old| effects(&old, &with("a.test")).unwrap().concat().contains("no domain");
        assert_eq!([chain(OLD), with("b.test")].map(warns), [true, false]);
    }

    #[test]
    fn each_change_is_explained_in_a_line() {
        assert_eq!(change("", ""), Ok(vec![]));
        for (from, to, part) in [
            ("port 25\"", "port 25\", \"deny out tcp port 25\"", "firewall rules: 1 new;"),
            ("port 25", "port 26", "firewall rules: 1 new, 1 gone"),
            (", \"deny out tcp port 25\"", "", "firewall rules: 1 gone"),
            ("\"10.0.0.0/8\"", "\"10.0.0.0/8\", \"172.16.0.0/12\"", "inside: 1 new"),
            ("[chain.nat]", "[chain.nat]\nuntranslated = [\"192.0.2.0/24\"]", "untranslated: 1"),
            ("[chain.nat]", "[chain.nat]\nrefuses_direct_calls = true", "direct calls"),
            ("[chain.nat]", "[chain.nat]\nfiltering = \"address-dependent\"", "nat filtering"),
            ("[chain.nat]", "[chain.timeouts]\nudp_s = 400\n[chain.nat]", "timeouts"),
            ("[chain.nat]", "[chain.pcp]\nenabled = false\n[chain.nat]", "pcp"),
            ("198.19.0.0/24\"", "198.19.0.0/24\", \"198.19.7.1\"", "addresses: 1 new"),
            ("198.19.0.0/24", "198.19.0.0/25", "addresses: 128 closing"),
            ("[chain.firewall]", "[chain.firewall]\njudges_hairpins = true", "hairpins"),
            ("[chain.firewall]", FORWARD, "static mappings: 1 new"),
            ("[chain.nat]", "[chain.nat]\nport_blocks_per_subscriber = 3", "port blocks"),
        ] {
            let lines = change(from, to).unwrap();
            assert!(lines.len() == 1 && lines[0].contains(part), "{to}: {lines:?}");
        }
    }

    #[test]
    fn a_change_that_adds_a_firewall_says_what_happens_to_open_connections() {
        let with = |key: &str| OLD.replace("rules =", &format!("{key}\nrules ="));
        let old =
            chain(&OLD.replace("\"firewall\", ", "").replace("[chain.firewall]", "").replace(
                "rules = [\"allow in tcp to 10.0.0.5 port 443\", \"deny out tcp port 25\"]",
                "",
            ));
        let error = effects(&old, &chain(OLD)).unwrap_err().to_string();
        assert!(error.contains("adopts_open_flows"), "{error}");
        let adopted = effects(&old, &chain(&with("adopts_open_flows = true"))).unwrap();
        assert!(adopted[0].contains("open connections go on"), "{adopted:?}");
        let cut = effects(&old, &chain(&with("adopts_open_flows = false"))).unwrap();
        assert!(cut[0].contains("cuts"), "{cut:?}");
    }

    #[test]
    fn all_keys_that_cannot_change_are_named_at_once() {
        let new = OLD.replace("[chain.nat]", "[chain.nat]\nport_hold_down_s = 200");
        let new = new.replace("[chain]", "[chain]\ntenant = 3");
        let error = effects(&chain(OLD), &chain(&new)).unwrap_err().to_string();
        assert!(error.contains("chain.tenant") && error.contains("port_hold_down_s"), "{error}");
        let error = change("\"firewall\", \"nat\"", "\"nat\", \"firewall\"");
        assert!(error.is_ok(), "the order is checked when the chain is made");
    }

    #[test]
    fn rules_have_the_version_of_their_settings_and_keep_remembered_decisions() {
        let old = chain(OLD);
        let mut new = chain(&OLD.replace("port 25", "port 26"));
        number_parts(&mut new, 3);
        assert_eq!(new.firewall.as_ref().unwrap().rule_epoch, 3);
        assert!(keeps_decisions(&old, &new));
        let other = chain(&OLD.replace("10.0.0.0/8", "10.0.0.0/9"));
        assert!(!keeps_decisions(&old, &other));
    }
}

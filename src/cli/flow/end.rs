//! `nearstate end`: deletes the entries of a flow, an endpoint or a host, also while hosts use
//! them.
//!
//! Firewall rules decide about new flows only, so operators end existing flows after a change of
//! rules or to cut a host off. The owners end the entries as if they had expired: the port of a
//! mapping rests before another host gets it. The next packet is judged as the first packet of a
//! flow.

use super::named_flow::{NamedFlow, end, endpoint, protocol, read_entries};
use crate::cli::CommandResult;
use crate::cli::node_query::{NodeQuery, owners, silent_shards_text};
use crate::cli::text_table::counted;
use crate::node_request::AskError;
use clap::Args;
use nearstate_nf_node::nf::firewall;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::rules::{Action, RuleSet};
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_placement::limits::{END_KEYS_MAX, GET_KEYS_MAX};
use nearstate_placement::store_api::{HeldEntry, StoreRequest, StoreResponse};
use nearstate_placement::{FlowTuple, Map};
use nearstate_store::{Key, ShardId, TenantId, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;

/// Largest number of searches. Hosts may open new flows between two searches.
const ROUNDS_MAX: usize = 4;

/// The options of `nearstate end`.
#[derive(Debug, Args)]
#[command(
    override_usage = "nearstate end --node <IP:PORT> <PROTOCOL> <IP:PORT> [IP:PORT]\n       \
    nearstate end --node <IP:PORT> --host <IP>"
)]
#[command(
    after_help = "With both endpoints, only the entries of that flow end. A NAT mapping stays, \
    because other flows of its host may use it. With one endpoint, all its entries end, its NAT \
    mapping too; with a server's endpoint, the flows of all its clients. Change the firewall rules \
    first: otherwise the next first packet opens the flow again. An ended TCP connection stalls \
    until its hosts give it up and open a new one. Exit code 1 if there was nothing to end, if an \
    entry is still there, or if the owner of a shard does not answer."
)]
pub(in crate::cli) struct EndArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// End all flows of this address. For an external address of a NAT: all its mappings
    #[arg(long, value_name = "IP", conflicts_with_all = ["protocol", "one", "other"])]
    host: Option<IpAddr>,
    /// Show what would end, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Protocol: tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a protocol number
    #[arg(value_name = "PROTOCOL", value_parser = protocol)]
    #[arg(required_unless_present = "host", requires = "one")]
    protocol: Option<u8>,
    /// One endpoint of the flow, on the inside or the outside of a NAT. For ICMP the port is the
    /// identifier, at both endpoints
    #[arg(value_name = "IP:PORT", value_parser = end)]
    one: Option<SocketAddr>,
    /// The other endpoint
    #[arg(value_name = "IP:PORT", value_parser = end)]
    other: Option<SocketAddr>,
    /// Tenant that the flow belongs to
    #[arg(long, value_name = "N", default_value_t = 0)]
    tenant: u16,
}

impl EndArgs {
    fn wanted(&self) -> Result<Selection, &'static str> {
        let tenant = self.tenant;
        match (self.host, self.protocol, self.one) {
            (Some(host), ..) => Ok(Selection::Host(host, TenantId(tenant))),
            (None, Some(protocol), Some(one)) => {
                let flow = NamedFlow { protocol, one, other: self.other, tenant };
                flow.check().map(|()| Selection::Flow(flow))
            }
            // The command line requires one of the two.
            _ => Err("give --host, or a protocol and an end"),
        }
    }
}

/// Result of one search at all owners.
#[derive(Default)]
struct Search {
    /// Entries to end, by shard, with the address of the shard's owner.
    found: Vec<(ShardId, SocketAddr, Vec<Key>)>,
    /// Shards without an answer from their owner.
    silent: Vec<ShardId>,
}

/// Runs the command.
pub(in crate::cli) fn run(args: &EndArgs) -> CommandResult {
    let (mut wanted, (_, map)) = (args.wanted()?, args.query.map()?);
    if let Selection::Flow(flow) = &mut wanted {
        let (held, _) = read_entries(&args.query, &map, &flow.keys());
        *flow = flow.behind_nat(held.iter().map(|(_, held)| held)).unwrap_or(*flow);
    }
    if args.dry_run {
        return Ok(print_dry_run(args, &search_all(&args.query, &map, &wanted)));
    }
    let (requested, search) = end_all(&args.query, map, &wanted);
    print_result(args, &requested, &search);
    let is_done = !requested.is_empty() && search.found.is_empty() && search.silent.is_empty();
    Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Ends all selected entries. Returns them, and the result of the last search.
fn end_all(
    query: &NodeQuery,
    mut map: Map,
    wanted: &Selection,
) -> (BTreeMap<Key, ShardId>, Search) {
    let (mut requested, mut search) = (BTreeMap::<Key, ShardId>::new(), Search::default());
    for round in 0..=ROUNDS_MAX {
        search = search_all(query, &map, wanted);
        if search.found.is_empty() || round == ROUNDS_MAX {
            break;
        }
        for (shard, address, keys) in &search.found {
            requested.extend(keys.iter().map(|key| (*key, *shard)));
            for keys in keys.chunks(END_KEYS_MAX) {
                // The next search shows whether this request took effect.
                let _: bool = end_entries(query, *address, (*shard, keys.to_vec()));
            }
        }
        // Ownership of a shard may have changed.
        if let Ok((_, newer)) = query.map() {
            map = newer;
        }
    }
    (requested, search)
}

/// Ends the flows that firewall rules deny. Returns their number, and the shards without an answer
/// from their owner.
pub(in crate::cli) fn end_denied(
    query: &NodeQuery,
    rules: RuleSet,
) -> Result<(usize, Vec<ShardId>), AskError> {
    let (_, map) = query.map()?;
    let (requested, search) = end_all(query, map, &Selection::Denied(rules));
    Ok((requested.len(), search.silent))
}

/// Asks the node at this address to end entries of a shard. Returns whether the node owns the
/// shard.
fn end_entries(query: &NodeQuery, address: SocketAddr, (shard, keys): (ShardId, Vec<Key>)) -> bool {
    let answer = query.ask_at(address, &StoreRequest::End { shard, keys });
    matches!(answer, Ok(StoreResponse::Ended(true)))
}

/// Prints what would end.
fn print_dry_run(args: &EndArgs, Search { found, silent }: &Search) -> ExitCode {
    let keys = found.iter().flat_map(|(_, _, keys)| keys);
    let lines: Vec<String> = keys.map(state_key::words).collect();
    if args.query.json {
        let silent: Vec<u16> = silent.iter().map(|shard| shard.0).collect();
        println!("{:#}", json!({ "would_end": lines, "no_answer": silent }));
    } else {
        lines.iter().for_each(|line| println!("would end: {line}"));
        println!("{}", counted(lines.len(), "entry"));
        silent_shards_text(silent).iter().for_each(|line| println!("{line}"));
    }
    if silent.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_result(
    args: &EndArgs,
    requested: &BTreeMap<Key, ShardId>,
    Search { found, silent }: &Search,
) {
    let left: BTreeSet<Key> = found.iter().flat_map(|(_, _, keys)| keys).copied().collect();
    let gone = requested.iter().filter(|(key, _)| !left.contains(*key));
    let (unknown, ended): (Vec<_>, Vec<_>) = gone.partition(|(_, shard)| silent.contains(shard));
    let words = |some: Vec<(&Key, &ShardId)>| -> Vec<String> {
        some.into_iter().map(|(key, _)| state_key::words(key)).collect()
    };
    let (ended, unknown) = (words(ended), words(unknown));
    let left: Vec<String> = left.iter().map(state_key::words).collect();
    if args.query.json {
        let silent: Vec<u16> = silent.iter().map(|shard| shard.0).collect();
        let told = json!({
            "ended": ended, "still_there": left, "not_known": unknown, "no_answer": silent,
        });
        return println!("{told:#}");
    }
    let kinds = [("ended", &ended), ("still there or opened again", &left), ("unknown", &unknown)];
    for (what, lines) in kinds {
        lines.iter().for_each(|line| println!("{what}: {line}"));
    }
    match (requested.is_empty(), silent.is_empty()) {
        (true, true) => println!("no node holds such an entry"),
        (true, false) => println!("nothing was found, but some shards did not answer"),
        _ => {}
    }
    silent_shards_text(silent).iter().for_each(|line| println!("{line}"));
}

/// Searches all shards at their owners.
fn search_all(query: &NodeQuery, map: &Map, wanted: &Selection) -> Search {
    let mut search = Search::default();
    for (shard, address) in owners(map) {
        let held = address.and_then(|address| {
            let keys = matching_entries(query, (shard, address), wanted).ok()?;
            // An empty result counts only if the node owns the shard.
            end_entries(query, address, (shard, Vec::new())).then_some((address, keys))
        });
        match held {
            None => search.silent.push(shard),
            Some((address, keys)) if !keys.is_empty() => search.found.push((shard, address, keys)),
            Some(_) => {}
        }
    }
    search
}

/// Finds the entries of a shard that are to end. The entries of one flow are read by key; for
/// everything else the whole shard is listed.
fn matching_entries(
    query: &NodeQuery,
    (shard, address): (ShardId, SocketAddr),
    wanted: &Selection,
) -> Result<Vec<Key>, AskError> {
    let mut keys = Vec::new();
    if let Selection::Flow(flow @ NamedFlow { other: Some(_), .. }) = wanted {
        for some in flow.keys().chunks(GET_KEYS_MAX) {
            let request = StoreRequest::Get(some.to_vec());
            let StoreResponse::Get(held) = query.ask_at(address, &request)? else {
                return Err(AskError::Unexpected { address });
            };
            let held = held.iter().filter(|held| held.shard == shard && wanted.holds(held));
            keys.extend(held.map(|held| held.key));
        }
    } else {
        query.list(address, (shard, None), |held| {
            keys.extend(Some(held.key).filter(|_| wanted.holds(&held)));
            true
        })?;
    }
    Ok(keys)
}

/// The entries that are to end.
#[derive(Debug)]
enum Selection {
    /// All entries of an address.
    Host(IpAddr, TenantId),
    /// The entries of a flow, or of one endpoint.
    Flow(NamedFlow),
    /// The flows that these rules deny.
    Denied(RuleSet),
}

impl Selection {
    /// Whether this entry is to end. Entries that end together with another entry are left out.
    fn holds(&self, HeldEntry { key, value, .. }: &HeldEntry) -> bool {
        use KeyKind::{Balance, BalanceReply, Firewall, HairpinIn, HairpinOut, NatFilter, NatOut};
        if let Self::Denied(rules) = self {
            return KeyKind::of(key) == Some(Firewall) && denies(rules, key, value);
        }
        let (a, b) = key.ends();
        let (b, all_ports) = match KeyKind::of(key) {
            Some(NatOut) => (Mapping::decode(value).to, false),
            Some(NatFilter) => (b, b.port == 0),
            Some(Firewall | Balance | BalanceReply | HairpinOut | HairpinIn) => (b, false),
            _ => return false,
        };
        match self {
            Self::Denied(_) => false,
            Self::Host(host, tenant) => {
                key.tenant() == *tenant && (a.ip() == *host || b.ip() == *host)
            }
            Self::Flow(flow) => {
                let names = |end: SocketAddr| {
                    let end = endpoint(end);
                    a == end || b == end || all_ports && b.address == end.address
                };
                key.tenant() == TenantId(flow.tenant)
                    && without_ip_version(key.protocol()) == without_ip_version(flow.protocol)
                    && names(flow.one)
                    && flow.other.is_none_or(names)
            }
        }
    }
}

/// Whether rules deny the first packet of a flow.
fn denies(rules: &RuleSet, key: &Key, value: &Value) -> bool {
    let Some(flow) = firewall::Flow::decode(value) else { return false };
    let (low, high) = key.ends();
    let (source, destination) = if flow.opened_by_high { (high, low) } else { (low, high) };
    let tuple = FlowTuple { protocol: key.protocol(), source, destination };
    rules.decide(flow.opened_from, &tuple) == Some(Action::Deny)
}

/// Treats ICMPv6 as ICMP, so either name matches.
const fn without_ip_version(protocol: u8) -> u8 {
    if protocol == 58 { 1 } else { protocol }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{Endpoint, SlotId, Version};

    #[test]
    fn a_flow_ends_alone_and_an_endpoint_with_all_its_entries() {
        let (host, web) = (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80));
        let (other_port, tenant) = (Endpoint { port: 4001, ..host }, TenantId(0));
        let flow = |source| FlowTuple { protocol: 6, source, destination: web };
        let mut mapping = [0; 64];
        mapping[..18].copy_from_slice(&Endpoint::v4([198, 19, 0, 1], 1024).to_bytes());
        let keys = [
            state_key::nat_out(tenant, 6, host),
            state_key::nat_in(tenant, 6, Endpoint::v4([198, 19, 0, 1], 1024)),
            state_key::firewall(tenant, &flow(host)),
            state_key::nat_filter(tenant, 6, host, Endpoint { port: 0, ..web }),
            state_key::firewall(tenant, &flow(other_port)),
            state_key::nat_out(tenant, 17, host),
        ];
        let flow = |one: &str, other: Option<&str>| {
            let [one, other] = [Some(one), other].map(|end| end.map(|end| end.parse().unwrap()));
            Selection::Flow(NamedFlow { protocol: 6, one: one.unwrap(), other, tenant: 0 })
        };
        let of_host = |host: &str| Selection::Host(host.parse().unwrap(), tenant);
        let (host, web) = ("10.0.0.1:4000", "192.0.2.1:80");
        let rows = [
            (flow(host, Some(web)), vec![2, 3]),
            (flow(web, Some(host)), vec![2, 3]),
            (flow(host, None), vec![0, 2, 3]),
            (of_host("10.0.0.1"), vec![0, 2, 3, 4, 5]),
            (of_host("192.0.2.1"), vec![2, 3, 4]),
            (of_host("10.0.0.2"), vec![]),
            (of_host("198.19.0.1"), vec![0, 5]),
            (of_host("::"), vec![]),
        ];
        for (wanted, expected) in rows {
            let held = |key| HeldEntry {
                shard: ShardId(1),
                is_current: true,
                key,
                value: Value::from_bytes(&mapping),
                version: Version(1),
                slot: SlotId(1),
                timer: None,
            };
            let is_held = |at: &usize| wanted.holds(&held(keys[*at]));
            let found: Vec<usize> = (0..keys.len()).filter(is_held).collect();
            assert_eq!(found, expected, "{wanted:?}");
        }
    }
}

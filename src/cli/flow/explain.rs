//! `nearstate explain`: shows everything about one flow.
//!
//! It lists the flow's entries with their owner, copies and timers, the port block of its NAT
//! mapping, and its packets that nodes dropped last. Then it builds a next packet and its reply,
//! and has a node trace them ([`super::trace`]). No state changes.

use super::named_flow::{NamedFlow, NodeEntry, endpoint, read_entries};
use super::trace::trace_at;
use crate::cli::CommandResult;
use crate::cli::nat::held_pools;
use crate::cli::node_query::{NodeQuery, live};
use crate::cli::store::entry_json;
use clap::Args;
use nearstate_nf_node::nf::entry_rules;
use nearstate_nf_node::nf::entry_words::entry_words;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::tcp::flags::{ACK, SYN};
use nearstate_nf_node::verdict::DropReason;
use nearstate_placement::limits::DROPS_MAX;
use nearstate_placement::protocol::has_ports;
use nearstate_placement::store_api::{
    DroppedPacket, FlowEnd, HeldEntry, HeldTimer, Leaving, StoreRequest, StoreResponse,
};
use nearstate_placement::{Map, Side};
use nearstate_store::pool_spec::BLOCK_PORTS;
use nearstate_store::{Address, Endpoint, Key};
use serde_json::{Value, json};
use std::process::ExitCode;

/// The options of `nearstate explain`.
#[derive(Debug, Args)]
#[command(
    after_help = "Give the inside endpoint first (behind a NAT the command finds it itself): the \
    traced packet goes from the first endpoint to the second, and the reply goes back. For a NAT64 \
    with a 96-bit prefix the second endpoint is the address behind the prefix, and the reply comes \
    from the IPv4 address in it. With one endpoint, only its entries are shown. Exit code 1 if no \
    owner holds an entry of the flow."
)]
pub(in crate::cli) struct ExplainArgs {
    #[command(flatten)]
    query: NodeQuery,
    #[command(flatten)]
    flow: NamedFlow,
}

/// A packet of the flow, the lines of its trace, and its addresses after translation if it leaves.
struct PacketTrace {
    title: String,
    lines: Vec<String>,
    leaves: Option<Leaving>,
}

/// Runs the command.
pub(in crate::cli) fn run(mut args: ExplainArgs) -> CommandResult {
    args.flow.check()?;
    let (_, map) = args.query.map()?;
    let mut keys = args.flow.keys();
    let (mut found, mut silent) = read_entries(&args.query, &map, &keys);
    if let Some(inside) = args.flow.behind_nat(found.iter().map(|(_, held)| held)) {
        if !args.query.json {
            println!("behind the NAT it is {}", inside.ends());
        }
        args.flow = inside;
        keys = args.flow.keys();
        (found, silent) = read_entries(&args.query, &map, &keys);
    }
    if let Some(turned) = args.flow.inside_first(found.iter().map(|(_, held)| &held.key)) {
        if !args.query.json {
            println!("the inside endpoint is {}", turned.one);
        }
        args.flow = turned;
    }
    let args = &args;
    // Also reads the entries behind the NAT, under the mapping's external endpoint.
    let external = external(&found);
    if let Some(external) = external {
        let new = args.flow.keys_behind_nat(external);
        let new: Vec<Key> = new.into_iter().filter(|key| !keys.contains(key)).collect();
        found.extend(read_entries(&args.query, &map, &new).0);
        keys.extend(new);
    }
    let is_known = found.iter().any(|(_, held)| held.is_current);
    let ports = external.and_then(|external| ports(args, &map, external));
    let exists = found.iter().any(|(_, held)| held.is_current && is_of_flow(&held.key));
    let traced = traces(args, (exists, is_known))?;
    let dropped = dropped(args, &map, (external, &traced));
    let told = FlowReport { found, silent, ports, traced, dropped };
    if args.query.json {
        println!("{:#}", told.as_json());
    } else {
        print!("{}", as_text(&map, &keys, &told.found));
        print!("{}", told.rest_as_text());
    }
    Ok(if is_known { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Everything that the command shows of a flow.
struct FlowReport {
    found: Vec<NodeEntry>,
    /// Members that did not answer.
    silent: Vec<String>,
    ports: Option<String>,
    traced: Vec<PacketTrace>,
    dropped: Vec<DroppedAt>,
}

impl FlowReport {
    fn as_json(&self) -> Value {
        let packets =
            self.traced.iter().map(|one| json!({ "packet": one.title, "trace": one.lines }));
        json!({
            "entries": self.found.iter().map(holding_json).collect::<Vec<Value>>(),
            "ports": self.ports,
            "dropped": self.dropped.iter().map(dropped_json).collect::<Vec<Value>>(),
            "packets": packets.collect::<Vec<Value>>(),
            "no_answer": self.silent,
        })
    }

    /// The text after the entries.
    fn rest_as_text(&self) -> String {
        let mut text = self.ports.as_ref().map_or(String::new(), |line| format!("{line}\n"));
        if !self.silent.is_empty() {
            text.push_str(&format!("no answer from {}\n", self.silent.join(", ")));
        }
        if !self.dropped.is_empty() {
            text.push_str("\npackets of this flow that were dropped last\n");
            let lines = self.dropped.iter().map(|one| format!("    {}\n", dropped_line(one)));
            text.extend(lines);
        }
        for PacketTrace { title, lines, .. } in &self.traced {
            text.push_str(&format!("\n{title}\n"));
            text.extend(lines.iter().map(|line| format!("    {line}\n")));
        }
        text
    }
}

/// Whether an entry belongs to one flow. A mapping serves all flows of an inside endpoint.
fn is_of_flow(key: &Key) -> bool {
    matches!(KeyKind::of(key), Some(KeyKind::Firewall | KeyKind::Balance | KeyKind::BalanceReply))
}

/// The external endpoint of the flow's NAT mapping, if the flow has a mapping.
fn external(found: &[NodeEntry]) -> Option<Endpoint> {
    let mappings = found.iter().filter(|(_, held)| KeyKind::of(&held.key) == Some(KeyKind::NatOut));
    let newest = mappings.max_by_key(|(_, held)| (held.is_current, held.version));
    newest.map(|(_, held)| Mapping::decode(&held.value).to)
}

/// Describes the port block of the mapping, and the ports that the inside host uses in the pool.
fn ports(args: &ExplainArgs, map: &Map, external: Endpoint) -> Option<String> {
    let (held, _) = held_pools(&args.query, map);
    let host = endpoint(args.flow.one).address;
    let holders = held.iter().flat_map(|held| &held.holders);
    let theirs = holders.filter(|holder| holder.holder == host.octets());
    let sums = theirs.fold((0, 0, 0), |(blocks, live, resting), one| {
        (blocks + one.blocks, live + one.live, resting + one.resting)
    });
    let first = external.port / BLOCK_PORTS * BLOCK_PORTS;
    let block = format!("{} ports {first} to {}", external.address, first + (BLOCK_PORTS - 1));
    Some(match sums {
        // Owners list only the hosts with the most ports.
        (0, ..) => format!("its port is of the block {block}"),
        (blocks, live, resting) => format!(
            "its port is of the block {block}; blocks of {host}: {blocks}, ports in use: {live}, \
             ports resting after use: {resting}"
        ),
    })
}

/// A dropped packet of the flow, with the node that dropped it.
type DroppedAt = (String, DroppedPacket);

/// The packets of the flow that nodes dropped last, newest first.
fn dropped(
    args: &ExplainArgs,
    map: &Map,
    (external, traced): (Option<Endpoint>, &[PacketTrace]),
) -> Vec<DroppedAt> {
    let named = [Some(args.flow.one), args.flow.other].into_iter().flatten().map(endpoint);
    // With one endpoint given, all drops of this endpoint are listed.
    let external = external.filter(|_| args.flow.other.is_some());
    let known =
        named.chain(external).map(|end| FlowEnd { address: end.address.octets(), port: end.port });
    let translated = traced.iter().filter_map(|one| one.leaves);
    let translated = translated.flat_map(|left| [left.source, left.destination]);
    let mut ends: Vec<FlowEnd> = Vec::new();
    for end in known.chain(translated) {
        if !ends.contains(&end) {
            ends.push(end);
        }
    }
    let request = StoreRequest::Drops { protocol: args.flow.protocol, ends };
    let mut all = Vec::new();
    for (member, answer) in args.query.ask_each(&mut live(map), &request) {
        if let Ok(StoreResponse::Drops(told)) = answer {
            all.extend(told.into_iter().map(|one| (member.label(), one)));
        }
    }
    all.sort_by_key(|(_, one)| one.ago_ms);
    all.truncate(DROPS_MAX);
    all
}

fn end_of(end: FlowEnd) -> Endpoint {
    Endpoint { address: Address::from_octets(end.address), port: end.port }
}

fn dropped_line((node, one): &DroppedAt) -> String {
    let DroppedPacket { ago_ms, side, source, destination, reason } = one;
    let from = if *side == Side::Inside { "inside" } else { "outside" };
    let known = DropReason::ALL.iter().find(|known| known.name() == reason);
    format!(
        "{} ago at {node}, from {from}: {} -> {}: {reason}: {}",
        seconds(*ago_ms),
        end_of(*source),
        end_of(*destination),
        known.map_or("a drop reason of another version", |known| known.meaning())
    )
}

fn dropped_json((node, one): &DroppedAt) -> Value {
    json!({
        "node": node,
        "ago_ms": one.ago_ms,
        "from_inside": one.side == Side::Inside,
        "source": end_of(one.source).to_string(),
        "destination": end_of(one.destination).to_string(),
        "reason": one.reason,
    })
}

/// Traces the flow's next packet, or its first one if no node knows the flow, and the reply to it.
/// Another flow may have made a mapping of the same inside endpoint.
fn traces(
    args: &ExplainArgs,
    (exists, has_mapping): (bool, bool),
) -> Result<Vec<PacketTrace>, Box<dyn std::error::Error>> {
    let Some(other) = args.flow.other else { return Ok(Vec::new()) };
    let protocol = args.flow.protocol;
    let words = match protocol {
        6 if !exists => "the segment that opens the connection (SYN), from the inside",
        _ if !has_mapping => "the first packet, from the inside",
        6 => "a TCP segment with ACK, from the inside",
        _ => "the next packet, from the inside",
    };
    let trace = |(words, side), (from, to), frame: Option<Vec<u8>>| {
        let Some(frame) = frame else { return Ok(None) };
        let (lines, leaves) = trace_at(&args.query.cluster, &args.query.node, side, frame)?;
        let title = format!("{words}: {from} -> {to}");
        Ok::<_, Box<dyn std::error::Error>>(Some(PacketTrace { title, lines, leaves }))
    };
    let ends = (endpoint(args.flow.one), endpoint(other));
    let frame = packet(protocol, (false, exists), ends);
    let next = trace((words, Side::Inside), ends, frame)?;
    // A flow without entries gets no reply.
    let left = next.as_ref().and_then(|next| next.leaves).filter(|_| exists || has_mapping);
    let answer = match left {
        None => None,
        Some(Leaving { side, source, destination }) => {
            let words = match side {
                Side::Inside => "the reply, from the inside",
                Side::Outside => "the reply, from the outside",
            };
            let ends = (end_of(destination), end_of(source));
            trace((words, side), ends, packet(protocol, (true, true), ends))?
        }
    };
    // Where more than the mapping is wanted, the first packet has to leave before any answer.
    let answer = answer.filter(|answer| exists || answer.leaves.is_some());
    Ok(next.into_iter().chain(answer).collect())
}

/// Builds a packet of a flow. Returns `None` for unknown protocols and mixed address families.
fn packet(
    protocol: u8,
    (is_answer, is_known): (bool, bool),
    (from, to): (Endpoint, Endpoint),
) -> Option<Vec<u8>> {
    if from.ipv4().is_some() != to.ipv4().is_some() {
        return None;
    }
    // A TCP connection begins with a SYN.
    let flags = if is_answer || is_known { ACK } else { SYN };
    Some(match (protocol, is_answer) {
        (6, _) => PacketBuilder::tcp(from, to).flags(flags).build(),
        (17, _) => PacketBuilder::udp(from, to).build(),
        (1 | 58, false) => PacketBuilder::echo_request(from, to).build(),
        // The identifier of an echo reply is the port of the endpoint that receives the reply.
        (1 | 58, true) => PacketBuilder::echo_reply(Endpoint { port: to.port, ..from }, to).build(),
        (other, _) if !has_ports(other) => PacketBuilder::other(from, to, other).build(),
        _ => return None,
    })
}

fn holding_json((node, held): &NodeEntry) -> Value {
    let mut entry = entry_json(held);
    entry["node"] = node.as_str().into();
    entry["ttl_s"] = held.timer.map(|timer| timer.ttl_s).into();
    // Entries without a lifetime have no last-seen time.
    entry["idle_ms"] = held.timer.filter(|timer| timer.ttl_s > 0).map(|t| t.idle_ms).into();
    entry
}

fn as_text(map: &Map, keys: &[Key], found: &[NodeEntry]) -> String {
    let mut text = String::new();
    for key in keys {
        let held: Vec<&NodeEntry> = found.iter().filter(|(_, held)| held.key == *key).collect();
        let Some((_, newest)) = held.iter().max_by_key(|(_, one)| (one.is_current, one.version))
        else {
            continue;
        };
        text.push_str(&format!("{}\n", state_key::words(key)));
        text.push_str(&format!("    {}\n", location(map, newest, &held)));
        text.push_str(&format!(
            "    version {}: {}\n",
            newest.version.0,
            entry_words(&newest.key, Some(&newest.value))
        ));
        if let Some((packets, bytes)) = entry_rules::counted(key, &newest.value) {
            text.push_str(&format!(
                "    packets {packets}, bytes {bytes}: those that kept it alive\n"
            ));
        }
        if let Some(timer) = newest.timer {
            text.push_str(&format!("    {}\n", lifetime(timer)));
        }
    }
    if found.is_empty() {
        text.push_str("no node that answers holds an entry of this flow\n");
    }
    text
}

/// Describes an entry's slot and shard, its owner and its copies.
fn location(map: &Map, newest: &HeldEntry, held: &[&NodeEntry]) -> String {
    let names = |is_owner: bool| {
        let those = held.iter().filter(|(_, one)| one.is_current == is_owner);
        let names: Vec<String> = those
            .map(|(node, one)| match one.version == newest.version {
                true => node.clone(),
                false => format!("{node} (version {})", one.version.0),
            })
            .collect();
        names.join(", ")
    };
    let or = |names: String, none: &str| if names.is_empty() { none.to_owned() } else { names };
    format!(
        "slot {}, {} in map {}: owned by {}, copies at {}",
        newest.slot.0,
        newest.shard,
        map.epoch.0,
        or(names(true), "nobody that answers"),
        or(names(false), "no other node")
    )
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

/// Describes an entry's lifetime.
fn lifetime(HeldTimer { ttl_s, idle_ms }: HeldTimer) -> String {
    if ttl_s == 0 {
        return "lives until it is removed".to_owned();
    }
    let left_ms = (u64::from(ttl_s) * 1000).saturating_sub(idle_ms);
    format!(
        "last used {} ago, timeout {ttl_s} s: ends in {} without another packet",
        seconds(idle_ms),
        seconds(left_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{ShardId, SlotId, TenantId, Version};

    #[test]
    fn lifetimes_are_shown_in_seconds() {
        let told = lifetime(HeldTimer { ttl_s: 300, idle_ms: 12_345 });
        assert!(
            told.contains("last used 12.3 s ago") && told.contains("ends in 287.6 s"),
            "{told}"
        );
        assert!(lifetime(HeldTimer { ttl_s: 1, idle_ms: 5_000 }).contains("ends in 0.0 s"));
        assert!(lifetime(HeldTimer { ttl_s: 0, idle_ms: 9 }).contains("until it is removed"));
    }

    #[test]
    fn packets_are_built_for_every_protocol_of_a_chain() {
        let ends = (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80));
        for protocol in [1, 6, 17, 132] {
            for way in [(false, false), (true, true)] {
                let frame = packet(protocol, way, ends).unwrap();
                let parsed = nearstate_nf_node::packet::parse(&frame).unwrap();
                assert_eq!(parsed.tuple.protocol, protocol);
            }
        }
        let v6 = Endpoint::new("2001:db8::1".parse().unwrap(), 80);
        assert_eq!(packet(6, (false, true), (ends.0, v6)), None);
    }

    #[test]
    fn an_echo_reply_has_the_identifier_of_its_destination() {
        let external = Endpoint::v4([198, 51, 100, 7], 2048);
        let reply = packet(1, (true, true), (Endpoint::v4([8; 4], 7), external)).unwrap();
        let parsed = nearstate_nf_node::packet::parse(&reply).unwrap();
        assert_eq!(parsed.tuple.destination, external);
    }

    #[test]
    fn an_entry_is_shown_with_its_owner_and_copies_with_older_versions() {
        let key = state_key::nat_out(TenantId(0), 17, Endpoint::v4([10, 0, 0, 1], 4000));
        let held = |version, is_current| HeldEntry {
            shard: ShardId(2),
            is_current,
            key,
            value: nearstate_store::Value::ZERO,
            version: Version(version),
            slot: SlotId(5),
            timer: is_current.then_some(HeldTimer { ttl_s: 300, idle_ms: 0 }),
        };
        let found = [
            ("n1".to_owned(), held(7, false)),
            ("n2".to_owned(), held(9, true)),
            ("n3".to_owned(), held(9, false)),
        ];
        let text = as_text(&Map::unformed(), &[key], &found);
        assert!(text.contains("owned by n2, copies at n1 (version 7), n3"), "{text}");
        assert!(text.contains("version 9:") && text.contains("packets 0"), "{text}");
        assert!(as_text(&Map::unformed(), &[key], &[]).contains("no node"));
    }
}

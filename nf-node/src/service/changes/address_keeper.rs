//! Carries out changes of external addresses and port forwards in a running cluster.
//!
//! The settings say what is to become of addresses ([`crate::config::address_plan`]). The node that
//! owns the system shard does the rest, in this order:
//!
//! 1. It waits until all members process packets by the newest settings. They then know the new
//!    addresses, whichever node an answer to one of them reaches. A change that only reserves ports
//!    need not wait.
//! 2. It orders the new pools in all shards. From then on hosts get ports of new addresses, and
//!    none of closing ones.
//! 3. It counts the mappings of closing addresses, and looks for mappings with the port of a new
//!    forward. When there are none left, it changes the plan: the NAT has lost the address, or the
//!    forward is in force.
//! 4. It asks for the ports that have drained, and changes the plan so that they pass to their new
//!    slots ([`crate::config::port_tables`]). That begins the steps again.
//! 5. It frees the blocks of earlier forwards, once all members process packets without these.
//!
//! Each step can be repeated, so another node can continue at any time.

use super::cluster_level::ask_levels;
use super::ordered_pools::PoolOrder;
use super::port_passing;
use crate::chain::live_pools::{PoolParts, SettingsInForce};
use crate::config::address_plan::{AddressPlan, Addresses, addresses_of};
use crate::config::port_tables::{Drained, PortTables};
use crate::config::static_mapping::StaticConfig;
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use crate::service::state::cluster_shape::ClusterShape;
use crate::service::state::in_force::InForce;
use crate::service::state::node_state::NodeState;
use crate::service::state::unpooled_mappings;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use core::time::Duration;
use nearstate_placement::Map;
use nearstate_placement::messages::questions::{
    Answer, ClosingMappings, MemberLevel, PortsLeft, Question, RESERVED_PORTS_TOLD_MAX,
};
use nearstate_placement::system::settings::{Settings, SettingsCommand, SettingsReply};
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::host::world;
use nearstate_store::pools::port_class;
use nearstate_store::{ShardId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Pause before the next look at members and mappings.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for the answer of a shard's owner.
const PORTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest pause between two searches for drained ports. Each find costs a version of the settings.
const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time after which slots wait for other ports. Short flows have ended and rested by then.
const DRAIN_PATIENCE: Duration = Duration::from_secs(300);

/// What the keeper has done while this node owned the system shard.
#[derive(Default)]
struct Done {
    /// The version of the pools that all shards have.
    pools: u64,
    /// When it last searched for drained ports.
    searched: Option<Time>,
    /// Since when slots that still need a closing address have waited for the same ports.
    chosen: Option<Time>,
}

/// What a look at the shards has found.
#[derive(Default)]
struct Found {
    /// The next plan, if mappings of closing addresses or waiting forwards have ended.
    ended: Option<AddressPlan>,
    drained: Vec<Drained>,
    /// Whether slots have waited too long for ports that do not drain.
    is_overdue: bool,
}

/// Carries out the plan of the newest settings while this node owns the system shard. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let mut all = state.cluster.view.follow_settings();
    let mut done = Done::default();
    let mut told = None;
    loop {
        let settings = all.borrow_and_update().clone();
        if settings.address_plan.is_empty() {
            if all.changed().await.is_err() {
                return core::future::pending().await;
            }
            continue;
        }
        let reason = keep(state, &settings, &mut done).await.err();
        if reason != told
            && let Some(reason) = &reason
        {
            tracing::info!(%reason, "a change of external addresses is not complete yet");
        }
        told = reason;
        // A changed plan is looked at once. Other changes show only in the answers of other nodes.
        let _ = tokio::time::timeout(PAUSE, all.changed()).await;
    }
}

/// Does the next steps.
async fn keep(state: &NodeState, settings: &Arc<Settings>, done: &mut Done) -> Result<(), Refusal> {
    state.cluster.running_store()?;
    if !state.cluster.owns_system_shard() {
        *done = Done::default();
        state.waiting_pools.store(0, Ordering::Relaxed);
        return Ok(());
    }
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    let mut tables = PortTables::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    let slots = state.cluster.view.map().slots;
    let pause = drain_pause(settings);
    let searches = tables.is_draining() && done.searched.is_none_or(|last| is_over(last, pause));
    if searches {
        done.searched = Some(boot_now());
    }
    if done.pools < plan.version {
        order_new_pools(state, settings).await?;
        done.pools = plan.version;
        tracing::info!(version = plan.version, "all shards give out ports by the new addresses");
    } else if searches && pause == DRAIN_PAUSE_MAX {
        // The time of an idle shard stands still, and its ports rest until its log gets an entry.
        order_pools_by_map(&state.cluster, settings).await?;
    }
    let open = tables.open_addresses();
    let needed = addresses_of(&plan.closing).find(|address| open.contains(address));
    let Some(mut found) = look(state, &plan, &open, searches).await? else { return Ok(()) };
    done.chosen = needed.and(done.chosen.or_else(|| Some(boot_now())));
    found.is_overdue =
        done.chosen.take_if(|since| searches && is_over(*since, DRAIN_PATIENCE)).is_some();
    if found.ended.is_some() || !found.drained.is_empty() || found.is_overdue {
        let known = settings.clone();
        let next = world::compute(async move { next_plan(&known, found, slots) });
        let next = next.await.map_err(Refusal::for_now)?.map_err(Refusal::for_good)?;
        if next != settings.address_plan {
            return replace_plan(&state.cluster, settings.number(), next).await;
        }
    }
    if tables.free_blocks() && late_member(state, settings).await.is_none() {
        let plan = AddressPlan { version: settings.number() + 1, ..plan };
        return replace_plan(&state.cluster, settings.number(), tables.text_with(&plan)).await;
    }
    needed.map_or(Ok(()), |address| {
        Err(Refusal::for_now(format!(
            "some slots give out ports of {address} until hosts free the ports that these slots get"
        )))
    })
}

fn is_over(since: Time, pause: Duration) -> bool {
    u128::from(boot_now().since_ns(since)) >= pause.as_nanos()
}

/// Asks the shards for ended mappings, and for drained ports if it `searches`. Returns `None` if
/// slots move, because such a slot could be missed in both shards.
async fn look(
    state: &NodeState,
    plan: &AddressPlan,
    open: &Addresses,
    searches: bool,
) -> Result<Option<Found>, Refusal> {
    let map = state.cluster.view.map();
    if !map.moves.is_empty() {
        return Ok(None);
    }
    let mut found =
        Found { ended: look_for_ended(state, &map, plan, open).await?, ..Found::default() };
    if searches {
        found.drained = port_passing::ask_all(state, &map, plan.version).await?;
    }
    Ok((state.cluster.view.map().epoch == map.epoch).then_some(found))
}

/// Returns the pause between two searches for drained ports. It grows with the age of the settings.
fn drain_pause(settings: &Settings) -> Duration {
    let applied_s = settings.newest().map_or(0, |newest| newest.applied_s);
    let age = Duration::from_secs((wall_ms() / 1000).abs_diff(applied_s));
    DRAIN_PAUSE_MAX.min(age / 4)
}

/// Returns a member that does not decide by these settings, if possible a silent one.
async fn late_member(state: &NodeState, settings: &Settings) -> Option<MemberLevel> {
    let members = ask_levels(state, &state.cluster.view.map()).await.into_iter();
    members.filter(|it| it.settings < settings.number()).min_by_key(|it| it.level.is_some())
}

/// Orders new pools, once all members know them or if they only reserve ports.
async fn order_new_pools(state: &NodeState, settings: &Arc<Settings>) -> Result<(), Refusal> {
    let order = PoolOrder::of(state, settings.clone()).await?;
    if !order.only_reserves()
        && let Some(MemberLevel { member, level, .. }) = late_member(state, settings).await
    {
        if level.is_none() {
            state.waiting_pools.store(settings.number(), Ordering::Relaxed);
        }
        return Err(Refusal::for_now(format!("{member} does not decide by the newest settings")));
    }
    state.waiting_pools.store(0, Ordering::Relaxed);
    order.record(state).await?;
    order_pools_by_map(&state.cluster, settings).await
}

/// Orders the pools of these settings in all shards of the map.
async fn order_pools_by_map(cluster: &Cluster, settings: &Arc<Settings>) -> Result<(), Refusal> {
    let shape = || {
        let map = cluster.view.map();
        ClusterShape { slots: map.slots, shards: map.shards.len().saturating_sub(1) as u16 }
    };
    let ordered = shape();
    order_pools(cluster, settings.clone(), ordered).await?;
    // A new shard may have got its pools from a shard that still had the old ones.
    (shape() == ordered).then_some(()).ok_or_else(|| Refusal::for_now("a shard has been added"))
}

/// Orders the pools of these settings in the shards of a cluster. Spare tables have no owner that
/// could answer.
pub(super) async fn order_pools(
    cluster: &Cluster,
    settings: Arc<Settings>,
    ClusterShape { slots, shards }: ClusterShape,
) -> Result<(), Refusal> {
    let pools = world::compute(async move {
        InForce::read(&settings)?.parts().shard_pools(slots).map_err(|error| error.to_string())
    });
    let Some(pools) = pools.await.map_err(Refusal::for_now)?.map_err(Refusal::for_good)? else {
        return Ok(());
    };
    let store = cluster.running_store()?;
    for shard in (1..=shards).map(ShardId) {
        store.set_pools(shard, &pools).await.map_err(Refusal::for_now)?;
    }
    Ok(())
}

/// Returns the text of the plan after mappings have ended and ports have drained.
fn next_plan(settings: &Settings, found: Found, slots: u32) -> Result<String, String> {
    let now = InForce::read(settings)?;
    let rows = now.parts().rows(slots).map_err(|error| error.to_string())?;
    let mut plan = found.ended.unwrap_or_else(|| now.plan.clone());
    let mut tables = now.tables.after_draining(&rows, &plan, &now.newest, found.drained);
    if found.is_overdue {
        tables = tables.with_other_ports(&rows, &plan, &now.newest);
    }
    let parts = PoolParts {
        settings: SettingsInForce { plan: &plan, ..now.parts().settings },
        tables: &tables,
    };
    if tables.kept().len() > 0 && parts.shard_pools(slots).is_err() {
        // The ports pass once the kept blocks are free.
        tables = now.tables.clone();
    }
    if tables != now.tables {
        plan.version = settings.number() + 1;
    }
    Ok(tables.text_with(&plan))
}

/// Asks all shards for mappings of closing addresses and waiting forwards. Returns the next plan,
/// if some have ended. Some slot still gives out ports of the `open` addresses.
async fn look_for_ended(
    state: &NodeState,
    map: &Map,
    plan: &AddressPlan,
    open: &Addresses,
) -> Result<Option<AddressPlan>, Refusal> {
    if plan.closing.is_empty() && plan.waiting.is_empty() {
        return Ok(None);
    }
    let mut mappings = BTreeMap::new();
    let mut reserved = Vec::new();
    for number in 1..map.shards.len() as u16 {
        let left = ask_ports(state, map, ShardId(number)).await?;
        for one in left.closing {
            *mappings.entry(one.address).or_insert(0) += one.mappings;
        }
        reserved.extend(left.reserved);
    }
    // An address that no shard has named is not closing there yet.
    let is_unused = |address| mappings.get(&address) == Some(&0) && !open.contains(&address);
    Ok(plan.after_mappings_ended(is_unused, |mapping| {
        port_of(mapping).is_none_or(|port| !reserved.contains(&port))
    }))
}

/// Returns protocol and first external endpoint of a port forward, which stand for all its ports.
fn port_of(mapping: &StaticConfig) -> Option<(u8, SocketAddrV4)> {
    let IpAddr::V4(address) = mapping.external.address else { return None };
    Some((mapping.protocol?.number(), SocketAddrV4::new(address, mapping.external.port?)))
}

async fn ask_ports(state: &NodeState, map: &Map, shard: ShardId) -> Result<PortsLeft, Refusal> {
    let unknown = || port_passing::silent_owner(shard);
    let (owner, _) = map.shard(shard).and_then(|shard| shard.owner).ok_or_else(unknown)?;
    let left = if owner == state.cluster.me {
        ports_left(state, shard).await
    } else {
        let question = Question::PortsLeft { shard: shard.0 }.encode();
        let answer =
            state.cluster.call(owner, question, PORTS_TIMEOUT).await.ok_or_else(unknown)?;
        match Answer::decode(&answer) {
            Ok(Answer::PortsLeft(left)) => Some(left),
            _ => None,
        }
    };
    left.filter(|left| left.is_owner).ok_or_else(unknown)
}

async fn replace_plan(cluster: &Cluster, after: u64, address_plan: String) -> Result<(), Refusal> {
    let next = AddressPlan::from_text(&address_plan).map_err(Refusal::for_good)?;
    let command = SettingsCommand::PlanAddresses { after, address_plan };
    match cluster.command_settings(&command).await? {
        SettingsReply::Done { version, .. } => {
            let closing = next.closing.len();
            let waiting = next.waiting.len();
            tracing::info!(version, closing, waiting, "the plan of external addresses has changed");
            Ok(())
        }
        // The settings have changed meanwhile. The next look uses the new ones.
        SettingsReply::Refused(refusal) => Err(Refusal::for_now(refusal)),
    }
}

/// Returns the ports of a shard that mappings use although no host gets them any longer. `None`
/// if this node does not own the shard.
pub(crate) async fn ports_left(state: &NodeState, shard: ShardId) -> Option<PortsLeft> {
    let replica = state.tables.get(shard)?;
    let left = state.cluster.store()?.ports_left(shard).await?;
    let plan = AddressPlan::from_text(&state.cluster.view.settings().address_plan).ok()?;
    // To the shards, lost addresses are closing for ever.
    let is_closing: BTreeSet<Ipv4Addr> = addresses_of(&plan.closing).collect();
    let mut closing = BTreeMap::new();
    for one in left.closing.iter().filter(|one| is_closing.contains(&one.address)) {
        *closing.entry(one.address).or_insert(0) += one.live;
    }
    let reader = replica.reader.clone();
    let mut held = BTreeSet::from_iter(left.reserved);
    let awaited = BTreeSet::from_iter(plan.waiting.iter().map(|it| it.external.address));
    let counted = world::compute(async move {
        let is_needed = !closing.is_empty() || !awaited.is_empty();
        for one in is_needed.then(|| unpooled_mappings::all(&reader)).into_iter().flatten() {
            let address = *one.external.ip();
            closing.entry(address).and_modify(|mappings| *mappings += 1);
            let class = one.class.filter(|_| awaited.contains(&address.into()));
            held.extend(class.map(|class| (class, endpoint_bytes(address, one.external.port()))));
        }
        (closing.into_iter(), held)
    });
    let (closing, held) = counted.await.ok()?;
    let blocked = plan.waiting.iter().filter_map(|forward| {
        let (protocol, first) = port_of(forward)?;
        let class = port_class(protocol)?;
        let key = |port| (class, endpoint_bytes(*first.ip(), port));
        let last = *forward.external_ports().ports()?.end();
        held.range(key(first.port())..=key(last)).next().map(|_| (protocol, first))
    });
    // Check the lease after the reads.
    (boot_now() < replica.lease.until()).then(|| PortsLeft {
        is_owner: true,
        closing: closing.map(|(address, mappings)| ClosingMappings { address, mappings }).collect(),
        reserved: blocked.take(RESERVED_PORTS_TOLD_MAX).collect(),
    })
}

const fn endpoint_bytes(address: Ipv4Addr, port: u16) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [a, b, c, d, (port >> 8) as u8, port as u8]
}

//! Runs the steering program in the kernel on generated packets, and compares its slots with those
//! of the nodes.

use super::program::Program;
use super::settings_follower::{Rules, SettingsFollower};
use super::*;
use nearstate_control::{ApplyOptions, SettingsDocument};
use nearstate_nf_node::packet::headers::ipv4::Ipv4Packet;
use nearstate_nf_node::packet::{PacketBuilder, parse, parse_fragment};
use nearstate_nf_node::service::{self, ChainSteering, Ready, Stop};
use nearstate_placement::{Affinity, ServiceMap, StaticMap, StaticMapping, StaticRange, Steering};
use nearstate_store::pools::{PORTS_PER_ADDRESS, PortRun};
use nearstate_store::splitmix::splitmix64;
use nearstate_store::{Endpoint, PoolId, PoolSpec, SlotId, TenantId};
use nearstate_test_rig::node_file::{self, NodeFile};
use std::net::{Ipv4Addr, Ipv6Addr};
use tokio::sync::oneshot;
use tokio::time::timeout;

const SLOTS: u32 = 1024;
/// Timeout of a whole test. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Pseudo-random numbers, equal in each run.
pub(super) struct Numbers(pub(super) u64);

impl Numbers {
    fn below(&mut self, limit: u32) -> u32 {
        (splitmix64(&mut self.0) % u64::from(limit)) as u32
    }

    /// Returns an endpoint that is often an external one, with a port at the edge of a rule.
    pub(super) fn end_v4(&mut self) -> Endpoint {
        let edges = [0, 443, 1023, 1024, 8442, 8443, 8444, u16::MAX];
        let port = edges.get(self.below(24) as usize).copied();
        let port = port.unwrap_or_else(|| self.below(1 << 16) as u16);
        let last = self.below(18) as u8;
        Endpoint::v4(if self.below(5) == 0 { [10, 0, 0, last] } else { [198, 19, 0, last] }, port)
    }

    fn end_v6(&mut self) -> Endpoint {
        let host = u128::from(self.below(1 << 16)) << 56 | u128::from(self.below(4));
        let address = Ipv6Addr::from_bits(0x2001_0db8 << 96 | host);
        Endpoint::new(address.into(), self.below(1 << 16) as u16)
    }

    fn frame(&mut self) -> Vec<u8> {
        let is_v4 = self.below(5) > 0;
        let [from, to] = [(); 2].map(|()| if is_v4 { self.end_v4() } else { self.end_v6() });
        let kind = self.below(10);
        let packet = match kind {
            0..3 => PacketBuilder::tcp(from, to),
            3 => PacketBuilder::echo_request(from, to),
            4 => PacketBuilder::echo_reply(to, to),
            5 => PacketBuilder::other(from, to, 50),
            _ => PacketBuilder::udp(from, to),
        };
        let mut frame = packet.payload(&[7; 16]).build();
        if is_v4 && kind == 9 {
            // The last fragment, at offset 800.
            frame[20..22].copy_from_slice(&100_u16.to_be_bytes());
            Ipv4Packet::new_unchecked(&mut frame[14..]).fill_checksum();
        }
        frame
    }
}

const fn external(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 19, 0, last)
}

/// Returns a chain with all kinds of ranges: two equally divided rows with a lost address, a table
/// with gaps and parts of blocks, and static mappings in and beside the pools.
pub(super) fn chain(affinity: Affinity, numbers: &mut Numbers) -> ChainSteering {
    let list = |lasts: &[u8]| lasts.iter().copied().map(external).collect::<Vec<_>>();
    let first = PoolSpec::new(PoolId(0), list(&[0, 1, 2, 3, 4]), SLOTS, 4).unwrap();
    let first = first.with_subscriber_bits([56, 64, 128][numbers.below(3) as usize]).unwrap();
    let row = first.another_row(PoolId(2), list(&[5])).unwrap();
    let mut runs = Vec::new();
    let mut end = 0;
    while end < 6 * PORTS_PER_ADDRESS - 700 {
        let start = end + if numbers.below(8) == 0 { 64 } else { 0 };
        end = start + 1 + numbers.below(600);
        runs.push(PortRun::new(start..end, SlotId(numbers.below(SLOTS) as u16), true));
    }
    let table = first.another_row(PoolId(3), list(&[6])).unwrap();
    let table = table.with_runs(list(&[11, 6, 8, 7, 10, 9]), runs).unwrap();
    let lost = list(&[numbers.below(5) as u8, 8]);
    let pools = [first, row, table].map(|pool| pool.without_addresses(lost.iter().copied()));
    let mapping = |last, inside: &str, port| StaticMapping {
        external: external(last),
        inside: inside.parse().unwrap(),
        port,
    };
    let mappings = [
        mapping(12, "10.0.0.1", None),
        mapping(10, "2001:db8:0:1ff::2", None),
        mapping(1, "10.0.0.3", Some((6, 8443, 443))),
        mapping(1, "10.0.0.4", Some((17, 8443, 443))),
        mapping(7, "10.0.0.5", Some((17, 8443, 443))),
        mapping(13, "10.0.0.6", Some((17, 443, 443))),
    ];
    let ranges =
        mappings.map(|first| StaticRange::new(first, [0, 1, 9000][numbers.below(3) as usize]));
    let steering = Steering::new(numbers.below(u32::MAX), SLOTS, affinity, pools.into())
        .with_static_map(StaticMap::of_ranges(&ranges).unwrap());
    ChainSteering::new(steering, TenantId(7), vec!["10.0.0.0/27".parse().unwrap()])
}

/// Adds services, backends and source NAT, at the endpoints of some of the next frames.
pub(super) fn with_balancer(mut chain: ChainSteering, numbers: &Numbers) -> ChainSteering {
    let mut ahead = Numbers(numbers.0);
    let tuples = (0..900).filter_map(|_| Some(parse(&ahead.frame()).ok()?.tuple));
    let tuples: Vec<_> = tuples.filter(|it| [6, 17].contains(&it.protocol)).collect();
    let services = tuples.iter().step_by(3).map(|it| (it.protocol, it.destination));
    let backends = tuples.iter().step_by(2).map(|it| (it.protocol, it.source));
    let sources = tuples.iter().step_by(50).map(|it| it.destination.address);
    let map = ServiceMap::new(services, backends).with_sources(sources);
    chain.steering = chain.steering.with_service_map(Some(map.into()));
    chain
}

#[test]
fn the_program_agrees_with_the_nodes_on_every_kind_of_steering() {
    if !nearstate_test_needs::root() {
        return;
    }
    let mut numbers = Numbers(1);
    for side in [Side::Inside, Side::Outside] {
        let mut program = Program::for_slots(side);
        assert_eq!(program.slot_of(&numbers.frame()), None, "it has no rules yet");
        let nat = Affinity::InsideHost;
        let balancer = Affinity::OutsideEndpoint;
        let affinities =
            [nat, Affinity::FiveTuple, balancer, nat, nat, nat, balancer, nat, nat, nat];
        for (round, affinity) in affinities.into_iter().enumerate() {
            let mut chain = chain(affinity, &mut numbers);
            if round >= 8 {
                // In the second of these rounds, all pools belong to a NAT64.
                chain.steering = chain.steering.with_connections_of(Some(PoolId(round as u8 - 8)));
            }
            if (3..7).contains(&round) || round == 8 {
                chain = with_balancer(chain, &numbers);
            }
            let rules = Rules { chain: chain.clone(), gateway: None, version: None };
            program.set_rules(&rules).unwrap();
            // A new map leaves the rules as they are.
            program.set_owners(&[0; 4]).unwrap();
            for _ in 0..3000 {
                let frame = numbers.frame();
                let whole = parse(&frame).or_else(|_| parse_fragment(&frame).map(|it| it.parsed));
                // Nodes drop some packets, such as those with port 0.
                let Ok(parsed) = whole else { continue };
                // Only a hairpin inside a node has one address at both ends.
                if parsed.tuple.source.address == parsed.tuple.destination.address && round >= 3 {
                    continue;
                }
                let expected = chain.steering.slot(chain.tenant, side, &parsed.tuple);
                assert_eq!(program.slot_of(&frame), Some(expected), "{}", parsed.tuple);
            }
        }
    }
}

/// Returns the settings of a NAT with these addresses, and further lines.
fn nat(addresses: &str, more: &str) -> String {
    format!("[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [{addresses}]\n{more}")
}

/// Runs a node in this process until the sender is dropped.
async fn start_node(file: NodeFile<'_>) -> (Ready, oneshot::Sender<()>, impl Future + use<>) {
    let config = NodeConfig::parse(&file.to_string()).unwrap();
    let (stop, stopped) = oneshot::channel();
    let (tell, told) = oneshot::channel();
    let asked = Box::pin(async { stopped.await.unwrap_or(()) });
    let stopping = Stop { asked, at_once: Box::pin(std::future::pending()) };
    let on_ready = Box::new(|ready: &Ready| tell.send(ready.clone()).unwrap());
    let ended = tokio::spawn(service::run(config, on_ready, stopping));
    (told.await.unwrap(), stop, ended)
}

/// A steerer's program for the outside, and the cluster that it follows.
struct Followed {
    cluster: ClusterClient,
    follower: SettingsFollower,
    program: Program,
    rules: Rules,
}

impl Followed {
    async fn take_next(&mut self) {
        self.rules = self.follower.next().await;
        self.program.set_rules(&self.rules).unwrap();
    }

    /// Compares the program with the traces of a node. Returns false if the settings have changed
    /// meanwhile, as they do while ports pass to other slots.
    async fn compare(&mut self, numbers: &mut Numbers) -> bool {
        let version = self.rules.version.unwrap();
        self.cluster.wait_until_in_force(version).await.unwrap();
        let mut wrong = Vec::new();
        let mut compared = 0;
        while compared < 150 {
            let frame = numbers.frame();
            let slot = self.program.slot_of(&frame).unwrap();
            let lines = self.cluster.trace(Side::Outside, frame).await.unwrap().lines;
            let Some(line) = lines.iter().find(|line| line.starts_with("state ")) else { continue };
            compared += 1;
            if !line.ends_with(&format!(" in {slot}")) {
                wrong.push((slot, lines));
            }
        }
        let is_current = self.cluster.settings(None).await.unwrap().version == version;
        assert!(!is_current || wrong.is_empty(), "version {version}: {wrong:#?}");
        is_current
    }

    /// Follows the settings until they have this property, and compares the slots of all versions.
    async fn follow_until(&mut self, numbers: &mut Numbers, is_so: impl Fn(&Steering) -> bool) {
        while !(self.compare(numbers).await && is_so(&self.rules.chain.steering)) {
            self.take_next().await;
        }
    }
}

fn own_addresses(steering: &Steering) -> usize {
    steering.pools().iter().flat_map(PoolSpec::own_addresses).count()
}

async fn follow_a_cluster_and_its_successor() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let form = node_file::form(1);
    let rest = format!("steer-seed = 77\n{}", nat("'198.19.0.0/30'", ""));
    let file = NodeFile { rest: &rest, ..NodeFile::new("steered", "n1", old.path(), &form) };
    let (ready, stop, ended) = start_node(file).await;
    let cluster = ClusterClient::new(Target::new("steered", vec![ready.listen.into()]));
    let mut maps = cluster.watch_map(Epoch(0));
    let (newest, known) = watch::channel(maps.next_map().await);
    let mut follower = SettingsFollower::new(cluster.clone(), known, None, Side::Outside);
    let rules = follower.first().await.unwrap();
    let mut program = Program::for_slots(Side::Outside);
    program.set_rules(&rules).unwrap();
    let mut followed = Followed { cluster: cluster.clone(), follower, program, rules };
    let numbers = &mut Numbers(2);

    let statics = "static = [{ external = '198.19.0.16', inside = '10.0.0.9' }, \
                   { external = '198.19.0.9:8443', inside = '10.0.0.8:53', protocol = 'udp' }]";
    for (addresses, more, count) in [
        ("'198.19.0.0/30', '198.19.0.8/29'", "", 12),
        ("'198.19.0.1', '198.19.0.8/30'", statics, 5),
        ("'198.19.0.4/30', '198.19.0.9', '198.19.0.0'", statics, 6),
    ] {
        let document = SettingsDocument::parse(nat(addresses, more).as_bytes()).unwrap();
        cluster.apply_settings(&document, &ApplyOptions::default()).await.unwrap();
        let is_complete = |steering: &Steering| {
            own_addresses(steering) == count
                && steering.static_map().mappings().count() == more.matches("external").count()
        };
        followed.follow_until(numbers, is_complete).await;
        assert!(followed.rules.chain.steering.pools()[0].allotted_runs().is_some());
    }

    drop(stop);
    ended.await;
    let rest = format!("steer-seed = 78\n{}", nat("'198.19.0.0/28'", ""));
    let form = form.replace("64", "128");
    let file = NodeFile { rest: &rest, ..NodeFile::new("steered", "n1", new.path(), &form) };
    let (_, stop, ended) = start_node(NodeFile { listen: ready.listen.to_string(), ..file }).await;
    while newest.borrow().slots != 128 {
        newest.send_replace(maps.next_map().await);
    }
    followed.take_next().await;
    followed.follow_until(numbers, |steering| own_addresses(steering) == 16).await;
    drop(stop);
    ended.await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_agrees_with_a_node_after_each_change_of_addresses_and_in_a_new_cluster() {
    if nearstate_test_needs::root() {
        timeout(TIMEOUT, follow_a_cluster_and_its_successor()).await.expect("the steerer follows");
    }
}

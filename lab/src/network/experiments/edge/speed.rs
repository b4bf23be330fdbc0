//! The experiment `edge-speed`: the packet rate of one node with 16 customers and a large table,
//! beside that of its NAT and of Open vSwitch in user space.
//!
//! All use packet sockets on the same two links, and one thread. Frames come with the VLAN of a
//! customer, and leave with two labels. The outer router counts and drops them.

use super::commands::{Edge, PREFIXES, Site};
use super::fabric::TO_FAR;
use super::messages::{self, KEEPALIVE, Key, Voice};
use super::{MILLION, TIMEOUT};
use crate::network::address_plan::{Host, SERVER};
use crate::network::config::PortKind;
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::experiments::bgp::nodes::Nodes;
use crate::network::experiments::bgp::segments::{NODES_AS, SEGMENTS};
use crate::network::experiments::bgp::table;
use crate::network::experiments::sheet::Sheet;
use crate::network::experiments::speed::datagrams::{Window, pace};
use crate::network::experiments::speed::meter;
use crate::network::link_counter::LinkCounter;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::switches;
use crate::network::system_under_test::within;
use crate::usage::processor_time;
use ipnet::IpNet;
use nearstate_nf_node::port::interface::Interface;
use nearstate_sim::dice::Dice;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, sendmmsg};
use serde::Serialize;
use serde_json::json;
use std::fmt::Write as _;
use std::io::{self, IoSlice, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

const CUSTOMERS: usize = 16;
const FIRST_VLAN: u16 = 101;
/// The customers' routes lead to this many labels, which other edges have given out.
const LABELS_EACH: usize = 16;
/// The destinations of the small load, which fit the caches of all systems.
const FEW: usize = 1_000;
/// A frame of 64 bytes, without its checksum.
const FRAME_BYTES: usize = 60;
const BURST: usize = 32;
const GATEWAY_MAC: [u8; 6] = [2, 0, 0, 0, 4, 1];
const HOST: Host = Host::Node(1);
/// The address of the outer router. It is also the other edge, and sends the routes.
const CORE: Ipv4Addr = Ipv4Addr::new(10, 5, 0, 254);
/// The kernel bills the sender for all that the sink does, so both kinds of frames end at once.
const SINK: &str = "table netdev sink {\n chain arrivals {\n  \
                    type filter hook ingress device \"n1\" priority 0\n  \
                    ip protocol udp drop\n  ether type 0x8847 drop\n }\n}\n";

type Frame = [u8; FRAME_BYTES];

/// One route of a customer.
#[derive(Clone, Copy, Debug)]
struct Route {
    customer: usize,
    network: Ipv4Addr,
    length: u8,
    label: u32,
}

/// The rounds of one system under one load.
#[derive(Debug, Default, Serialize)]
struct Rates {
    packets_per_s: Vec<f64>,
    /// Packets for each second of the system's processor time.
    packets_per_core_s: Vec<f64>,
}

fn frame(vlan: Option<u16>, port: u16, to: Ipv4Addr) -> Frame {
    let mut bytes = [&GATEWAY_MAC[..], &[2, 0, 0, 0, 4, 9]].concat();
    bytes.extend(vlan.iter().flat_map(|vlan| [[0x81, 0], vlan.to_be_bytes()].concat()));
    bytes.extend([8, 0]);
    let length = (FRAME_BYTES - bytes.len()) as u8;
    let mut header =
        [&[0x45, 0, 0, length, 0, 0, 0x40, 0, 64, 17, 0, 0, 10, 1, 0, 2][..], &to.octets()]
            .concat();
    let sum: u32 = header.chunks(2).map(|it| u32::from(it[0]) << 8 | u32::from(it[1])).sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    header[10..12].copy_from_slice(&(!((sum + (sum >> 16)) as u16)).to_be_bytes());
    bytes.extend([&header[..], &port.to_be_bytes(), &[0, 9, 0, length - 20]].concat());
    bytes.resize(FRAME_BYTES, 0);
    bytes.try_into().expect("it has that length")
}

/// Returns a frame for each route, in a random order.
fn frames_to(routes: &[Route]) -> Vec<Frame> {
    let one = |it: &Route| {
        let host = Ipv4Addr::from_bits(it.network.to_bits() | u32::from(it.length < 32));
        frame(Some(FIRST_VLAN + it.customer as u16), 2_000, host)
    };
    let mut frames = Vec::from_iter(routes.iter().map(one));
    Dice::new(1).shuffle(&mut frames);
    frames
}

/// Sends the frames of each load again and again. The loads take turns, because the speed of a
/// shared machine drifts. `pid` is the process that forwards them.
fn measure<const N: usize>(
    lab: &Lab,
    options: &Options,
    pid: u32,
    loads: [&[Frame]; N],
) -> Result<[Rates; N], LabError> {
    let open = || Interface::find("n1").and_then(|it| it.packet_socket()).map_err(io::Error::other);
    let socket = lab.at(Host::Inner, open)?;
    let counter = LinkCounter::open(lab, Host::Outer, "n1")?;
    let mut all = loads.map(|_| Rates::default());
    let mut loads = loads.map(|it| it.iter().cycle());
    // The first round fills the caches.
    for (round, at) in (0..=options.rounds.count).flat_map(|it| (0..N).map(move |at| (it, at))) {
        let rates = &mut all[at];
        let frames = &mut loads[at];
        let before = counter.received()?;
        let time = processor_time(pid);
        let generator = |ended: &AtomicBool| {
            pace(&Window::new(before), BURST as u64, &counter, ended, || {
                let parts = [(); BURST].map(|()| [IoSlice::new(frames.next().expect("a cycle"))]);
                let mut controls = [(); BURST].map(|()| SendAncillaryBuffer::default());
                let messages =
                    parts.iter().zip(&mut controls).map(|(part, it)| MMsgHdr::new(part, it));
                // Frames that the kernel refuses never arrive, and so count as lost.
                let _ = sendmmsg(&socket, &mut Vec::from_iter(messages), SendFlags::empty());
            })
        };
        let reading =
            meter::measure([generator].into_iter(), || counter.received(), options.rounds.time)?;
        let used = processor_time(pid).saturating_sub(time).as_secs_f64();
        if round > 0 {
            rates.packets_per_s.push(reading.rate);
            rates.packets_per_core_s.push((counter.received()? - before) as f64 / used);
        }
    }
    Ok(all)
}

/// Returns the rates of the node: with its NAT, to few destinations, and to all.
fn of_node(
    lab: &Lab,
    options: &Options,
    routes: &[Route],
    frames: &[Frame],
) -> Result<[Rates; 3], LabError> {
    let mut nodes = Nodes::new(lab)?;
    let edge = Edge::near(lab);
    nodes.start(1, &format!("routes = ['default via {CORE}']\n"))?;
    let pid = nodes.running[&1].id();
    let listener = lab.at(Host::Outer, || TcpListener::bind((CORE, 179)))?;
    let transport = format!("[[transport]]\nto = '{CORE}/32'\nvia = '{CORE}'\nlabel = {TO_FAR}\n");
    edge.apply(&transport)?;
    for number in 0..CUSTOMERS as u16 {
        let site = Site {
            customer: "NAME",
            host: HOST,
            vlan: FIRST_VLAN + number,
            network: 1,
            target: number,
        };
        let name = format!("c{number}");
        edge.apply_tenant(&name, &site.file().replace(site.customer, &name))?;
    }
    // This peer has no route refresh, so a customer that came after it would end its session.
    edge.apply(&format!(
        "{transport}[[peer]]\naddress = '{CORE}'\nlocal = '10.5.0.1'\nasn = {NODES_AS}\n\
         families = ['vpnv4']\nannounce = []\nprefixes-max = {}\n",
        routes.len()
    ))?;
    let before = nodes.metrics(1)?.sum(PREFIXES);
    rustix::net::sockopt::set_socket_timeout(
        &listener,
        rustix::net::sockopt::Timeout::Recv,
        Some(TIMEOUT),
    )
    .map_err(|error| LabError::socket(error.into()))?;
    let (mut session, _) = listener.accept().map_err(LabError::socket)?;
    session.write_all(&messages_with(routes)).map_err(LabError::socket)?;
    // A node ignores some routes of a real table.
    let enough = before + routes.len() as u64 * 999 / 1000;
    within(TIMEOUT, "the node's table", || Ok(nodes.metrics(1)?.sum(PREFIXES) >= enough))?;
    let server = SERVER.parse().expect("an address");
    let flows = Vec::from_iter((0..FEW as u16).map(|flow| frame(None, 2_000 + flow, server)));
    measure(lab, options, pid, [&flows, &frames[..FEW.min(frames.len())], frames])
}

/// Returns all that the other edge says in its session.
fn messages_with(routes: &[Route]) -> Vec<u8> {
    let voice = Voice {
        asn: NODES_AS as u16,
        address: CORE,
        address_v6: Ipv6Addr::UNSPECIFIED,
        is_vpn: true,
    };
    let mut bytes = [voice.open(), messages::message(KEEPALIVE, &[])].concat();
    for customer in 0..CUSTOMERS {
        let change = |it: &Route| {
            let prefix = IpNet::new_assert(it.network.into(), it.length);
            (Key { prefix, distinguisher: 900 + customer as u32 }, Some(it.label))
        };
        let changes =
            Vec::from_iter(routes.iter().filter(|it| it.customer == customer).map(change));
        bytes.extend(changes.chunks(200).flat_map(|some| voice.update(some, customer as u32, 0)));
    }
    bytes
}

/// Returns the rates of Open vSwitch with a rule for each route: to few destinations, and to all.
fn of_switch(
    lab: &Lab,
    options: &Options,
    routes: &[Route],
    frames: &[Frame],
) -> Result<[Rates; 2], LabError> {
    let daemons = switches::start_empty(lab, HOST)?;
    let ports = "-- add-port edge inside -- add-port edge outside";
    switches::configure(
        lab,
        HOST,
        &format!("{} fail-mode=secure {ports}", switches::new_bridge("edge")),
    )?;
    // A table for each customer lets the switch leave out the bits that no prefix there needs.
    let mut rules = String::new();
    for table in 1..=CUSTOMERS as u16 {
        let vlan = FIRST_VLAN + table - 1;
        let _ = writeln!(rules, "ip,dl_vlan={vlan},actions=pop_vlan,dec_ttl,goto_table:{table}");
    }
    let push = |label| format!("push_mpls:0x8847,set_field:{label}->mpls_label");
    for some in routes.chunks(100_000) {
        for Route { customer, network, length, label } in some {
            let _ = writeln!(
                rules,
                "table={},priority={length},ip,nw_dst={network}/{length},actions={},{},\
                 mod_dl_src:{},mod_dl_dst:02:00:00:00:05:fe,output:outside",
                customer + 1,
                push(*label),
                push(TO_FAR),
                SEGMENTS[1].mac
            );
        }
        switches::add_rules(lab, HOST, "edge", &std::mem::take(&mut rules))?;
    }
    // The switch checks its caches after a change of the rules.
    std::thread::sleep(Duration::from_secs(1));
    // These take no turns: the large load would empty the switch's caches for the small one.
    let [few, all] = [&frames[..FEW.min(frames.len())], frames]
        .map(|it| measure(lab, options, daemons[1].id(), [it]).map(|[rates]| rates));
    Ok([few?, all?])
}

pub(crate) fn run(whole: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let mut lab = whole.clone();
    (lab.config.nodes, lab.config.port, lab.config.kernel_path) = (1, PortKind::AfPacket, false);
    let route = |(at, (network, length)): (usize, (Ipv4Addr, u8))| {
        let label = 1_000 + (at % (CUSTOMERS * LABELS_EACH)) as u32;
        Route { customer: at % CUSTOMERS, network, length, label }
    };
    let table = table::chosen(options, options.edge.prefixes.or(Some(MILLION)))?;
    let routes = Vec::from_iter(table.into_keys().enumerate().map(route));
    let frames = frames_to(&routes);
    SEGMENTS.iter().try_for_each(|segment| segment.create(&lab))?;
    lab.nft(Host::Outer, SINK)?;
    let measured = (|| {
        eprintln!("a node with {} routes ...", routes.len());
        let node = of_node(&lab, options, &routes, &frames)?;
        eprintln!("Open vSwitch with as many rules ...");
        Ok::<_, LabError>((node, of_switch(&lab, options, &routes, &frames)?))
    })();
    lab.nft(Host::Outer, "delete table netdev sink\n")?;
    let (node, switch) = measured?;
    Ok(report(routes.len(), &node, &switch))
}

fn report(prefixes: usize, node: &[Rates; 3], switch: &[Rates; 2]) -> LabReport {
    let [nat, few, all] = node;
    let [switch_few, switch_all] = switch;
    let mut sheet = Sheet::new();
    let rows = [
        ("NAT, 1,000 flows", nat),
        ("edge, 1,000 destinations", few),
        ("edge, all prefixes", all),
        ("Open vSwitch, 1,000 destinations", switch_few),
        ("Open vSwitch, all prefixes", switch_all),
    ];
    let median = |values: &[f64]| crate::median(values).unwrap_or_default();
    for (name, rates) in rows {
        let rate = median(&rates.packets_per_s);
        sheet.figure("packets/s", name, rate.round(), "");
        // The links also carry a few frames of neighbour discovery.
        sheet.case(name, (rate < 100.0).then(|| "nothing passed".to_owned()));
    }
    for (name, rates) in rows {
        sheet.figure(
            "packets/s of one busy core",
            name,
            median(&rates.packets_per_core_s).round(),
            "",
        );
    }
    for (figure, at, other, target) in [
        ("that, to the NAT's", 1, nat, "0.8"),
        ("that, to the NAT's", 2, nat, "0.8"),
        ("that, to Open vSwitch's", 1, switch_few, "2"),
        ("that, to Open vSwitch's", 2, switch_all, "2"),
    ] {
        let ratio = median(&rows[at].1.packets_per_core_s) / median(&other.packets_per_core_s);
        sheet.figure(figure, rows[at].0, format!("{ratio:.2}"), target);
    }
    let runs = rows.map(|(name, rates)| json!({ "name": name, "rounds": rates }));
    let json = json!({
        "machine": crate::machine(), "customers": CUSTOMERS, "prefixes": prefixes, "runs": runs,
    });
    sheet.into_report("edge-speed", json)
}

//! `lab run switch`: what a switch and its hosts see of three nodes, and of a pair with keepalived.
//!
//! A client sends datagrams to an echo service, and often asks for its Ethernet address anew. The
//! hosts of keepalived answer themselves. The nodes pass the datagrams on, so they also need state.

use super::balancers::{start_keepalived, start_nodes};
use super::site::{BACKENDS, BALANCERS, SERVERS, SERVICE, SWITCH, Site, USER};
use crate::median::median;
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::experiments::sheet::Sheet;
use crate::network::namespaces::{Lab, find_program};
use crate::network::report::LabReport;
use crate::network::system_under_test::{Daemon, System, until};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

const PORT: u16 = 7;
/// So many flows use all shards.
const FLOWS: usize = 12;
/// The time between two datagrams of a flow.
const GAP: Duration = Duration::from_millis(5);
/// The time between two requests for the Ethernet address.
const ASK_GAP: Duration = Duration::from_millis(250);
/// The time for a failover, and for a host that returns to disturb the others.
const SETTLING: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
struct Turn {
    calm_moves: u64,
    failover_moves: u64,
    return_moves: u64,
    pause_ms: f64,
}

pub(in crate::network) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    find_program("keepalived")?;
    let mut long = options.minutes.map(|it| Duration::from_secs(60 * u64::from(it)));
    let mut nodes = Vec::new();
    let mut pair = Vec::new();
    for round in 1..=options.rounds.count {
        eprintln!("round {round} ...");
        nodes.push(take_turn(
            &Site::build(lab)?,
            System::Cluster,
            long.take().unwrap_or(options.rounds.time),
        )?);
        pair.push(take_turn(&Site::build(lab)?, System::Pair, ASK_GAP)?);
    }
    let mut sheet = Sheet::new();
    let sum = |count: fn(&Turn) -> u64| nodes.iter().map(count).sum::<u64>();
    sheet.none("moves without a failure", "nodes", sum(|it| it.calm_moves), None);
    sheet.exactly(
        "moves in all failovers",
        "nodes",
        &sum(|it| it.failover_moves).to_string(),
        &nodes.len().to_string(),
    );
    sheet.none("moves after a return", "nodes", sum(|it| it.return_moves), None);
    let [own_ms, other_ms] = [&nodes, &pair]
        .map(|all| median(&Vec::from_iter(all.iter().map(|it| it.pause_ms))).unwrap_or_default());
    sheet.figure("longest pause in ms", "nodes", own_ms.round(), "");
    sheet.figure("longest pause in ms", "keepalived", other_ms.round(), "");
    sheet.figure("ratio", "", format!("{:.2}", own_ms / other_ms), "0.5");
    Ok(sheet.into_report(
        "switch",
        serde_json::json!({ "machine": crate::machine(), "nodes": nodes, "keepalived": pair }),
    ))
}

fn start(site: &Site<'_>, system: System) -> Result<Vec<Daemon>, LabError> {
    if system != System::Cluster {
        return start_keepalived(site, "version 3\n advert_int 0.1");
    }
    let service = format!(
        "[[chain.load_balancer.service]]\nprotocol = 'udp'\naddress = '{SERVICE}:{PORT}'\n\
         source_nat = '10.0.0.81'\nbackends = [{{ endpoint = '{}:{PORT}' }}]\n",
        BACKENDS[0]
    );
    start_nodes(site, &service)
}

fn take_turn(site: &Site<'_>, system: System, calm: Duration) -> Result<Turn, LabError> {
    let _monitor = site.start(SWITCH, "fdb", "stdbuf -oL bridge monitor fdb")?;
    let _running = start(site, system)?;
    let flows = Flows::open(site)?;
    until("the service", || Ok(flows.run(SETTLING) < ASK_GAP))?;
    let at_start = moves(site)?;
    for _ in 0..calm.as_millis() / ASK_GAP.as_millis() {
        site.lab.ip(USER, "neigh flush dev eth0\n")?;
        flows.run(ASK_GAP);
    }
    let before = moves(site)?;
    let (lost, pause) = std::thread::scope(|scope| {
        let lost = scope.spawn(|| site.unplug_active_host());
        let pause = flows.run(SETTLING);
        (lost.join().expect("commands do not panic"), pause)
    });
    let after = moves(site)?;
    site.lab.ip(SWITCH, &format!("link set {} up\n", lost?))?;
    flows.run(SETTLING);
    Ok(Turn {
        calm_moves: before - at_start,
        failover_moves: after - before,
        return_moves: moves(site)? - after,
        pause_ms: pause.as_secs_f64() * 1e3,
    })
}

/// Returns how often any Ethernet address has changed its port so far.
fn moves(site: &Site<'_>) -> Result<u64, LabError> {
    let file = format!("{}/fdb.log", site.directory());
    let log = std::fs::read_to_string(&file).map_err(LabError::file(&file))?;
    let mut ports = BTreeMap::new();
    let learned =
        log.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [mac, "dev", port, "master", _] => Some((mac, port)),
            _ => None,
        });
    Ok(
        learned
            .filter(|(mac, port)| ports.insert(*mac, *port).is_some_and(|it| it != *port))
            .count() as u64,
    )
}

/// Both ends of all flows. One thread serves them, and never blocks.
struct Flows {
    clients: Vec<UdpSocket>,
    servers: Vec<UdpSocket>,
}

impl Flows {
    fn open(site: &Site<'_>) -> Result<Self, LabError> {
        let bind = |host, port| {
            site.lab.at(host, || -> io::Result<UdpSocket> {
                let socket = UdpSocket::bind(("0.0.0.0", port))?;
                socket.set_nonblocking(true).map(|()| socket)
            })
        };
        Ok(Self {
            clients: (0..FLOWS).map(|_| bind(USER, 0)).collect::<Result<_, _>>()?,
            servers: BALANCERS
                .into_iter()
                .chain([SERVERS])
                .map(|it| bind(it, PORT))
                .collect::<Result<_, _>>()?,
        })
    }

    /// Sends datagrams for a time. Returns the longest time in which a flow got no answer.
    fn run(&self, time: Duration) -> Duration {
        let began = Instant::now();
        let mut answered_at = [began; FLOWS];
        let mut longest = Duration::ZERO;
        while began.elapsed() < time {
            // A datagram that cannot be sent counts as lost.
            for server in &self.servers {
                while let Ok((_, from)) = server.recv_from(&mut [0]) {
                    let _ = server.send_to(&[0], from);
                }
            }
            for (client, at) in self.clients.iter().zip(&mut answered_at) {
                longest = longest.max(at.elapsed());
                while client.recv(&mut [0]).is_ok() {
                    *at = Instant::now();
                }
                let _ = client.send_to(&[0], (SERVICE, PORT));
            }
            std::thread::sleep(GAP);
        }
        longest
    }
}

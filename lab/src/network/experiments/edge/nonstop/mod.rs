//! The experiment `nonstop`: the speaker of a provider edge is killed, paused and moved, and its
//! neighbours must not notice.
//!
//! BIRD and FRR are each a route reflector and the router of a customer. Both customers have the
//! same route target, so each router should get all routes that the edge can give it.

mod load;
mod report;

use super::TIMEOUT;
use super::commands::{Site, items};
use super::fabric::{CORE_ROUTER, TO_FAR};
use super::feeder::{FEEDERS, FEEDERS_NETWORK, Feeder, Table, is_fed};
use super::messages::Key;
use super::provider::Provider;
use super::routers::{HOLD_TIME_S, Resets, Role, Router};
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::experiments::bgp::daemons::Brand;
use crate::network::experiments::bgp::segments::NODES_AS;
use crate::network::link_counter::LinkCounter;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::stream::{Count, Stream};
use crate::network::system_under_test::within;
use report::{Agreement, Fallback, Findings, Replication};
use rustix::process::Signal;
use serde_json::Value;
use std::time::{Duration, Instant};

const KILLS: u32 = 100;
const PREFIXES: u32 = 100_000;
/// One of this many accidents happens during a table load. It is odd, so both kinds do.
const LOAD_EVERY: u32 = 3;
/// The time for each measurement of the replication, in times of `--seconds`.
const REPLICATION_TIMES: u32 = 5;
/// Packets per second between the customers, and the time for each move.
const STREAM_RATE: u32 = 2_000;
const MOVE_TIME: Duration = Duration::from_millis(500);

const SITES: [Site; 2] = [
    Site { customer: "red", host: Host::Added("red"), vlan: 101, network: 1, target: 1 },
    Site { customer: "blue", host: Host::Added("blue"), vlan: 102, network: 2, target: 1 },
];
const ROUTERS: [Router; 4] = [
    Router { brand: Brand::Bird, role: Role::Reflector, number: 0 },
    Router { brand: Brand::Frr, role: Role::Reflector, number: 1 },
    Router { brand: Brand::Bird, role: Role::Customer(SITES[0]), number: 2 },
    Router { brand: Brand::Frr, role: Role::Customer(SITES[1]), number: 3 },
];

/// Returns the tables that give each node an ordinary session with each reflector.
fn ordinary_sessions() -> String {
    let peer = |router: &Router| {
        format!(
            "[[router.bgp.peer]]\naddress = '{}'\nas = {NODES_AS}\nbfd = true\n",
            router.address()
        )
    };
    format!("[router.bgp]\nas = {NODES_AS}\n{}{}", peer(&ROUTERS[0]), peer(&ROUTERS[1]))
}

pub(crate) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    eprintln!("nodes and routers start ...");
    let provider = Provider::start(lab, ordinary_sessions())?;
    let edge = &provider.edge;
    let mut daemons = Vec::new();
    lab.add_host(FEEDERS)?;
    for router in &ROUTERS {
        match router.site() {
            Some(site) => provider.fabric.add_site(&site)?,
            None => provider.fabric.add_to_core(router.host(), &router.address())?,
        }
        Feeder::wire(lab, router)?;
        daemons.extend(router.start(lab)?);
    }
    let feeders: Result<Vec<_>, _> = ROUTERS.iter().map(|it| Feeder::connect(lab, it)).collect();
    edge.apply(&format!(
        "[[transport]]\nto = '{FEEDERS_NETWORK}'\nvia = '{CORE_ROUTER}'\nlabel = {TO_FAR}\n{}{}",
        ROUTERS[0].as_peer(lab)?,
        ROUTERS[1].as_peer(lab)?
    ))?;
    for (site, router) in SITES.iter().zip(&ROUTERS[2..]) {
        edge.apply_tenant(site.customer, &(site.file() + &router.as_peer(lab)?))?;
    }
    let labels = [edge.labels(SITES[0].customer)?, edge.labels(SITES[1].customer)?];
    Trial { lab, provider, feeders: &feeders?, labels }.run(options)
}

/// The running experiment.
struct Trial<'a> {
    lab: &'a Lab,
    provider: Provider<'a>,
    /// In the order of [`ROUTERS`].
    feeders: &'a [Feeder],
    /// The labels of each site at the beginning.
    labels: [[u32; 2]; 2],
}

impl Trial<'_> {
    fn run(&mut self, options: &Options) -> Result<LabReport, LabError> {
        let plan = &options.edge;
        let feeders = self.feeders;
        let kills = plan.kills.unwrap_or(KILLS);
        let prefixes = plan.prefixes.unwrap_or(PREFIXES);
        self.until_up()?;
        let at_start = self.resets()?;
        eprintln!("replication ...");
        let replication = self.replication(options.rounds.time * REPLICATION_TIMES)?;
        let loads = load::with_changes(feeders, 2, || self.harm(kills, prefixes))?;
        eprintln!("routes settle ...");
        load::table(feeders, prefixes, Some(kills))?;
        self.agreement()?;
        eprintln!("moves ...");
        let moves = 2 * options.rounds.count;
        let [calm, moving] = load::with_changes(feeders, 3, || self.hand_over(moves))?;
        let agreement = self.agreement()?;
        let since = |(now, before): (Resets, Resets)| Resets {
            of_cluster: now.of_cluster - before.of_cluster,
            of_nodes: now.of_nodes - before.of_nodes,
        };
        let resets = self.resets()?.into_iter().zip(at_start).map(since).collect();
        let fallback = plan.fallback.then(|| self.lose_majority()).transpose()?;
        let findings = Findings {
            kills,
            loads,
            prefixes,
            resets,
            agreement,
            replication,
            moves,
            calm,
            moving,
            fallback,
        };
        Ok(findings.report())
    }

    fn until_up(&self) -> Result<(), LabError> {
        ROUTERS.iter().try_for_each(|router| {
            within(TIMEOUT, &format!("a session with {}", router.name()), || router.is_up(self.lab))
        })
    }

    fn resets(&self) -> Result<Vec<Resets>, LabError> {
        ROUTERS.iter().map(|router| router.resets(self.lab)).collect()
    }

    /// Measures the bytes that the other nodes get on the control network, idle and with changes.
    fn replication(&self, time: Duration) -> Result<Replication, LabError> {
        let speaker = self.provider.speaker(None)?;
        let others = self.provider.hosts.iter().filter(|host| **host != speaker);
        let open = |host: &u16| LinkCounter::open(self.lab, Host::Node(*host), "control");
        let counters = others.map(open).collect::<Result<Vec<_>, _>>()?;
        let read =
            || counters.iter().map(LinkCounter::received_bytes).collect::<Result<Vec<_>, _>>();
        let rates = || {
            let before = read()?;
            let began = Instant::now();
            std::thread::sleep(time);
            let rate = |(now, before)| (now - before) as f64 / began.elapsed().as_secs_f64();
            Ok(read()?.into_iter().zip(before).map(rate).collect::<Vec<f64>>())
        };
        let updates = || {
            let answer = self.provider.edge.ask("edge sessions")?;
            let count = |it: &Value| it["peer"]["counts"]["updates-received"].as_u64();
            Ok::<u64, LabError>(items(&answer["sessions"]).iter().filter_map(count).sum())
        };
        let idle_bytes_per_s = rates()?;
        let before = updates()?;
        let busy_bytes_per_s = load::with_changes(self.feeders, 1, rates)?;
        let updates_per_s = updates()?.saturating_sub(before) as f64 / time.as_secs_f64();
        Ok(Replication { idle_bytes_per_s, busy_bytes_per_s, updates_per_s })
    }

    /// Kills and pauses the speaker in turn. Returns how often a table was under way.
    fn harm(&mut self, kills: u32, prefixes: u32) -> Result<u32, LabError> {
        let feeders = self.feeders;
        let mut loads = 0;
        for turn in 0..kills {
            let speaker = self.provider.speaker(None)?;
            let is_kill = turn % 2 == 0;
            let mut harm = || match is_kill {
                true => self.provider.kill(speaker),
                false => self.provider.pause(speaker),
            };
            if turn % LOAD_EVERY == 0 {
                // The table comes, gets other labels, and goes.
                let version = (loads % 3 != 2).then_some(turn);
                load::beside(
                    || load::table(feeders, prefixes, version),
                    || {
                        std::thread::sleep(load::LOAD_TIME / 2);
                        harm()
                    },
                )?;
                loads += 1;
            } else {
                harm()?;
            }
            let resets: u64 = self.resets()?.iter().map(|it| it.of_cluster).sum();
            let what = if is_kill { "killed" } else { "paused" };
            eprintln!("{} of {kills}: n{speaker} {what}; resets so far: {resets}", turn + 1);
        }
        Ok(loads)
    }

    /// Counts the packets between the customers: without a move, and with `moves` of them.
    fn hand_over(&self, moves: u32) -> Result<[Count; 2], LabError> {
        let open = |site: Site| self.lab.open_udp(site.host, &site.behind()[0], 0);
        let mut stream = Stream::between(vec![open(SITES[0])?], open(SITES[1])?)?;
        // In the first phase the nodes find their neighbours.
        for time in [MOVE_TIME, MOVE_TIME * moves] {
            stream.begin_phase(STREAM_RATE);
            std::thread::sleep(time);
        }
        stream.begin_phase(STREAM_RATE);
        let moved = (0..moves).try_for_each(|_| {
            let speaker = self.provider.speaker(None)?;
            let next = speaker % self.lab.config.nodes + 1;
            self.provider.edge.order(&format!("edge move n{next}"))?;
            self.provider.speaker(Some(speaker)).map(|_| std::thread::sleep(MOVE_TIME))
        });
        let (counts, _) = stream.end();
        moved.and(self.provider.edge.order("edge move --anywhere")).map(|()| [counts[1], counts[2]])
    }

    /// Stops most nodes beyond the hold time. The routers should keep all routes meanwhile.
    fn lose_majority(&mut self) -> Result<Fallback, LabError> {
        eprintln!("the majority is paused ...");
        let withdrawals = || self.feeders.iter().map(|it| it.heard().withdrawals);
        let before = Vec::from_iter(withdrawals());
        let resets = self.resets()?;
        let speaker = self.provider.speaker(None)?;
        let mut paused = self.provider.hosts.clone();
        paused.sort_by_key(|host| *host != speaker);
        paused.truncate(paused.len() / 2 + 1);
        self.provider.signal(&paused, Signal::STOP)?;
        std::thread::sleep(Duration::from_secs(HOLD_TIME_S + 3));
        self.provider.resume(&paused)?;
        self.until_up()?;
        // A router drops the routes that are still stale when it has got the end of the table.
        within(TIMEOUT, "the end of the restart", || {
            let Ok(answer) = self.provider.edge.ask("edge sessions") else { return Ok(false) };
            Ok(items(&answer["sessions"])
                .iter()
                .all(|it| it["stale"] == 0 && it["is_up_to_date"] == true))
        })?;
        let agreement = self.agreement()?;
        let resets = self.resets()?.into_iter().zip(resets);
        Ok(Fallback {
            resets: resets.map(|(now, before)| now.of_cluster - before.of_cluster).collect(),
            routes_lost: withdrawals().zip(before).map(|(now, before)| now - before).collect(),
            agreement,
        })
    }

    /// Returns the routes that a router should have from the edge.
    fn expected_at(&self, at: usize) -> Table {
        let mut all = Table::new();
        for (from, feeder) in self.feeders.iter().enumerate().filter(|(from, _)| *from != at) {
            let announced = feeder.announced();
            let prefixes = announced.keys().map(|key| key.prefix);
            match (ROUTERS[at].site(), ROUTERS[from].site()) {
                (Some(_), _) => {
                    all.extend(prefixes.map(|prefix| (Key { prefix, distinguisher: 0 }, 0)))
                }
                (None, Some(site)) => all.extend(prefixes.map(|prefix| {
                    let label = self.labels[from - 2][usize::from(prefix.addr().is_ipv6())];
                    (Key { prefix, distinguisher: site.vlan.into() }, label)
                })),
                (None, None) => {}
            }
        }
        all
    }

    /// Counts the routes that the edge lacks, has too many, or has with wrong labels.
    fn wrong_at_edge(&self, fed: &Table) -> Result<u64, LabError> {
        let words = format!("edge routes --tenant {} --limit {}", SITES[0].customer, 2 * fed.len());
        let route = |path: &Value| {
            let prefix = path["prefix"].as_str()?.parse().ok().filter(|it| is_fed(*it))?;
            let label = match items(&path["labels"]) {
                [transport, label] if *transport == TO_FAR => label.as_u64()? as u32,
                _ => 0,
            };
            Some((Key { prefix, distinguisher: 0 }, label))
        };
        let answer = self.provider.edge.ask(&words)?;
        Ok(differences(&items(&answer["paths"]).iter().filter_map(route).collect(), fed))
    }

    /// Returns the number of tables that differ from the first node's, or have new labels.
    fn unequal_tables(&self) -> Result<u64, LabError> {
        let mut unequal = 0;
        for (site, labels) in SITES.iter().zip(self.labels) {
            let tables = self.provider.edge.tables(site.customer)?;
            let is_equal =
                |it: &&Value| **it == tables[0] && it["labels"] == serde_json::json!(labels);
            unequal += self.provider.hosts.len().abs_diff(tables.iter().filter(is_equal).count());
        }
        Ok(unequal as u64)
    }

    /// Waits until all routers and nodes have the feeders' routes, and tells what still differs.
    fn agreement(&self) -> Result<Agreement, LabError> {
        let expected = Vec::from_iter((0..ROUTERS.len()).map(|at| self.expected_at(at)));
        let mut fed = Table::new();
        for feeder in self.feeders {
            fed.extend(
                feeder.announced().iter().map(|(key, it)| (Key { distinguisher: 0, ..*key }, *it)),
            );
        }
        let began = Instant::now();
        loop {
            let mut wrong = Vec::new();
            for ((feeder, router), expected) in self.feeders.iter().zip(&ROUTERS).zip(&expected) {
                let heard = feeder.heard();
                if let Some(why) = &heard.end {
                    return Err(LabError::Failed(format!(
                        "{} left its feeder: {why}",
                        router.name()
                    )));
                }
                wrong.push(differences(&heard.routes, expected));
            }
            let is_late = began.elapsed() > TIMEOUT;
            if is_late || wrong.iter().all(|count| *count == 0) {
                let agreement = Agreement {
                    routes: expected.iter().map(|it| it.len() as u64).collect(),
                    wrong,
                    routes_at_edge: fed.len() as u64,
                    wrong_at_edge: self.wrong_at_edge(&fed)?,
                    unequal_tables: self.unequal_tables()?,
                };
                if is_late || agreement.wrong_at_edge + agreement.unequal_tables == 0 {
                    return Ok(agreement);
                }
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// Counts the destinations that one table lacks, or that have different labels.
fn differences(found: &Table, expected: &Table) -> u64 {
    let unexpected = found.keys().filter(|key| !expected.contains_key(key)).count();
    (unexpected + expected.iter().filter(|(key, it)| found.get(key) != Some(it)).count()) as u64
}

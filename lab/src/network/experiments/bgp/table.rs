//! A node of a running cluster learns a table of the Internet's size, and so does BIRD.
//!
//! In `edge-routes` the session belongs to the cluster, and all nodes learn the table.
//!
//! Another BIRD sends the routes. The learning BIRD only keeps them, and gives its kernel none.

use super::daemons::{BIRD_EAGER, bird_routes, start_bird};
use super::nodes::{Metrics, Nodes};
use super::segments::{NODES_AS, SEGMENTS, Segment};
use crate::network::address_plan::Host;
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::experiments::edge::{
    MILLION,
    commands::{Edge, PREFIXES},
};
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::system_under_test::{Daemon, System, within};
use crate::usage::{private_bytes, processor_time};
use nearstate_text::{Align, TextTable};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

const OUTSIDE: &Segment = &SEGMENTS[1];
/// Generated routes, and the systems that they come from.
const ROUTES: u32 = 600_000;
const ORIGINS: u32 = 50_000;
/// Pause between two counts of the routes.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// The table is complete if it has not grown for this time.
const QUIET: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(180);
/// A node ignores some routes of a real table, such as those with its own AS in the path.
const COMPLETE_SHARE: f64 = 0.999;
const OWNED: &str = "nearstate_shard_owned";
const LEASES_OVER: &str = "nearstate_events_total{event=\"leases_over\"";

/// The origin of each prefix.
pub(crate) type Routes = BTreeMap<(Ipv4Addr, u8), u32>;

/// What learning the table has cost a process.
#[derive(Clone, Copy, Debug, Serialize)]
struct Cost {
    routes: u64,
    /// From the first route to the last.
    seconds: f64,
    processor_seconds: f64,
    memory_mb: f64,
}

/// Returns prefixes of /24, /22 and /20, in groups that share an origin.
fn generated() -> Routes {
    let route = |number: u32| {
        let length = [24, 24, 24, 22, 24, 20][number as usize % 6];
        // Each /16 has 24 routes.
        let first = (11 << 24) + ((number / 24) << 16) + ((number % 24 * 8) << 8);
        let network = Ipv4Addr::from_bits(first & u32::MAX << (32 - length));
        ((network, length), 1 + number / 4 % ORIGINS)
    };
    (0..ROUTES).map(route).collect()
}

/// Reads lines with an IPv4 prefix and the AS of its origin. Skips all others.
fn read(path: &Path) -> Result<Routes, LabError> {
    let route = |line: &str| {
        let mut words = line.split_whitespace();
        let (address, length) = words.next()?.split_once('/')?;
        let length: u8 = length.parse().ok().filter(|length| (1..=32).contains(length))?;
        let bits = address.parse::<Ipv4Addr>().ok()?.to_bits() & u32::MAX << (32 - length);
        Some(((bits.into(), length), words.next()?.parse().ok().filter(|it| *it > 0)?))
    };
    let text = std::fs::read_to_string(path).map_err(LabError::file(path))?;
    let routes: Routes = text.lines().filter_map(route).collect();
    let empty = format!("{} has no line such as `192.0.2.0/24 64500`", path.display());
    if routes.is_empty() { Err(LabError::Failed(empty)) } else { Ok(routes) }
}

fn sender(routes: &Routes) -> String {
    let [own, _] = OUTSIDE.of_router();
    let [network, _] = OUTSIDE.networks(0);
    let mut text = format!(
        "router id {own};\nprotocol device {{}}\n\
         protocol bgp {{ local {own} as {}; neighbor range {network} as {NODES_AS}; {BIRD_EAGER}\n\
         ipv4 {{ import none; export all; }}; }}\nprotocol static {{ ipv4;\n",
        OUTSIDE.router_as
    );
    for ((address, length), origin) in routes {
        let _ =
            writeln!(text, "route {address}/{length} blackhole {{ bgp_path.prepend({origin}); }};");
    }
    text + "}\n"
}

/// Watches processes while `count` rises. `begin` lets them start their session.
fn measure(
    processes: &[&Daemon],
    begin: impl FnOnce() -> Result<(), LabError>,
    mut count: impl FnMut() -> Result<u64, LabError>,
) -> Result<Vec<Cost>, LabError> {
    let pids = || processes.iter().map(|process| process.id());
    let times = || Vec::from_iter(pids().map(processor_time));
    let memory = Vec::from_iter(pids().map(private_bytes));
    let before = times();
    let began = Instant::now();
    begin()?;
    let mut first = began;
    let mut last = began;
    let mut routes = 0;
    let mut used = before.clone();
    while (routes == 0 || last.elapsed() < QUIET) && began.elapsed() < TIMEOUT {
        let now = count()?;
        if now != routes {
            (last, routes, used) = (Instant::now(), now, times());
        } else if routes == 0 {
            first = Instant::now();
        }
        std::thread::sleep(LOOK_PAUSE);
    }
    let cost = |(at, pid): (usize, u32)| Cost {
        routes,
        seconds: last.saturating_duration_since(first).as_secs_f64(),
        processor_seconds: used[at].saturating_sub(before[at]).as_secs_f64(),
        memory_mb: private_bytes(pid).saturating_sub(memory[at]) as f64 / 1e6,
    };
    Ok(pids().enumerate().map(cost).collect())
}

/// The nodes run meanwhile, so that both have the same share of the machine.
fn learn_with_bird(lab: &Lab) -> Result<Cost, LabError> {
    // A node has the usual address of this host.
    let host = Host::Node(2);
    let [own, _] = OUTSIDE.of_host(100);
    let [router, _] = OUTSIDE.of_router();
    lab.ip(host, &format!("addr replace {own}/24 dev outside\n"))?;
    let config = format!(
        "router id {own};\nprotocol device {{}}\n\
         protocol bgp {{ local {own} as {NODES_AS}; neighbor {router} as {}; {BIRD_EAGER}\n\
         ipv4 {{ import all; export none; }}; }}\n",
        OUTSIDE.router_as
    );
    Ok(measure(&[&start_bird(lab, host, &config)?], || Ok(()), || Ok(bird_routes(lab, host)))?[0])
}

/// What a node has spent, and how often it had fewer shards than before or a lease ended before a
/// packet.
struct Learner {
    name: String,
    cost: Cost,
    lapses: u64,
}

/// Watches the nodes of the first `hosts` hosts. `metric` counts the routes of each.
fn learn_with_nodes(
    nodes: &Nodes<'_>,
    hosts: u16,
    metric: &str,
    begin: impl FnOnce() -> Result<(), LabError>,
) -> Result<Vec<Learner>, LabError> {
    let read = || (1..=hosts).map(|host| nodes.metrics(host)).collect::<Result<Vec<_>, _>>();
    let before = read()?;
    let mut lapses = vec![0; before.len()];
    let mut routes = vec![0; before.len()];
    let count = || {
        for (at, now) in read()?.iter().enumerate() {
            lapses[at] += u64::from(now.sum(OWNED) < before[at].sum(OWNED));
            routes[at] = now.sum(metric).saturating_sub(before[at].sum(metric));
        }
        Ok(routes.iter().sum())
    };
    let processes: Vec<_> = (1..=hosts).map(|host| &nodes.running[&host]).collect();
    let costs = measure(&processes, begin, count)?;
    let learner = |(at, now): (usize, &Metrics)| Learner {
        name: if hosts == 1 { "node".to_owned() } else { format!("n{}", at + 1) },
        cost: Cost { routes: routes[at], ..costs[at] },
        lapses: lapses[at] + now.sum(LEASES_OVER) - before[at].sum(LEASES_OVER),
    };
    Ok(read()?.iter().enumerate().map(learner).collect())
}

/// Where the session with the sender lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Session {
    OfNode,
    OfCluster,
}

fn compare(lab: &Lab, routes: &Routes, session: Session) -> Result<LabReport, LabError> {
    SEGMENTS.iter().try_for_each(|segment| segment.create(lab))?;
    eprintln!("the sender loads {} routes ...", routes.len());
    let _sender = start_bird(lab, OUTSIDE.router, &sender(routes))?;
    let mut nodes = Nodes::new(lab)?;
    within(TIMEOUT, "the sender", || Ok(bird_routes(lab, OUTSIDE.router) >= routes.len() as u64))?;
    (1..=lab.config.nodes).try_for_each(|host| nodes.start(host, ""))?;
    eprintln!("BIRD learns them ...");
    let bird = learn_with_bird(lab)?;
    let [address, _] = OUTSIDE.of_router();
    let asn = OUTSIDE.router_as;
    let peer =
        format!("address = \"{address}\"\naccept = [\"all\"]\nprefixes-max = {}\n", routes.len());
    let learners = match session {
        Session::OfNode => {
            eprintln!("a node learns them ...");
            let bgp =
                format!("[router.bgp]\nas = {NODES_AS}\n[[router.bgp.peer]]\nas = {asn}\n{peer}");
            learn_with_nodes(&nodes, 1, "nearstate_bgp_learned_routes", || nodes.extend(1, &bgp))?
        }
        Session::OfCluster => {
            eprintln!("the cluster learns them ...");
            let edge = Edge::near(lab);
            let peer = format!("[[peer]]\nasn = {asn}\n{peer}");
            edge.apply("")?;
            // The edge's own routes must not count as learned.
            for host in 1..=lab.config.nodes {
                within(TIMEOUT, "the edge", || Ok(nodes.metrics(host)?.sum(PREFIXES) > 0))?;
            }
            learn_with_nodes(&nodes, lab.config.nodes, PREFIXES, || edge.apply(&peer))?
        }
    };
    Ok(report(session, routes.len() as u64, bird, &learners))
}

/// Returns the routes of the options: `count` of them if that is given.
pub(in crate::network::experiments) fn chosen(
    options: &Options,
    count: Option<u32>,
) -> Result<Routes, LabError> {
    let routes = options.routes.as_deref().map_or_else(|| Ok(generated()), read)?;
    Ok(match count {
        Some(count) => resized(routes, count as usize),
        None => routes,
    })
}

/// Leaves routes out evenly, or adds /24s within them in turn while they have room.
fn resized(mut routes: Routes, count: usize) -> Routes {
    let all = routes.len();
    if count <= all {
        let kept = routes.into_iter().enumerate().filter(|(at, _)| at * count % all < count);
        return kept.map(|(_, route)| route).collect();
    }
    let mut wide = Vec::from_iter(routes.iter().map(|(prefix, origin)| (*prefix, *origin)));
    for number in 0u32.. {
        wide.retain(|((_, length), _)| *length < 24 && number < 1 << (24 - length));
        for ((address, _), origin) in &wide {
            if routes.len() < count {
                let within = Ipv4Addr::from_bits(address.to_bits() + (number << 8));
                routes.entry((within, 24)).or_insert(*origin);
            }
        }
        if routes.len() == count || wide.is_empty() {
            break;
        }
    }
    routes
}

pub(in crate::network::experiments) fn run(
    lab: &Lab,
    options: &Options,
    session: Session,
) -> Result<LabReport, LabError> {
    super::check_hosts(lab)?;
    let usual = (session == Session::OfCluster).then_some(MILLION);
    let report = compare(lab, &chosen(options, options.edge.prefixes.or(usual))?, session);
    lab.clear().and(report)
}

fn report(session: Session, sent: u64, bird: Cost, learners: &[Learner]) -> LabReport {
    let right = ["routes", "seconds", "processor seconds", "memory MB", "lost leases"];
    let right = right.map(|title| (title, Align::Right));
    let mut table = TextTable::new(&[&[("system", Align::Left)], &right[..]].concat());
    let figures = |it: Cost| [it.seconds, it.processor_seconds, it.memory_mb];
    let most = |at: usize| learners.iter().map(|it| figures(it.cost)[at]).fold(0.0, f64::max);
    let ratios = [0, 1, 2].map(|at| most(at) / figures(bird)[at]);
    let mut row = |name: &str, routes, figures: [f64; 3], lapses| {
        let count = |it: Option<u64>| it.map_or("-".to_owned(), |it| it.to_string());
        let figures = figures.map(|figure| format!("{figure:.2}"));
        table.row(
            [&[name.to_owned(), count(routes)], &figures[..], &[count(lapses)]].concat(),
            None,
        );
    };
    row("BIRD", Some(bird.routes), figures(bird), None);
    let mut cases = Vec::new();
    for Learner { name, cost, lapses } in learners {
        row(name, Some(cost.routes), figures(*cost), Some(*lapses));
        let is_complete = cost.routes as f64 >= sent as f64 * COMPLETE_SHARE;
        let missing = if is_complete { 0 } else { sent - cost.routes };
        let lapse = (*lapses > 0).then(|| "it has lost a lease".to_owned());
        cases.push(Case::counted(System::Cluster, name, missing, sent, "routes are missing"));
        cases.push(Case::new(System::Cluster, name, lapse));
    }
    row(if learners.len() == 1 { "ratio" } else { "highest ratio" }, None, ratios, None);
    let costs = Vec::from_iter(learners.iter().map(|it| it.cost));
    let (name, key, costs) = match session {
        Session::OfNode => ("routes", "node", json!(costs[0])),
        Session::OfCluster => ("edge-routes", "nodes", json!(costs)),
    };
    let json = json!({
        "machine": crate::machine(), "routes": sent, "bird": bird, key: costs,
        "lost_leases": learners.iter().map(|it| it.lapses).sum::<u64>(),
    });
    LabReport { name, table, json, plot: None, cases: Some(cases) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_routes_may_have_comments_and_other_families() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(read(file.path()).is_err());
        let lines =
            "; made today\n192.0.2.9/24\t64500\n2001:db8::/32 1\n10.0.0.0/33 1\n1.0.0.0/8 x";
        std::fs::write(file.path(), lines).unwrap();
        assert_eq!(
            read(file.path()).unwrap(),
            [((Ipv4Addr::new(192, 0, 2, 0), 24), 64_500)].into()
        );
        assert_eq!(generated().len(), ROUTES as usize);
    }

    #[test]
    fn a_table_shrinks_evenly_and_grows_by_prefixes_within_its_own() {
        let route = |second, third, length| ((Ipv4Addr::new(11, second, third, 0), length), 7);
        let four =
            Routes::from([route(0, 0, 23), route(1, 0, 24), route(2, 0, 22), route(3, 0, 25)]);
        assert_eq!(resized(four.clone(), 2), [route(0, 0, 23), route(2, 0, 22)].into());
        let mut grown = four.clone();
        grown.extend([route(0, 0, 24), route(2, 0, 24), route(0, 1, 24)]);
        assert_eq!(resized(four.clone(), 7), grown);
        assert_eq!(resized(four, 100).len(), 4 + 2 + 4, "they have no more room");
    }
}

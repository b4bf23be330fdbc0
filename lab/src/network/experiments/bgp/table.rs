//! A node of a running cluster learns a table of the Internet's size, and so does BIRD.
//!
//! Another BIRD sends the routes. The learning BIRD only keeps them, and gives its kernel none.

use super::daemons::{BIRD_EAGER, bird_routes, start_bird};
use super::nodes::Nodes;
use super::segments::{NODES_AS, SEGMENTS, Segment};
use crate::network::address_plan::Host;
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::system_under_test::{Daemon, System, until};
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
type Routes = BTreeMap<(Ipv4Addr, u8), u32>;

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
    let ([own, _], [network, _]) = (OUTSIDE.of_router(), OUTSIDE.networks(0));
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

/// Watches a process while `count` rises. `begin` lets it start its session.
fn measure(
    process: &Daemon,
    begin: impl FnOnce() -> Result<(), LabError>,
    mut count: impl FnMut() -> Result<u64, LabError>,
) -> Result<Cost, LabError> {
    let pid = process.id();
    let (memory, processor, began) = (private_bytes(pid), processor_time(pid), Instant::now());
    begin()?;
    let (mut first, mut last, mut routes) = (began, began, 0);
    let mut used = Duration::ZERO;
    while (routes == 0 || last.elapsed() < QUIET) && began.elapsed() < TIMEOUT {
        let now = count()?;
        if now != routes {
            (last, routes, used) = (Instant::now(), now, processor_time(pid));
        } else if routes == 0 {
            first = Instant::now();
        }
        std::thread::sleep(LOOK_PAUSE);
    }
    Ok(Cost {
        routes,
        seconds: last.saturating_duration_since(first).as_secs_f64(),
        processor_seconds: used.saturating_sub(processor).as_secs_f64(),
        memory_mb: private_bytes(pid).saturating_sub(memory) as f64 / 1e6,
    })
}

/// The nodes run meanwhile, so that both have the same share of the machine.
fn learn_with_bird(lab: &Lab) -> Result<Cost, LabError> {
    // A node has the usual address of this host.
    let (host, [own, _], [router, _]) = (Host::Node(2), OUTSIDE.of_host(100), OUTSIDE.of_router());
    lab.ip(host, &format!("addr replace {own}/24 dev outside\n"))?;
    let config = format!(
        "router id {own};\nprotocol device {{}}\n\
         protocol bgp {{ local {own} as {NODES_AS}; neighbor {router} as {}; {BIRD_EAGER}\n\
         ipv4 {{ import all; export none; }}; }}\n",
        OUTSIDE.router_as
    );
    measure(&start_bird(lab, host, &config)?, || Ok(()), || Ok(bird_routes(lab, host)))
}

/// Also returns how often the node had fewer shards than before, or a lease ended before a packet.
fn learn_with_node(nodes: &Nodes<'_>, routes: usize) -> Result<(Cost, u64), LabError> {
    let bgp = format!(
        "[router.bgp]\nas = {NODES_AS}\n[[router.bgp.peer]]\naddress = \"{}\"\nas = {}\n\
         accept = [\"all\"]\nprefixes-max = {routes}\n",
        OUTSIDE.of_router()[0],
        OUTSIDE.router_as
    );
    let before = nodes.metrics(1)?;
    let mut lapses = 0;
    let count = || {
        let now = nodes.metrics(1)?;
        lapses += u64::from(now.sum(OWNED) < before.sum(OWNED));
        Ok(now.sum("nearstate_bgp_learned_routes"))
    };
    let cost = measure(&nodes.running[&1], || nodes.extend(1, &bgp), count)?;
    Ok((cost, lapses + nodes.metrics(1)?.sum(LEASES_OVER) - before.sum(LEASES_OVER)))
}

fn compare(lab: &Lab, routes: &Routes) -> Result<LabReport, LabError> {
    SEGMENTS.iter().try_for_each(|segment| segment.create(lab))?;
    eprintln!("the sender loads {} routes ...", routes.len());
    let _sender = start_bird(lab, OUTSIDE.router, &sender(routes))?;
    let mut nodes = Nodes::new(lab)?;
    let is_loaded = || Ok(bird_routes(lab, OUTSIDE.router) >= routes.len() as u64);
    until("the sender", is_loaded).or_else(|_| until("the sender", is_loaded))?;
    (1..=lab.config.nodes).try_for_each(|host| nodes.start(host, ""))?;
    eprintln!("BIRD learns them ...");
    let bird = learn_with_bird(lab)?;
    eprintln!("a node learns them ...");
    let (node, lapses) = learn_with_node(&nodes, routes.len())?;
    Ok(report(routes.len() as u64, bird, node, lapses))
}

pub(in crate::network::experiments) fn run(
    lab: &Lab,
    options: &Options,
) -> Result<LabReport, LabError> {
    super::check_hosts(lab)?;
    let routes = options.routes.as_deref().map_or_else(|| Ok(generated()), read)?;
    let report = compare(lab, &routes);
    lab.clear().and(report)
}

fn report(sent: u64, bird: Cost, node: Cost, lapses: u64) -> LabReport {
    let right = ["routes", "seconds", "processor seconds", "memory MB", "lost leases"];
    let right = right.map(|title| (title, Align::Right));
    let mut table = TextTable::new(&[&[("system", Align::Left)], &right[..]].concat());
    let figures = |it: Cost| [it.seconds, it.processor_seconds, it.memory_mb];
    let ratios = [0, 1, 2].map(|at| figures(node)[at] / figures(bird)[at]);
    for (name, routes, figures, lapses) in [
        ("BIRD", Some(bird.routes), figures(bird), None),
        ("node", Some(node.routes), figures(node), Some(lapses)),
        ("ratio", None, ratios, None),
    ] {
        let count = |it: Option<u64>| it.map_or("-".to_owned(), |it| it.to_string());
        let figures = figures.map(|figure| format!("{figure:.2}"));
        table.row(
            [&[name.to_owned(), count(routes)], &figures[..], &[count(lapses)]].concat(),
            None,
        );
    }
    let is_complete = node.routes as f64 >= sent as f64 * COMPLETE_SHARE;
    let missing = if is_complete { 0 } else { sent - node.routes };
    let cases = vec![
        Case::counted(System::Cluster, "node", missing, sent, "routes are missing"),
        Case::new(System::Cluster, "node", (lapses > 0).then(|| "it has lost a lease".to_owned())),
    ];
    let json = json!({
        "machine": crate::machine(), "routes": sent, "bird": bird, "node": node,
        "lost_leases": lapses,
    });
    LabReport { name: "routes", table, json, plot: None, cases: Some(cases) }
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
}

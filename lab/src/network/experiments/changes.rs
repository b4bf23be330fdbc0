//! Changes the settings of a running cluster one after the other, while clients download files and
//! keep connections open. No download and no connection may fail.

use super::Options;
use crate::network::address_plan::{POOL_ADDITION, control};
use crate::network::check::Case;
use crate::network::cluster::{KEY_FILE, PORT};
use crate::network::config::DownloadsConfig;
use crate::network::downloads::{self, Download};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::servers::{CONTENT, SLOW_CONTENT, WebServer};
use crate::network::system_under_test::{Standing, System};
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, NodeAddress, Target};
use nearstate_nf_node::config::chain::{ChainConfig, FunctionName, ServiceProtocol};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::static_mapping::{StaticConfig, StaticEnd};
use nearstate_nf_node::nf::nat_filter::Filtering;
use nearstate_placement::messages::questions::SettingsChange;
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Files that are downloaded during the changes, again and again.
const DOWNLOADS: DownloadsConfig =
    DownloadsConfig { count: 100, at_once: 20, size_kb: FILE_KB, link_mbit_s: 0 };
/// Connections that last longer than the changes, with few packets.
const CONNECTIONS: DownloadsConfig =
    DownloadsConfig { count: 32, at_once: 32, size_kb: FILE_KB, link_mbit_s: 0 };
/// Size of the file. A slow download takes two minutes.
const FILE_KB: u32 = 2_400;
/// Pause between two changes.
const PAUSE: Duration = Duration::from_millis(300);
/// Rules of the change with many rules.
const RULES: u16 = 1_000;

/// A change: its name, and what it does to the chain.
type Change = (&'static str, fn(&mut ChainConfig));

/// All changes. Each is made to the result of the one before.
const CHANGES: &[Change] = &[
    ("1,000 firewall rules", |chain| {
        let rule = |port| format!("deny in tcp port {port}");
        chain.firewall.get_or_insert_default().rules = (2_000..2_000 + RULES).map(rule).collect();
    }),
    ("timeouts", |chain| chain.timeouts.udp_s = 400),
    ("filtering", |chain| {
        chain.nat.iter_mut().for_each(|nat| nat.filtering = Filtering::AddressDependent);
    }),
    ("inside prefixes", |chain| {
        chain.inside = ["10.0.0.0/8", "2001:db8:1::/48"].map(|it| it.parse().expect("one")).into();
    }),
    ("an untranslated destination", |chain| {
        let prefix = "198.51.100.0/24".parse().expect("a prefix");
        chain.nat.iter_mut().for_each(|nat| nat.untranslated.push(prefix));
    }),
    ("more external addresses", |chain| {
        let addition = POOL_ADDITION.parse().expect("a prefix");
        chain.nat.iter_mut().for_each(|nat| nat.addresses.push(addition));
    }),
    ("fewer external addresses", |chain| {
        let rest = POOL_ADDITION.parse().expect("a prefix");
        chain.nat.iter_mut().for_each(|nat| nat.addresses = vec![rest]);
    }),
    ("a port forward", |chain| {
        let forward = StaticConfig {
            name: None,
            further_ports: 0,
            external: StaticEnd { address: IpAddr::from([203, 0, 113, 17]), port: Some(443) },
            inside: StaticEnd { address: IpAddr::from([10, 1, 0, 2]), port: Some(443) },
            protocol: Some(ServiceProtocol::Tcp),
        };
        chain.nat.iter_mut().for_each(|nat| nat.static_mappings.push(forward));
    }),
    ("no port mapping requests", |chain| chain.pcp.enabled = false),
    ("no firewall", |chain| {
        chain.functions.retain(|function| *function != FunctionName::Firewall);
        chain.firewall = None;
    }),
    ("a firewall again", |chain| {
        chain.functions.insert(0, FunctionName::Firewall);
        chain.firewall.get_or_insert_default().adopts_open_flows = Some(true);
    }),
];

/// Changes with commands of their own. `FILE` stands for the key file of all nodes.
const COMMANDS: &[(&str, &[&str])] = &[
    ("two replicas", &["replicas 2"]),
    ("three replicas", &["replicas 3"]),
    (
        "another cluster key",
        &[
            "key add FILE",
            "reload --all",
            "key swap FILE",
            "reload --all",
            "key remove FILE",
            "reload --all",
        ],
    ),
];

/// A change with a restart of one node after the other: a command before it, the further settings
/// of the nodes, and a command after it.
type Restart = (&'static str, Option<&'static str>, &'static str, Option<&'static str>);

/// Changes with restarts. Each keeps the settings of the one before.
const RESTARTS: &[Restart] = &[
    ("longer waits for leases", None, "timing = { lease-ms = 200, lease-margin-ms = 168 }\n", None),
    ("longer leases", None, "timing = { lease-ms = 200 }\n", None),
    (
        "more shards with larger tables",
        Some("shards 6"),
        "timing = { lease-ms = 200 }\ntable-capacity = 131072\n",
        Some("capacity 131072"),
    ),
];

/// A change that was made.
struct Made {
    name: &'static str,
    began: Instant,
    /// How long it took until all nodes decided by it.
    took: Duration,
    /// The part of that time after the commit, for changes of the settings document.
    after_commit: Option<Duration>,
}

impl Made {
    fn since(name: &'static str, began: Instant) -> Self {
        Self { name, began, took: began.elapsed(), after_commit: None }
    }
}

pub(super) fn run(lab: &Lab, _: &Options) -> Result<LabReport, LabError> {
    let server = WebServer::start(lab, u64::from(FILE_KB) * 1000)?;
    let standing = Standing::start(lab, System::Cluster)?;
    let fetch = |wanted, name| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
        runtime.block_on(downloads::run(lab, wanted, server.checksum, name, None))
    };
    let (made, files, connections) = std::thread::scope(|scope| {
        let connections = scope.spawn(|| fetch(CONNECTIONS, SLOW_CONTENT));
        let files = scope.spawn(|| {
            let mut files = Vec::new();
            while files.is_empty() || !connections.is_finished() {
                files.extend(fetch(DOWNLOADS, CONTENT)?.each);
            }
            Ok::<_, LabError>((files, connections.join().expect("downloads do not panic")))
        });
        let made = make_changes(lab, &standing);
        let (files, connections) = match files.join().expect("downloads do not panic") {
            Ok((files, connections)) => (Ok(files), connections),
            Err(error) => return (made, Err(error), Ok(None)),
        };
        (made, files, connections.map(Some))
    });
    drop(standing);
    let connections = connections?.map(|all| all.each).unwrap_or_default();
    Ok(report(&made?, &files?, &connections))
}

/// Makes all changes, and waits after each until all nodes decide by it.
fn make_changes(lab: &Lab, standing: &Standing<'_>) -> Result<Vec<Made>, LabError> {
    let address = format!("{}:{PORT}", control(1));
    let node: NodeAddress = address.parse().expect("an address with a port");
    let key_file = Some(lab.directory().join(KEY_FILE));
    let cluster =
        ClusterClient::new(Target::new(DEFAULT_CLUSTER, vec![node]).with_key_file(key_file));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let failed = |name: &str, error: &dyn ToString| {
        LabError::Failed(format!("the change `{name}`: {}", error.to_string()))
    };
    let mut chain = lab.config.chain.clone();
    let mut made = Vec::new();
    for (name, edit) in CHANGES {
        std::thread::sleep(PAUSE);
        eprintln!("{name} ...");
        edit(&mut chain);
        let wanted = SettingsChange {
            document: ClusterDocument::text_of(&chain),
            note: (*name).to_owned(),
            ..SettingsChange::default()
        };
        let began = Instant::now();
        let change = runtime.block_on(cluster.change_settings(wanted));
        let version = change.map_err(|error| failed(name, &error))?.version;
        let committed = Instant::now();
        let in_force = runtime.block_on(cluster.wait_until_in_force(version));
        in_force.map_err(|error| failed(name, &error))?;
        made.push(Made { after_commit: Some(committed.elapsed()), ..Made::since(name, began) });
    }
    let command = |name: &str, words: &str| {
        run_command(words, &lab.directory().join(KEY_FILE), DEFAULT_CLUSTER, &address)
            .map_err(|error| failed(name, &error))
    };
    for (name, commands) in COMMANDS {
        std::thread::sleep(PAUSE);
        eprintln!("{name} ...");
        let began = Instant::now();
        commands.iter().try_for_each(|words| command(name, words))?;
        made.push(Made::since(name, began));
    }
    for (name, before, settings, after) in RESTARTS {
        std::thread::sleep(PAUSE);
        eprintln!("{name} ...");
        let began = Instant::now();
        before.iter().try_for_each(|words| command(name, words))?;
        let nodes = standing.cluster.as_ref().expect("the system under test is a cluster");
        nodes.restart_each(lab.config.nodes, settings)?;
        after.iter().try_for_each(|words| command(name, words))?;
        made.push(Made::since(name, began));
    }
    Ok(made)
}

/// Runs this program with a command as an operator would type it.
fn run_command(words: &str, key_file: &Path, cluster: &str, address: &str) -> Result<(), String> {
    let mut command = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
    for word in words.split(' ') {
        match word {
            "FILE" => command.arg(key_file),
            word => command.arg(word),
        };
    }
    if !words.ends_with("FILE") {
        command.args(["--cluster", cluster, "--node", address, "--key-file"]);
        command.arg(key_file);
    }
    let output = command.output().map_err(|error| error.to_string())?;
    let told = [output.stdout, output.stderr].concat();
    let told = String::from_utf8_lossy(&told);
    if output.status.success() { Ok(()) } else { Err(format!("`{words}`: {told}")) }
}

/// Returns the longest gap that ended between a change and the next one. Counts only the longest
/// gap of each download.
fn longest_gap_ms(files: &[Download], began: Instant, next: Option<Instant>) -> u64 {
    let is_during = |end: Instant| end >= began && next.is_none_or(|next| end < next);
    let during = files.iter().filter(|one| one.gap_end.is_some_and(is_during));
    during.map(|one| one.longest_gap.as_millis() as u64).max().unwrap_or(0)
}

fn report(made: &[Made], files: &[Download], connections: &[Download]) -> LabReport {
    let mut table = TextTable::new(&[
        ("change", Align::Left),
        ("decides on all nodes after ms", Align::Right),
        ("of these after the commit", Align::Right),
        ("longest gap of a download, ms", Align::Right),
    ]);
    let mut changes = Vec::new();
    for (at, Made { name, began, took, after_commit }) in made.iter().enumerate() {
        let took_ms = took.as_millis() as u64;
        let gap_ms = longest_gap_ms(files, *began, made.get(at + 1).map(|next| next.began));
        let after_commit_ms = after_commit.map(|after| after.as_millis() as u64);
        let after = after_commit_ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
        table.row(vec![(*name).to_owned(), took_ms.to_string(), after, gap_ms.to_string()], None);
        changes.push(json!({
            "change": name, "took_ms": took_ms, "after_commit_ms": after_commit_ms,
            "longest_gap_ms": gap_ms,
        }));
    }
    let broken = |all: &[Download]| all.iter().filter_map(|one| one.failure.clone()).collect();
    let failed: Vec<String> = broken(files);
    let cut: Vec<String> = broken(connections);
    // The server sends to the long connections about once a second.
    let gap = files.iter().map(|one| one.longest_gap).max();
    let gap_ms = gap.unwrap_or_default().as_millis() as u64;
    let first = failed.iter().chain(&cut).next();
    let why = first.map_or_else(String::new, |why| format!("; the first: {why}"));
    let note = format!(
        "{} of {} downloads failed, {} of {} long connections broke; longest gap of a download \
         {gap_ms} ms{why}",
        failed.len(),
        files.len(),
        cut.len(),
        connections.len(),
    );
    table.row(vec!["all".to_owned()], Some(note));
    let failures = [&failed[..], &cut].concat();
    let json = json!({
        "changes": changes, "downloads": files.len(), "downloads_failed": failed.len(),
        "connections": connections.len(), "connections_broken": cut.len(),
        "longest_gap_ms": gap_ms, "failures": failures,
    });
    let case = |failed: &[String], all: &[Download], what| {
        Case::counted(System::Cluster, "cluster", failed.len() as u64, all.len() as u64, what)
    };
    let cases = vec![
        case(&failed, files, "downloads failed"),
        case(&cut, connections, "long connections broke"),
    ];
    LabReport { name: "changes", table, json, plot: None, cases: Some(cases) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_download_or_a_broken_connection_fails_the_check() {
        let good = [Download::ended(None)];
        let bad = [Download::ended(None), Download::ended(Some("reset"))];
        assert!(report(&[], &good, &good).failures().is_empty());
        assert_eq!(report(&[], &bad, &good).failures(), ["cluster: 1 of 2 downloads failed"]);
        assert_eq!(report(&[], &good, &bad).failures(), ["cluster: 1 of 2 long connections broke"]);
    }
}

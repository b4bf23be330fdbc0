//! Uses the library client's operations on flows, the NAT, stores and backups on real nodes, and
//! the flags with which their commands find a cluster.

use crate::process::{
    CLUSTER, Node, PROGRAM, TIMEOUT, closed_address, form, join, own_address, start,
};
use crate::sender::Sender;
use nearstate_control::{
    BackupError, ClusterClient, EntryFilter, FlowError, FlowSelection, HashVerdict, MappingFilter,
    NamedFlow, StoreError, Target, read_backup,
};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_placement::limits::SCAN_ENTRIES_MAX;
use nearstate_store::{Endpoint, ShardId, TenantId};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const UDP: u8 = 17;
const HOST: [u8; 4] = [10, 0, 0, 1];
/// The destination of all packets of a [`Sender`].
const WEB: &str = "192.0.2.1:443";

/// A client, and the runtime of a server that uses it.
struct Server {
    runtime: Runtime,
    client: ClusterClient,
}

impl Server {
    /// The client tries an address without a node first.
    fn new(node: &Node) -> Self {
        let nodes = [closed_address(), node.listen.clone()].map(|node| node.parse().unwrap());
        let client = ClusterClient::new(Target::new(CLUSTER, nodes.to_vec()));
        Self { runtime: Runtime::new().unwrap(), client }
    }

    /// Runs an operation as a task, which requires that its future is `Send`.
    fn run<F>(&self, operation: impl FnOnce(ClusterClient) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.runtime.block_on(self.runtime.spawn(operation(self.client.clone()))).unwrap()
    }

    /// Repeats an operation until its report meets a condition. On a busy machine a shard may have
    /// no owner for a moment.
    fn until<T: Debug + Send + 'static, E: Debug + Send + 'static, F>(
        &self,
        operation: impl Fn(ClusterClient) -> F,
        is_wanted: impl Fn(&T) -> bool,
    ) -> T
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        WAIT.until_answer(|| self.run(&operation), |report| report.as_ref().is_ok_and(&is_wanted))
            .unwrap()
    }
}

fn address(endpoint: Endpoint) -> SocketAddr {
    SocketAddr::new(endpoint.ip(), endpoint.port)
}

#[test]
fn a_flow_is_explained_and_ended_by_its_external_endpoint() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let server = Server::new(&node);
    let inside = Endpoint::v4(HOST, 4000);
    let external = address(Sender::new(&node).external_of(inside));
    let flow = NamedFlow::new(UDP, WEB.parse().unwrap(), Some(external));

    let report = server.until(
        |client| async move { client.explain(flow).await },
        |report| report.packets.len() == 2 && report.ports.iter().any(|block| block.blocks > 0),
    );
    assert_eq!(report.behind_nat.unwrap().other, Some(address(inside)));
    assert_eq!(report.inside, Some(address(inside)));
    let kinds: Vec<_> = report.found.by_key().filter_map(|one| one.newest.entry.kind).collect();
    assert_eq!(kinds, ["nat-out", "firewall", "nat-in"]);
    let block = report.ports.unwrap();
    assert!(block.ports.contains(&external.port()) && block.live == 1, "{block:?}");
    let leaves: Vec<_> = report.packets.iter().map(|packet| packet.leaves.unwrap()).collect();
    assert_eq!((leaves[0].to_inside, leaves[0].source), (false, external));
    assert_eq!((leaves[1].to_inside, leaves[1].destination), (true, address(inside)));

    let endpoint = move || FlowSelection::Flow(NamedFlow::new(UDP, external, None));
    let preview = server.until(
        |client| async move { client.preview_end(endpoint()).await },
        |preview| preview.no_answer.is_empty(),
    );
    assert_eq!(preview.would_end.len(), 2, "{preview:?}");
    let other_tenant = FlowSelection::Host { address: HOST.into(), tenant: TenantId(1) };
    let none = server.run(|client| async move { client.end_flows(other_tenant).await });
    assert_eq!(none.unwrap().found(), 0);
    let ended = server.until(
        |client| async move { client.end_flows(endpoint()).await },
        |report| report.found() > 0,
    );
    assert_eq!(ended.found(), 2, "{ended:?}");
    let flow = report.behind_nat.unwrap();
    let read = |client: ClusterClient| async move { client.flow_entries(flow).await };
    server.until(read, |found| found.entries.is_empty() && found.no_answer.is_empty());

    let no_port = NamedFlow::new(UDP, (HOST, 0).into(), None);
    let refused = server.run(|client| async move { client.explain(no_port).await });
    assert!(matches!(refused, Err(FlowError::PortMissing)), "{refused:?}");
}

#[test]
fn long_lists_come_in_pages_and_agree_with_the_counts() {
    // The flows of one host are in one shard, and each has three entries.
    const FLOWS: usize = SCAN_ENTRIES_MAX / 3 + 10;
    let scratch = tempfile::tempdir().unwrap();
    let config = form(scratch.path()).replace("table-capacity = 1024", "table-capacity = 8192");
    let node = start(scratch.path(), "n1.toml", &config);
    let server = Server::new(&node);
    let mut sender = Sender::new(&node);
    let flows = (2000..).take(FLOWS).map(|port| Endpoint::v4(HOST, port));
    let sent: Vec<_> = flows.map(|it| (address(it), address(sender.external_of(it)))).collect();

    let list = |limit| {
        let all = MappingFilter::default();
        server.until(
            |client| async move { client.nat_mappings(all, limit).await },
            |list| list.no_answer.is_empty(),
        )
    };
    let all = list(FLOWS);
    assert!(all.is_all && all.mappings.iter().map(|it| (it.inside, it.external)).eq(sent));
    let some = list(FLOWS - 1);
    assert_eq!((some.mappings.len(), some.is_all), (FLOWS - 1, false));
    let external = all.mappings[0].external.to_string();
    let text = String::from_utf8(node.run(&format!("nat mappings --external {external}")).stdout);
    let line = format!("udp   10.0.0.1:2000         -> {external:<21}  packets ");
    assert!(text.as_ref().unwrap().starts_with(&line), "{text:?}");

    let shard = all.mappings[0].entry.shard;
    let pages = server.run(|client| async move {
        let mut list = client.entry_pages(EntryFilter::shard(shard)).await.unwrap();
        let mut pages = Vec::new();
        while let Some(page) = list.next_page().await.unwrap() {
            pages.push(page);
        }
        pages
    });
    let distinct: BTreeSet<_> = pages.iter().flatten().map(|entry| &entry.about).collect();
    assert!(pages.len() > 1 && pages.iter().all(|page| page.len() <= SCAN_ENTRIES_MAX));
    assert_eq!(distinct.len(), 3 * FLOWS);
    let stats = server.run(|client| async move { client.store_stats(Some(shard)).await }).unwrap();
    assert_eq!(stats.shards[0].table.as_ref().unwrap().entries as usize, 3 * FLOWS);

    let pools = server.until(
        |client| async move { client.nat_pools(Duration::from_millis(1)).await },
        |report| report.no_answer.is_empty() && report.pools[0].blocks_per_second.is_some(),
    );
    assert_eq!((pools.pools[0].live.udp, pools.pools[0].full_in_s), (FLOWS as u64, None));
    let list = server.until(
        |client| async move { client.nat_subscribers(5).await },
        |list| list.no_answer.is_empty(),
    );
    assert_eq!(u64::from(list.subscribers[0].blocks), pools.pools[0].total.blocks_held);

    let missing = EntryFilter::shard(ShardId(9));
    let refused = server.run(|client| async move { client.entries(missing, 1).await }).unwrap_err();
    assert!(matches!(refused, StoreError::NoSuchShard), "{refused:?}");
}

#[test]
fn replicas_are_compared_and_copied_to_any_writer_and_silent_nodes_are_named() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let mut second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    let server = Server::new(&first);
    let inside = Endpoint::v4(HOST, 4000);
    Sender::new(&first).external_of(inside);
    let check = server.until(
        |client| async move { client.verify_replicas().await },
        |check| check.hashes.shards.iter().all(|shard| shard.verdict == HashVerdict::Agree(2)),
    );
    assert!(check.is_sound() && check.hashes.shards.len() == 3, "{check:#?}");

    let path = directory.join("flows.backup");
    let writer = Box::new(File::create(&path).unwrap());
    let (written, steps) = server.run(|client| async move {
        let mut steps = Vec::new();
        let written = client.backup(writer, &mut |step| steps.push((step.done, step.total))).await;
        (written.unwrap(), steps)
    });
    assert_eq!((written.entries(), steps), (3, vec![(0, 2), (1, 2)]));
    assert_eq!(read_backup(&path).unwrap(), written);
    let read_only = Box::new(File::open(&path).unwrap());
    let failed = server.run(|client| async move { client.backup(read_only, &mut drop).await });
    assert!(matches!(failed, Err(BackupError::Write(_))), "{failed:?}");

    // Without a majority the map stays as it is, and no shard has an owner.
    second.end_by(Signal::KILL);
    let flow = NamedFlow::new(UDP, address(inside), None);
    let read = |client: ClusterClient| async move { client.flow_entries(flow).await };
    let found = server.until(read, |found| !found.is_owned() && found.entries.len() == 1);
    assert_eq!(found.no_answer, ["n2 (id 2)"]);
    let list = server.until(
        |client| async move { client.nat_subscribers(5).await },
        |list| list.no_answer.len() == 2,
    );
    assert!(list.subscribers.is_empty(), "{list:?}");
}

/// Runs a command with only these variables in its environment.
fn run(words: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(words.split_whitespace()).env_clear().envs(variables.iter().copied());
    command.output().unwrap()
}

/// A command that traces a packet from the inside.
fn trace() -> String {
    let frame = PacketBuilder::udp(Endpoint::v4(HOST, 4000), Endpoint::v4([192, 0, 2, 1], 443));
    let digits: String = frame.build().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("trace --side inside --hex {digits}")
}

#[test]
fn each_command_finds_its_cluster_by_flags_variables_or_the_local_configuration() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = form(directory).replace("127.0.0.1:0", &format!("{}:7001", own_address()));
    let node = start(directory, "n1.toml", &config);
    Sender::new(&node).external_of(Endpoint::v4(HOST, 4000));
    let absent = closed_address();
    let nodes = format!("{absent},{}", node.listen);
    let config = directory.join("n1.toml");
    let backup = format!("backup {}", directory.join("flows.backup").display());
    let succeeds = |words: &str, variables: &[(&str, &str)]| {
        let deadline = Instant::now() + TIMEOUT;
        while let output = run(words, variables)
            && !output.status.success()
        {
            let is_error = String::from_utf8_lossy(&output.stderr).contains("error: ");
            assert!(!is_error && Instant::now() < deadline, "{words}: {output:?}");
        }
    };
    for words in [
        "explain udp 10.0.0.1:4000",
        "end --host 10.0.0.1 --dry-run",
        "nat pools --interval 0",
        "nat subscribers",
        "nat mappings",
        "store stat",
        "store scan --shard 1",
        "store get udp 10.0.0.1:4000",
        "store hash",
        "store verify",
        &format!("{} --running", trace()),
        &backup,
    ] {
        succeeds(&format!("{words} --nodes {nodes} --cluster {CLUSTER}"), &[]);
        succeeds(words, &[("NEARSTATE_NODE", &nodes), ("NEARSTATE_CLUSTER", CLUSTER)]);
        succeeds(words, &[("NEARSTATE_CONFIG", config.to_str().unwrap())]);
    }
    succeeds(&format!("{backup} --nodes {absent} {} --cluster {CLUSTER}", node.listen), &[]);
}

#[test]
fn commands_that_need_no_node_ignore_the_environment() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let durable = form(directory).replacen("[chain]", "durability = \"disk\"\n[chain]", 1);
    let mut node = start(directory, "n1.toml", &durable);
    Sender::new(&node).external_of(Endpoint::v4(HOST, 4000));
    let backup = format!("backup {}", directory.join("flows.backup").display());
    assert!(node.run(&backup).status.success());
    node.end_by(Signal::KILL);
    let files = directory.display();
    let variables = [
        ("NEARSTATE_NODE", "no address"),
        ("NEARSTATE_CLUSTER", "other"),
        ("NEARSTATE_KEY_FILE", "missing.key"),
        ("NEARSTATE_CONFIG", "missing.toml"),
    ];
    for words in [
        trace(),
        format!("{} --chain firewall", trace()),
        format!("{backup} --show"),
        format!("{backup} --settings"),
        format!("store hash --directory {files}"),
        format!("store verify {files}"),
    ] {
        let plain = run(&words, &[]);
        assert!(plain.status.success() && !plain.stdout.is_empty(), "{words}: {plain:?}");
        assert_eq!(run(&words, &variables), plain, "{words}");
    }
}

//! The cluster under test, what the test has put into it, and the ways to ask it.

use super::answers::{list, number, text};
use super::items;
use super::network;
use super::size::{SHARDS, Size};
use super::switch::{Datagram, Ends, Outcome, Switch, is_final};
use crate::api::http::{Client, Response};
use crate::process::{self, CLUSTER, Node, PROGRAM};
use nearstate_test_rig::command::Ended;
use nearstate_test_rig::guards::KillOnDrop;
use nearstate_test_rig::node_file::NodeFile;
use nearstate_test_rig::wait::Wait;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(super) const NODES: [usize; 3] = [1, 2, 3];
pub(super) const KEY_FILE: &str = "cluster.key";
/// The one node with its logs on disk.
pub(super) const DURABLE: usize = 3;
/// Entries by which the tables of joining nodes exceed the cluster's first capacity.
pub(super) const SPARE_ENTRIES: u32 = 1_000;
/// Leases that outlast the pauses of a busy host.
const TIMING: &str = "timing = { heartbeat-ms = 100, election-min-ms = 3000, \
                      election-max-ms = 4000, lease-ms = 2000 }";
const LOOK_AGAIN_MS: u64 = 250;
const ANSWER_BYTES_SHOWN: usize = 1_200;

/// The sums of consecutive calls of one command or route.
pub(super) struct Call {
    pub(super) words: String,
    pub(super) count: u32,
    pub(super) time: Duration,
    pub(super) bytes: usize,
}

/// The external endpoint of each flow, by its inside endpoint.
pub(super) type Mappings = BTreeMap<SocketAddr, SocketAddr>;

pub(super) struct Site {
    pub(super) size: Size,
    pub(super) nodes: BTreeMap<usize, Node>,
    pub(super) switch: Switch,
    /// A token of an administrator.
    pub(super) token: String,
    /// The open flows of the cluster's own chain, as their packets have left.
    pub(super) flows: Mappings,
    /// Those of each tenant, by its number.
    pub(super) tenant_flows: BTreeMap<u32, Mappings>,
    /// Packets that were sent again after a drop. Counters may have them twice.
    pub(super) repeated: Cell<u64>,
    /// The calls of the present step.
    pub(super) calls: RefCell<Vec<Call>>,
    /// All calls of steps, without those by which the site itself waits.
    pub(super) judged: RefCell<BTreeSet<String>>,
    /// The last call and the beginning of its answer, for the message of a failure.
    pub(super) last_answer: RefCell<String>,
    pub(super) servers: Vec<KillOnDrop>,
    directory: TempDir,
}

impl Site {
    /// Moves this thread into a new network namespace, and starts the BGP router there.
    pub(super) fn new(size: Size) -> Self {
        network::enter_namespace();
        let mut directory = tempfile::tempdir().unwrap();
        if std::env::var_os("NEARSTATE_KEEP").is_some() {
            directory.disable_cleanup(true);
            println!("the files and logs stay in {}", directory.path().display());
        }
        let (router, cables) = network::start_router(directory.path(), &size);
        Self {
            size,
            nodes: BTreeMap::new(),
            switch: Switch::start(cables),
            token: String::new(),
            flows: Mappings::new(),
            tenant_flows: BTreeMap::new(),
            repeated: Cell::new(0),
            calls: RefCell::default(),
            judged: RefCell::default(),
            last_answer: RefCell::default(),
            servers: router,
            directory,
        }
    }

    /// The directory of all files, in which all commands run.
    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn write(&self, file: &str, content: &str) {
        fs::write(self.directory().join(file), content).unwrap();
    }

    /// Returns the configuration of a node that joins the others.
    pub(super) fn joining(&self, node: usize) -> String {
        let others = NODES.iter().filter(|it| **it != node).map(|it| format!("127.0.0.1:700{it}"));
        let start = format!("{{ join = {{ seeds = {:?} }} }}", Vec::from_iter(others));
        self.config(node, &start, self.size.table_capacity + SPARE_ENTRIES)
    }

    /// Returns the configuration of the first node, without a chain.
    pub(super) fn forming(&self, table_capacity: u32) -> String {
        let start = nearstate_test_rig::node_file::form(SHARDS as u16);
        self.config(1, &start, table_capacity)
    }

    fn config(&self, node: usize, start: &str, table_capacity: u32) -> String {
        let name = format!("n{node}");
        let durability = if node == DURABLE { "disk" } else { "memory" };
        let rest = &format!(
            "key-file = '{KEY_FILE}'\nmetrics = '127.0.0.1:900{node}'\n{TIMING}\n\
             durability = '{durability}'\ntables = {}\nshared-memory-reads = false\n\
             api = {{ listen = '127.0.0.1:800{node}', tls = 'off' }}\n\
             nat-records = {{ directory = '{name}.records', retention-days = 1 }}\n{}",
            SHARDS + 1,
            items::router(node)
        );
        NodeFile {
            listen: format!("127.0.0.1:700{node}"),
            port: format!("{{ kind = 'shm', path = '{name}.ring' }}"),
            table_capacity,
            rest,
            ..NodeFile::new(CLUSTER, &name, self.directory(), start)
        }
        .to_string()
    }

    /// Starts a node with further arguments, and waits until it takes packets.
    pub(super) fn start(&mut self, node: usize, config: &str, arguments: &[&str]) {
        let began = Instant::now();
        let file = format!("n{node}.toml");
        let log = File::options().create(true).append(true).open(self.log_path(node)).unwrap();
        let mut command = process::command(self.directory(), &file, config);
        let child = command.args(arguments).current_dir(self.directory()).stderr(log).spawn();
        let child = KillOnDrop(child.unwrap());
        if !network::prints_within(&child, self.size.timeout) {
            drop(child);
            panic!("n{node} does not start: {:?}", self.log(node).lines().last());
        }
        let ready = process::ready(self.directory(), &file, child);
        self.switch.connect(node, &ready.ring());
        self.nodes.insert(node, ready);
        self.note(&format!("node --config {file} {}", arguments.join(" ")), began, "ready");
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.switch.disconnect(node);
        self.nodes.remove(&node);
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.directory().join(format!("n{node}.log"))
    }

    /// Returns what all processes of a node have logged.
    pub(super) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_path(node)).unwrap()
    }

    /// Records a call for the table of times, and for the list of judged commands and routes.
    pub(super) fn note(&self, words: &str, began: Instant, answer: &str) {
        let shown = answer.chars().filter(|it| *it != '\n').take(4 * ANSWER_BYTES_SHOWN);
        let shown = Vec::from_iter(String::from_iter(shown).split_whitespace().map(str::to_owned));
        self.last_answer.replace(format!("{words:.200}: {:.ANSWER_BYTES_SHOWN$}", shown.join(" ")));
        let words = words.split("&cursor=").next().unwrap();
        self.judged.borrow_mut().insert(words.to_owned());
        let mut calls = self.calls.borrow_mut();
        if calls.last().is_none_or(|last| last.words != words) {
            calls.push(Call { words: words.to_owned(), count: 0, time: Duration::ZERO, bytes: 0 });
        }
        let call = calls.last_mut().unwrap();
        call.count += 1;
        call.time += began.elapsed();
        call.bytes += answer.len();
    }

    /// Returns a command that finds the running nodes. `wrapper` is a program that runs it.
    pub(super) fn command(&self, wrapper: &[&str], words: &str) -> Command {
        let nodes = Vec::from_iter(self.nodes.values().map(|node| node.listen.as_str()));
        let mut command = Command::new("timeout");
        command.arg(self.size.timeout.as_secs().to_string()).args(wrapper).arg(PROGRAM);
        // `␣` is a space within an argument.
        command.args(words.split_whitespace().map(|it| it.replace('␣', " ")));
        command.current_dir(self.directory()).stdin(Stdio::null());
        command.env("NEARSTATE_NODE", nodes.join(",")).env("NEARSTATE_CLUSTER", CLUSTER);
        command.env("NEARSTATE_KEY_FILE", KEY_FILE);
        command
    }

    /// Runs a command, whatever its exit code.
    pub(super) fn attempt(&self, words: &str) -> Ended {
        let began = Instant::now();
        let ended = Ended::run(&mut self.command(&[], words));
        self.note(
            words,
            began,
            if ended.output.is_empty() { &ended.errors } else { &ended.output },
        );
        ended
    }

    /// Runs a command that must have this exit code, and returns its output.
    #[track_caller]
    pub(super) fn run_with_code(&self, words: &str, wanted: i32) -> String {
        let Ended { code, output, errors } = self.attempt(words);
        assert_eq!(code, Some(wanted), "{words:.200}: {errors:.ANSWER_BYTES_SHOWN$}");
        output
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, words: &str) -> String {
        self.run_with_code(words, 0)
    }

    /// Runs a command that must succeed with `--json`.
    #[track_caller]
    pub(super) fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{words} --json"))).unwrap()
    }

    /// Runs a command that prints a line of JSON for each item.
    #[track_caller]
    pub(super) fn json_lines(&self, words: &str) -> Vec<Value> {
        let output = self.run(&format!("{words} --json"));
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Repeats a command until its JSON shows an event that nothing announces.
    #[track_caller]
    pub(super) fn until(&self, words: &str, has_happened: impl Fn(&Value) -> bool) -> Value {
        let message = format!("`{words}` never shows what is awaited");
        Wait::up_to(self.size.timeout).every_ms(LOOK_AGAIN_MS).until_some(&message, || {
            let answer = serde_json::from_str(&self.attempt(&format!("{words} --json")).output);
            answer.ok().filter(&has_happened)
        })
    }

    /// Waits until each shard has its replicas and the owner that the map names, and no slot moves.
    #[track_caller]
    pub(super) fn settle(&self) {
        let judged = self.judged.take();
        for node in self.nodes.keys() {
            let timeout_s = self.size.timeout.as_secs();
            self.run(&format!("ready --metrics 127.0.0.1:900{node} --wait {timeout_s}s"));
        }
        self.until("status", |status| {
            let is_empty = |key: &str| list(&status[key]).is_empty();
            let nodes = list(&status["nodes"]).iter().filter_map(|node| node["shards"].as_array());
            let replicas = Vec::from_iter(nodes.flatten().filter(|it| it["role"] != "none"));
            let shards: BTreeSet<_> = replicas.iter().map(|it| number(&it["shard"])).collect();
            let owners = replicas.iter().filter(|it| it["lease_left_ms"].as_u64() > Some(0));
            ["moves", "replicas_behind", "shards_short_of_replicas"].into_iter().all(is_empty)
                && owners.count() == shards.len()
        });
        self.judged.replace(judged);
    }

    /// Returns a client of the API of the last running node.
    pub(super) fn api(&self) -> Client {
        let node = self.nodes.keys().last().unwrap();
        Client::new(&format!("127.0.0.1:800{node}")).with_token(&self.token)
    }

    /// Sends a request, and returns the body of its successful response.
    #[track_caller]
    pub(super) fn exchange(&self, line: &str, send: impl FnOnce(&Client) -> Response) -> String {
        let began = Instant::now();
        let response = send(&self.api());
        let status = response.status;
        let body = String::from_utf8(response.bytes(status)).unwrap();
        self.note(line, began, &body);
        assert!((200..300).contains(&status), "{line}: {status} {body:.ANSWER_BYTES_SHOWN$}");
        body
    }

    #[track_caller]
    pub(super) fn get_text(&self, path: &str) -> String {
        let line = format!("GET {path}");
        self.exchange(&line, |client| client.call(&line))
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.get_text(path)).unwrap()
    }

    /// Sends a request with a body. `line` has its method and its path.
    #[track_caller]
    pub(super) fn send(&self, line: &str, body: &Value) -> Value {
        serde_json::from_str(&self.exchange(line, |client| client.send(line, body))).unwrap()
    }

    /// Returns the items under a key of all pages of a list. The path must have a query.
    #[track_caller]
    pub(super) fn pages(&self, path: &str, key: &str) -> Vec<Value> {
        let mut items = Vec::new();
        let mut page = self.get(path);
        loop {
            assert!(page["no_answer"].as_array().is_none_or(Vec::is_empty), "a part is missing");
            items.extend_from_slice(list(&page[key]));
            if page["next"].is_null() {
                return items;
            }
            page = self.get(&format!("{path}&cursor={}", text(&page["next"])));
        }
    }

    /// Sends datagrams that must pass through a node, and returns how they have left.
    #[track_caller]
    pub(super) fn deliver(&self, node: usize, all: &[Datagram]) -> Vec<Ends> {
        let outcomes = self.final_outcomes(node, all);
        let mut dropped = all.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_err());
        if let Some((sent, outcome)) = dropped.next() {
            panic!("{} are dropped, such as {:?}: {outcome:?}", 1 + dropped.count(), sent.ends);
        }
        outcomes.into_iter().flatten().collect()
    }

    /// Sends datagrams through a node, and returns the last outcome of each.
    ///
    /// Like a host, it repeats those that are lost while a shard has no owner or a quota is used.
    pub(super) fn final_outcomes(&self, node: usize, all: &[Datagram]) -> Vec<Outcome> {
        let deadline = Instant::now() + self.size.timeout;
        let mut outcomes = self.switch.send(node, all, self.size.timeout);
        loop {
            let is_lost = |at: &usize| outcomes[*at].is_err_and(|reason| !is_final(reason));
            let lost = Vec::from_iter((0..all.len()).filter(is_lost));
            if lost.is_empty() || Instant::now() > deadline {
                return outcomes;
            }
            self.repeated.set(self.repeated.get() + lost.len() as u64);
            std::thread::sleep(Duration::from_millis(LOOK_AGAIN_MS));
            let again = Vec::from_iter(lost.iter().map(|at| all[*at]));
            for (at, outcome) in lost.iter().zip(self.switch.send(node, &again, self.size.timeout))
            {
                outcomes[*at] = outcome;
            }
        }
    }

    /// Checks a counter of packets or flows. It may also have the repeated packets.
    #[track_caller]
    pub(super) fn assert_count(&self, counter: &Value, wanted: u32) {
        let range = u64::from(wanted)..=u64::from(wanted) + self.repeated.get();
        assert!(range.contains(&number(counter)), "the count is {counter}, and not {range:?}");
    }
}

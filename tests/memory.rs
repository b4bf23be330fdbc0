//! Nodes without enough memory for their tables report it at start, with the setting to change, and
//! before the cluster knows them.
//!
//! The nodes are real processes. The shell's `ulimit -v` limits their memory, which works for every
//! user. Their tables are private memory that is never touched, so the machine needs far less than
//! they request.

use nearstate::store::host::huge_pages;
use nearstate_test_needs::{Need, skip};
use nearstate_test_rig::node_file::{NodeFile, join};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_nearstate");
/// Capacity of a table: 100 MiB each, for four tables.
const CAPACITY: u32 = 500_000;
/// Enough memory for a node and two of its four tables.
const LIMITED_KIB: u32 = 300_000;

/// A node process that ends with the test.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = self.0.wait();
    }
}

fn config(directory: &Path, name: &str, start: &str, capacity: u32) -> String {
    let rest = "shared-memory-reads = false\n[chain]\nfunctions = [\"firewall\"]\n";
    let file = NodeFile::new("memory", name, directory, start);
    NodeFile { table_capacity: capacity, rest, ..file }.to_string()
}

const FORM: &str = "{ form = { slots = 64, shards = 4 } }";

/// Returns the command for a node with this configuration, and with an optional limit of its
/// address space.
fn command(directory: &Path, config: &str, limit_kib: Option<u32>) -> Command {
    let path = directory.join("node.toml");
    std::fs::write(&path, config).unwrap();
    let mut command = match limit_kib {
        Some(kib) => {
            let mut shell = Command::new("sh");
            shell.args(["-c", "ulimit -v \"$0\" && exec \"$@\"", &kib.to_string(), PROGRAM]);
            shell
        }
        None => Command::new(PROGRAM),
    };
    // These settings make memory use independent of the number of processors and of the allocator's
    // reserves.
    command.env("TOKIO_WORKER_THREADS", "2").env("MALLOC_ARENA_MAX", "1");
    command.args(["node", "--config"]).arg(path).stdin(Stdio::null());
    command
}

/// Starts a node. Returns it with the words of its ready line.
fn start(directory: &Path, config: &str) -> (Node, Vec<String>) {
    ready(command(directory, config, None).stdout(Stdio::piped()).spawn().unwrap())
}

fn ready(mut child: Child) -> (Node, Vec<String>) {
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    assert_eq!(words.first().map(String::as_str), Some("ready"), "{line:?}");
    (Node(child), words)
}

fn word<'a>(words: &'a [String], key: &str) -> &'a str {
    words.iter().find_map(|word| word.strip_prefix(key)).expect("the ready line has it")
}

/// Runs a node that must refuse to start, and returns its error message.
fn refusal(mut command: Command) -> String {
    let Output { status, stderr, .. } = command.output().unwrap();
    let said = String::from_utf8(stderr).unwrap();
    assert_eq!(status.code(), Some(1), "{said}");
    said
}

/// Asserts that a message names the setting, the needed memory, and the kind of memory.
fn assert_helpful(said: &str, capacity: u32) {
    for part in [&*format!("`table-capacity` = {capacity}"), "bytes", "anonymous memory"] {
        assert!(said.contains(part), "{said:?} does not say {part:?}");
    }
}

/// Lets one test run at a time, since each measures free memory.
fn one_at_a_time() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    // A failed test leaves no inconsistent state.
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_node_without_memory_for_its_tables_never_joins_the_cluster() {
    let _alone = one_at_a_time();
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let (_first, words) = start(directory, &config(directory, "n1", FORM, CAPACITY));
    let join = join(word(&words, "listen="));
    let poor = config(directory, "poor", &join, CAPACITY);
    assert_helpful(&refusal(command(directory, &poor, Some(LIMITED_KIB))), CAPACITY);
    // Node ids increase with each member: if the refused node had joined, the next id would be 3.
    let (_second, words) = start(directory, &config(directory, "n2", &join, CAPACITY));
    assert_eq!(word(&words, "node="), "2");
}

#[test]
fn a_node_without_memory_for_its_tables_forms_no_cluster() {
    let _alone = one_at_a_time();
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let form = config(directory, "n1", FORM, CAPACITY);
    assert_helpful(&refusal(command(directory, &form, Some(LIMITED_KIB))), CAPACITY);
    let files: Vec<_> = std::fs::read_dir(directory).unwrap().map(|f| f.unwrap().path()).collect();
    let traces = files.iter().filter(|path| path.extension().is_none_or(|end| end != "toml"));
    assert_eq!(traces.count(), 0, "{files:?}");
    // The same node can form the cluster once it has enough memory.
    let (_node, words) = start(directory, &form);
    assert_eq!(word(&words, "node="), "1");
}

/// Returns the command for a node with its own mount of huge pages.
fn with_huge_pages(mount: &Path, config: &str) -> Command {
    let mut command = Command::new("unshare");
    let shell = "mount -t hugetlbfs -o pagesize=2M none \"$0\" && exec \"$@\"";
    command.args(["--mount", "sh", "-c", shell]).arg(mount).arg(PROGRAM);
    std::fs::write(mount.with_extension("toml"), config).unwrap();
    command.args(["node", "--config"]).arg(mount.with_extension("toml")).stdin(Stdio::null());
    command
}

/// Returns whether enough huge pages are free, or will be soon. Ending nodes free their pages, and
/// only the count shows when they have.
fn has_free_huge_pages(bytes: u64) -> bool {
    let some = std::fs::read_to_string("/proc/sys/vm/nr_hugepages").unwrap_or_default();
    let looks = if some.trim() == "0" { 1 } else { 200 };
    (0..looks).any(|look| {
        std::thread::sleep(Duration::from_millis(if look == 0 { 0 } else { 50 }));
        huge_pages::free_bytes() >= bytes
    })
}

#[test]
fn shared_tables_use_huge_pages_if_enough_are_free() {
    let _alone = one_at_a_time();
    if !nearstate_test_needs::root() {
        return;
    }
    // Four tables need at least one page each; the rest is a reserve for other programs.
    if !has_free_huge_pages(16 << 20) {
        return skip(Need::HugePages, "`sysctl vm.nr_hugepages=24` reserves enough of them");
    }
    let scratch = tempfile::tempdir().unwrap();
    let mount = scratch.path().join("huge");
    std::fs::create_dir(&mount).unwrap();
    let config = config(scratch.path(), "n1", FORM, 4096)
        .replace("shared-memory-reads = false", "shared-memory-reads = true");
    let mut command = with_huge_pages(&mount, &config);
    let (node, _) = ready(command.stdout(Stdio::piped()).spawn().unwrap());
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", node.0.id())).unwrap();
    let place = mount.join("memory.n1.");
    let tables = maps.lines().filter(|line| line.contains(place.to_str().unwrap()));
    assert_eq!(tables.count(), 4, "{maps}");
}

#[test]
fn tables_larger_than_the_machine_are_refused_before_any_allocation() {
    let _alone = one_at_a_time();
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    // There are 64 tables of 6 GB; a single one may fit.
    let form = "{ form = { slots = 64, shards = 64 } }";
    for shared in ["false", "true"] {
        let greedy = config(directory, "n1", form, 32_000_000)
            .replace("shared-memory-reads = false", &format!("shared-memory-reads = {shared}"));
        let said = refusal(command(directory, &greedy, None));
        for part in ["`table-capacity` = 32000000", "64 shards", "bytes", "are available"] {
            assert!(said.contains(part), "{said:?} does not say {part:?}");
        }
    }
}

/// A control group with a memory limit, as a container or a service has one.
struct Group(PathBuf);

impl Group {
    /// Creates a control group; `None` if this user may not.
    fn new(limit_bytes: u64) -> Option<Self> {
        let root = Path::new("/sys/fs/cgroup");
        let divided = root.join("memory");
        let is_divided = divided.join("memory.limit_in_bytes").exists();
        let (parent, limit) = match is_divided {
            true => (&*divided, "memory.limit_in_bytes"),
            false => (root, "memory.max"),
        };
        let group = Self(parent.join(format!("nearstate-test-{}", std::process::id())));
        std::fs::create_dir(&group.0).ok()?;
        std::fs::write(group.0.join(limit), limit_bytes.to_string()).ok()?;
        Some(group)
    }

    /// Returns the same command as a process of this group.
    fn command(&self, command: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo $$ > \"$0\" && exec \"$@\""]).arg(self.0.join("cgroup.procs"));
        shell.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        shell
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Only an empty group can be removed; its processes have ended.
        let _ = std::fs::remove_dir(&self.0);
    }
}

#[test]
fn tables_respect_the_memory_limit_of_a_control_group() {
    let _alone = one_at_a_time();
    let Some(group) = Group::new(300 << 20) else {
        return skip(Need::ControlGroups, "this user cannot create one with a memory limit");
    };
    let scratch = tempfile::tempdir().unwrap();
    for shared in ["false", "true"] {
        let config = config(scratch.path(), "n1", FORM, CAPACITY)
            .replace("shared-memory-reads = false", &format!("shared-memory-reads = {shared}"));
        let said = refusal(group.command(&command(scratch.path(), &config, None)));
        assert!(said.contains("no memory for the tables"), "{said}");
    }
    let config = config(scratch.path(), "n1", FORM, CAPACITY / 10);
    let mut small = group.command(&command(scratch.path(), &config, None));
    drop(ready(small.stdout(Stdio::piped()).spawn().unwrap()));
}

#[test]
fn a_node_without_memory_for_itself_reports_it() {
    let _alone = one_at_a_time();
    let scratch = tempfile::tempdir().unwrap();
    let config = config(scratch.path(), "n1", FORM, 1024);
    let node = command(scratch.path(), &config, None);
    let mut shell = Command::new("sh");
    // The limit is 60 MiB of private memory.
    shell.args(["-c", "ulimit -d 61440 && exec \"$0\" \"$@\""]).arg(node.get_program());
    shell.args(node.get_args()).stdin(Stdio::null());
    let said = refusal(shell);
    assert!(said.contains("no memory for the node: it needs"), "{said}");
}

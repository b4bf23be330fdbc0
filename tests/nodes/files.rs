//! Files that a node finds or leaves. It never changes files that it did not create.

use crate::process::{PROGRAM, command, form, join, ready, start};
use crate::sender::Sender;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::port::capture::CaptureWriter;
use nearstate_store::Endpoint;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Table files of a node in a directory.
fn regions(directory: &Path, node: &str) -> BTreeSet<String> {
    let names = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    let start = format!("test.{node}.");
    names.filter(|name| name.starts_with(&start) && name.ends_with(".region")).collect()
}

/// The error output of a command that must fail.
fn refusal(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn write_capture(path: &Path) {
    let ends = [1, 2].map(|host| Endpoint::v4([10, 0, 0, host], 53));
    let mut writer = CaptureWriter::create(path).unwrap();
    writer.write(1_000_000, &PacketBuilder::udp(ends[0], ends[1]).build()).unwrap();
    writer.finish().unwrap();
}

/// The configuration of n1 with captures in place of a ring.
fn over_captures(directory: &Path, input: &str, outputs: [&str; 2]) -> String {
    let path = |name: &str| directory.join(name).display().to_string();
    let input = path(input);
    let [inside, outside] = outputs.map(path);
    let config = form(directory);
    let old = config.lines().find(|line| line.trim().starts_with("port =")).unwrap();
    let new = format!(
        "port = {{ kind = \"pcap\", input = \"{input}\", inside_output = \"{inside}\", \
         outside_output = \"{outside}\" }}"
    );
    config.replace(old, &new)
}

#[test]
fn a_node_replaces_only_the_ring_file_of_a_dead_node() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let ring = scratch.path().join("n1.ring");
    let config = form(directory).replace("shards = 2", "shards = 2, replicas = 1");
    std::fs::write(&ring, "my notes").unwrap();
    let said = refusal(&command(directory, "n1.toml", &config).output().unwrap());
    assert!(said.contains("`port.path`") && said.contains("was not replaced"), "{said}");
    assert_eq!(std::fs::read(&ring).unwrap(), b"my notes");

    std::fs::remove_file(&ring).unwrap();
    let first = start(directory, "n1.toml", &config);
    let config = join(directory, "n2", &first.listen);
    let thief = config.replace("n2.ring", "n1.ring");
    let said = refusal(&command(directory, "n2.toml", &thief).output().unwrap());
    assert!(said.contains("a running process uses it"), "{said}");
    let mut second = start(directory, "n2.toml", &config);
    assert_eq!(second.end_by(Signal::KILL), None);
    assert!(second.ring().exists(), "a killed process cannot clean up");
    let _second = start(directory, "n2.toml", &config);
}

#[test]
fn table_files_of_dead_nodes_are_removed_and_those_of_live_nodes_stay() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = form(directory).replace("shards = 2", "shards = 2, replicas = 1");
    let first = start(directory, "n1.toml", &config);
    let living = regions(directory, "n1");
    let mut second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    assert_eq!(second.end_by(Signal::KILL), None);
    assert_eq!((living.len(), regions(directory, "n2").len()), (2, 2));
    let _renamed = start(directory, "edge2.toml", &join(directory, "edge2", &first.listen));
    assert_eq!(regions(directory, "n2"), BTreeSet::new());
    assert_eq!((regions(directory, "n1"), regions(directory, "edge2").len()), (living, 2));
}

#[test]
fn a_run_never_overwrites_the_capture_that_it_reads() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let input = directory.join("in.pcap");
    write_capture(&input);
    let before = std::fs::read(&input).unwrap();
    std::os::unix::fs::symlink(&input, directory.join("link.pcap")).unwrap();
    std::fs::hard_link(&input, directory.join("second.pcap")).unwrap();
    for outputs in [
        ["x.pcap", "in.pcap"],
        ["in.pcap", "x.pcap"],
        ["x.pcap", "link.pcap"],
        ["x.pcap", "second.pcap"],
        ["x.pcap", "x.pcap"],
    ] {
        let config = over_captures(directory, "in.pcap", outputs);
        let said = refusal(&command(directory, "n1.toml", &config).output().unwrap());
        assert!(said.contains("_output`") && said.contains("name another"), "{said}");
        assert_eq!(std::fs::read(&input).unwrap(), before, "{outputs:?}");
    }
    let out = directory.join("out");
    std::fs::create_dir(&out).unwrap();
    std::fs::rename(&input, out.join("inside.pcap")).unwrap();
    let json = out.join("inside.pcap");
    for option in [["--out".as_ref(), out.as_os_str()], ["--json".as_ref(), json.as_os_str()]] {
        let mut demo = Command::new(PROGRAM);
        demo.args(["demo", "--nodes", "1", "--pcap"]).arg(out.join("inside.pcap")).args(option);
        let said = refusal(&demo.output().unwrap());
        assert!(said.contains("name another"), "{said}");
        assert_eq!(std::fs::read(out.join("inside.pcap")).unwrap(), before);
    }
}

#[test]
fn only_their_owner_may_read_the_captures_of_a_node() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    write_capture(&directory.join("in.pcap"));
    let config = over_captures(directory, "in.pcap", ["inside.pcap", "outside.pcap"]);
    let output = command(directory, "n1.toml", &config).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for name in ["inside.pcap", "outside.pcap"] {
        let mode = directory.join(name).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
}

/// The command for a node with a file size limit, in blocks of 512 bytes.
fn limited(directory: &Path, config: &str, blocks: u32) -> Command {
    let node = command(directory, "n1.toml", config);
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -f \"$0\" && exec \"$@\"", &blocks.to_string(), PROGRAM]);
    shell.args(node.get_args()).stdin(Stdio::null()).stdout(Stdio::piped());
    shell
}

#[test]
fn a_file_size_limit_is_reported_with_its_cause() {
    let scratch = tempfile::tempdir().unwrap();
    let config = form(scratch.path()).replace("1024", "65536");
    let said = refusal(&limited(scratch.path(), &config, 12_000).output().unwrap());
    assert!(said.contains("no memory for the tables") && said.contains("no room for"), "{said}");
    assert_eq!(regions(scratch.path(), "n1"), BTreeSet::new());
}

#[test]
fn a_durable_node_treats_a_file_size_limit_as_a_full_disk() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let durable = "durability = \"disk\"\nshared-memory-reads = false\n[chain]\n";
    let config = form(directory).replacen("[chain]\n", durable, 1).replace("1024", "16384");
    let child = limited(directory, &config, 600).spawn().unwrap();
    let node = ready(directory, "n1.toml", child);
    let mut sender = Sender::new(&node);
    let flows = (0..u16::MAX).map(|flow| Endpoint::v4([10, 0, 0, (flow % 250) as u8], 1024 + flow));
    // Packets that wait for a commit when the disk becomes full are dropped after a timeout.
    let mut refused = flows.take(16_384).filter_map(|inside| sender.send(inside).err());
    assert!(refused.any(|why| why == DropReason::DiskFull));
    assert!(node.status().is_some(), "the node continues");
}

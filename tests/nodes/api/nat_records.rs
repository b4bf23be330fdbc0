//! Finds past holders of ports in the records of real nodes, and reads their exports.

use super::{Client, eventually, output};
use crate::outputs::request;
use crate::process::{Node, PROGRAM, TIMEOUT, form, join, own_address, start};
use crate::sender::{Sender, WEB};
use crate::settings::{edit, host, wait_for_replicas};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::host::clock::wall_ms;
use rustix::process::Signal;
use serde_json::Value;
use std::io::Read;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;

const FORWARD: &str = "[[chain.nat.static]]\nexternal = '198.19.0.1:443'\n\
                       inside = '10.0.0.5:8443'\nprotocol = 'tcp'";

pub(super) fn recording(directory: &Path, name: &str, config: &str) -> String {
    let directory = directory.join(name);
    format!("{config}\n[nat-records]\ndirectory = '{}'\nretention-days = 7", directory.display())
}

pub(crate) fn ask(node: &Node, what: &str, at_ms: u64) -> Value {
    let (is_certain, report) = node.json(&format!("nat who {what} --at {at_ms}"));
    let verdict = report["verdict"].as_str().unwrap();
    assert_eq!(
        is_certain,
        ["held", "free", "foreign", "not-of-tenant"].contains(&verdict),
        "{report}"
    );
    report
}

/// Waits until the records have a verdict for the present, and returns that time.
pub(crate) fn when(node: &Node, what: &str, verdict: &str) -> u64 {
    eventually(|| Some(wall_ms()).filter(|now| ask(node, what, *now)["verdict"] == verdict))
}

#[track_caller]
fn assert_holder(node: &Node, what: &str, at_ms: u64, host: &str) {
    let report = ask(node, what, at_ms);
    let holder = &report["holders"][0];
    assert!(report["verdict"] == "held" && holder["host"] == host, "{report}");
    assert_eq!(holder["tenant"], "default");
}

fn open_tunnel(sender: &mut Sender, inside: Endpoint) -> Endpoint {
    let frame = PacketBuilder::other(inside, WEB, 47).payload(&[0; 8]).build();
    eventually(|| sender.pass_frame(Side::Inside, &frame).ok()).source
}

#[test]
fn records_that_wait_for_a_full_disk_hold_a_restart_back_and_their_loss_outlasts_it() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let config = recording(
        directory,
        "n1",
        &format!("metrics = '{}:9301'\n{}", own_address(), form(directory)),
    );
    let mut node = start(directory, "n1.toml", &config);
    let files =
        || directory.join("n1").read_dir().into_iter().flatten().map(|it| it.unwrap().path());
    let file_of = |kind: &str| files().find(|it| it.extension().is_some_and(|it| it == kind));
    let today = eventually(|| file_of("jsonl"));
    let says = |node: &Node, words| node.printed("status").contains(words);
    node.end_by(Signal::KILL);
    std::fs::remove_file(&today).unwrap();
    std::os::unix::fs::symlink("/dev/full", &today).unwrap();
    let mut node = start(directory, "n1.toml", &config);
    eventually(|| says(&node, "cannot write its NAT records").then_some(()));
    let mut to_stop = Command::new(PROGRAM);
    to_stop.args(["ready", "--to-stop"]).env("NEARSTATE_CONFIG", directory.join("n1.toml"));
    let refusal = String::from_utf8(to_stop.output().unwrap().stdout).unwrap();
    assert!(refusal.contains("NAT records wait in memory"), "{refusal}");

    eventually(|| file_of("loss"));
    assert!(!says(&node, "has lost NAT records"));
    node.end_by(Signal::KILL);
    std::fs::remove_file(&today).unwrap();
    let node = start(directory, "n1.toml", &config);
    eventually(|| says(&node, "has lost NAT records").then_some(()));
    assert!(!says(&node, "cannot write its NAT records"));
}

#[test]
fn holders_are_found_after_slot_moves_changes_and_the_loss_of_a_node() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let before_ms = wall_ms();
    let first = recording(directory, "n1", &format!("{}\n{FORWARD}", form(directory)));
    let n1 = start(directory, "n1.toml", &first);
    let [n2, _n3] = ["n2", "n3"].map(|name| {
        let config = recording(directory, name, &join(directory, name, &n1.listen));
        start(directory, &format!("{name}.toml"), &config)
    });
    wait_for_replicas(&n1);
    // Until then only the node that is lost later may have records.
    eventually(|| {
        let mut files = std::fs::read_dir(directory.join("n2")).ok()?;
        let text = std::fs::read_to_string(files.next()?.ok()?.path()).ok()?;
        (text.matches(r#""shards":[0,1,2]"#).count() > 1).then_some(())
    });
    // The pool keeps the block of a static mapping free.
    let free_ms = when(&n2, "198.19.0.1:444", "free");
    // A block counts as possibly given from the mark before it on.
    when(&n2, "198.19.0.1:444", "free");
    let mut sender = Sender::new(&n1);
    let ports = [1, 2, 3, 4].map(|number| sender.external_of(host(number)).to_string());
    let tunnel = format!("{} --protocol gre", open_tunnel(&mut sender, host(9)).ip());
    let held_ms = when(&n2, &tunnel, "held");

    assert_eq!(ask(&n2, &ports[0], free_ms)["verdict"], "free");

    output(&n2, "slots move --from 1 --count 32 --to 2");
    let file = directory.join("settings.toml");
    edit(&n2, &file, "10.0.0.5:8443", "10.0.0.6:8443");
    output(&n2, &format!("config apply {}", file.display()));
    let moved_ms = eventually(|| {
        let now = wall_ms();
        let report = ask(&n2, "198.19.0.1:443", now);
        (report["verdict"] == "held" && report["holders"][0]["host"] == "10.0.0.6").then_some(now)
    });
    let later_ms = when(&n2, &tunnel, "held").max(moved_ms);
    drop(n1);
    std::fs::remove_dir_all(directory.join("n1")).unwrap();

    for at_ms in [held_ms, later_ms] {
        for (number, port) in (1..).zip(&ports) {
            assert_holder(&n2, port, at_ms, &host(number).ip().to_string());
        }
        assert_holder(
            &n2,
            &format!("{tunnel} --remote {}", WEB.ip()),
            at_ms,
            &host(9).ip().to_string(),
        );
    }
    assert_holder(&n2, "198.19.0.1:443", held_ms, "10.0.0.5");
    assert_holder(&n2, "198.19.0.1:443", later_ms, "10.0.0.6");
    assert_eq!(ask(&n2, "198.19.0.1:443 --protocol udp", held_ms)["verdict"], "free");
    let foreign = ask(&n2, &format!("{} --tenant other", ports[0]), held_ms);
    assert!(foreign["verdict"] == "not-of-tenant" && foreign["holders"][0].is_null(), "{foreign}");
    let said = output(&n2, &format!("nat who {} --at {held_ms}", ports[0]));
    assert!(said.contains(&format!("held by {} of tenant default", host(1).ip())), "{said}");
    let gap = n2.run(&format!("nat who {} --at {}", ports[0], before_ms - 5_000));
    let said = String::from_utf8_lossy(&gap.stdout);
    assert!(!gap.status.success() && said.contains("the records have a gap"), "{said}");
    when(&n2, &ports[0], "held");
}

#[test]
fn neither_a_service_nor_the_address_of_others_is_free() {
    let scratch = tempfile::tempdir().unwrap();
    let service = "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '198.19.0.1:80'\n\
                   backends = [{ endpoint = '10.0.0.5:80' }]";
    let chain = form(scratch.path()).replace("\"nat\"]", "\"nat\", \"load-balancer\"]") + service;
    let node = start(scratch.path(), "n1.toml", &recording(scratch.path(), "n1", &chain));
    let at_ms = when(&node, "198.19.0.1:80", "held");
    assert_holder(&node, "198.19.0.1:80", at_ms, "198.19.0.1");
    when(&node, "198.19.0.1:81", "free");
    when(&node, "203.0.113.1:80", "foreign");
}

#[test]
fn records_outlast_their_cluster_and_only_administrators_read_them() {
    let (scratch, ip) = (tempfile::tempdir().unwrap(), own_address());
    let config = recording(scratch.path(), "n1", &form(scratch.path()));
    let config = format!("{config}\n[api]\nlisten = '{ip}:8443'\ntls = 'off'");
    let mut node = start(scratch.path(), "n1.toml", &config);
    let port = Sender::new(&node).external_of(host(1)).to_string();
    let held_ms = when(&node, &port, "held");
    assert_eq!(node.end_by(Signal::TERM), Some(0));
    let down_ms = wall_ms();

    let node = start(scratch.path(), "n1.toml", &config);
    when(&node, &port, "free");
    assert_eq!(ask(&node, &port, down_ms)["verdict"], "gap");
    let report = ask(&node, &port, held_ms - 30 * 86_400_000);
    assert!(
        report["verdict"] == "gap" && report["notes"].to_string().contains("7 days"),
        "{report}"
    );
    let token = output(&node, "token create admin --role administrator");
    let client = Client::new(&format!("{ip}:8443")).with_token(&token);
    client.wait_until_served();
    let path = |rest: &str| format!("/v1/port-holders?endpoint={port}&at={rest}");
    assert_eq!(
        client.get(&path(&held_ms.to_string()))["holders"][0]["host"],
        host(1).ip().to_string()
    );
    for (rest, words) in [
        ("2026-12-27T14:03", "no time zone"),
        ("2999-01-01T00:00Z", "in the future"),
        ("now&protocol=gre", "has no ports"),
        ("now&protocol=x", "is no protocol"),
    ] {
        client.call(&format!("GET {}", path(rest))).assert_problem(422, words);
    }
    let operator = client.with_token(&output(&node, "token create op --role operator"));
    operator.wait_until_served();
    operator.call(&format!("GET {}", path("now"))).assert_problem(403, "administrator");
}

/// Receives datagrams until they have all of these bytes.
fn receive(socket: &UdpSocket, wanted: &[&[u8]]) -> Vec<Vec<u8>> {
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (mut all, mut buffer) = (Vec::<Vec<u8>>::new(), [0; 2048]);
    while !wanted
        .iter()
        .all(|part| all.iter().any(|it| it.windows(part.len()).any(|it| it == *part)))
    {
        let length = socket.recv(&mut buffer).unwrap();
        all.push(buffer[..length].to_vec());
    }
    all
}

/// Returns these fields of all datagrams as tshark reads them at this port.
fn dissect(directory: &Path, port: u16, datagrams: &[Vec<u8>], fields: &str) -> String {
    let head: [u32; 6] = [0xa1b2_c3d4, 0x0004_0002, 0, 0, 65_535, 1];
    let mut capture = head.map(u32::to_le_bytes).concat();
    for datagram in datagrams {
        let frame = PacketBuilder::udp(host(1), Endpoint { port, ..WEB }).payload(datagram).build();
        capture
            .extend([0, 0, frame.len() as u32, frame.len() as u32].map(u32::to_le_bytes).concat());
        capture.extend(frame);
    }
    let file = directory.join(format!("{port}.pcap"));
    std::fs::write(&file, capture).unwrap();
    let mut tshark = Command::new("tshark");
    tshark.arg("-nr").arg(file).args(["-T", "fields", "-e", "_ws.expert"]).env("TZ", "UTC");
    let read = tshark.args(fields.split(' ').flat_map(|field| ["-e", field])).output().unwrap();
    assert!(read.status.success(), "{}", String::from_utf8_lossy(&read.stderr));
    let read = String::from_utf8(read.stdout).unwrap();
    assert!(read.lines().all(|line| line.starts_with('\t')), "tshark has a complaint: {read}");
    read
}

/// Checks that some record in the lines of [`dissect`] has these values.
#[track_caller]
fn assert_record(read: &str, values: &str) {
    let mut records = Vec::new();
    for line in read.lines() {
        let columns: Vec<Vec<&str>> =
            line.split('\t').skip(1).map(|it| it.split(',').collect()).collect();
        let record = |at: usize| columns.iter().map(|it| it[at]).collect::<Vec<_>>().join(" ");
        records.extend((0..columns[0].len()).map(record));
    }
    assert!(records.iter().any(|record| record == values), "{values} is not in {records:#?}");
}

#[test]
fn collectors_that_were_down_get_all_records_and_tshark_reads_them() {
    if !nearstate_test_needs::programs(&["tshark"]) {
        return;
    }
    let (scratch, ip) = (tempfile::tempdir().unwrap(), own_address());
    let config = format!("metrics = '{ip}:9464'\n{}\n{FORWARD}", form(scratch.path()));
    let mut config = recording(scratch.path(), "n1", &config);
    let kinds = [
        ("ipfix", 4739, "udp"),
        ("netflow9", 2055, "udp"),
        ("syslog", 5514, "udp"),
        ("syslog", 6514, "tcp"),
    ];
    for (format, port, transport) in kinds {
        config += &format!(
            "\n[[nat-records.collector]]\nformat = '{format}'\naddress = '{ip}:{port}'\n\
             transport = '{transport}'"
        );
    }
    let mut node = start(scratch.path(), "n1.toml", &config);
    let mut sender = Sender::new(&node);
    let (external, tunnel) = (sender.external_of(host(1)), open_tunnel(&mut sender, host(9)));
    when(&node, &format!("{} --protocol gre", tunnel.ip()), "held");
    let failing = || {
        let metrics = request(&format!("{ip}:9464"), "GET /metrics");
        let is_failing =
            |line: &&str| line.starts_with("nearstate_nat_export_failing") && line.ends_with(" 1");
        metrics.lines().filter(is_failing).count()
    };
    eventually(|| (failing() == kinds.len()).then_some(()));
    // The next process has the records only in the files.
    assert_eq!(node.end_by(Signal::TERM), Some(0));
    let sockets = [4739, 2055, 5514].map(|port| UdpSocket::bind(format!("{ip}:{port}")).unwrap());
    let listener = TcpListener::bind(format!("{ip}:6514")).unwrap();
    let _node = start(scratch.path(), "n1.toml", &config);

    let (first, last) = (external.port & !63, external.port | 63);
    let [inside, tunneled] = [1, 9].map(|number| host(number).ipv4().unwrap());
    let (external, tunnel) = (external.ip(), tunnel.ip());
    for (socket, port) in sockets.iter().zip([4739, 2055]) {
        let datagrams = receive(socket, &[&inside.octets(), &tunneled.octets(), &[10, 0, 0, 5]]);
        let fields = "cflow.nat_event cflow.srcaddr cflow.post_natsource_ipv4_address \
                      cflow.port_range_start cflow.port_range_end cflow.protocol cflow.dstaddr \
                      cflow.vrfname";
        let read = dissect(scratch.path(), port, &datagrams, fields);
        assert_record(&read, &format!("16 {inside} {external} {first} {last} 0 0.0.0.0 default"));
        assert_record(&read, "16 10.0.0.5 198.19.0.1 443 443 6 0.0.0.0 default");
        assert_record(&read, &format!("4 {tunneled} {tunnel} 0 0 47 {} default", WEB.ip()));
        let read = dissect(scratch.path(), port, &datagrams, "cflow.observation_time_milliseconds");
        assert!(
            read.contains(&format!(", {} ", &nearstate_text::moment::utc(wall_ms())[..4])),
            "{read}"
        );
    }
    let text =
        format!("kind=block address={external} ports={first}-{last} host={inside} tenant=default");
    let datagrams = receive(&sockets[2], &[text.as_bytes()]);
    let read = dissect(scratch.path(), 514, &datagrams, "syslog.facility syslog.level");
    assert_record(&read, "16 6");
    assert_stream_has(&listener, &text);
}

/// Reads syslog messages from a connection until one has the text.
fn assert_stream_has(listener: &TcpListener, text: &str) {
    let (mut stream, mut received) = (listener.accept().unwrap().0, String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    while !received.contains(text) {
        let mut buffer = [0; 4096];
        let length = stream.read(&mut buffer).unwrap();
        assert!(length > 0, "{received}");
        received += str::from_utf8(&buffer[..length]).unwrap();
    }
    let (length, rest) = received.split_once(' ').unwrap();
    let (message, next) = rest.split_at(length.parse().unwrap());
    assert!(
        message.starts_with("<132>1 2") && message.contains(" n1 nearstate - gap - "),
        "{message}"
    );
    assert!(
        next.split_once(" <").is_some_and(|(length, _)| length.parse::<u16>().is_ok()),
        "{next}"
    );
}

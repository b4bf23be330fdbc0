//! Reads the meter of a real node by command, API, dashboard and metrics.

use super::{Client, cluster_of, eventually, output};
use crate::outputs::request;
use crate::process::{Node, form, own_address, start};
use crate::sender::Sender;
use crate::settings::edit;
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::system::records::RecordChange;
use nearstate_store::{Endpoint, Epoch};
use rustix::process::Signal;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

#[test]
fn counts_are_seen_everywhere_until_their_reset() {
    let (scratch, ip) = (tempfile::tempdir().unwrap(), own_address());
    let chain = form(scratch.path()).replace(r#"["firewall""#, r#"["meter", "firewall""#);
    let config = format!(
        "metrics = '{ip}:9464'\n{chain}\n[chain.meter]\nper = 'inside-host'\n\
         [api]\nlisten = '{ip}:8443'\ntls = 'off'"
    );
    let node = start(scratch.path(), "n1.toml", &config);
    let mut sender = Sender::new(&node);
    let send = |host| sender.external_of(Endpoint::v4([10, 0, 0, host], 4000));
    let external = [1, 2, 2].map(send)[0];
    let file = scratch.path().join("settings.toml");
    edit(&node, &file, "inside-host", "class");
    output(&node, &format!("config apply {}", file.display()));
    eventually(|| sender.answer(external).ok());

    // A sender repeats a packet that a busy node has dropped, perhaps after counting it.
    let report = eventually(|| {
        let report = node.json("meter --limit 1").1;
        let has = |key, least| report["classes"][0][key].as_u64() >= Some(least);
        (has("packets_out", 3) && has("packets_in", 1)).then_some(report)
    });
    assert!(report["hosts"][1].is_null() && report["is_all"] == false, "{report}");
    let client = Client::new(&format!("{ip}:8443")).with_token(&output(&node, "token create eye"));
    client.wait_until_served();
    assert_eq!(client.get("/v1/meter?host=10.0.0.1")["hosts"][0]["host"], "10.0.0.1");
    assert!(String::from_utf8_lossy(&client.call("GET /meter").bytes(200)).contains("10.0.0.2"));
    let series = r#"nearstate_meter_packets_total{class="all",direction="in",shard="#;
    eventually(|| request(&format!("{ip}:9464"), "GET /metrics").contains(series).then_some(()));

    for unwritable in [File::create("/dev/full"), File::open("/dev/null")] {
        let status = node.command("meter --reset").stdout(unwritable.unwrap()).status();
        assert_eq!(status.unwrap().code(), Some(1));
    }
    a_stalled_reset_that_has_lost_its_claim_deletes_nothing(&node);
    let resets = [(); 3].map(|()| node.command("meter --reset").stdout(Stdio::piped()).spawn());
    let reports = resets.map(|reset| reset.unwrap().wait_with_output().unwrap().stdout);
    let has_counts = |report: &&Vec<u8>| String::from_utf8_lossy(report).contains("10.0.0.2");
    assert_eq!(reports.iter().filter(has_counts).count(), 1);
    assert!(output(&node, "meter").starts_with("no counts"));
}

fn a_stalled_reset_that_has_lost_its_claim_deletes_nothing(node: &Node) {
    const CLAIM: &str = "transient/meter-reset/0";
    let ask = |it: RecordQuestion| RecordAnswer::decode(&node.try_call(it.encode())?).ok();
    let (mut reader, mut full) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(&[b' '; 4096]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    let reset =
        node.command("meter --reset").stdout(OwnedFd::from(full)).stderr(Stdio::piped()).spawn();
    eventually(|| match ask(RecordQuestion::Records { from: 0, wait_ms: 0 })? {
        RecordAnswer::Records(all) => {
            all.get::<serde_json::Value>(CLAIM).filter(|it| it["until_ms"] != 0)
        }
        _ => None,
    });
    let release = RecordQuestion::ChangeRecords(RecordChange::new().put(CLAIM, &0));
    assert!(matches!(ask(release), Some(RecordAnswer::Changed { .. })));
    reader.read_to_end(&mut Vec::new()).unwrap();
    let ended = reset.unwrap().wait_with_output().unwrap();
    assert!(!ended.status.success() && ended.stderr.starts_with(b"error: discard"), "{ended:?}");
}

#[test]
fn a_reset_follows_a_change_of_owner_and_deletes_nothing_without_a_majority() {
    let scratch = tempfile::tempdir().unwrap();
    let chain = form(scratch.path()).replace(r#"["firewall""#, r#"["meter", "firewall""#);
    let nodes =
        cluster_of::<3>(scratch.path(), &format!("{chain}\n[chain.meter]\nper = 'inside-host'"));
    let mut nodes = Vec::from(nodes.map(|it| it.node));
    let mut sender = Sender::new(&nodes[0]);
    let hosts = |report: &serde_json::Value| report["hosts"].as_array().unwrap().len();
    // An owner that loses its shard loses its newest counts.
    eventually(|| {
        for host in 1..=16 {
            sender.external_of(Endpoint::v4([10, 0, 0, host], 4000));
        }
        (hosts(&nodes[0].json("meter").1) == 16).then_some(())
    });

    nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    eventually(|| (!nodes[0].json("meter").0).then_some(()));
    let (is_done, report) = nodes[0].json("meter --reset");
    assert!(!is_done && hosts(&report) == 0 && report["no_answer"][0].is_u64(), "{report}");
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    eventually(|| nodes[0].json("status").0.then_some(()));

    let map = nodes[0].map_with(Epoch(0), |map| map.shards[1].owner.is_some());
    nodes.retain(|node| Some(node.id) != map.shards[1].owner.map(|(id, _)| id));
    let (is_done, report) = nodes[0].json("meter --reset");
    assert!(is_done && hosts(&report) == 16, "{report}");
    assert_eq!(hosts(&nodes[0].json("meter").1), 0);
}

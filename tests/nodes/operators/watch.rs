//! Watches the flows, drops and load of real nodes, with the command and with the client.

use crate::outputs::request;
use crate::process::{CLUSTER, Node, form, own_address, start};
use crate::sender::Sender;
use nearstate_control::{ClusterClient, Filter, FlowCursor, MappingFilter, Target};
use nearstate_store::Endpoint;
use nearstate_test_rig::wait::WAIT;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use tokio::task::JoinSet;

const STRANGER: Endpoint = Endpoint::v4([203, 0, 113, 9], 53);
const UNMAPPED: Endpoint = Endpoint::v4([198, 19, 0, 1], 1025);

/// Returns the lines of JSON that `nearstate watch` prints.
pub(super) fn lines(node: &Node, words: &str) -> Vec<Value> {
    let output = node.run(&format!("watch {words} --json"));
    assert_ne!(output.status.code(), Some(2), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect()
}

pub(super) fn client_of(node: &Node) -> ClusterClient {
    ClusterClient::new(Target::new(CLUSTER, vec![node.listen.parse().unwrap()]))
}

fn inside(host: u8) -> Endpoint {
    Endpoint::v4([10, 0, 0, host], 4000)
}

#[test]
fn flows_are_listed_by_filter_and_page_and_each_new_one_is_printed_once() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let mut sender = Sender::new(&node);
    let externals: Vec<_> = (1..=20).map(|host| sender.external_of(inside(host))).collect();
    let listed = |filter: &str, count| {
        WAIT.until_answer(
            || lines(&node, &format!("flows --once {filter}")),
            |all| all.len() == count,
        )
    };
    listed("UDP not 10.0.0.0/29 src!=10.0.0.20", 12);
    listed("node!=n1", 0);
    let misspelt = node.run("watch flows --once node=m1");
    assert_eq!(misspelt.status.code(), Some(1), "{misspelt:?}");
    let flow = &listed(&format!("{} port={}", externals[6].ip(), externals[6].port), 1)[0];
    assert_eq!([&flow["source"], &flow["destination"]], ["10.0.0.7:4000", "192.0.2.1:443"]);

    let (runtime, client) = (tokio::runtime::Runtime::new().unwrap(), client_of(&node));
    let read_pages = || {
        let (mut sources, mut next) = (Vec::new(), Some(FlowCursor::default()));
        while let Some(cursor) = next {
            let page = runtime.block_on(client.flows(&Filter::default(), cursor, 3)).unwrap();
            assert!(page.flows.len() <= 3);
            sources.extend(page.flows.iter().map(|flow| flow.source.ip()));
            next = page.next;
        }
        sources.sort_unstable();
        sources
    };
    WAIT.until_answer(read_pages, |sources| {
        sources.iter().copied().eq((1..=20).map(|it| inside(it).ip()))
    });

    let cut_short = node.run("watch top --once --for 0s");
    assert_eq!(cut_short.status.code(), Some(1), "{cut_short:?}");

    let mut command = node.command("watch flows --interval 100ms --count 2 10.0.0.7,10.0.0.99");
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let printed = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut sources = printed.map(|line| line.split_whitespace().nth(3).unwrap().to_owned());
    assert!(sources.by_ref().take(2).eq(["source", "10.0.0.7:4000"]));
    sender.external_of(inside(99));
    assert!(sources.eq(["10.0.0.99:4000"]) && watch.wait().unwrap().success());
}

#[test]
fn drops_are_shown_with_their_reasons_and_the_load_with_its_rates() {
    let scratch = tempfile::tempdir().unwrap();
    let metrics = format!("{}:9100", own_address());
    let config =
        form(scratch.path()).replace("listen =", &format!("metrics = \"{metrics}\"\nlisten ="));
    let node = start(scratch.path(), "n1.toml", &config);
    let mut sender = Sender::new(&node);
    sender.external_of(inside(1));
    sender.be_refused(STRANGER, UNMAPPED);
    let drops =
        WAIT.until_answer(|| lines(&node, "drops --once side=outside"), |all| !all.is_empty());
    assert_eq!([&drops[0]["reason"], &drops[0]["source"]], ["no-mapping", "203.0.113.9:53"]);
    assert!(lines(&node, "drops --once side=outside not no-mapping").is_empty());
    let later = node.run("watch drops --for 300ms --interval 100ms");
    assert!(later.status.success() && later.stdout.is_empty(), "only new drops: {later:?}");
    assert!(String::from_utf8_lossy(&later.stderr).contains("this is a sample"));

    let top = || {
        sender.external_of(inside(1));
        sender.be_refused(STRANGER, UNMAPPED);
        lines(&node, "top --once").remove(0)
    };
    let report = WAIT.until_answer(top, |report| {
        let load = &report["load"]["nodes"][0];
        let rates =
            [&load["busy_share"], &load["packets_per_s"], &load["drop_rates"]["no-mapping"]];
        rates.iter().all(|rate| rate.as_f64() > Some(0.0)) && report["top"]["hosts"][0].is_object()
    });
    assert_eq!(report["top"]["hosts"][0]["address"], "10.0.0.1");
    assert_eq!(report["top"]["coverage"], 1.0);
    let text = node.printed("watch top --count 2 --interval 100ms");
    assert!(text.matches("packets/s").count() == 2 && !text.contains('\x1b'), "{text}");
    let scraped = request(&metrics, "GET /metrics");
    assert!(scraped.contains("\nnearstate_pipe_busy_ratio{pipe=\"0\"} "), "{scraped}");

    for (words, advice) in [
        ("flows port=\x1b[2J", "`port=\\u{1b}[2J` is invalid: give a port"),
        ("flows no-state", "use `watch drops`"),
        ("drops state=open", "use reason="),
        ("drops sid=7", "use `watch alerts`"),
        ("alerts side=inside", "use sid="),
        ("top --interval 0s", "at least 100ms"),
    ] {
        let refused = node.run(&format!("watch {words}"));
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && said.contains(advice), "{words}: {said}");
    }
}

#[test]
fn pages_of_mappings_wait_for_their_turn_like_other_lists() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    Sender::new(&node).external_of(inside(1));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let page = || {
        let client = client_of(&node);
        let (all, start) = (MappingFilter::default(), FlowCursor::default());
        async move { client.nat_mapping_page(all, start, 10).await }
    };
    WAIT.until_answer(|| runtime.block_on(page()).unwrap(), |page| page.mappings.len() == 1);
    let refused = || {
        runtime
            .block_on(async { (0..24).map(|_| page()).collect::<JoinSet<_>>().join_all().await });
        node.json("status").1["nodes"][0]["counters"]["scans_refused"].as_u64()
    };
    WAIT.until_answer(refused, |count| *count > Some(0));
}

//! Requests that are unknown, too large or malformed, and connections that send nothing.

use super::{Served, cluster, eventually};
use crate::sender::Sender;
use nearstate_store::Endpoint;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;

#[test]
fn each_bad_request_gets_a_clear_answer() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    for (line, status, words) in [
        ("GET /v1/nothing", 404, "openapi.json"),
        ("PATCH /v1/settings", 405, "Allow"),
        ("PUT /v1/settings", 415, "application/json"),
        ("GET /v1/audit?limit=0", 400, "1 to 1000"),
        ("GET /v1/audit?limt=1", 400, "limt"),
        ("GET /v1/settings/versions/%FF", 400, "version"),
        ("GET /v1/explain?protocol=udp&source=%3Cb%3E", 422, "IP:PORT"),
        ("DELETE /v1/flows", 422, "`host`"),
        ("DELETE /v1/rules/1?confirm_within_s=0", 400, "1 to 3600"),
    ] {
        client.call(line).assert_problem(status, words);
    }
    assert_eq!(client.call("PATCH /v1/settings").header("allow"), Some("GET,HEAD,PUT"));
    let deep_toml = json!({"document": format!("chain = {}", "[".repeat(100_000))}).to_string();
    for (body, status, words) in [
        ("{\"document\": 1}", 400, "expected a string"),
        ("{\"document\": \"\", \"more\": 1}", 400, "more"),
        ("[\"\"]", 400, "object"),
        (&"{\"a\":".repeat(100_000), 400, "nest at most"),
        (&deep_toml, 422, ""),
    ] {
        let sent = client.try_send("PUT /v1/settings", "application/json", body.as_bytes());
        sent.unwrap().assert_problem(status, words);
    }
    // The server answers before the body arrives.
    let huge = client.request("PUT /v1/settings", "application/json", &vec![b' '; 5 << 20]);
    client.exchange(&huge[..huge.len() - (5 << 20)]).unwrap().assert_problem(413, "at most");
    let long_head = format!("GET /v1/status HTTP/1.1\r\nA: {}", "a".repeat(40 << 10));
    assert_eq!(client.exchange(long_head.as_bytes()).unwrap().status, 431);
    let whole_head = format!("{}\r\n\r\n", &long_head[..33 << 10]);
    assert_eq!(client.exchange(whole_head.as_bytes()).unwrap().status, 431);
    assert_eq!(client.exchange(b"\x16\x03\x01 no HTTP\r\n\r\n").unwrap().status, 400);

    let reached = json!({"body-bytes": 1, "head-bytes": 2, "nesting": 1});
    eventually(|| (client.get("/v1/server")["limits_reached"] == reached).then_some(()));
    assert_eq!(client.get("/v1/settings")["version"], 1);
    Sender::new(&node).external_of(Endpoint::v4([10, 0, 0, 7], 5000));
}

#[test]
fn a_thousand_idle_connections_lock_no_client_out() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster(scratch.path());
    let mut stream = client.call("GET /v1/events");
    let beginnings = ["", "GET /v1/sta", "POST /login HTTP/1.1\r\nContent-Length: 9\r\n\r\n"];
    let open = |beginning: &&str| {
        let mut connection = TcpStream::connect(&client.address).unwrap();
        connection.write_all(beginning.as_bytes()).unwrap();
        connection
    };
    let _idle: Vec<TcpStream> = beginnings.iter().cycle().take(1000).map(open).collect();
    client.send("POST /v1/rules", &json!({"rule": "deny in any"})).json(200);
    stream.event_with("add the rule");
    assert!(client.get("/v1/server")["limits_reached"]["connections"].as_u64() > Some(0));
    Sender::new(&node).external_of(Endpoint::v4([10, 0, 0, 7], 5000));

    let streams: Vec<_> = (1..64).map(|_| client.call("GET /v1/events")).collect();
    client.call("GET /v1/events").assert_problem(429, "event stream");
    drop(streams);
    eventually(|| (client.call("GET /v1/events").status == 200).then_some(()));
}

//! Reads the lists of a node with a million flows under traffic, and prints what that costs.

use super::{Client, Served, cluster_of, output};
use crate::operators::many_flows::{Crowd, terms};
use std::time::Instant;

/// Reads a page. It parses only the cursor, because this client shares the node's processors.
fn next_cursor(client: &Client, path: &str) -> String {
    let page = String::from_utf8(client.call(&format!("GET {path}")).bytes(200)).unwrap();
    let next = page.rsplit_once("\"next\":").unwrap().1.split(',').next().unwrap();
    serde_json::from_str::<Option<String>>(next).unwrap().unwrap_or_default()
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_million_flows_are_listed_through_the_api() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster_of(scratch.path(), &Crowd::config(scratch.path()));
    let mut crowd = Crowd::open(&node);
    let terms_before = terms(&node);
    let lists = [
        "/v1/flows?limit=1000",
        "/v1/flows?filter=203.0.113.1",
        "/v1/mappings?limit=1000",
        "/v1/mappings?inside=203.0.113.1",
    ];
    for (number, list) in lists.iter().enumerate() {
        // Each list begins with the full credit of a new token.
        let client = client.with_token(&output(&node, &format!("token create scan-{number}")));
        let began = Instant::now();
        let mut next = next_cursor(&client, list);
        println!("{list}: the first page takes {} ms", began.elapsed().as_millis());
        crowd.print_cost(list, || next = next_cursor(&client, &format!("{list}&cursor={next}")));
    }
    assert_eq!(terms(&node), terms_before, "no shard has had an election");
}

//! Lets Schemathesis search a real cluster for answers that contradict the OpenAPI document.

use super::settings::balancer;
use super::{Served, cluster_of, output};
use crate::process::form;
use crate::sender::Sender;
use nearstate_store::Endpoint;
use nearstate_test_needs as needs;
use std::process::Command;

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/nodes/api/schemathesis.toml");
const TOKENS: &str = "GET /v1/tokens";

/// Searches a cluster of three nodes, with further arguments for Schemathesis.
fn search(founder: impl Fn(&str) -> String, arguments: &[&str]) {
    if !needs::programs(&["schemathesis"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }, _second, _third] =
        cluster_of(scratch.path(), &founder(&form(scratch.path())));
    // Responses then have flows and drops, so that their schemas are checked too.
    let mut sender = Sender::new(&node);
    let host = Endpoint::v4([10, 0, 0, 7], 5000);
    sender.external_of(host);
    sender.be_refused(Endpoint::v4([192, 0, 2, 9], 443), host);
    let token = output(&node, "token create searcher --role administrator");
    let searched = Command::new("schemathesis")
        .args(["--config-file", CONFIG, "run"])
        .arg(format!("http://{}/v1/openapi.json", client.address))
        .args(["--header", &format!("Authorization: Bearer {token}")])
        .args(arguments)
        .current_dir(scratch.path())
        .status();
    assert!(searched.unwrap().success());
    assert_eq!(client.with_token(&token).get("/v1/server")["caller"], "searcher");
    assert!(node.run("status").status.success(), "the cluster is healthy");
}

#[test]
#[ignore = "long: .ci/long api"]
fn schemathesis_finds_nothing_with_a_nat() {
    // The stream of events never ends. With the list of tokens, the search would revoke its own.
    let others = ["--exclude-path-regex", "^/v1/(events|services)", "--exclude-name", TOKENS];
    search(str::to_owned, &others);
}

#[test]
#[ignore = "long: .ci/long api"]
fn schemathesis_finds_nothing_with_a_load_balancer() {
    search(balancer, &["--include-path-regex", "^/v1/services", "--include-name", TOKENS]);
}

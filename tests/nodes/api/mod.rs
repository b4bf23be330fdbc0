//! Uses the REST API of real nodes, as clients with tokens, sessions and bad manners do.

mod access;
mod alerts;
mod bad_input;
mod dashboard;
mod edge;
mod edits;
mod failures;
mod feedback;
mod functions;
pub(crate) mod http;
mod many_flows;
mod meter;
pub(crate) mod nat_records;
mod reports;
mod routing;
mod rules;
mod schema;
mod settings;
mod tenants;
mod tls;

use crate::process::{self, Node, form, join, own_address};
use crate::settings::wait_for_replicas;
use http::Client;
use nearstate_test_rig::wait::WAIT;
use std::path::Path;

/// A node, and an administrator of its API.
struct Served {
    node: Node,
    client: Client,
}

/// Repeats a look until it finds something.
#[track_caller]
pub(crate) fn eventually<T>(look: impl FnMut() -> Option<T>) -> T {
    WAIT.every_ms(20).until_some("it never happens", look)
}

/// Runs a command that must succeed, and returns its output without the end of the last line.
fn output(node: &Node, words: &str) -> String {
    node.output(words).trim_end().to_owned()
}

/// Starts a node with these further keys in `[api]`. The client has no token, and speaks no TLS.
fn start(directory: &Path, name: &str, config: &str, keys: &str) -> Served {
    let address = format!("{}:8443", own_address());
    let config = format!("{config}\n[api]\nlisten = \"{address}\"\n{keys}");
    let node = process::start(directory, &format!("{name}.toml"), &config);
    Served { node, client: Client::new(&address) }
}

/// Starts a cluster that speaks plain HTTP. `founder` is the configuration of its first node.
fn cluster_of<const NODES: usize>(directory: &Path, founder: &str) -> [Served; NODES] {
    let (mut seed, mut token) = (String::new(), String::new());
    let all: [Served; NODES] = std::array::from_fn(|at| {
        let name = format!("n{}", at + 1);
        let config = if at == 0 { founder.to_owned() } else { join(directory, &name, &seed) };
        let Served { node, client } = start(directory, &name, &config, "tls = \"off\"");
        if at == 0 {
            seed.clone_from(&node.listen);
            token = output(&node, "token create admin --role administrator");
        }
        let client = client.with_token(&token);
        client.wait_until_served();
        Served { node, client }
    });
    if NODES == 3 {
        wait_for_replicas(&all[0].node);
    }
    all
}

fn cluster<const NODES: usize>(directory: &Path) -> [Served; NODES] {
    cluster_of(directory, &form(directory))
}

//! Looks up the host names in a configuration before a node starts with it, and refuses what the
//! start would refuse. The edge: asks the system's resolver.

use super::seed_addresses::{listen_at, look_up};
use crate::config::node::{NodeConfig, Start};
use crate::service::state::error::NodeError;
use futures::future::join_all;
use std::net::SocketAddr;

/// Returns a line for each host name in the configuration, with its present addresses. Takes at
/// most as long as two look-ups.
///
/// # Errors
/// If `listen` is a host name without an address, or with one where the node must not listen, or if
/// a node that joins would have itself as its only seed.
pub async fn check_names(config: &NodeConfig) -> Result<Vec<String>, NodeError> {
    let mut lines = Vec::new();
    let mut own = config.listen;
    if let Some(name) = &config.names.listen {
        let found = look_up(name).await;
        let found = found.map_err(|why| NodeError::NoAddress { name: name.clone(), why })?;
        // Whether this host has the address is checked at the start.
        own = listen_at(config, &found, |_| true)?.listen;
        lines.push(format!("`listen`: {name} is {}", addresses(&found)));
    }
    let names = &config.names.seeds;
    let answers = join_all(names.iter().map(look_up)).await;
    let mut has_other = config.seeds().iter().any(|seed| *seed != own);
    for (name, answer) in names.iter().zip(answers) {
        has_other |= !answer.as_ref().is_ok_and(|found| found.contains(&own));
        lines.push(match answer {
            Ok(found) => format!("`seeds`: {name} is {}", addresses(&found)),
            Err(why) => format!("`seeds`: {name} has no address now: {why}"),
        });
    }
    match config.start {
        Start::Join { .. } if !has_other => Err(NodeError::OnlySeed(own)),
        _ => Ok(lines),
    }
}

fn addresses(found: &[SocketAddr]) -> String {
    let found: Vec<_> = found.iter().map(|address| address.ip().to_string()).collect();
    found.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    async fn checked(listen: &str, start: &str) -> Result<Vec<String>, String> {
        let text = format!("listen = \"{listen}\"\nstart = {{ {start} }}\n{FIREWALL}");
        check_names(&test_node::config(&text)).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn names_are_listed_and_what_a_start_would_refuse_is_refused() {
        let join = |seed: &str| format!("join = {{ seeds = [\"{seed}\"] }}");
        let told = checked("localhost:7001", &join("nowhere.invalid:7001")).await.unwrap();
        assert!(told[0].starts_with("`listen`: localhost:7001 is "), "{told:?}");
        assert!(told[1].starts_with("`seeds`: nowhere.invalid:7001 has no address"), "{told:?}");
        let refused = checked("nowhere.invalid:7001", "form = { shards = 3 }").await.unwrap_err();
        assert!(refused.contains("`listen` is nowhere.invalid:7001"), "{refused}");
        for (listen, seed) in [
            ("127.0.0.1:7001", "127.0.0.1:7001"),
            ("127.0.0.1:7001", "localhost:7001"),
            ("localhost:7001", "localhost:7001"),
        ] {
            let refused = checked(listen, &join(seed)).await.unwrap_err();
            assert!(refused.contains("names only this node itself"), "{refused}");
        }
        assert_eq!(checked("127.0.0.1:0", &join("127.0.0.1:7001")).await, Ok(vec![]));
    }
}

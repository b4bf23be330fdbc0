//! The URL of each node's server, in the records. A login link can then name one.

use crate::limits::RETRY_PAUSE;
use crate::problem::Problem;
use crate::state::{Api, ApiOptions, SERVERS_PREFIX as PREFIX};
use nearstate_control::{ClusterClient, RequestError};
use nearstate_nf_node::config::api::ApiTls;
use nearstate_placement::Member;
use nearstate_placement::system::records::{RecordChange, WRITES_MAX};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use tokio::time::sleep;

/// Returns the URL of a server: with its first name, or else with its address or its node's.
pub(super) fn url_of(ApiOptions { config, node, .. }: &ApiOptions, port: u16) -> String {
    let scheme = if config.tls == ApiTls::Off { "http" } else { "https" };
    let address = match config.names.first().map(|name| (name, name.parse::<IpAddr>())) {
        Some((name, Err(_))) => return format!("{scheme}://{name}:{port}"),
        Some((_, Ok(address))) => address,
        None if !config.listen.ip().is_unspecified() => config.listen.ip(),
        None => node.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |node| node.address),
    };
    format!("{scheme}://{}", SocketAddr::new(address, port))
}

/// Stores the URL under the name of the server's node. Tries until the cluster has it.
pub(super) async fn publish(api: Api, url: String) {
    let Some(node) = &api.options().node else { return };
    while store(api.client(), &node.name, &url).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}

async fn store(client: &ClusterClient, name: &str, url: &str) -> Result<(), Problem> {
    let records = client.records().await?;
    let key = format!("{PREFIX}{name}");
    if records.get::<String>(&key).as_deref() == Some(url) {
        return Ok(());
    }
    // An orchestrator gives each node a new name, so the URLs of forgotten members must go.
    let map = client.map().await?;
    let mut change = RecordChange::new();
    let names = records.under::<String>(PREFIX).map(|(other, _)| other);
    let forgotten = names.filter(|other| map.members.iter().all(|member| member.name != *other));
    for other in forgotten.take(WRITES_MAX - 1) {
        change = change.delete(format!("{PREFIX}{other}"));
    }
    client.change_records(&change.put(key, &url)).await?;
    Ok(())
}

/// Returns the URL of a live member's server, if there is one. The client's own nodes are first.
///
/// # Errors
/// If no node answers.
pub async fn server_url(client: &ClusterClient) -> Result<Option<String>, RequestError> {
    let map = client.map().await?;
    let records = client.records().await?;
    let is_named = |member: &Member| {
        client.target().nodes.iter().any(|node| node.as_str() == member.address.to_string())
    };
    let mut members: Vec<&Member> = map.alive().collect();
    members.sort_by_key(|member| !is_named(member));
    Ok(members.iter().find_map(|member| records.get(&format!("{PREFIX}{}", member.name))))
}

/// Returns the URL of one node's server, once that has started.
#[doc(hidden)]
pub async fn server_url_of(client: &ClusterClient, name: &str) -> Option<String> {
    client.records().await.ok()?.get(&format!("{PREFIX}{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::config::api::ApiConfig;

    #[test]
    fn a_url_has_the_first_name_or_an_address_that_clients_reach() {
        for (keys, url) in [
            ("listen = '0.0.0.0:0'\nnames = ['edge.example', 'b']", "https://edge.example:8443"),
            ("listen = '[::]:0'\nnames = ['2001:db8::1']", "https://[2001:db8::1]:8443"),
            ("listen = '0.0.0.0:0'", "https://10.0.0.1:8443"),
            ("listen = '127.0.0.1:0'\ntls = 'off'", "http://127.0.0.1:8443"),
        ] {
            let options = ApiOptions::new(toml::from_str::<ApiConfig>(keys).unwrap());
            assert_eq!(url_of(&options.in_node("n1", [10, 0, 0, 1].into()), 8443), url);
        }
    }
}

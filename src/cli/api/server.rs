//! Runs the API's server beside a node. No failure of the server ends the node.

use nearstate_api::{ApiOptions, ApiServer};
use nearstate_control::{ClusterClient, Target};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::service::Ready;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Pause before a server that could not start tries again.
const START_PAUSE: Duration = Duration::from_secs(1);

/// Returns a function that starts the configured server, if there is one, once the node is ready.
pub(in crate::cli) fn starter(config: &NodeConfig) -> impl FnOnce(&Ready) + Send + use<> {
    let api = config.api.clone();
    let cluster = config.cluster.clone();
    let key_file = config.key_file.clone();
    move |ready| {
        let Some(api) = api else { return };
        let target = Target::new(&cluster, vec![ready.listen.into()]).with_key_file(key_file);
        let options = ApiOptions::new(api).in_node(&ready.name, ready.listen.ip());
        tokio::spawn(serve(options, ClusterClient::new(target)));
    }
}

/// Keeps a server until the node's runtime ends.
async fn serve(options: ApiOptions, client: ClusterClient) {
    let mut logged = String::new();
    loop {
        let options = options.clone();
        let client = client.clone();
        // The start waits for a thread, and this one serves the store.
        match spawn_blocking(|| ApiServer::start(options, client)).await {
            Ok(Ok(server)) => {
                tracing::info!(url = server.url(), "serves the API and the dashboard");
                return core::future::pending().await;
            }
            Ok(Err(error)) if error.to_string() != logged => {
                logged = error.to_string();
                tracing::error!("goes on without the API, and tries again every second: {error}");
            }
            _ => {}
        }
        sleep(START_PAUSE).await;
    }
}

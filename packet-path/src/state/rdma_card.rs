//! Gives the store the RDMA card of this host, if there is one and the node may use it.

use super::cluster::LocalShard;
use crate::config::node::NodeConfig;
use crate::config::remote::RemoteTransport;
use nearstate_store::link::rdma::Cards;
use nearstate_store::server::driver::Store;
use nearstate_store::{ShardId, TableReader};
use std::sync::Arc;

/// Lets the store read other nodes with the card, and their cards read these tables. Otherwise logs
/// the reason.
pub fn use_card(config: &NodeConfig, store: &Store, replicas: &[Option<LocalShard>]) {
    if !config.remote.uses_cards() {
        return;
    }
    match find_card(config) {
        Ok(card) => {
            let table = |(number, local): (u16, &Option<LocalShard>)| {
                Some((ShardId(number), local.as_ref()?.reader.clone()))
            };
            let tables: Vec<(ShardId, TableReader)> =
                (0..).zip(replicas).filter_map(table).collect();
            store.use_cards(card, tables);
        }
        // Most hosts have no card, and need none.
        Err(reason) if config.remote.transport == RemoteTransport::Auto => {
            tracing::info!(%reason, "no RDMA");
        }
        Err(reason) => store.note_missing_card(&reason),
    }
}

/// Returns the card, or the reason why there is none.
fn find_card(config: &NodeConfig) -> Result<Arc<dyn Cards>, String> {
    if config.key_file.is_some() && !config.remote.rdma_despite_key {
        return Err("the cluster has a key, and reads by RDMA are not encrypted: set \
                    `rdma-despite-key = true` in `[remote]` if the network of the cards is safe"
            .to_owned());
    }
    open_card(config)
}

#[cfg(feature = "rdma")]
fn open_card(config: &NodeConfig) -> Result<Arc<dyn Cards>, String> {
    use nearstate_store::link::rdma::verbs::{CardChoice, VerbsCards};
    let address = Some(config.listen.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback());
    let choice = CardChoice { name: config.remote.rdma_card.clone(), address };
    let card = VerbsCards::open(choice).map_err(|error| error.to_string())?;
    if let Some((name, address)) = card.name() {
        tracing::info!(card = name, %address, "reads from other nodes can go over RDMA");
    }
    Ok(Arc::new(card))
}

#[cfg(not(feature = "rdma"))]
fn open_card(_: &NodeConfig) -> Result<Arc<dyn Cards>, String> {
    Err("this program was built without the feature `rdma`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    #[test]
    fn a_cluster_with_a_key_uses_rdma_only_if_it_is_allowed_by_name() {
        let refusal = |remote: &str| {
            let card = "rdma-card = \"no-such-card\"";
            let text = format!("key-file = \"key\"\n[remote]\n{remote}{card}\n{FIREWALL}");
            find_card(&test_node::config(&text)).err().unwrap()
        };
        assert!(refusal("").contains("set `rdma-despite-key = true`"));
        let allowed = refusal("rdma-despite-key = true\n");
        assert!(!allowed.contains("key"), "there is only no card: {allowed}");
    }
}

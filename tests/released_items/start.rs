//! Starts a node by the separate steps of the library of release 0.1.0.

use crate::process::{CLUSTER, form, join, start};
use nearstate_nf_node::config::node::{NodeConfig, cluster_id};
use nearstate_nf_node::service::join::identify::{
    Identity, find_shape, identify, look_for_members,
};
use nearstate_nf_node::service::join::previous_process::check_previous_life;
use nearstate_store::NodeId;
use nearstate_store::server::client::Wanted;
use std::net::TcpListener;

async fn identity_of(config: &str) -> Identity {
    let config = NodeConfig::parse(config).unwrap();
    let cluster = Wanted { cluster: cluster_id(CLUSTER), lineage: 0, key: None };
    let past = check_previous_life(&config, &cluster).await.unwrap();
    let listener = TcpListener::bind(past.address(&config, &[]).unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    let past = look_for_members(&config, &cluster, past).await.unwrap();
    let shape = find_shape(&config, &cluster, &past, address).await.unwrap();
    identify(&config, &cluster, past, (address, 7), shape).await.unwrap()
}

#[tokio::test]
async fn the_steps_of_the_first_release_form_a_cluster_or_join_one() {
    let [alone, shared] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let founder = identity_of(&form(alone.path())).await.life;
    assert_eq!((founder.node, founder.slots, founder.shards), (NodeId(1), 64, 2));
    let member = start(shared.path(), "n1.toml", &form(shared.path()));
    let second = identity_of(&join(shared.path(), "n2", &member.listen)).await.life;
    assert_eq!((second.node, second.slots, second.shards), (NodeId(2), 64, 2));
}

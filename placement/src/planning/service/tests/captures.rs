//! Tests of which nodes get replicas if some nodes only replay a capture.

use super::*;

fn voters(cluster: &Cluster) -> BTreeSet<BTreeSet<NodeId>> {
    let world = cluster.world.lock().unwrap();
    world.groups.iter().map(|group| group.voters.clone()).collect()
}

#[test]
fn a_node_that_replays_a_capture_never_votes_beside_one_that_takes_packets() {
    let mut cluster = Cluster::form(2);
    let capture_node = cluster.join("replay");
    cluster.turns(20);
    assert_eq!(voters(&cluster), [[NodeId(1)].into()].into());
    // The node ends without a message. It is given up and retired, and the other node goes on
    // alone.
    cluster.kill("replay");
    cluster.turns(80);
    let state = cluster.world.lock().unwrap().machine.map().state_of(capture_node);
    assert_eq!(state, MemberState::Retired);
}

#[test]
fn a_founder_that_replays_a_capture_hands_all_shards_to_the_first_node_that_takes_packets() {
    let mut cluster = Cluster::form_by("replay", 3);
    // Among nodes that replay captures, replicas are shared as usual.
    let other = cluster.join("replay-too");
    cluster.turns(20);
    assert_eq!(voters(&cluster), [[NodeId(1), other].into()].into());
    let host = cluster.join("n1");
    cluster.turns(60);
    assert_eq!(voters(&cluster), [[host].into()].into());
    cluster.kill("replay");
    cluster.kill("replay-too");
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(100);
    cluster.assert_settled(3);
}

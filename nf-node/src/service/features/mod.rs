//! The features of a node. Each has its tasks, state, questions, faults and metrics in one place.

mod adoption;
mod alerts;
mod balancer;
mod detours;
mod domains;
mod edge;
mod feedback;
mod feeds;
mod flow_log;
mod kernel_path;
mod meter;
pub(crate) mod nat;
mod nat_records;
pub(crate) mod routing;
mod sockets;
mod store_client;
mod take_over;

use crate::config::node::NodeConfig;
use crate::service::state::feature::Feature;
use crate::service::state::node_state::NodeState;
use futures::future::select_all;
use nearstate_store::host::world;

/// Returns all features. A feature that needs another gets it as an argument here.
pub(crate) fn all(config: &NodeConfig) -> Vec<Box<dyn Feature>> {
    let sockets = sockets::Sockets::default();
    let counts = balancer::Counts::default();
    vec![
        Box::new(routing::Routing),
        Box::new(routing::orders::Orders),
        Box::new(detours::Detours),
        Box::new(balancer::Balancer::new(sockets.clone(), counts.clone())),
        Box::new(feeds::Feeds::new(sockets.clone(), counts)),
        Box::new(sockets),
        Box::new(feedback::FeedbackLoop::default()),
        Box::new(edge::Edge),
        Box::new(domains::Domains),
        Box::new(flow_log::FlowLog),
        Box::new(meter::Meter),
        Box::new(alerts::Alerts),
        Box::new(kernel_path::KernelPath),
        Box::new(nat::Nat),
        Box::new(adoption::Adoption::default()),
        Box::new(take_over::TakeOver::default()),
        Box::new(nat_records::NatRecords::new(config)),
    ]
}

/// Runs the tasks of all features, until the node ends.
pub(crate) async fn run(node: &NodeState) {
    let usable = node.features.iter().filter(|it| !(it.needs_real_host() && world::is_simulated()));
    let tasks = select_all(usable.map(|feature| feature.run(node)));
    drop(tasks.await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};
    use crate::service::messages::envelope::names_of;
    use crate::service::messages::placement::PlacementQuestion;
    use crate::service::messages::tenants::TenantQuestion;
    use nearstate_placement::messages::questions::Question;
    use std::collections::BTreeSet;

    #[test]
    fn no_feature_takes_the_question_of_another_or_of_the_node() {
        let of_node =
            [names_of::<Question>(), names_of::<TenantQuestion>(), names_of::<PlacementQuestion>()];
        let mut names = BTreeSet::from_iter(of_node.into_iter().flatten());
        for name in all(&test_node::config(FIREWALL)).iter().flat_map(|it| it.questions()) {
            assert!(names.insert(name), "{name} has two handlers");
        }
        assert!(names.contains(&"backend-census") && names.contains(&"levels"));
    }
}

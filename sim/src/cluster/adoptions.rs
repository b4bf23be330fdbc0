//! An operator gives a connection its external port, before the connection's first packet.

use super::Cluster;
use crate::functions::Adoption;
use crate::traffic::wires::Tenant;
use core::net::SocketAddr;
use nearstate_nf_node::service::adoption::{Adopted, AdoptionQuestion, OpenConnection};
use nearstate_nf_node::service::typed::{About, TypedQuestion};
use nearstate_store::Endpoint;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The first answer of a node, by the number of the packet that waits for it.
#[derive(Default)]
pub(super) struct Adoptions(BTreeMap<u64, Arc<OnceLock<Vec<Adopted>>>>);

impl Cluster {
    /// Asks any node for a packet's adoption. Returns true once one has answered.
    pub(super) fn adopt(&mut self, packet: u64, adoption: Adoption) -> bool {
        let Adoption { tenant, flow, external } = adoption;
        let answer = self.adoptions.0.entry(packet).or_default().clone();
        if answer.get().is_some() {
            // After a refusal the script finds another external port, and reports that.
            return true;
        }
        // A running question has the third reference.
        if Arc::strong_count(&answer) > 2 {
            return false;
        }
        let [inside, external, remote] = [flow.source, external, flow.destination]
            .map(|end: Endpoint| SocketAddr::new(end.ip(), end.port));
        let connection = OpenConnection { protocol: flow.protocol, inside, external, remote };
        let question = AdoptionQuestion::AdoptConnections(vec![connection]);
        let question = About { tenant: (tenant != Tenant::Default).then(|| tenant.id()), question };
        let processes = self.simulation.processes().map(|(_, process)| process);
        let started: Vec<_> = processes.filter(|process| process.has_started()).collect();
        if let Some(process) = started.get(self.dice.below(started.len().max(1) as u64) as usize) {
            process.run_task(|half| {
                Box::pin(async move {
                    let bytes = half.answer(question.to_bytes()).await;
                    if let Ok(outcomes) = AdoptionQuestion::read_answer(&bytes) {
                        answer.get_or_init(|| outcomes);
                    }
                })
            });
        }
        false
    }
}

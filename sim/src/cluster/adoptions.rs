//! An operator gives a connection its external port, before the connection's first packet.

use super::Cluster;
use crate::functions::Adoption;
use nearstate_nf_node::pipe::SteeredChain;
use nearstate_store::host::clock::boot_now;
use nearstate_store::link::{LinkCompletion, PipeLink};
use nearstate_store::{Outcome, ShardId, Transaction, TransactionId};
use std::collections::BTreeMap;

/// The operator's number among the clients of a process.
const CLIENT: u64 = 7;
const PATIENCE_MS: u64 = 200;
/// Most transactions of one adoption.
const STEPS_MAX: u64 = 2;

/// The operator's links, and how far each adoption has come.
#[derive(Default)]
pub(super) struct Adoptions {
    /// By the number of the process.
    links: BTreeMap<u64, Link>,
    /// The decided transactions, by the number of the packet that waits for them.
    decided: BTreeMap<u64, u64>,
}

struct Link {
    link: PipeLink,
    last: TransactionId,
}

impl Adoptions {
    fn take_outcomes(&mut self) {
        for Link { link, .. } in self.links.values_mut() {
            while let Some(LinkCompletion::Transaction { token, outcome }) = link.poll() {
                if matches!(outcome, Ok(Outcome::Committed(_) | Outcome::ConditionFailed(_))) {
                    let decided = self.decided.entry(token / STEPS_MAX).or_default();
                    *decided = (*decided).max(token % STEPS_MAX + 1);
                }
            }
        }
    }
}

impl Cluster {
    /// Sends the next transaction of a packet's adoption. Returns true once all are decided.
    pub(super) fn adopt(&mut self, packet: u64, Adoption { flow, external }: Adoption) -> bool {
        self.adoptions.take_outcomes();
        let settings = self.simulation.common.packets.as_ref().expect("a script has settings");
        let steered = SteeredChain::new(settings.first.clone(), settings.steer_seed);
        let steps = settings.first.adoption(steered.steering(), &flow, external);
        let decided = self.adoptions.decided.get(&packet).copied().unwrap_or(0);
        let next = steps.expect("the NAT can hold it").into_iter().nth(decided as usize);
        next.map(|step| self.submit_anywhere(packet * STEPS_MAX + decided, step)).is_none()
    }

    fn submit_anywhere(&mut self, token: u64, mut step: Transaction) {
        let map = self.simulation.common.maps.newest();
        let shard = ShardId(map.slot_to_shard[usize::from(step.slot.0)]);
        let processes = self.simulation.processes().map(|(_, process)| process);
        let started: Vec<_> = processes.filter(|process| process.has_started()).collect();
        let Some(process) = started.get(self.dice.below(started.len().max(1) as u64) as usize)
        else {
            return;
        };
        let Link { link, last } = self.adoptions.links.entry(process.number).or_insert_with(|| {
            let (client, link, _) = process.link(CLIENT);
            Link { link, last: TransactionId { client, serial: 0 } }
        });
        last.serial += 1;
        step.id = *last;
        process.with_store(|_| {
            let deadline = boot_now().plus_ms(PATIENCE_MS);
            // The host's next attempt repeats what a full link refuses.
            link.submit(token, shard, &step, deadline).ok()
        });
    }
}

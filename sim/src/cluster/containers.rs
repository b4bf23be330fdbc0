//! Nodes in containers. A new container has its old volume and an empty memory, although its host
//! has not restarted. It may also have another address.
//!
//! O1 finds a node that takes its empty memory for the permission to form a cluster. R2 finds a
//! cluster that does not return at new addresses, or does not record them.

use crate::cluster::Cluster;
use crate::log;
use crate::words;
use crate::world::network::HostId;
use nearstate_store::NodeId;

impl Cluster {
    /// Decides whether an operator's action concerns containers, as half of them do.
    pub(crate) fn draw_containers(&mut self) -> bool {
        self.container_dice.below(2) == 0
    }

    /// Empties the memory of a host after its process has ended.
    pub(crate) fn replace_container(&mut self, host: HostId) {
        log::note_for(NodeId(0), format!("{host} has a new container with its old volume"));
        self.simulation.host_state(host).hardware.disk.empty_memory();
        self.faults.containers += 1;
    }

    /// Gives all nodes new containers while none runs. Each gets an unused address, keeps its own,
    /// or gets that of another. The seeds of each node name the new addresses, as host names do.
    pub(crate) fn replace_all_containers(&mut self) {
        let hosts = self.simulation.common.hosts.clone();
        let network = self.simulation.common.network.clone();
        self.faults.address_changes += 1;
        let mut addresses: Vec<_> = hosts.iter().map(|host| network.address_of(*host)).collect();
        let unused = hosts.iter().map(|host| host.address(self.faults.address_changes as u8));
        match self.container_dice.below(3) {
            0 => addresses = unused.collect(),
            1 => addresses.rotate_left(1),
            _ => {
                addresses.extend(unused);
                self.container_dice.shuffle(&mut addresses);
                addresses.truncate(hosts.len());
            }
        }
        let moved = format!("{} move to {}", words::list(&hosts), words::list(&addresses));
        log::note_for(NodeId(0), moved);
        for (host, address) in hosts.into_iter().zip(addresses) {
            network.set_address(host, address);
            self.replace_container(host);
        }
    }

    /// Describes a member that the map has at another address than its host.
    pub(crate) fn missing_address(&self) -> Option<String> {
        let network = &self.simulation.common.network;
        self.map().alive().find_map(|member| {
            let address = network.address_of(self.host_of(member.id)?);
            let label = member.label();
            (address != member.address)
                .then(|| format!("the map lacks that {label} is at {address}"))
        })
    }
}

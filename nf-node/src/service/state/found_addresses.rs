//! Addresses at which members were found, while the map still has others.
//!
//! The map gets a new address only by a majority, and the members may have to find each other
//! first. An address is only a hint: the handshake of each connection checks the lineage, the id
//! and the incarnation. So a wrong address costs time, never correctness. Pure.

use nearstate_placement::{Map, Member};
use nearstate_store::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Where a member was found.
#[derive(Clone, Copy, Debug)]
struct Found {
    at: SocketAddr,
    /// The address that the map had then. A map with another one is newer than this finding.
    instead_of: SocketAddr,
}

/// The last finding of each member.
#[derive(Clone, Debug, Default)]
pub(crate) struct FoundAddresses(BTreeMap<NodeId, Found>);

impl FoundAddresses {
    /// Records where a live member of the map listens. Returns whether that is news.
    pub(crate) fn record(&mut self, map: &Map, node: NodeId, at: SocketAddr) -> bool {
        self.0.retain(|id, _| map.state_of(*id).is_live());
        let Some(member) = map.member(node).filter(|member| member.state.is_live()) else {
            return false;
        };
        let is_news = self.address_of(member) != at;
        self.0.insert(node, Found { at, instead_of: member.address });
        is_news
    }

    fn address_of(&self, member: &Member) -> SocketAddr {
        let found = self.0.get(&member.id).filter(|found| found.instead_of == member.address);
        found.map_or(member.address, |found| found.at)
    }

    /// Returns a copy of the map with the newest known address of each member.
    pub(crate) fn apply_to(&self, map: &Map) -> Map {
        let mut map = map.clone();
        map.members.iter_mut().for_each(|member| member.address = self.address_of(member));
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::MemberState;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn map(port: u16, state: MemberState) -> Map {
        let name = "n1".to_owned();
        let member = Member { id: NodeId(1), name, address: at(port), ports: Vec::new(), state };
        Map { members: vec![member], ..Map::unformed() }
    }

    #[test]
    fn a_found_address_counts_until_the_map_has_a_new_one() {
        let mut found = FoundAddresses::default();
        let old = map(1, MemberState::Alive);
        let address = |found: &FoundAddresses, map| found.apply_to(map).members[0].address;
        assert!(!found.record(&old, NodeId(1), at(1)));
        assert!(found.record(&old, NodeId(1), at(2)) && !found.record(&old, NodeId(1), at(2)));
        assert!(found.record(&old, NodeId(1), at(3)), "it has moved again");
        assert_eq!(address(&found, &old), at(3));
        let new = map(4, MemberState::Alive);
        assert_eq!(address(&found, &new), at(4));
        assert!(!found.record(&old, NodeId(2), at(5)), "the map has no such member");
        assert!(!found.record(&map(1, MemberState::Dead), NodeId(1), at(5)));
        assert_eq!(address(&found, &old), at(1));
    }
}

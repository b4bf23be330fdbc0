//! Says in words how one map differs from the one before. Pure.

use super::EventKind;
use nearstate_placement::{Map, Member, MemberState, ShardPlacement};

/// Returns the changes of members, and then those of owners.
pub(super) fn between(old: &Map, new: &Map) -> Vec<(EventKind, String)> {
    let members = new.members.iter().filter_map(|member| {
        let words = member_words(old.member(member.id).map(|before| before.state), member)?;
        Some((EventKind::Member, format!("{} {words}", member.name)))
    });
    let owners = new.shards.iter().filter_map(|placement| owner_words(old, new, placement));
    members.chain(owners.map(|words| (EventKind::Failover, words))).collect()
}

fn member_words(before: Option<MemberState>, member: &Member) -> Option<&'static str> {
    if before.is_some_and(|before| before == member.state || !before.is_live()) {
        return None;
    }
    Some(match member.state {
        MemberState::Alive if before.is_none() => "has joined",
        MemberState::Alive => "serves again",
        MemberState::Suspected => "is suspected of failure, and gets no traffic",
        MemberState::Leaving => "hands over its shards to leave",
        MemberState::Dead | MemberState::Retired => "is dead",
        MemberState::Left | MemberState::Departed => "has left",
    })
}

fn owner_words(old: &Map, new: &Map, placement: &ShardPlacement) -> Option<String> {
    let name = |map: &Map, id| map.member(id).map_or_else(|| map.label(id), |it| it.name.clone());
    let (owner, _) = placement.owner?;
    let shard = placement.shard;
    match old.shard(shard).and_then(|before| before.owner) {
        Some((before, _)) if before == owner => None,
        Some((before, _)) => {
            Some(format!("{} has taken over {shard} from {}", name(new, owner), name(old, before)))
        }
        None => Some(format!("{} owns {shard}", name(new, owner))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberState::{Alive, Dead, Retired, Suspected};
    use nearstate_store::{NodeId, ShardId, Term};

    fn map(states: &[MemberState], owner: u64) -> Map {
        let member = |(id, state): (u64, &MemberState)| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: "127.0.0.1:1".parse().unwrap(),
            ports: Vec::new(),
            state: *state,
        };
        let shard = ShardId(0);
        let preferred = NodeId(owner);
        let owner = Some((preferred, Term(owner)));
        Map {
            members: (1..).zip(states).map(member).collect(),
            shards: vec![ShardPlacement { shard, replicas: Vec::new(), preferred, owner }],
            ..Map::unformed()
        }
    }

    #[test]
    fn each_change_of_a_member_or_an_owner_is_told_once() {
        let maps = [
            map(&[Alive], 1),
            map(&[Alive, Alive], 1),
            map(&[Suspected, Alive], 2),
            map(&[Dead, Alive], 2),
            map(&[Retired, Alive], 2),
        ];
        let told = maps.windows(2).flat_map(|pair| between(&pair[0], &pair[1]));
        let expected = [
            "n2 has joined",
            "n1 is suspected of failure, and gets no traffic",
            &format!("n2 has taken over {} from n1", ShardId(0)),
            "n1 is dead",
        ];
        assert_eq!(told.map(|(_, words)| words).collect::<Vec<_>>(), expected);
    }
}

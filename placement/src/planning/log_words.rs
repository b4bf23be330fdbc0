//! Words for the log of the control loops, which call nodes by their names.

use super::reconcile::GroupAction;
use crate::map::Map;
use nearstate_store::NodeId;

/// Describes what a leader does with its group.
pub(super) fn describe(action: &GroupAction, map: &Map) -> String {
    match action {
        GroupAction::AddLearner(node) => format!("add {} as a learner", map.label(*node)),
        GroupAction::ChangeVoters(voters) => {
            let voters: Vec<String> = voters.iter().map(|node| map.label(*node)).collect();
            format!("make {} the voters", voters.join(", "))
        }
        GroupAction::TransferLeader(node) => format!("hand the shard to {}", map.label(*node)),
        GroupAction::RemoveLearner(node) => format!("remove the learner {}", map.label(*node)),
        GroupAction::Nothing(waiting) => with_names(waiting, map),
    }
}

/// Replaces each id of a member by its name and id. Plans and errors of the store have only ids.
pub(super) fn with_names(text: &dyn core::fmt::Display, map: &Map) -> String {
    const BEFORE_ID: &str = "node-";
    let text = text.to_string();
    let mut pieces = text.split(BEFORE_ID);
    let mut named = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(|digit: char| digit.is_ascii_digit());
        let id = piece[..piece.len() - rest.len()].parse().ok();
        // A member's own name may look like an id. Its real id follows it then.
        let member =
            id.and_then(|id| map.member(NodeId(id))).filter(|_| !rest.starts_with(" (id "));
        match member {
            Some(member) => named.extend([&member.label(), rest]),
            None => named.extend([BEFORE_ID, piece]),
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;

    #[test]
    fn ids_of_members_get_their_names() {
        let mut map = sample();
        map.members[0].name = "edge".to_owned();
        for (text, expected) in [
            ("moves from node-1, not node-100", "moves from edge (id 1), not node-100"),
            ("node-1 (id 7) and a node-", "node-1 (id 7) and a node-"),
        ] {
            assert_eq!(with_names(&text, &map), expected);
        }
        let action = GroupAction::AddLearner(NodeId(1));
        assert_eq!(describe(&action, &map), "add edge (id 1) as a learner");
    }
}

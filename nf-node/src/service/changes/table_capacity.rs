//! Raises the largest number of entries of the flow shards while packets flow.
//!
//! A node reserves room for `table-capacity` entries in each of its tables when it starts. The
//! cluster has a limit of its own, which the log of each shard contains, so all replicas refuse the
//! same entries. An operator first gives all nodes more room, one after the other, and then raises
//! the limit.
//!
//! **Invariant:** No shard may have more entries than a replica has room for. The limit rises only
//! when all members that may return have room, and a node with less room does not serve. Test:
//! `tables_of_a_running_cluster_grow`.

use super::cluster_level::ask_levels;
use crate::config::address_plan::AddressPlan;
use crate::service::messages::refusal::Refusal;
use crate::service::state::in_force::limit_of;
use crate::service::state::node_state::NodeState;
use nearstate_placement::messages::questions::{Answer, MemberLevel};
use nearstate_placement::system::settings::{Settings, SettingsRefusal};

/// Returns the reason why a shard may not have this number of entries, if a member has less room.
fn obstacle(members: &[MemberLevel], entries: u32) -> Option<String> {
    members.iter().find_map(|member| match member {
        MemberLevel { level: None, member, .. } => Some(format!(
            "{member} does not answer, so the room of its tables is unknown: start it, or wait \
             until the cluster has given it up"
        )),
        MemberLevel { member, table_capacity: room, .. } if *room < entries => Some(format!(
            "the tables of {member} have room for {room} entries each: set `table-capacity` to \
             {entries} in its configuration, and restart it"
        )),
        _ => None,
    })
}

/// Raises the largest number of entries of each flow shard, if all members have room.
pub(crate) async fn set_table_capacity(state: &NodeState, entries: u32) -> Result<Answer, Refusal> {
    let cluster = &state.cluster;
    let settings = cluster.view.settings();
    let now = limit_of(&settings).map_err(Refusal::for_good)?;
    let now = now.ok_or_else(|| Refusal::for_good(SettingsRefusal::NoSettings))?;
    if entries == now {
        return Ok(Answer::Change { version: settings.number(), effects: Vec::new() });
    }
    if entries < now {
        return Err(Refusal::for_good(format!(
            "a shard may have {now} entries, and tables of a running cluster only grow"
        )));
    }
    let members = ask_levels(state, &cluster.view.map()).await;
    if let Some(reason) = obstacle(&members, entries) {
        return Err(Refusal::for_now(reason));
    }
    let plan = grown(&settings, entries).map_err(Refusal::for_good)?;
    let version = cluster.apply_plan(&settings, &plan, format!("table capacity {entries}")).await?;
    let effects = vec![format!("each shard may have {entries} entries instead of {now}")];
    Ok(Answer::Change { version, effects })
}

/// Returns the plan of the next version of the settings, with the new limit.
fn grown(settings: &Settings, entries: u32) -> Result<AddressPlan, String> {
    let plan = AddressPlan::from_text(&settings.address_plan)?;
    Ok(plan.with_table_capacity(entries, settings.number() + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::in_force::check_room;
    use nearstate_placement::system::settings::SettingsVersion;

    fn member(level: Option<u32>, table_capacity: u32) -> MemberLevel {
        let member = format!("n{table_capacity}");
        MemberLevel { member, level, table_capacity, ..MemberLevel::default() }
    }

    #[test]
    fn a_member_without_room_or_answer_prevents_larger_tables() {
        let known = [member(Some(1), 100), member(Some(1), 200)];
        assert_eq!(obstacle(&known, 100), None);
        let small = obstacle(&known, 101).unwrap();
        assert!(small.contains("n100") && small.contains("101"), "{small}");
        assert!(obstacle(&[member(None, 0)], 1).unwrap().contains("does not answer"));
    }

    #[test]
    fn the_limit_is_a_version_of_the_settings_and_never_falls() {
        let document = "[chain]\nfunctions = [\"firewall\"]\n".to_owned();
        let first = SettingsVersion { number: 1, document, ..SettingsVersion::default() };
        let mut settings = Settings {
            level: 1,
            versions: vec![first],
            table_capacity: 100,
            ..Settings::default()
        };
        assert_eq!(limit_of(&settings).unwrap(), Some(100));
        assert_eq!(limit_of(&Settings::default()).unwrap(), None);
        let plan = grown(&settings, 300).unwrap();
        assert_eq!(plan.version, 2);
        settings.address_plan = plan.to_text();
        assert_eq!(limit_of(&settings).unwrap(), Some(300));
        assert!(check_room(300, &settings).is_ok());
        let error = check_room(299, &settings).unwrap_err().to_string();
        assert!(error.contains("300") && error.contains("table-capacity"), "{error}");
    }
}

//! Adds members.

use super::{SystemMachine, SystemRefusal, SystemReply};
use crate::limits;
use crate::map::{Member, MemberState};
use crate::system::settings::JoiningMember;
use nearstate_store::NodeId;
use nearstate_store::mutant::{self, Mutant};

impl SystemMachine {
    pub(super) fn join(&mut self, joining: JoiningMember) -> Result<SystemReply, SystemRefusal> {
        if !self.state.map.is_formed() {
            return Err(SystemRefusal::NotFormed);
        }
        let JoiningMember { name, address, ports, nonce, level } = joining;
        if let Some(&(_, id)) = self.state.joins.iter().find(|(known, _)| *known == nonce) {
            return Ok(SystemReply::Joined(id, self.state.map.epoch));
        }
        if level < self.settings.level {
            // The member that let the node in did not know yet that the level has risen.
            return Err(SystemRefusal::EpochMoved(self.state.map.epoch));
        }
        let namesake = self.state.map.live_member_named(&name).map(|m| (m.id, m.state));
        if let Some((id, MemberState::Alive | MemberState::Leaving)) = namesake {
            return Err(SystemRefusal::NameTaken(id));
        }
        let members = &self.state.map.members;
        let kept = members.iter().filter(|m| !m.state.is_past()).count();
        if kept + limits::RETIRED_KEPT_MAX >= limits::MEMBERS_MAX {
            return Err(SystemRefusal::TooManyMembers);
        }
        self.forget_retired();
        if let Some((id, _)) = namesake {
            // The old member is suspected and another process has its name. The old incarnation has
            // ended.
            self.edit_member(id, MemberState::Dead);
        }
        let gone = self.state.map.members.iter().find(|member| !member.state.is_live());
        if let Some(id) = gone.filter(|_| mutant::is(Mutant::IdsAgain)).map(|member| member.id) {
            self.edit_member(id, MemberState::Alive);
            return Ok(SystemReply::Joined(id, self.state.map.epoch));
        }
        let id = NodeId(self.state.next_id);
        self.state.next_id += 1;
        let state = MemberState::Alive;
        self.state.map.members.push(Member { id, name, address, ports, state });
        if self.state.joins.len() == limits::JOINS_KEPT_MAX {
            self.state.joins.remove(0);
        }
        self.state.joins.push((nonce, id));
        self.changed();
        Ok(SystemReply::Joined(id, self.state.map.epoch))
    }

    fn forget_retired(&mut self) {
        let members = &mut self.state.map.members;
        let retired = members.iter().filter(|m| m.state.is_past()).count();
        let mut excess = retired.saturating_sub(limits::RETIRED_KEPT_MAX);
        members.retain(|member| {
            let goes = excess > 0 && member.state.is_past();
            excess -= usize::from(goes);
            !goes
        });
    }
}

//! Tests and changes what rules keep for flows and hosts: flowbits, flowints and xbits.

use super::flow::Marks;
use super::limits::Limit;
use super::xbits::XbitKey;
use super::{Inspection, numbers};
use crate::alert::Target;
use crate::rules::conditions::{Amount, Condition, Effect, Fact, Xbit};
use crate::rules::rule::{Flowbit, FlowbitChange, Rule, UNKNOWN_CLIENT, UNKNOWN_FLOW};

impl Marks {
    pub(super) fn has_flowbits_of(&self, rule: &Rule) -> bool {
        let mut tests = rule.flowbit_tests.iter();
        tests.all(|test| test.bits.iter().any(|bit| self.flowbits.contains(bit) == test.is_set))
    }

    /// Returns false if a flowbit has no room.
    fn change_flowbit(&mut self, change: FlowbitChange) -> bool {
        let (bit, is_set) = match change {
            FlowbitChange::Set(bit) => (bit, true),
            FlowbitChange::Unset(bit) => (bit, false),
            FlowbitChange::Toggle(bit) => (bit, !self.flowbits.contains(&bit)),
        };
        if !is_set {
            self.flowbits.retain(|other| *other != bit);
        }
        !is_set
            || self.flowbits.contains(&bit)
            || self.room() >= Some(1) && self.flowbits.try_push(bit).is_ok()
    }

    fn flowint(&self, name: Flowbit) -> Option<u32> {
        self.later.flowints.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    fn amount(&self, amount: Amount) -> u32 {
        match amount {
            Amount::Fixed(number) => number,
            Amount::Of(name) => self.flowint(name).unwrap_or(0),
        }
    }

    /// Returns false if the flowint has no room.
    fn assign(&mut self, name: Flowbit, value: u32) -> bool {
        let known = self.later.flowints.iter_mut().find(|it| it.0 == name);
        known.map(|it| it.1 = value).is_some()
            || self.room() >= Some(2) && self.later.flowints.try_push((name, value)).is_ok()
    }
}

impl Inspection<'_> {
    /// Tests the last conditions of a rule that matches otherwise.
    pub(super) fn has_conditions_of(&mut self, rule: &Rule) -> bool {
        !(self.marks.later.has_late_pass && self.needs_late_protocol(rule))
            && rule.conditions.iter().all(|it| self.holds(it, rule))
    }

    /// Whether a rule matches only by a protocol behind unknown bytes, where Suricata finds none.
    pub(super) fn needs_late_protocol(&self, rule: &Rule) -> bool {
        self.marks.later.has_unknown_start
            && rule.gate.needs_application()
            && rule.gate.applications & self.view.application & (UNKNOWN_CLIENT | UNKNOWN_FLOW) == 0
    }

    fn holds(&mut self, Condition { fact, is_negated }: &Condition, rule: &Rule) -> bool {
        let marks = &*self.marks;
        let is_true = match *fact {
            Fact::HasFlowint(name) => marks.flowint(name).is_some(),
            Fact::Flowint(name, operator, amount) => {
                let Some(value) = marks.flowint(name) else { return false };
                numbers::compare(value.into(), operator, marks.amount(amount).into())
            }
            Fact::Address(end, ref set) => set.contains(&self.view.address(end).to_be_bytes()),
            Fact::Xbit(bit) => match self.work.xbits.is_set(self.key_of(bit)) {
                Some(is_set) => is_set,
                None => return rule.info.action.drops(),
            },
        };
        is_true != *is_negated
    }

    fn key_of(&self, Xbit { name, host }: Xbit) -> XbitKey {
        let packet = self.view.packet;
        let [source, destination] = [packet.source, packet.destination].map(|end| end.ip());
        let (host, peer) = match host {
            Some(Target::Source) => (source, None),
            Some(Target::Destination) => (destination, None),
            None => (source.min(destination), Some(source.max(destination))),
        };
        XbitKey { name: name.0, host, peer }
    }

    pub(super) fn apply_effects(&mut self, rule: &Rule) {
        let mut has_room = true;
        rule.flowbit_changes.iter().for_each(|it| has_room &= self.marks.change_flowbit(*it));
        for effect in &rule.effects {
            // Like a pass, a bypass must not follow from a protocol that Suricata does not see.
            if !(matches!(effect, Effect::Bypass) && self.needs_late_protocol(rule)) {
                has_room &= self.apply(*effect);
            }
        }
        if !has_room {
            self.work.matcher.limits.reach(Limit::Flowbits);
        }
    }

    /// Returns false if the flow has no room.
    fn apply(&mut self, effect: Effect) -> bool {
        let marks = &mut *self.marks;
        match effect {
            Effect::Assign(name, amount) => marks.assign(name, marks.amount(amount)),
            Effect::Add(name, amount) => marks
                .assign(name, marks.flowint(name).unwrap_or(0).wrapping_add(marks.amount(amount))),
            Effect::Subtract(name, amount) => marks
                .flowint(name)
                .is_none_or(|old| marks.assign(name, old.wrapping_sub(marks.amount(amount)))),
            Effect::Xbit { bit, value, seconds } => {
                let key = self.key_of(bit);
                let xbits = &mut self.work.xbits;
                let is_set = value.unwrap_or_else(|| xbits.is_set(key) != Some(true));
                xbits.change(key, if is_set { seconds } else { 0 });
                true
            }
            Effect::Bypass => {
                self.work.report.seen.bypass = true;
                true
            }
        }
    }
}

//! Tells which TCP connections a change of a chain's static mappings cuts. Pure.

use crate::chain::Function;
use crate::functions::firewall::Flow;
use crate::nf::state_key::{FORWARD_CALL, KeyKind};
use crate::packet::headers::tcp::PROTOCOL as TCP;
use crate::pipe::SteeredChain;
use crate::router::ended::Direction;
use nearstate_placement::StaticMap;
use nearstate_store::{Endpoint, Key, Value};
use std::net::SocketAddr;

/// The static mappings of a chain before and after a change.
pub(super) struct LostForwards {
    old: StaticMap,
    new: StaticMap,
    /// The epoch of the old firewall. Later flows have never used the old mappings.
    rule_epoch: u64,
}

impl LostForwards {
    /// Returns `None` if the chains have the same mappings.
    pub(super) fn between(old: &SteeredChain, new: &SteeredChain) -> Option<Self> {
        let rule_epoch = old.chain().built_in().iter().find_map(|function| match function {
            Function::Firewall(firewall) => Some(firewall.rule_epoch()),
            _ => None,
        });
        let old = old.chain().static_map().ok()?;
        let new = new.chain().static_map().ok()?;
        let rule_epoch = rule_epoch.unwrap_or(0);
        (!old.is_empty() && old != new).then_some(Self { old, new, rule_epoch })
    }

    /// Whether an entry may belong to a cut connection. A firewall sees either end of a mapping.
    pub(super) fn may_cut(&self, key: &Key, value: &Value) -> bool {
        let is_old_flow = KeyKind::of(key) == Some(KeyKind::Firewall)
            && Flow::decode(value).is_some_and(|flow| flow.rule_epoch <= self.rule_epoch);
        let is_changed = |end: Endpoint| {
            let of_inside = self.old.external_of(TCP, &end).map(|external| (external, end));
            let of_external = self.old.inside_of(TCP, &end).map(|inside| (end, inside));
            of_inside.into_iter().chain(of_external).any(|ends| self.is_lost(ends.0, ends.1))
        };
        (is_old_flow || key.kind() == FORWARD_CALL)
            && key.protocol() == TCP
            && <[Endpoint; 2]>::from(key.ends()).into_iter().any(is_changed)
    }

    /// Whether a connection with these directions has used a mapping that is gone.
    pub(super) fn cuts(&self, [first, second]: [Direction; 2]) -> bool {
        let end = |it: SocketAddr| Endpoint::new(it.ip(), it.port());
        let ends = [first.destination.zip(second.source), second.destination.zip(first.source)];
        ends.into_iter().flatten().any(|(called, inside)| self.is_lost(end(called), end(inside)))
    }

    fn is_lost(&self, external: Endpoint, inside: Endpoint) -> bool {
        let leads = |map: &StaticMap| map.inside_of(TCP, &external) == Some(inside);
        let answers = self.new.external_of(TCP, &inside) == Some(external)
            || self.new.is_shared(TCP, &inside);
        leads(&self.old) && !(leads(&self.new) && answers)
    }
}

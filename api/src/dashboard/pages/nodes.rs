//! Shows the nodes: a card for each, and one colour for each on all pages. Pure.

use crate::dashboard::parts::{NO_FIGURE, Tone, address, amount, badge, facts, gauge, percent};
use crate::dashboard::readings::Snapshot;
use maud::{Markup, html};
use nearstate_control::MemberStatus;
use nearstate_placement::MemberState;
use nearstate_store::{NodeId, ShardId};
use nearstate_text::grouped;

/// The classes of the nodes' colours.
const COLOURS: [&str; 8] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"];

/// The members that `nearstate status` shows, by name. So a replacement keeps place and colour.
pub(super) struct Nodes<'a> {
    snapshot: &'a Snapshot,
    members: Vec<&'a MemberStatus>,
}

/// Sorts names so that n2 comes before n10.
pub(super) const fn name_order(name: &str) -> (usize, &str) {
    (name.len(), name)
}

impl<'a> Nodes<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        let status = &snapshot.status;
        let mut members: Vec<_> =
            status.members.iter().filter(|member| member.is_shown(&status.map)).collect();
        members.sort_by_key(|it| (name_order(&it.member.name), it.member.id));
        Self { snapshot, members }
    }

    pub(super) fn colour(&self, node: NodeId) -> &'static str {
        let position = self.members.iter().position(|it| it.member.id == node);
        position.map_or("plain", |at| COLOURS[at % COLOURS.len()])
    }

    pub(super) fn name(&self, node: NodeId) -> &str {
        self.snapshot.status.map.member(node).map_or("unknown", |member| &member.name)
    }

    /// The owner of a shard with its colour, or a badge that there is none.
    pub(super) fn owner(&self, shard: ShardId) -> Markup {
        match self.snapshot.status.owned(shard) {
            Some((node, _)) => html! { span.dot.(self.colour(node)) {} (self.name(node)) },
            None => badge(Tone::Bad, "no owner"),
        }
    }

    pub(super) fn slots_of(&self, shard: ShardId) -> u64 {
        self.snapshot.status.map.slot_to_shard.iter().filter(|of| **of == shard.0).count() as u64
    }

    pub(super) fn cards(&self, has_actions: bool) -> Markup {
        html! { .nodes { @for member in &self.members { (self.card(member, has_actions)) } } }
    }

    fn card(&self, seen: &MemberStatus, has_actions: bool) -> Markup {
        let Snapshot { status, .. } = self.snapshot;
        let member = &seen.member;
        let load = self.snapshot.load_of(member.id);
        let owns = |shard| status.owned(shard).is_some_and(|(owner, _)| owner == member.id);
        let replicas = seen.report().into_iter().flat_map(|report| &report.shards);
        let mut shards: Vec<ShardId> = replicas.map(|replica| replica.shard).collect();
        shards.sort_by_key(|shard| (!owns(*shard), *shard));
        let slots = shards.iter().filter(|it| owns(**it)).map(|it| self.slots_of(*it)).sum();
        let figure = |value: Option<f64>, words: fn(f64) -> String| {
            value.map_or(NO_FIGURE.to_owned(), words)
        };
        let busy = load.filter(|load| !load.is_stalled).map(|load| load.busy_share);
        html! {
            section.card.(self.colour(member.id)) {
                div {
                    .row.spread { h2 { span.dot {} (member.name) } (Self::state(seen)) }
                    p.quiet.small {
                        "id " (member.id.0) " · " (member.address)
                        @if let Some(domain) = &seen.domain { " · " (domain) }
                    }
                }
                (facts(&[
                    ("Packets/s", figure(load.map(|load| load.packets_per_s), amount)),
                    ("Locality", figure(load.and_then(|load| load.locality), percent)),
                    ("Slots", grouped(slots)),
                ]))
                .row.small {
                    span.quiet { "Busy" }
                    .grow { (gauge(busy.unwrap_or(0.0), &figure(busy, percent))) }
                }
                @if let Some(ways) = load.and_then(|load| load.ways) {
                    p.quiet.small { "Packets: " (ways) }
                }
                .chips {
                    @for shard in shards {
                        @let role = if owns(shard) { "owner" } else { "replica" };
                        span.chip.owner[owns(shard)] title=(role) {
                            span.unseen { (role) " of " } (shard)
                        }
                    }
                }
                @if has_actions && (member.state.is_live() || seen.is_drained) {
                    .row {
                        a.button.small href=(address("/map/drain", &[("node", &member.name)])) {
                            @if seen.is_drained { "Undrain " } @else { "Drain " } (member.name) "…"
                        }
                    }
                }
            }
        }
    }

    fn state(seen: &MemberStatus) -> Markup {
        match (&seen.answer, seen.member.state) {
            (Some(Err(_)), _) => badge(Tone::Bad, "no answer"),
            _ if seen.has_stalled_pipes() => badge(Tone::Bad, "stalled"),
            (_, MemberState::Alive) if seen.is_drained => badge(Tone::Warn, "drained"),
            (_, MemberState::Alive) => badge(Tone::Good, seen.state_name()),
            (_, MemberState::Dead | MemberState::Retired) => badge(Tone::Bad, "dead"),
            (None, _) => badge(Tone::Plain, seen.state_name()),
            _ => badge(Tone::Warn, seen.state_name()),
        }
    }
}

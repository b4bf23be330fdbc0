//! Gives the instances of a VRF their facts and frames, sends their frames, and posts the results.

use super::instance::{Facts, Instance, Kind, Merit, NEVER};
use super::message::Message;
use super::{Duty, Electorate, Fitness};
use crate::frame::{AttachmentId, Frame, FramePool, Mark};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{EthernetFrame, MacAddress};
use crate::router::interface::Interface;
use crate::router::neighbours::Station;
use crate::router::{Arrival, Output, Role, Vrf};
use nearstate_placement::Side;
use nearstate_store::Time;

/// Polls that wait for their answers. The backups repeat further ones.
const POLLS_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Poll {
    attachment: AttachmentId,
    from: MacAddress,
}

/// The instances of a VRF. Only the first packet thread has any.
#[derive(Debug, Default)]
pub(in crate::router) struct Instances {
    /// By the number of the attachment.
    all: Vec<Instance>,
    polls: Vec<Poll>,
    /// Whether the facts of any instance may have changed.
    is_outdated: bool,
    /// No instance is due earlier.
    due_at: Option<Time>,
    /// From then on another node may have taken over, unless the instances run.
    late_at: Option<Time>,
}

impl Instances {
    #[inline]
    pub(in crate::router) const fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }

    #[inline]
    pub(super) fn is_late(&self, now: Time) -> bool {
        self.late_at.is_some_and(|at| at <= now)
    }

    /// Begins anew on the attachments that do not stay on their wires.
    pub(in crate::router) fn keep(&mut self, stays: impl Fn(AttachmentId) -> bool) {
        let moved = (0..).zip(&mut self.all).filter(|(id, _)| !stays(AttachmentId(*id)));
        moved.for_each(|(_, instance)| *instance = Instance::default());
    }
}

impl Vrf {
    pub(in crate::router) fn elects(&self) -> bool {
        self.layout.board.election.electorate() != Electorate::None
    }

    /// Takes the duties from the board, and has the instances look at their facts again.
    pub(in crate::router) fn follow_duties(&mut self) {
        self.layout.ids().for_each(|id| self.follow_duty(id));
        if self.role == Role::First {
            self.elections.all.resize(self.interfaces.len(), Instance::default());
            let room = if self.tenant == Mark::CLUSTER { POLLS_MAX } else { 0 };
            self.elections.polls.reserve(room.saturating_sub(self.elections.polls.len()));
            self.elections.is_outdated = true;
            self.elections.due_at = self.elects().then_some(Time(0));
        }
    }

    fn follow_duty(&mut self, id: AttachmentId) {
        let it = &mut self.interfaces[usize::from(id.0)];
        it.duty = self.layout.board.election.duty(it.wire());
        let source = if it.duty == Duty::Active { it.shared_mac } else { it.node_mac };
        if core::mem::replace(&mut it.source_mac, source) != source {
            self.neighbours.change_all();
        }
    }

    fn is_lead(&self, it: &Interface) -> bool {
        self.tenant == Mark::CLUSTER
            && self.layout.link(it.link).is_some_and(|link| link.lead == Some(it.id))
    }

    fn facts_of(&self, it: &Interface) -> Facts {
        let board = &self.layout.board.election;
        let fitness = board.fitness();
        Facts {
            is_present: it.side.is_some() && !it.is_down && fitness != Fitness::Deaf,
            is_alone: it.has_one_mac() || board.electorate() == Electorate::Alone,
            has_polls: self.is_lead(it)
                || self.tenant == Mark::CLUSTER && it.id == Side::Outside.into(),
            poll_ms: self.layout.poll_ms,
            merit: Merit {
                is_fit: fitness == Fitness::Fit,
                leads_link: self.is_lead(it) || board.leads(it.link),
            },
            node: self.layout.node_number,
        }
    }

    /// Lets an instance work, and posts its duty if that is another one then.
    fn with_instance<T>(
        &mut self,
        id: AttachmentId,
        work: impl FnOnce(&mut Instance) -> T,
    ) -> Option<T> {
        let instance = self.elections.all.get_mut(usize::from(id.0))?;
        let before = (instance.duty(), instance.hearing());
        let result = work(instance);
        if instance.due_at < self.elections.due_at.unwrap_or(NEVER) {
            self.elections.due_at = Some(instance.due_at);
        }
        if core::mem::take(&mut instance.has_lost_active) {
            self.layout.board.election.losses.notify_one();
        }
        if (instance.duty(), instance.hearing()) != before {
            self.post_duty(id);
        }
        Some(result)
    }

    fn post_duty(&mut self, id: AttachmentId) {
        // A removed attachment has no wire.
        let Some(wire) = self.layout.attachment(id).map(|it| it.wire()) else { return };
        let before = *self.interface(id);
        let is_lead = self.is_lead(&before);
        let board = &self.layout.board.election;
        let instance = &mut self.elections.all[usize::from(id.0)];
        let is_active = instance.duty() == Duty::Active;
        board.set_duty(wire, instance.duty(), instance.hearing());
        if is_lead {
            board.set_leads(before.link, is_active);
        }
        if is_active && core::mem::take(&mut instance.has_predecessor) && is_lead {
            board.count_takeover();
        }
        if is_active && before.duty != Duty::Active && !before.has_one_mac() {
            self.announce_from(id);
        }
        self.follow_duty(id);
    }

    /// Lets the active instances check that no other node has taken over meanwhile.
    #[cold]
    pub(in crate::router) fn doubt_elections(&mut self, now: Time) {
        self.elections.late_at = None;
        for id in self.layout.ids() {
            self.with_instance(id, |instance| instance.doubt(now));
        }
    }

    /// Lets the backups without polls ask for their active nodes, because a member may have failed.
    pub(in crate::router) fn recheck_elections(&mut self) {
        for id in self.layout.ids() {
            self.with_instance(id, |instance| instance.recheck(Time(0)));
        }
    }

    pub(super) fn expect_nodes(&mut self, attachment: &str) {
        let is_named = |id: &_| self.layout.attachment(*id).is_some_and(|it| it.name == attachment);
        if let Some(id) = self.layout.ids().find(is_named) {
            self.with_instance(id, Instance::expect_nodes);
        }
    }

    /// Notes a message of ARP or neighbour discovery.
    pub(in crate::router) fn note_host(&mut self, host: Station) {
        self.with_instance(host.attachment, |instance| instance.on_host(host.address));
    }

    /// Takes a frame of the election. The first packet thread gets a copy of each one.
    #[cold]
    pub(in crate::router) fn on_election(&mut self, now: Time, frame: &Frame) -> Arrival {
        let Interface { id, shared_mac, .. } = *self.interface_of(frame);
        let message = Message::read(frame).filter(|it| it.shared_mac == shared_mac);
        let Some(Message { kind, sender, .. }) = message else { return Arrival::Taken };
        if kind == Kind::Hello && sender.merit.is_fit {
            self.presence.on_other_node();
        }
        let from = EthernetFrame::new_unchecked(frame.as_slice()).source();
        if self.with_instance(id, |instance| instance.on_message(now, kind, sender)) == Some(true)
            && self.elections.polls.len() < self.elections.polls.capacity()
        {
            self.elections.polls.push(Poll { attachment: id, from });
            self.elections.due_at = Some(now);
        }
        Arrival::Taken
    }

    /// Sends the frames of the election that are due, as far as there is room.
    pub(in crate::router) fn serve_elections(&mut self, now: Time, pool: &mut FramePool) {
        if self.elections.due_at.is_none_or(|at| at > now) {
            return;
        }
        if core::mem::take(&mut self.elections.is_outdated) {
            for id in self.layout.ids() {
                let facts = self.facts_of(self.interface(id));
                self.elections.all[usize::from(id.0)].set_facts(now, facts);
                self.post_duty(id);
            }
        }
        while let Some(Poll { attachment, from }) = self.elections.polls.pop() {
            if self.interface(attachment).duty == Duty::Active {
                self.send_for_instance(attachment, Kind::Hello, from, pool);
            }
        }
        for id in self.layout.ids() {
            while self.elections.all[usize::from(id.0)].due_at <= now && self.has_room(pool) {
                let Some(Some(kind)) = self.with_instance(id, |instance| instance.step(now)) else {
                    continue;
                };
                // Some switches drop frames to unknown groups, but none drops a broadcast.
                let to = if kind == Kind::Poll {
                    self.interface(id).shared_mac
                } else {
                    MacAddress::BROADCAST
                };
                self.send_for_instance(id, kind, to, pool);
                self.ask_hosts_if_left_alone(now, id, pool);
            }
        }
        let Instances { all, due_at, late_at, .. } = &mut self.elections;
        *due_at = all.iter().map(|instance| instance.due_at).min().filter(|at| *at != NEVER);
        if self.tenant == Mark::CLUSTER {
            *late_at = all.iter().map(Instance::late_at).min().filter(|at| *at != NEVER);
            self.layout.board.election.set_followed(late_at.is_some());
        }
    }

    /// The answer of the last host or of a gateway shows that the fault is at the other nodes.
    fn ask_hosts_if_left_alone(&mut self, now: Time, id: AttachmentId, pool: &mut FramePool) {
        let instance = &self.elections.all[usize::from(id.0)];
        if instance.is_left_alone() {
            let host = instance.last_host.map(|it| Station::new(id, it));
            let gateway =
                self.layout.gateways.iter().map(|it| it.station).find(|it| it.attachment == id);
            host.into_iter().chain(gateway).for_each(|it| self.refresh(now, it, pool));
        }
    }

    fn send_for_instance(
        &mut self,
        id: AttachmentId,
        kind: Kind,
        destination: MacAddress,
        pool: &mut FramePool,
    ) {
        let Some(mut frame) = self.take_frame(id, pool) else { return };
        let Interface { shared_mac, node_mac, .. } = *self.interface(id);
        let sender = self.elections.all[usize::from(id.0)].rank();
        // An unfit node must not draw the traffic from a node that it cannot hear.
        let source = if kind == Kind::Hello && sender.merit.is_fit { shared_mac } else { node_mac };
        Message { shared_mac, kind, sender }.write(&mut frame, Ends { source, destination });
        self.output.push_back(Output::Send(frame, NEVER));
    }
}

//! Finds out whether the chain's uplinks work: by their default routes, and by pings beyond them.
//!
//! The answer to a ping from the shared address reaches one node, which relays it to all.

use super::choice::Scope;
use crate::frame::{AttachmentId, Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::EthernetFrame;
use crate::packet::parsed::Transport;
use crate::packet::{self, Verify};
use crate::router::{Arrival, Role, Vrf, messages};
use core::net::Ipv4Addr;
use nearstate_store::{Address, Time};

/// Interval between the pings of an address. An answer counts also if it comes later.
const PROBE_MS: u64 = 1000;
/// Rounds in a row after which an uplink counts as down, or as up again.
const ROUNDS: u8 = 3;
/// The payload, which tells the answers from those to the pings of hosts.
const TEXT: &[u8] = b"nearstate uplink probe";

#[derive(Clone, Debug, Default)]
struct Probed {
    attachment: String,
    has_failed: bool,
    /// The latest rounds that contradict that.
    rounds: u8,
}

/// The results of a router's pings.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// By uplink.
    all: Vec<Probed>,
    due_at: Option<Time>,
    sequence: u16,
}

impl Probes {
    #[inline]
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }
}

impl Vrf {
    /// Keeps the results for the uplinks that a new chain still probes.
    pub(super) fn adopt_probes(&mut self) {
        let Probes { all, due_at, .. } = &mut self.probes;
        let uplinks = &self.topology.uplinks;
        let next = uplinks.iter().map(|uplink| {
            let known = all.iter().find(|it| it.attachment == uplink.attachment);
            let known = known.filter(|_| !uplink.terms.probes.is_empty()).cloned();
            Probed { attachment: uplink.attachment.clone(), ..known.unwrap_or_default() }
        });
        *all = next.collect();
        let has_probes = uplinks.iter().any(|it| !it.terms.probes.is_empty());
        *due_at = (has_probes && self.role == Role::First).then(|| due_at.unwrap_or(Time(0)));
    }

    /// Tells the chain's uplinks whether they are down.
    pub(super) fn report_uplinks(&self) {
        let all = self.topology.uplinks.iter().zip(&self.uplinks).zip(&self.probes.all);
        for ((uplink, attachment), probed) in all.filter(|_| self.role == Role::First) {
            // The NATs have only IPv4 addresses.
            let source = uplink.sources.iter().find(|it| it.is_ipv4()).or(uplink.sources.first());
            let like = source.map(|source| Address::from(source.address()));
            let is_up = attachment.zip(like).is_some_and(|(id, like)| self.has_default(id, &like));
            uplink.set_no_route(!is_up);
            uplink.set_down(!is_up || probed.has_failed);
        }
    }

    /// Judges the last round of pings, and sends the next, if that is due.
    pub(super) fn probe_uplinks(&mut self, now: Time, pool: &mut FramePool) {
        if self.probes.due_at.is_none_or(|at| at > now) {
            return;
        }
        self.probes.due_at = Some(now.plus_ms(PROBE_MS));
        self.probes.sequence = self.probes.sequence.wrapping_add(1);
        for (at, uplink) in self.topology.uplinks.clone().iter().enumerate() {
            let mut has_sent = false;
            for target in &uplink.terms.probes {
                has_sent |=
                    self.uplinks[at].and_then(|id| self.ping(now, id, *target, pool)).is_some();
            }
            let Probed { has_failed, rounds, .. } = &mut self.probes.all[at];
            *rounds = if uplink.take_answer() == *has_failed && has_sent { *rounds + 1 } else { 0 };
            if *rounds == ROUNDS {
                (*has_failed, *rounds) = (!*has_failed, 0);
            }
        }
        self.report_uplinks();
    }

    /// Returns `None` if the attachment has no address or no route for the ping.
    fn ping(
        &mut self,
        now: Time,
        on: AttachmentId,
        destination: Ipv4Addr,
        pool: &mut FramePool,
    ) -> Option<()> {
        let hop = self.best(Scope::Attachment(on), &Address::v4(destination.octets()))?.hop;
        let own = self.layout.attachment(on)?.config.node_address_like(destination.into());
        let source = own.map(Address::from).or(self.interface(on).v4)?.ipv4()?;
        let sequence = self.probes.sequence;
        let write = |frame: &mut Frame| {
            messages::write_ping(frame, Ends { source, destination }, sequence, TEXT)
        };
        self.send_from(now, hop, self.interface(on).source_mac, pool, write);
        Some(())
    }

    /// Takes the answer to a probe of any node. Returns `None` for other packets.
    #[cold]
    pub(super) fn on_probe_answer(&self, frame: &mut Frame) -> Option<Arrival> {
        let interface = self.interface_of(frame);
        let at = self.uplinks.iter().position(|it| *it == Some(interface.id))?;
        let uplink = &self.topology.uplinks[at];
        let parsed = packet::parse_with(frame.as_slice(), Verify::All).ok()?;
        let is_answer = matches!(parsed.transport, Transport::Echo { request: false })
            && uplink.terms.probes.contains(&parsed.tuple.source.ipv4()?)
            && frame.as_slice()[..parsed.end.into()].ends_with(TEXT);
        is_answer.then(|| uplink.note_answer())?;
        let to = EthernetFrame::new_unchecked(frame.as_slice()).destination();
        if to != interface.shared_mac || interface.has_one_mac() {
            return Some(Arrival::Taken);
        }
        messages::relay(frame, interface.node_mac, interface.shared_mac);
        Some(Arrival::Answered)
    }
}

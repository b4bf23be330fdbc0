//! Sends the changes of a parked packet to the store, and claims their keys.

use crate::functions::nat::nat44::by_address;
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::pipe::extension::Position;
use crate::pipe::flow_order::FIRST_KEYS;
use crate::pipe::fragments::Work;
use crate::pipe::parking::{Parked, Phase};
use crate::pipe::settings_check::Look;
use crate::pipe::walk::Progress;
use crate::pipe::{End, Output, Pipe, Stages};
use crate::state_access::{QueueFull, StateAccess};
use crate::verdict::DropReason;
use nearstate_store::{Condition, SlotId, Time, TransactionId, Write};

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Whether a packet asks for its first change, and could not leave afterwards. It would take an
    /// entry and a port for nothing.
    #[inline(always)]
    pub(super) fn lacks_route(
        &self,
        place: u32,
        progress: &Progress,
        out: &mut impl Output,
    ) -> bool {
        let Parked { arrived, transactions, .. } = self.parking.get(place);
        let kept_destination = || {
            let to = arrived.parsed.tuple.destination.address;
            let is_first = *transactions == 0 && arrived.work == Work::Packet;
            let chain = self.tenants.of(&arrived.frame).chain.steered();
            chain.filter(|it| is_first && it.chain().keeps_destination(&to))?;
            Some(to)
        };
        // The later segments of a connection only change its entries, and need no lookup.
        let adds = |it: &Condition| matches!(it, Condition::Absent(_));
        let is_known = || {
            matches!(arrived.parsed.transport, Transport::Tcp { .. })
                && matches!(progress, Progress::Changes)
                && !self.changes.conditions.iter().any(adds)
        };
        !matches!(progress, Progress::Stopped(_))
            && !is_known()
            && out.refuses_unroutable(&arrived.frame, kept_destination)
    }

    /// Requests the first mapping that no other host has. Returns `None` if the packet stays
    /// parked.
    pub(super) fn choose(&mut self, now: Time, place: u32) -> Option<End> {
        let Parked { arrived, transactions, ports_tried, .. } = self.parking.get(place);
        let tuple = arrived.parsed.tuple;
        let slot = arrived.slot;
        // Most ports are free, and the transaction checks it. After a conflict the packet reads.
        let may_assume = *transactions == 0 && tuple.has_ports();
        for number in *ports_tried..u8::MAX {
            let Some(candidate) = self.tenant_at(place).chain.candidate(&tuple, number.into())
            else {
                break;
            };
            let rival = candidate.rival();
            let is_free = match may_assume && self.access.probably_lacks(now, slot, rival, true) {
                true => Ok(true),
                false => self.read_record(now, place, rival).map(|(entry, _)| entry.is_none()),
            };
            match is_free {
                // Further answers would displace those of the earlier candidates.
                Ok(false) if self.parking.answers_mut(place).is_nearly_full() => {
                    self.parking.get_mut(place).ports_tried = number + 1;
                    self.parking.answers_mut(place).clear();
                    return self.retry_later(now, place);
                }
                Ok(false) => {}
                Ok(true) => {
                    candidate.ask(&mut self.changes);
                    return self.commit(now, place);
                }
                Err(stop) => return self.wait_or_commit(now, place, Progress::Stopped(stop)),
            }
        }
        Some(End::Drop(by_address::all_taken(&tuple)))
    }

    /// Sends the requested changes as a transaction, if the pipe's settings are the newest ones.
    /// Returns `None` if the packet stays parked.
    #[inline(always)]
    pub(super) fn commit(&mut self, now: Time, place: u32) -> Option<End> {
        if self.tenants.are_marked && !self.admits_changes(now, place) {
            return Some(End::Drop(DropReason::QuotaReached));
        }
        match self.check_settings(now, place) {
            Look::IsNewest(condition) => self.require_settings(condition),
            Look::Undecided(end) => return end,
        }
        if self.is_extended_at(place) {
            self.buffers.pass(Position::Parked(place)).is_submitted = true;
        }
        if let Transport::Tcp { flags } = self.parking.get(place).arrived.parsed.transport
            && Segment::of(flags) == Segment::Syn
        {
            self.tag_entries(now, place);
        }
        let end = self.submit(now, place);
        if self.tenants.are_marked {
            self.parking.get_mut(place).note_submission();
        }
        end
    }

    /// Sends the requested changes as a transaction. Returns `None` if the packet stays parked.
    #[inline(always)]
    pub(super) fn submit(&mut self, now: Time, place: u32) -> Option<End> {
        let slot = self.parking.get_mut(place).arrived.slot;
        self.submit_in(slot, false, now, place)
    }

    /// Does the same for changes in any slot, with or without the edit of a function.
    pub(super) fn submit_in(
        &mut self,
        slot: SlotId,
        has_edit: bool,
        now: Time,
        place: u32,
    ) -> Option<End> {
        let token = self.parking.token_of(place);
        let parked = self.parking.get_mut(place);
        let tenant = self.tenants.of(&parked.arrived.frame);
        let extension = tenant.extension.as_ref();
        if let Some(steered) = tenant.chain.steered() {
            steered.chain().shorten_lifetimes(&mut self.changes);
        }
        if parked.transactions >= parked.arrived.work.transactions_max(extension.is_some()) {
            return Some(End::Drop(DropReason::Contention));
        }
        let serial = self.serial + 1;
        self.changes.id = TransactionId { client: self.client, serial };
        self.changes.slot = slot;
        for write in &mut self.changes.writes {
            if let Write::Take(take) = write {
                take.dice = self.dice.roll();
            }
        }
        let submitted = match extension.filter(|_| has_edit).and_then(|it| it.edit()) {
            Some(edit) => self.access.submit_large(now, token, &self.changes, edit),
            None => self.access.submit(now, token, &self.changes),
        };
        match submitted {
            Ok(()) => {
                self.serial += 1;
                parked.transactions += 1;
                parked.phase = Phase::Committing { since: now };
                self.claim_keys(place);
                None
            }
            Err(QueueFull) => {
                self.parking.answers_mut(place).clear();
                self.retry_later(now, place)
            }
        }
    }

    pub(super) fn claim_first_key(&mut self, place: u32) {
        if let Some(key) = &self.parking.get_mut(place).first_key {
            self.flow_order.claim(key, place);
        }
    }

    /// Claims the first key, and the keys that will change while there is room to spare. First keys
    /// have priority, because the order of packets depends on them. Without a claim, another
    /// packet's condition fails instead.
    fn claim_keys(&mut self, place: u32) {
        let reserved = FIRST_KEYS * self.parking.places();
        let first_key = self.parking.get_mut(place).first_key.as_ref();
        if let Some(key) = first_key {
            self.flow_order.claim(key, place);
        }
        for write in &self.changes.writes {
            let key = match write {
                Write::Put { key, fill, .. } if fill.key_at.is_none() => key,
                Write::Delete(key) | Write::Touch(key) | Write::Add { key, .. } => key,
                Write::Put { .. } | Write::Take(_) | Write::Return { .. } => continue,
            };
            if first_key != Some(key) && self.flow_order.room() > reserved {
                self.flow_order.claim(key, place);
            }
        }
    }
}

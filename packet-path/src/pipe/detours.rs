//! Takes the frames out of a burst that go to the Ethernet address of their owner.
//!
//! Fragments stay, and so do packets that would overtake parked ones of their flow. A busy flow
//! always has parked packets while it reads at another node. So that rule ends after a while.

mod pair;

pub use pair::DetourPair;

use crate::counters::ExtraEvent;
use crate::frame::{BURST_MAX, Burst, Frame, Mark};
use crate::nf::Packet;
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::parsed::Parsed;
use crate::packet::{Verify, parse_fragment, parse_with};
use crate::pipe::flow_order::stateless_key;
use crate::pipe::{Pipe, Stages};
use crate::router::Router;
use crate::state_access::StateAccess;
use crate::tail::Tails;
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use nearstate_store::{SlotId, Time};

/// Time after a new way or a fragment in which packets stay behind parked ones of their flow.
const ORDER_WAIT_MS: u64 = 100;

/// Groups of slots. Fragments keep only the busy flows of their own group from detours.
const FRAGMENT_GROUPS: usize = 256;

/// When the last first fragment of each group of slots has arrived.
#[derive(Debug)]
pub(super) struct LastFragments(Box<[Time; FRAGMENT_GROUPS]>);

impl LastFragments {
    pub(super) fn new() -> Self {
        Self(Box::new([Time(0); FRAGMENT_GROUPS]))
    }

    #[inline]
    fn of(&mut self, slot: SlotId) -> &mut Time {
        &mut self.0[usize::from(slot.0) % FRAGMENT_GROUPS]
    }
}

/// The slots of a burst's packets that stay although they have a way, and are not parked yet.
type Staying = ArrayVec<SlotId, BURST_MAX>;

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Moves the frames that take a detour to `leaving`, ready to be sent. The router has passed
    /// all frames of the burst. Counts those that have come by a detour.
    #[inline(never)]
    pub(crate) fn take_detours(
        &mut self,
        now: Time,
        router: &Router,
        tails: &Tails,
        burst: &mut Burst,
        leaving: &mut Burst,
    ) {
        let has_ways = router.detours().is_some_and(|table| table.has_ways(now));
        let mut staying = Staying::new();
        for mut frame in burst.take() {
            let tail = tails.size_of(&frame);
            if self.tenants.id_of(&frame) != Mark::CLUSTER {
                // Tenants read at replicas and owners.
            } else if router.is_detoured(&frame) {
                self.counters.add_extra(ExtraEvent::DetoursReceived, 1 + u64::from(tail.segments));
            } else if has_ways
                && router.may_detour(&frame)
                && let Some((slot, to)) = self.detour_of(now, router, &frame, &mut staying)
            {
                router.address_detour(&mut frame, to);
                self.kernel.iter_mut().for_each(|kernel| kernel.offer_detour(&frame, tail, slot));
                leaving.push(frame);
                continue;
            }
            burst.push(frame);
        }
    }

    /// Returns the slot of a frame and the address of its owner, if the frame goes there.
    #[inline]
    fn detour_of(
        &mut self,
        now: Time,
        router: &Router,
        frame: &Frame,
        staying: &mut Staying,
    ) -> Option<(SlotId, MacAddress)> {
        let parsed = match parse_with(frame.as_slice(), Verify::Headers) {
            Ok(parsed) => parsed,
            Err(DropReason::Fragment) => {
                let first =
                    parse_fragment(frame.as_slice()).ok().filter(|it| it.piece.is_first())?;
                let slot = self.chain().slot(frame.side, &first.parsed.tuple);
                *self.last_fragments.of(slot) = now;
                staying.push(slot);
                return None;
            }
            Err(_) => return None,
        };
        let slot = self.chain().slot(frame.side, &parsed.tuple);
        let detour = router.detours()?.detour(now, slot, frame.side)?;
        let last_fragment = *self.last_fragments.of(slot);
        let keeps_order = now < detour.since.max(last_fragment).plus_ms(ORDER_WAIT_MS);
        if keeps_order && (staying.contains(&slot) || self.has_parked(frame, &parsed)) {
            return None;
        }
        Some((slot, detour.to))
    }

    /// Whether a packet would wait behind an earlier one of its flow.
    fn has_parked(&self, frame: &Frame, parsed: &Parsed) -> bool {
        if self.flow_order.is_empty() {
            return false;
        }
        let tenant = self.chain().tenant();
        let mut translated = None;
        let packet = Packet::new((frame.as_slice(), frame.side), parsed, tenant, &mut translated);
        let first = self.chain().first_key(&packet).1;
        let mut keys = first.into_iter().chain([stateless_key(tenant, &parsed.tuple)]);
        keys.any(|key| self.flow_order.is_claimed(&key))
    }
}

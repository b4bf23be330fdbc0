//! The fast path of a pipe with tenants. Only a watched flow needs its tenant entered.

use crate::frame::{Frame, Mark};
use crate::pipe::cached_flow::{CacheTag, CachedFlow};
use crate::pipe::fast_path::Taken;
use crate::pipe::{Output, Pipe, Stages};
use crate::state_access::StateAccess;
use nearstate_store::Time;
use nearstate_store::mutant::AnyMutant;

impl super::Tenants {
    #[inline(always)]
    pub(in crate::pipe) fn tag_of(&self, frame: &Frame) -> CacheTag {
        let tag = self.tags.get(usize::from(frame.mark().tenant.0)).copied();
        tag.filter(|_| !AnyMutant::CacheWithoutTenant.is_present()).unwrap_or(CacheTag::NONE)
    }

    /// Returns the memory of the tenants' functions, while no tenant is entered.
    pub(in crate::pipe) fn idle_buffers(&mut self) -> Option<&mut super::PassBuffers> {
        debug_assert!(self.entered == Mark::CLUSTER);
        self.buffers.as_mut()
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Does [`Pipe::take_cached`] for the packets of any tenants.
    #[inline(never)]
    pub(in crate::pipe) fn take_cached_of_tenants(
        &mut self,
        now: Time,
        frames: &[Frame],
        from: usize,
        out: &impl Output,
    ) -> Taken {
        self.enter(Mark::CLUSTER);
        if self.extension.is_none() && self.tenants.as_ref().is_some_and(|it| !it.has_pass_buffers)
        {
            return self.take_cached::<false>(now, frames, from, out);
        }
        let mut all = Taken::NONE;
        while let Some(frame) = frames.get(all.count) {
            let (rest, at) = (&frames[all.count..], from + all.count);
            let (lines, _) = self.flow_cache.lines_mut();
            let lookups = self.lanes.lookups[at..].iter().take(rest.len());
            let lines = lookups.map_while(|lookup| lines.get(lookup.line));
            let (wanted, taken) = match lines.take_while(|it| !CachedFlow(it).is_watched()).count()
            {
                0 => {
                    self.enter_for(frame);
                    (1, self.take_cached::<true>(now, &rest[..1], at, out))
                }
                count => (count, self.take_cached::<false>(now, &rest[..count], at, out)),
            };
            let valid_until = all.valid_until.min(taken.valid_until);
            all = Taken { count: all.count + taken.count, valid_until, ..taken };
            if taken.count < wanted {
                break;
            }
        }
        all
    }
}

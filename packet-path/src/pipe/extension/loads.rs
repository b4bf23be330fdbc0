//! Gives functions the bytes of large values that they have requested.

use super::Position;
use crate::counters::Event;
use crate::pipe::parking::Phase;
use crate::pipe::{COMPLETIONS_AT_ONCE, Output, Pipe, Stages};
use crate::state_access::StateAccess;
use nearstate_store::Time;
use nearstate_store::large::LargeAnswer;

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Processes the answers to loads. Returns their number.
    #[inline(never)]
    pub(in crate::pipe) fn on_loads(&mut self, now: Time, out: &mut impl Output) -> usize {
        let mut taken = 0;
        while taken < COMPLETIONS_AT_ONCE
            && let Some((token, answer)) = self.access.poll_large(now)
        {
            taken += 1;
            let is_reading = |at: &u32| matches!(self.parking.get(*at).phase, Phase::Reading(_));
            match (self.parking.find(token).filter(is_reading), &answer) {
                (Some(place), Some(answer)) => {
                    self.deliver(place, answer);
                    self.resume(now, place, out);
                }
                (Some(place), None) => self.retry_or_end(now, place, out),
                (None, _) => self.counters.add(Event::StaleCompletions, 1),
            }
            answer.into_iter().for_each(|answer| self.access.recycle_large(answer));
        }
        taken
    }

    /// Does nothing if new settings have replaced the function that asked.
    fn deliver(&mut self, place: u32, answer: &LargeAnswer) -> Option<()> {
        let extension =
            self.tenants.of_mut(&self.parking.get(place).arrived.frame).extension.as_mut()?;
        let number = usize::from(self.buffers.pass(Position::Parked(place)).lasting.loader.take()?);
        let local = extension.local_memory.as_mut()?.locals[number].as_deref_mut()?;
        extension.counts.program.functions[number].function.loaded(local, answer);
        Some(())
    }
}

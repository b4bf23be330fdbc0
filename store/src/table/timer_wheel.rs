//! A hierarchical timer wheel for numbered timers. The owner of a shard uses it to expire entries.
//!
//! There are four wheels of 64 places. A place of the first wheel covers one tick, a place of the
//! next one 64 ticks, and so on. A timer is stored in the place for its deadline, in the finest
//! wheel that reaches that far. When its place is reached, the timer moves to a finer wheel or
//! expires. Lists are linked through an array by timer number. Arming, disarming and renumbering
//! therefore take constant time and allocate nothing.
//!
//! *Lazy.* The wheel does not store deadlines. When a timer's place is reached, the caller computes
//! the current deadline. If the deadline has moved, the timer is armed again.
//!
//! **Invariant:** A packet never touches the wheel.
//!
//! *Bounded.* One call handles at most the allowed number of timers, however many are reached at
//! once. The next call handles the rest. The wheel reads no clock and never loses a timer.

use crate::host::word_array::WordArray;

/// Places of one wheel.
const PLACES: usize = 64;
const PLACE_BITS: u32 = PLACES.trailing_zeros();
/// Number of wheels, from fine to coarse.
const WHEELS: usize = 4;
/// The list of timers with a place that has been reached.
const REACHED: u32 = (WHEELS * PLACES) as u32;
/// Marks the start of a list where a timer's number would be stored.
const LIST: u32 = 1 << 31;
/// The farthest place for a timer. Timers with later deadlines are placed again when it is reached.
const TICKS_AHEAD_MAX: u64 = (PLACES as u64 - 1) << (PLACE_BITS * (WHEELS as u32 - 1));

/// Most timers in a wheel.
pub const TIMERS_MAX: usize = LIST as usize - 1;

/// The result of one call of [`TimerWheel::turn`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turned {
    /// Number of timers that were checked.
    pub steps: u32,
    /// Number of timers that expired.
    pub due: u32,
    /// Whether the call stopped at its limit before all timers were checked.
    pub is_more: bool,
}

/// A hierarchical timer wheel. Timers are numbers from 0 to the size given to [`TimerWheel::new`].
#[derive(Debug)]
pub struct TimerWheel {
    /// Two words for each timer, in one cache line. The second word belongs to the caller. The low
    /// half of the first word is the next timer in the list: its number plus 1, or 0 at the end.
    /// The high half is the previous one: a timer's number plus 1, or [`LIST`] and the list's
    /// number. It is 0 if the timer is not armed.
    records: WordArray,
    heads: [u32; WHEELS * PLACES + 1],
    /// For each wheel, a bit for each place that holds timers.
    occupied: [u64; WHEELS],
    /// All places that start at or before this tick have been reached.
    tick: u64,
    armed: u32,
}

impl TimerWheel {
    /// Makes a wheel for timers 0 to `timers - 1`, all disarmed.
    ///
    /// # Panics
    /// If there are more than [`TIMERS_MAX`], or no address space for them.
    #[must_use]
    pub fn new(timers: usize) -> Self {
        assert!(timers <= TIMERS_MAX, "at most {TIMERS_MAX} timers, not {timers}");
        Self {
            records: WordArray::zeroed(2 * timers).expect("address space for timers"),
            heads: [0; WHEELS * PLACES + 1],
            occupied: [0; WHEELS],
            tick: 0,
            armed: 0,
        }
    }

    /// Number of armed timers.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.armed
    }

    /// Whether no timer is armed.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.armed == 0
    }

    /// Whether this timer is armed.
    #[must_use]
    #[inline]
    pub fn is_armed(&self, timer: u32) -> bool {
        self.previous(timer) != 0
    }

    /// Prefetches the data of a timer.
    #[inline]
    pub(crate) fn prefetch(&self, timer: u32) {
        self.records.prefetch(2 * timer as usize);
    }

    /// The caller's word for a timer; 0 at first.
    #[inline]
    #[must_use]
    pub fn word(&self, timer: u32) -> u64 {
        self.records.get(2 * timer as usize + 1)
    }

    /// Sets the caller's word for a timer, armed or not.
    #[inline]
    pub fn set_word(&mut self, timer: u32, word: u64) {
        self.records.set(2 * timer as usize + 1, word);
    }

    #[inline]
    fn next(&self, timer: u32) -> u32 {
        self.records.get(2 * timer as usize) as u32
    }

    #[inline]
    fn previous(&self, timer: u32) -> u32 {
        (self.records.get(2 * timer as usize) >> 32) as u32
    }

    #[inline]
    fn set_previous(&mut self, timer: u32, previous: u32) {
        self.set_links(timer, previous, self.next(timer));
    }

    #[inline]
    fn set_links(&mut self, timer: u32, previous: u32, next: u32) {
        let links = u64::from(previous) << 32 | u64::from(next);
        self.records.set(2 * timer as usize, links);
    }

    /// Clears a timer's links and returns the old ones: previous and next.
    fn take_links(&mut self, timer: u32) -> (u32, u32) {
        let links = (self.previous(timer), self.next(timer));
        self.set_links(timer, 0, 0);
        links
    }

    /// Arms a timer for tick `due`, and replaces an earlier deadline. `now` is the current tick, if
    /// known: an empty wheel continues from there.
    #[inline(always)]
    pub fn arm(&mut self, timer: u32, due: u64, now: u64) {
        if self.is_armed(timer) {
            self.disarm(timer);
        }
        if self.armed == 0 {
            self.tick = self.tick.max(now);
        }
        let list = self.list_for(due);
        self.link(timer, list);
    }

    /// Disarms a timer. Does nothing if it is not armed.
    pub fn disarm(&mut self, timer: u32) {
        if !self.is_armed(timer) {
            return;
        }
        let (previous, next) = self.take_links(timer);
        self.set_next(previous, next);
        if next != 0 {
            self.set_previous(next - 1, previous);
        }
        self.armed -= 1;
    }

    /// Gives a timer a new number. The new number must not be armed.
    ///
    /// # Panics
    /// If the new number is armed.
    pub fn renumber(&mut self, from: u32, to: u32) {
        assert!(!self.is_armed(to), "timer {to} is armed");
        if !self.is_armed(from) {
            return;
        }
        let (previous, next) = self.take_links(from);
        self.set_links(to, previous, next);
        self.set_next(previous, to + 1);
        if next != 0 {
            self.set_previous(next - 1, to + 1);
        }
    }

    /// Advances the wheel to tick `now`, and checks at most `steps_max` timers. `due_at` returns
    /// the current deadline of a timer, from its number and word. Expired timers are disarmed and
    /// passed to `due`.
    pub fn turn(
        &mut self,
        now: u64,
        steps_max: u32,
        mut due_at: impl FnMut(u32, u64) -> u64,
        mut due: impl FnMut(u32),
    ) -> Turned {
        let mut turned = Turned::default();
        // A shard's time may fall: the previous owner may have advanced it further than the other
        // replicas know. Timers that were placed in between are reached too early at worst, and
        // placed again. If the wheel stayed ahead, it would check timers that are due soon again
        // and again.
        self.tick = self.tick.min(now);
        loop {
            while self.heads[REACHED as usize] != 0 {
                if turned.steps == steps_max {
                    turned.is_more = true;
                    return turned;
                }
                turned.steps += 1;
                let timer = self.heads[REACHED as usize] - 1;
                self.disarm(timer);
                let at = due_at(timer, self.word(timer));
                if at <= now {
                    turned.due += 1;
                    due(timer);
                } else {
                    let list = self.list_for(at);
                    self.link(timer, list);
                }
            }
            match self.next_place() {
                Some((list, begins)) if begins <= now => {
                    self.tick = self.tick.max(begins);
                    self.reach_place(list);
                }
                _ => {
                    self.tick = self.tick.max(now);
                    return turned;
                }
            }
        }
    }

    /// The list for a timer with this deadline.
    #[inline]
    fn list_for(&self, due: u64) -> u32 {
        if due <= self.tick {
            return REACHED;
        }
        let due = due.min(self.tick + TICKS_AHEAD_MAX);
        let differ = u64::BITS - (due ^ self.tick).leading_zeros();
        let wheel = ((differ - 1) / PLACE_BITS).min(WHEELS as u32 - 1);
        let place = (due >> (wheel * PLACE_BITS)) % PLACES as u64;
        wheel * PLACES as u32 + place as u32
    }

    #[inline(always)]
    fn link(&mut self, timer: u32, list: u32) {
        debug_assert!(!self.is_armed(timer));
        let first = core::mem::replace(&mut self.heads[list as usize], timer + 1);
        self.set_links(timer, LIST | list, first);
        if first != 0 {
            self.set_previous(first - 1, timer + 1);
        }
        if list != REACHED {
            self.occupied[list as usize / PLACES] |= 1 << (list as usize % PLACES);
        }
        self.armed += 1;
    }

    /// Sets the successor of a timer or a list.
    fn set_next(&mut self, previous: u32, next: u32) {
        if previous & LIST == 0 {
            let timer = previous - 1;
            self.set_links(timer, self.previous(timer), next);
            return;
        }
        let list = (previous & !LIST) as usize;
        self.heads[list] = next;
        if next == 0 && list != REACHED as usize {
            self.occupied[list / PLACES] &= !(1 << (list % PLACES));
        }
    }

    /// The next place to be reached, and its first tick. While time rises, this place is in the
    /// finest wheel that holds a timer: timers in coarser wheels differ from the current tick in a
    /// higher digit.
    fn next_place(&self) -> Option<(u32, u64)> {
        let next = |(wheel, occupied): (u32, &u64)| {
            let shift = wheel * PLACE_BITS;
            let here = self.tick >> shift;
            let turn = (here % PLACES as u64) as u32;
            let ahead = occupied.rotate_right(turn).trailing_zeros();
            let place = (turn + ahead) % PLACES as u32;
            (wheel * PLACES as u32 + place, (here + u64::from(ahead)) << shift)
        };
        let occupied = (0..).zip(&self.occupied).filter(|(_, occupied)| **occupied != 0);
        occupied.map(next).min_by_key(|(_, begins)| *begins)
    }

    /// Moves all timers of a place to the list of reached timers, which must be empty.
    fn reach_place(&mut self, list: u32) {
        debug_assert!(self.heads[REACHED as usize] == 0);
        let first = core::mem::take(&mut self.heads[list as usize]);
        self.occupied[list as usize / PLACES] &= !(1 << (list as usize % PLACES));
        self.heads[REACHED as usize] = first;
        if first != 0 {
            self.set_previous(first - 1, LIST | REACHED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const TIMERS: u32 = 24;

    #[derive(Clone, Debug)]
    enum Step {
        Arm {
            timer: u32,
            in_ticks: u64,
        },
        /// The timer's deadline moves, and the wheel is not told.
        Refresh {
            timer: u32,
            in_ticks: u64,
        },
        Disarm {
            timer: u32,
        },
        Renumber {
            from: u32,
            to: u32,
        },
        Turn {
            ticks: u64,
            steps_max: u32,
        },
        /// Time falls, as it may for a new owner.
        Fall {
            ticks: u64,
        },
    }

    fn ticks() -> impl Strategy<Value = u64> {
        prop_oneof![0..70_u64, 0..5000_u64, 0..300_000_u64, 0..40_000_000_u64]
    }

    fn step() -> impl Strategy<Value = Step> {
        let timer = 0..TIMERS;
        prop_oneof![
            3 => (timer.clone(), ticks())
                .prop_map(|(timer, in_ticks)| Step::Arm { timer, in_ticks }),
            1 => (timer.clone(), ticks())
                .prop_map(|(timer, in_ticks)| Step::Refresh { timer, in_ticks }),
            1 => timer.clone().prop_map(|timer| Step::Disarm { timer }),
            1 => (timer.clone(), timer).prop_map(|(from, to)| Step::Renumber { from, to }),
            3 => (ticks(), 1..40_u32)
                .prop_map(|(ticks, steps_max)| Step::Turn { ticks, steps_max }),
            1 => ticks().prop_map(|ticks| Step::Fall { ticks }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

        /// The model is a map from timers to their deadlines. With enough steps, the wheel expires
        /// exactly the timers that the map says.
        #[test]
        fn a_wheel_expires_the_timers_of_the_model(
            start in prop_oneof![Just(0), 0..1_u64 << 40],
            steps in prop::collection::vec(step(), 1..120),
        ) {
            let mut wheel = TimerWheel::new(TIMERS as usize);
            let mut model: BTreeMap<u32, u64> = BTreeMap::new();
            let mut now = start;
            for step in steps {
                match step {
                    Step::Arm { timer, in_ticks } => {
                        wheel.arm(timer, now + in_ticks, now);
                        model.insert(timer, now + in_ticks);
                    }
                    Step::Refresh { timer, in_ticks } => {
                        model.entry(timer).and_modify(|due| *due = (*due).max(now + in_ticks));
                    }
                    Step::Disarm { timer } => {
                        wheel.disarm(timer);
                        model.remove(&timer);
                    }
                    Step::Renumber { from, to } => if !model.contains_key(&to) {
                        wheel.renumber(from, to);
                        model.remove(&from).map(|due| model.insert(to, due));
                    },
                    Step::Fall { ticks } => now = now.saturating_sub(ticks),
                    Step::Turn { ticks, steps_max } => {
                        now += ticks;
                        let mut due = vec![];
                        let mut calls = 0;
                        loop {
                            let due_at = |timer, _| model[&timer];
                            let turned = wheel.turn(now, steps_max, due_at, |t| due.push(t));
                            prop_assert!(turned.steps <= steps_max && turned.due <= turned.steps);
                            calls += 1;
                            prop_assert!(calls < 500, "it ends");
                            if !turned.is_more { break; }
                        }
                        due.sort_unstable();
                        let expected: Vec<u32> =
                            model.iter().filter(|(_, at)| **at <= now).map(|(t, _)| *t).collect();
                        prop_assert_eq!(due, expected);
                        model.retain(|_, at| *at > now);
                    }
                }
                prop_assert_eq!(wheel.len() as usize, model.len());
                for timer in 0..TIMERS {
                    prop_assert_eq!(wheel.is_armed(timer), model.contains_key(&timer));
                }
            }
        }
    }

    #[test]
    fn a_million_timers_of_one_tick_take_few_steps_each_and_every_call_is_bounded() {
        const MANY: u32 = 1_000_000;
        const AT_ONCE: u32 = 1024;
        let mut wheel = TimerWheel::new(MANY as usize);
        let now = 1 << 34;
        let due = (1 << 34) + 4_700;
        (0..MANY).for_each(|timer| wheel.arm(timer, due, now));
        let mut steps = 0_u64;
        let mut fired = 0;
        let mut calls = 0_u64;
        for at in now..=due {
            loop {
                let turned = wheel.turn(at, AT_ONCE, |_, _| due, |_| fired += 1);
                assert!(turned.steps <= AT_ONCE);
                steps += u64::from(turned.steps);
                calls += 1;
                if !turned.is_more {
                    break;
                }
            }
            assert_eq!(fired, if at == due { MANY } else { 0 }, "at {at}");
        }
        // Each timer takes one step in each wheel that it moves through, and one when it expires.
        assert!(steps <= u64::from(MANY) * WHEELS as u64, "{steps} steps");
        assert!(calls <= 4_701 + steps / u64::from(AT_ONCE), "{calls} calls");
    }

    #[test]
    fn a_wheel_handles_time_that_falls() {
        let mut wheel = TimerWheel::new(3);
        wheel.arm(0, 900, 0);
        assert_eq!(wheel.turn(500, 100, |_, _| 900, |_| ()).due, 0);
        // Armed for a tick that the wheel has passed, but that is in the future again.
        (1..3).for_each(|timer| wheel.arm(timer, 450, 400));
        let mut fired = 0;
        let ended = [400, 401, 449, 450, 899, 900].map(|now| {
            let due_at = |timer, _| if timer == 0 { 900 } else { 450 };
            let turned = wheel.turn(now, 100, due_at, |_| fired += 1);
            assert!(!turned.is_more, "at {now}");
            fired
        });
        assert_eq!(ended, [0, 0, 0, 2, 2, 3]);
    }

    #[test]
    fn a_wheel_skips_empty_ticks_after_a_long_pause() {
        let mut wheel = TimerWheel::new(1000);
        (0..1000).for_each(|timer| wheel.arm(timer, 1000 + u64::from(timer) * 97, 1000));
        let mut fired = 0;
        let turned =
            wheel.turn(1 << 50, u32::MAX, |timer, _| 1000 + u64::from(timer) * 97, |_| fired += 1);
        assert_eq!((fired, turned.due, turned.steps), (1000, 1000, 1000));
    }
}

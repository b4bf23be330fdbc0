//! Rare work that another thread has a packet thread do with its router and its port: a new
//! layout, or a look at its neighbours. The thread looks for such work in each round.

use crate::frame::FramePool;
use crate::pipe::tenants::Tenancy;
use crate::port::Port;
use crate::router::Router;
use crossbeam::queue::ArrayQueue;
use nearstate_store::Time;

/// Errands that may wait for one thread.
const ERRANDS_MAX: usize = 32;

/// What a packet thread lends to an errand.
pub struct Edge<'a> {
    pub now: Time,
    pub router: &'a mut Router,
    pub port: &'a mut dyn Port,
    pub pool: &'a mut FramePool,
    pub pipe: &'a mut dyn Tenancy,
}

type Errand = Box<dyn FnOnce(&mut Edge<'_>) + Send>;

/// The errands of one packet thread.
#[derive(Debug)]
pub struct Errands(ArrayQueue<Errand>);

impl Default for Errands {
    fn default() -> Self {
        Self(ArrayQueue::new(ERRANDS_MAX))
    }
}

impl Errands {
    /// Adds an errand. Returns `false` if too many wait, because the thread is stalled.
    pub fn add(&self, errand: impl FnOnce(&mut Edge<'_>) + Send + 'static) -> bool {
        self.0.push(Box::new(errand)).is_ok()
    }

    /// Whether a question may wait. Questions leave half of the places to new layouts.
    pub fn has_room(&self) -> bool {
        self.0.len() < ERRANDS_MAX / 2
    }

    #[inline]
    pub(super) fn are_waiting(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn run(&self, edge: &mut Edge<'_>) {
        while let Some(errand) = self.0.pop() {
            errand(edge);
        }
    }
}

//! What other threads tell the packet threads about the node's place in its cluster.

use core::sync::atomic::{AtomicBool, Ordering};
use nearstate_store::Doorbell;
use std::sync::Arc;

/// Controls how a node's router announces its addresses. All packet threads of a node share the
/// requests.
#[derive(Clone, Debug)]
pub struct Announcer {
    pub(super) is_requested: Arc<AtomicBool>,
    pub(super) is_cut_off: Arc<AtomicBool>,
    pub(super) is_stalled: Arc<AtomicBool>,
    pub(super) is_standby: Arc<AtomicBool>,
    pub(super) bell: Arc<Doorbell>,
    /// The bells of all packet threads.
    bells: Arc<[Arc<Doorbell>]>,
}

/// Why a node should get no packets although its links work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Trouble {
    Standby,
    Stalled,
    CutOff,
}

impl Announcer {
    /// Returns the control of a node, with the bell of the thread that announces.
    pub(in crate::pipe) fn new(bell: Arc<Doorbell>, bells: &[Arc<Doorbell>]) -> Self {
        let (is_requested, is_cut_off, is_stalled, is_standby) = Default::default();
        Self { is_requested, is_cut_off, is_stalled, is_standby, bell, bells: bells.into() }
    }

    /// Returns the same control with the bell of another packet thread.
    pub(in crate::pipe) fn for_thread(&self, bell: Arc<Doorbell>) -> Self {
        Self { bell, ..self.clone() }
    }

    /// Wakes all packet threads.
    #[doc(hidden)]
    pub fn ring_all(&self) {
        self.bells.iter().for_each(|bell| bell.ring());
    }

    /// Requests an announcement. Pending requests are merged.
    pub fn announce(&self) {
        self.is_requested.store(true, Ordering::Release);
        self.bell.ring();
    }

    /// Sets whether this node is cut off from all other nodes. The router of such a node leaves its
    /// addresses to them.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }

    /// Sets whether this node is suspected for a stall. Its other threads then act as if it were
    /// cut off, and announce nothing.
    #[doc(hidden)]
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Returns why the node should get no packets, as far as the cluster knows.
    #[doc(hidden)]
    pub fn trouble(&self) -> Option<Trouble> {
        let flags = [
            (&self.is_standby, Trouble::Standby),
            (&self.is_stalled, Trouble::Stalled),
            (&self.is_cut_off, Trouble::CutOff),
        ];
        flags.into_iter().find(|(flag, _)| flag.load(Ordering::Relaxed)).map(|(_, it)| it)
    }

    /// Sets whether the node is on standby because another cluster of this name is running. On
    /// standby the node drops all packets, and its router answers for no address.
    pub fn set_standby(&self, is_standby: bool) {
        match (self.is_standby.swap(is_standby, Ordering::Relaxed), is_standby) {
            (true, false) => self.announce(),
            // A thread sleeps while the kernel forwards its flows.
            (false, true) => self.ring_all(),
            _ => {}
        }
    }
}

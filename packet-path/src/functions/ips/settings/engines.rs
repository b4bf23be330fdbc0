//! Shares the engines of a process. Chains are built often, and an engine takes seconds. The edge.
//!
//! **Invariant:** Equal sources give one engine, also to threads that ask at the same time. Test:
//! `equal_sources_share_an_engine_until_it_is_unused`.
//!
//! The list outlives each chain, so no pipe and no store ever spends the time to free an engine.

use crate::config::files::Digest;
use core::time::Duration;
use nearstate_inspect::Engine;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Time between two searches for unused engines.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);
/// Searches that an unused engine outlasts. It waits for the settings that it was checked for.
const IDLE_SWEEPS_MAX: u32 = 12;

/// An engine, or why its sources give none.
pub(super) type Built = Result<Arc<Engine>, String>;

/// The engines of this process.
pub(super) static ENGINES: Engines = Engines::new();

#[derive(Debug)]
pub(super) struct Engines(Mutex<List>);

#[derive(Debug)]
struct List {
    entries: Vec<Entry>,
    /// Whether the thread runs that frees unused engines.
    is_swept: bool,
}

#[derive(Debug)]
struct Entry {
    sources: Digest,
    built: Arc<OnceLock<Built>>,
    idle_sweeps: u32,
}

impl Entry {
    fn is_used(&self) -> bool {
        let is_held = |engine| Arc::strong_count(engine) > 1;
        Arc::strong_count(&self.built) > 1 || self.built.get().into_iter().flatten().any(is_held)
    }
}

impl Engines {
    const fn new() -> Self {
        Self(Mutex::new(List { entries: Vec::new(), is_swept: false }))
    }

    fn list(&self) -> MutexGuard<'_, List> {
        // The guarded value is complete after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the engine of the sources with this digest. Unused engines make room for a new one.
    pub(super) fn get(&'static self, sources: Digest, build: impl FnOnce() -> Built) -> Built {
        let mut list = self.list();
        let mut unused = Vec::new();
        let built = match list.entries.iter_mut().find(|entry| entry.sources == sources) {
            Some(entry) => {
                entry.idle_sweeps = 0;
                entry.built.clone()
            }
            None => {
                unused.extend(list.entries.extract_if(.., |entry| !entry.is_used()));
                let built = Arc::<OnceLock<_>>::default();
                list.entries.push(Entry { sources, built: built.clone(), idle_sweeps: 0 });
                built
            }
        };
        list.is_swept = list.is_swept || self.start_sweeping();
        drop((list, unused));
        built.get_or_init(build).clone()
    }

    /// Starts a thread that ends with the last engine. Returns whether it runs.
    #[expect(clippy::disallowed_methods, reason = "the edge: waits for the next search")]
    fn start_sweeping(&'static self) -> bool {
        let work = || {
            std::thread::sleep(SWEEP_PAUSE);
            while self.sweep() {
                std::thread::sleep(SWEEP_PAUSE);
            }
        };
        std::thread::Builder::new().name("signatures".to_owned()).spawn(work).is_ok()
    }

    /// Frees the engines that have been unused for long. Returns whether any is left.
    fn sweep(&self) -> bool {
        let mut list = self.list();
        let is_over = |entry: &mut Entry| {
            entry.idle_sweeps = if entry.is_used() { 0 } else { entry.idle_sweeps + 1 };
            entry.idle_sweeps > IDLE_SWEEPS_MAX
        };
        let unused: Vec<_> = list.entries.extract_if(.., is_over).collect();
        let has_more = !list.entries.is_empty();
        list.is_swept = has_more;
        drop((list, unused));
        has_more
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::sync::atomic::{AtomicU32, Ordering};
    use nearstate_inspect::{RuleSet, Variables};

    #[test]
    fn equal_sources_share_an_engine_until_it_is_unused() {
        static OWN: Engines = Engines::new();
        let builds = AtomicU32::new(0);
        let build = || {
            builds.fetch_add(1, Ordering::Relaxed);
            Ok(Arc::new(Engine::new(RuleSet::parse(&[], &Variables::default()).unwrap())))
        };
        let get = |number| OWN.get(Digest([number; 32]), build).unwrap();
        let sweep = |times| (0..times).all(|_| OWN.sweep());
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| get(1)))));
        assert!(sweep(2));
        let held = get(1);
        assert_eq!(builds.load(Ordering::Relaxed), 1);

        let spare = Arc::downgrade(&get(2));
        assert!(spare.upgrade().is_some());
        let newer = Arc::downgrade(&get(3));
        assert!(spare.upgrade().is_none() && newer.upgrade().is_some());
        assert!(sweep(IDLE_SWEEPS_MAX + 1) && newer.upgrade().is_none());
        assert!(Arc::ptr_eq(&held, &get(1)));
        drop(held);
        assert!(!sweep(IDLE_SWEEPS_MAX + 1));
    }
}

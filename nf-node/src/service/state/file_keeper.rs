//! Writes the newest state of something to a file. It uses its own thread, because a busy disk is
//! slow and no caller should wait for it.

use nearstate_store::host::world::{self, Next};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// Writes the newest state to a file in the background.
pub struct FileKeeper<T> {
    shared: Arc<Shared<T>>,
    thread: Waker,
}

/// Writes a state to its file.
type Save<T> = Box<dyn FnMut(&T) + Send>;

struct Shared<T> {
    /// Writes the file, on one thread at a time.
    save: Mutex<Save<T>>,
    /// The state to write, and whether it is the last one.
    newest: Mutex<(Option<T>, bool)>,
}

fn lock<T>(held: &Mutex<T>) -> MutexGuard<'_, T> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<T> Shared<T> {
    fn write_newest(&self) -> Next {
        let mut save = lock(&self.save);
        let (newest, is_over) = {
            let mut newest = lock(&self.newest);
            (newest.0.take(), newest.1)
        };
        match newest {
            Some(newest) => save(&newest),
            None if is_over => return Next::End,
            None => return Next::Wait(None),
        }
        Next::Turn
    }
}

impl<T: Clone + Send + 'static> FileKeeper<T> {
    /// # Errors
    /// If the system gives no thread.
    pub(crate) fn start(name: &str, save: impl FnMut(&T) + Send + 'static) -> io::Result<Self> {
        let save = Mutex::new(Box::new(save) as Box<_>);
        let newest = Mutex::new((None, false));
        let shared = Arc::new(Shared { save, newest });
        let kept = shared.clone();
        let thread = world::repeat(name.to_owned(), Box::new(move || kept.write_newest()))?;
        Ok(Self { shared, thread })
    }

    /// Writes this state soon, unless a newer one replaces it before.
    pub fn keep(&self, newest: &T) {
        lock(&self.shared.newest).0 = Some(newest.clone());
        self.thread.wake_by_ref();
    }

    /// Writes the last state now.
    pub fn finish(&self) {
        lock(&self.shared.newest).1 = true;
        while matches!(self.shared.write_newest(), Next::Turn) {}
        self.thread.wake_by_ref();
    }
}

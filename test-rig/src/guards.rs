//! Ends the processes and threads of a test, also if the test fails.

use std::ops::{Deref, DerefMut};
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};

/// A process. Dropping this kills it, and waits for its end.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl From<Child> for KillOnDrop {
    fn from(child: Child) -> Self {
        Self(child)
    }
}

impl Deref for KillOnDrop {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for KillOnDrop {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sets a flag when it is dropped, so that the threads of a scope end after a panic too.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

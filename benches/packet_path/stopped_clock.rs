//! A host with a clock that stands still, so that no periodic work enters a count of instructions.

use futures::future::BoxFuture;
use nearstate_store::Time;
use nearstate_store::host::files::AnyFiles;
use nearstate_store::host::world::{Stream, World};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub(crate) fn now() -> Time {
    Time(1_000_000_000)
}

/// The host. It has no network and no files.
pub(crate) struct StoppedClock;

impl World for StoppedClock {
    fn boot_now(&self) -> Time {
        now()
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::NetworkUnreachable.into()) })
    }

    fn compute(&self, work: BoxFuture<'static, ()>) {
        futures::executor::block_on(work);
    }

    fn directory(&self, _: &Path, _: bool) -> Option<AnyFiles> {
        None
    }

    fn names(&self, _: &Path) -> Option<Vec<String>> {
        None
    }

    fn rename_directory(&self, _: &Path, _: &Path) {}

    fn remove_directory(&self, _: &Path) {}

    fn random(&self) -> u64 {
        1
    }
}

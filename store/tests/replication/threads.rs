//! The threads of a store's runtime.

use crate::cluster::TIMEOUT;
use nearstate_store::server::driver::runtime;
use std::cell::OnceCell;
use std::sync::{Arc, Barrier};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{interval, timeout};

const BURST: usize = 32;

thread_local! {
    /// Lives as long as its thread.
    static HELD: OnceCell<Arc<Barrier>> = const { OnceCell::new() };
}

#[test]
fn periodic_tasks_do_not_keep_the_threads_of_a_burst() {
    let barrier = Arc::new(Barrier::new(BURST));
    let burst_then_ticks = async {
        for barrier in vec![barrier.clone(); BURST] {
            spawn_blocking(move || HELD.with(|held| held.get_or_init(|| barrier).wait()));
        }
        let mut ticks = interval(Duration::from_millis(100));
        while Arc::strong_count(&barrier) > BURST / 4 {
            ticks.tick().await;
            spawn_blocking(|| ()).await.unwrap();
        }
    };
    let ended = runtime().unwrap().block_on(async { timeout(TIMEOUT, burst_then_ticks).await });
    assert!(ended.is_ok(), "{} threads are left", Arc::strong_count(&barrier) - 1);
}

//! Delays a second probe of each ended connection.
//!
//! A host may have answered an inexact reset before all nodes knew of the end. Linux then answers
//! no probe for 500 ms (`tcp_invalid_ratelimit`), and nothing else would make an idle host send.

use crate::router::ended::EndedConnection;
use core::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until};

/// Time between the probes. The routers watch for answers for one second.
const PAUSE: Duration = Duration::from_millis(550);
/// Most batches that wait. The connections of further ones get only one probe.
const BATCHES_MAX: usize = 1024;

struct Batch {
    due: Instant,
    connections: Vec<EndedConnection>,
}

pub(super) struct SecondProbes {
    sender: mpsc::Sender<Batch>,
    receiver: Mutex<mpsc::Receiver<Batch>>,
}

impl SecondProbes {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(BATCHES_MAX);
        Self { sender, receiver: receiver.into() }
    }

    /// Returns whether the batch had room.
    pub(super) fn add(&self, connections: Vec<EndedConnection>) -> bool {
        self.sender.try_send(Batch { due: Instant::now() + PAUSE, connections }).is_ok()
    }

    /// Waits until the next batch is due.
    pub(super) async fn next(&self) -> Vec<EndedConnection> {
        let batch = self.receiver.lock().await.recv().await.expect("this queue has its sender");
        sleep_until(batch.due).await;
        batch.connections
    }
}

//! Counts the events of the busiest clients in a table of fixed size. All pipes share it.
//!
//! An event of a client without a place takes one credit from each rival (Misra and Gries). So a
//! flood of forged sources cannot push out a busy client. Races may lose or misplace single events.

use super::signals::{ClientKey, ClientSignals};
use core::cmp::Reverse;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use nearstate_store::splitmix::mix;

const SETS: usize = 256;
const WAYS: usize = 4;
/// Most clients that a node names in one round.
const NAMED_MAX: usize = 32;

/// See the fields of [`ClientSignals`].
#[derive(Clone, Copy, Debug)]
pub(super) enum ClientEvent {
    Opened,
    Accepted,
    Established,
    Proven,
}

#[derive(Debug, Default)]
struct Place {
    client: AtomicU64,
    credit: AtomicU32,
    counts: [AtomicU32; 4],
}

#[derive(Debug)]
pub(super) struct ClientTable(Box<[[Place; WAYS]]>);

impl ClientTable {
    pub(super) fn new() -> Self {
        Self((0..SETS).map(|_| Default::default()).collect())
    }

    /// Counts an event. Returns false if the client has no place.
    pub(super) fn count(
        &self,
        ClientKey(client): ClientKey,
        event: ClientEvent,
        seed: u32,
    ) -> bool {
        let set = &self.0[mix(client ^ mix(seed.into())) as usize % SETS];
        let own = set.iter().find(|place| place.client.load(Relaxed) == client).or_else(|| {
            let free = set.iter().find(|place| place.credit.load(Relaxed) == 0)?;
            free.client.store(client, Relaxed);
            free.counts.iter().for_each(|count| count.store(0, Relaxed));
            Some(free)
        });
        let Some(own) = own else {
            for rival in set {
                rival.credit.store(rival.credit.load(Relaxed).saturating_sub(1), Relaxed);
            }
            return false;
        };
        own.credit.fetch_add(1, Relaxed);
        own.counts[event as usize].fetch_add(1, Relaxed);
        true
    }

    /// Returns the clients with the most events, and begins anew.
    pub(super) fn take(&self) -> impl Iterator<Item = (ClientKey, ClientSignals)> {
        let mut all = Vec::new();
        for place in self.0.as_flattened() {
            let client = ClientKey(place.client.load(Relaxed));
            let counts = place.counts.each_ref().map(|count| u64::from(count.swap(0, Relaxed)));
            place.credit.store(0, Relaxed);
            all.extend((counts != [0; 4]).then_some((client, counts)));
        }
        all.sort_by_key(|(_, counts)| Reverse(counts.iter().sum::<u64>()));
        all.into_iter().take(NAMED_MAX).map(|(client, [opened, accepted, established, proven])| {
            (client, ClientSignals { opened, accepted, established, proven, good: 0, bad: 0 })
        })
    }
}

//! A client that writes as the pipe of a firewall does for TCP: it opens, changes and ends flows.

use crate::Failure;
use crate::packet_path::cluster::{PATIENCE, SHARD};
use crate::packet_path::tables::SLOTS;
use nearstate_packet_path::pipe::driver::IDLE_ROUNDS;
use nearstate_store::host::clock;
use nearstate_store::link::PipeLink;
use nearstate_store::{
    Condition, Doorbell, Endpoint, Fill, Key, Outcome, SlotId, TenantId, Transaction,
    TransactionId, Value, Write,
};
use std::time::Duration;

/// Number of flows that take each step together.
const BLOCK: u64 = 256;
/// Transactions of a flow: an insert, two changes and a delete.
const STEPS: u64 = 4;
/// A flow ends when this many later ones have begun.
pub(super) const OPEN_FLOWS: u32 = 16_384;
const LIFETIME_S: u32 = 300;
/// Longest sleep, which limits the delay after a lost doorbell ring.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Returns a client's transaction. Serials begin at 1.
fn transaction(client: u64, serial: u64) -> Transaction {
    let number = serial - 1;
    let step = number / BLOCK % STEPS;
    let newest = number / (BLOCK * STEPS) * BLOCK + number % BLOCK;
    // The first deletes find no entry.
    let flow = if step == STEPS - 1 { newest } else { newest + u64::from(OPEN_FLOWS) };
    let [.., high, middle, low] = flow.to_be_bytes();
    let [.., node, port_high, port_low] = client.to_be_bytes();
    let inside = Endpoint::v4([10, high, middle, low], u16::from_be_bytes([port_high, port_low]));
    let key = Key::new(3, 6, TenantId(0), (inside, Endpoint::v4([192, 0, 2, node], 443)));
    let mut value = Value::ZERO;
    value.0[0] = step;
    let put = Write::Put { key, value, fill: Fill::default(), ttl_s: LIFETIME_S };
    Transaction {
        id: TransactionId { client, serial },
        slot: SlotId((flow % u64::from(SLOTS)) as u16),
        conditions: (step == 0).then_some(Condition::Absent(key)).into_iter().collect(),
        writes: core::iter::once(if step == STEPS - 1 { Write::Delete(key) } else { put })
            .collect(),
    }
}

/// A client with its link.
pub(super) struct Client {
    link: PipeLink,
    number: u64,
    serial: u64,
}

impl Client {
    pub(super) const fn new(link: PipeLink, number: u64) -> Self {
        Self { link, number, serial: 0 }
    }

    /// Makes the next transaction a change.
    pub(super) const fn skip_inserts(&mut self) {
        self.serial = self.serial.next_multiple_of(BLOCK * STEPS) + BLOCK;
    }

    /// Sends the next transaction. Returns false if the link is full.
    pub(super) fn submit(&mut self) -> bool {
        let serial = self.serial + 1;
        let deadline = clock::boot_now().plus_ms(PATIENCE.as_secs() * 1_000);
        let transaction = transaction(self.number, serial);
        let is_sent = self.link.submit(serial, SHARD, &transaction, deadline).is_ok();
        self.serial += u64::from(is_sent);
        is_sent
    }

    /// Returns the number of transactions that were decided since the last call.
    fn take(&mut self) -> Result<u64, Failure> {
        let mut taken = 0;
        while let Some((_, outcome)) = self.link.poll_transaction() {
            // After a change of the owner, a flow's change may overtake its insert.
            if !matches!(outcome, Ok(Outcome::Committed(_) | Outcome::ConditionFailed(_))) {
                return Err(format!("a transaction has failed: {outcome:?}").into());
            }
            taken += 1;
        }
        Ok(taken)
    }
}

/// Waits for a decided transaction, as pipes do. Returns the number of all that are decided.
pub(super) fn wait(clients: &mut [Client], bell: &Doorbell) -> Result<u64, Failure> {
    let mut idle = 0;
    loop {
        let seen = bell.count();
        let taken = clients.iter_mut().map(Client::take).sum::<Result<u64, _>>()?;
        if taken > 0 {
            return Ok(taken);
        }
        idle += 1;
        if idle < IDLE_ROUNDS {
            core::hint::spin_loop();
        } else {
            let _ = bell.wait(seen, SLEEP_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_is_inserted_changed_twice_and_deleted_later() {
        let Condition::Absent(wanted) = transaction(7, 1).conditions[0] else { panic!() };
        let all = (1..=STEPS * (u64::from(OPEN_FLOWS) + BLOCK)).map(|it| transaction(7, it));
        let steps = all.filter_map(|it| match it.writes[0] {
            Write::Put { key, .. } if key == wanted => Some(("put", it.conditions.len())),
            Write::Delete(key) if key == wanted => Some(("delete", it.conditions.len())),
            _ => None,
        });
        assert_eq!(steps.collect::<Vec<_>>(), [("put", 1), ("put", 0), ("put", 0), ("delete", 0)]);
    }
}

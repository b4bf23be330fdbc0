//! The fixed limits of the store.

use crate::consensus::{PAYLOAD_BYTES_MAX, SNAPSHOT_BYTES_MAX};
use crate::key::KEY_BYTES;

/// Most entries that a shard's table can be made for. A snapshot of more would be too large to
/// send.
pub const CAPACITY_MAX: u32 = 32_000_000;
const _: () = assert!(CAPACITY_MAX as usize * 128 < SNAPSHOT_BYTES_MAX);

/// The latest possible time of a shard: milliseconds since 1970, about 8,900 years.
pub const TIME_MS_MAX: u64 = 1 << 48;

/// Most transactions in one batch, which is one log entry.
pub const BATCH_TRANSACTIONS_MAX: usize = 4096;
/// Largest encoded batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 4 << 20;

/// Most bytes of large values in one shard, whatever the quotas of its transactions allow.
pub const LARGE_BYTES_MAX: u64 = 2 << 30;

/// Outcomes remembered for each client. It limits how old a retry may be, and how many transactions
/// a pipe may have in flight.
pub const OUTCOMES_PER_CLIENT: usize = 4096;
/// Clients with remembered outcomes: twice the largest number of nodes, with one pipe each. The
/// least recently active client is forgotten first.
pub const OUTCOME_CLIENTS_MAX: usize = 512;

/// Most changes of a slot that are recorded while the slot is copied to another shard. With more
/// changes the copy starts again. The limit must allow for all remembered outcomes.
pub const JOURNAL_MAX: usize = OUTCOME_CLIENTS_MAX * OUTCOMES_PER_CLIENT;

/// Most notes of seen entries in one batch and in one message.
pub const SEEN_NOTES_MAX: usize = 4096;
// Besides its key, a note in the log has at most 16 bytes.
const _: () = assert!(SEEN_NOTES_MAX * (KEY_BYTES + 16) + 64 <= PAYLOAD_BYTES_MAX);

/// Default time that a returned port rests before it is given out again. It is the shortest time
/// allowed (RFC 6888 REQ-8: 120 seconds).
pub const PORT_HOLD_DOWN_MS: u64 = 120_000;
/// The longest time that a port may rest: one hour.
pub const PORT_HOLD_DOWN_MS_MAX: u64 = 3_600_000;
/// Most pools of a machine. Each later addition of addresses to a NAT is a pool.
pub const POOLS_MAX: usize = 64;

/// Attempts of a reader in another process to get a stable view. The writer may have been killed in
/// the middle of a write, so the reader must give up at some point.
pub const READ_ATTEMPTS: u32 = 4096;

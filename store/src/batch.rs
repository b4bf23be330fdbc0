//! The encoding of batches: the content of a flow shard's log entries, as sent to replicas.
//!
//! ```text
//! batch        format 5, time_ms 8, notes 2, transactions 4, then each note and each transaction:
//! note         key, age_ms v, packets v, bytes v
//! transaction  client v, serial v, slot 2, conditions << 4 | writes 1, then each:
//! edit         only if bit 7 of the counts is set, from level 2 on: as in `large_edit.rs`
//! condition    kind 1, key, version 8 (only of kinds Version and Expired)
//! write        kind 1, then its fields
//! key          0..10: the key of that number in this transaction; else 0xf0 | form, and the key:
//!              4 bytes, endpoint a, endpoint b; form bit 0: a is IPv4, bit 1: b is (6 bytes each)
//! value        mask of words that are not zero 1, those words
//! v            a number in groups of 7 bits, low ones first
//! ```
//!
//! Numbers are little-endian. A flow of one IPv4 entry takes about 50 bytes, a fifth of its
//! fixed-size form. The size matters because every replica copies, checks and keeps each batch. The
//! decoder returns a transaction or an error for any input, and checks counts before it uses them.

mod reader;

pub use reader::BatchReader;
pub(crate) use reader::Parts;

use crate::consensus::LOGGED_PAYLOAD_BYTES_MAX;
use crate::key::{ENDPOINT_V4, KEY_BYTES, KEY_ENDPOINT_A, KEY_ENDPOINT_B, Key, VALUE_BYTES, Value};
use crate::large_edit::{ENCODED_BYTES_MAX, LargeEdit};
use crate::limits::TIME_MS_MAX;
use crate::payload::PayloadError;
use crate::transaction::{
    Batch, CONDITIONS_MAX, Condition, Take, Transaction, WRITES_MAX, Wish, Write,
};
use crate::types::{SlotId, Version};
use arrayvec::ArrayVec;
use rkyv::{Archive, Deserialize, Serialize};

/// Version of this format.
pub(crate) const FORMAT: u8 = 5;
const HEADER: usize = 15;
/// Offset of the shard's time, in all entries of a flow shard's log: batches, steps of moves
/// ([`crate::flow::move_steps`]) and changes of pools ([`crate::flow::pool_change`]).
pub(crate) const STAMP_AT: usize = 1;
/// Marks a key that is written out. Smaller values are numbers of earlier keys.
const NEW_KEY: u8 = 0xf0;
/// The first bytes of an endpoint that has an IPv4 address.
const V4_HEAD: [u8; ENDPOINT_V4] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
const NO_FILL: u8 = 0xff;
/// The bit in the counts of a transaction that has an edit of a large value.
const HAS_EDIT: u8 = 0x80;

/// The longest encoded transaction: two numbers, the slot, the counts, and the most conditions with
/// a version and the most puts, each with a key of its own.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 2 * 10
    + 2
    + 1
    + CONDITIONS_MAX * (2 + KEY_BYTES + 8)
    + WRITES_MAX * (2 + KEY_BYTES + 1 + VALUE_BYTES + 2 + 5);

/// The longest encoded transaction with an edit.
pub(crate) const LARGE_TRANSACTION_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + ENCODED_BYTES_MAX;
const _: () = assert!(HEADER + LARGE_TRANSACTION_BYTES_MAX <= LOGGED_PAYLOAD_BYTES_MAX);

type Keys = ArrayVec<Key, { CONDITIONS_MAX + WRITES_MAX }>;

/// Encoded transactions on their way to a batch. The batch takes them as they are, without encoding
/// them again.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    count: u32,
    bytes: Vec<u8>,
}

impl<'a> FromIterator<&'a Transaction> for Transactions {
    fn from_iter<I: IntoIterator<Item = &'a Transaction>>(transactions: I) -> Self {
        let mut all = Self::default();
        for transaction in transactions {
            encode_transaction(transaction, &mut all.bytes);
            all.count += 1;
        }
        all
    }
}

impl Transactions {
    /// Joins transactions that [`encode_transaction`] encoded one by one.
    pub(crate) fn join<'a>(encoded: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let mut bytes = Vec::with_capacity(encoded.clone().map(<[u8]>::len).sum());
        let count = encoded.map(|one| bytes.extend_from_slice(one)).count() as u32;
        Self { count, bytes }
    }

    /// Number of transactions.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are no transactions.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn reader(&self) -> BatchReader<'_> {
        BatchReader::of_transactions(&self.bytes, self.len())
    }

    /// Checks that the bytes are exactly the stated number of transactions.
    ///
    /// # Errors
    /// Describes the error in the bytes.
    pub fn check(&self) -> Result<(), PayloadError> {
        self.reader().check_rest()
    }

    /// The slots of the transactions, up to the first one that cannot be decoded.
    pub(crate) fn slots(&self) -> impl Iterator<Item = SlotId> + '_ {
        let mut reader = self.reader();
        let mut transaction = Transaction::default();
        core::iter::from_fn(move || {
            reader.read_into(&mut transaction).ok().filter(|read| *read).map(|_| transaction.slot)
        })
    }
}

/// Encodes a batch for a log entry. The caller keeps to the [limits](crate::limits) of
/// transactions, notes and bytes; [`check_batch`] refuses more.
#[must_use]
pub fn encode_batch(batch: &Batch) -> Vec<u8> {
    let mut out = batch_header(batch.time_ms, batch.seen.len(), batch.transactions.len()).to_vec();
    for note in &batch.seen {
        let mut encoder = Encoder { out: &mut out, keys: Keys::new() };
        encoder.key(&note.key);
        encoder.number(note.age_ms.into());
        encoder.number(note.tally.packets());
        encoder.number(note.tally.bytes());
    }
    for transaction in &batch.transactions {
        encode_transaction(transaction, &mut out);
    }
    out
}

/// Encodes a batch of transactions with their edits. The limits of [`encode_batch`] apply.
#[must_use]
pub fn encode_large_batch(time_ms: u64, transactions: &[(&Transaction, &LargeEdit)]) -> Vec<u8> {
    let mut out = batch_header(time_ms, 0, transactions.len()).to_vec();
    transactions.iter().for_each(|(one, edit)| encode_with_edit(one, Some(edit), &mut out));
    out
}

/// Encodes the header of a batch. The stated numbers of notes and transactions must follow.
pub(crate) fn batch_header(time_ms: u64, notes: usize, transactions: usize) -> [u8; HEADER] {
    let mut header = [FORMAT; HEADER];
    stamp(&mut header, time_ms);
    header[9..11].copy_from_slice(&(notes as u16).to_le_bytes());
    header[11..].copy_from_slice(&(transactions as u32).to_le_bytes());
    header
}

/// Refuses a time that no shard reaches: it would end every lifetime at once.
pub(crate) const fn check_time(time_ms: u64) -> Result<(), Flaw> {
    if time_ms > TIME_MS_MAX { Err("its time is too late") } else { Ok(()) }
}

/// Whether a log entry of a flow shard has the header of a batch.
pub(crate) fn is_batch(payload: &[u8]) -> bool {
    payload.first() == Some(&FORMAT) && payload.len() >= HEADER
}

/// Sets the time of a log entry.
pub(crate) fn stamp(payload: &mut [u8], time_ms: u64) {
    payload[STAMP_AT..STAMP_AT + 8].copy_from_slice(&time_ms.to_le_bytes());
}

/// Appends one encoded transaction.
pub(crate) fn encode_transaction(transaction: &Transaction, out: &mut Vec<u8>) {
    encode_with_edit(transaction, None, out);
}

/// Appends one encoded transaction, with its edit if that has steps.
pub(crate) fn encode_with_edit(
    transaction: &Transaction,
    edit: Option<&LargeEdit>,
    out: &mut Vec<u8>,
) {
    let Transaction { id, slot, conditions, writes } = transaction;
    let mut encoder = Encoder { out, keys: Keys::new() };
    encoder.number(id.client);
    encoder.number(id.serial);
    encoder.out.extend_from_slice(&slot.0.to_le_bytes());
    let counts = (conditions.len() << 4 | writes.len()) as u8;
    match edit.filter(|edit| !edit.is_empty()) {
        None => encoder.out.push(counts),
        Some(edit) => {
            encoder.out.push(counts | HAS_EDIT);
            edit.encode(encoder.out);
        }
    }
    conditions.iter().for_each(|condition| encoder.condition(condition));
    writes.iter().for_each(|write| encoder.write(write));
}

struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    keys: Keys,
}

impl Encoder<'_> {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.out.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.out.push(number as u8);
    }

    fn key(&mut self, key: &Key) {
        if let Some(at) = self.keys.iter().position(|seen| seen == key) {
            self.out.push(at as u8);
            return;
        }
        self.keys.push(*key);
        let bytes = key.to_bytes();
        let a = &bytes[KEY_ENDPOINT_A..KEY_ENDPOINT_B];
        let b = &bytes[KEY_ENDPOINT_B..];
        let is_v4 = |end: &[u8]| end[..ENDPOINT_V4] == V4_HEAD;
        let a_v4 = is_v4(a);
        let b_v4 = is_v4(b);
        self.out.push(NEW_KEY | u8::from(a_v4) | u8::from(b_v4) << 1);
        self.out.extend_from_slice(&bytes[..KEY_ENDPOINT_A]);
        self.out.extend_from_slice(if a_v4 { &a[ENDPOINT_V4..] } else { a });
        self.out.extend_from_slice(if b_v4 { &b[ENDPOINT_V4..] } else { b });
    }

    fn value(&mut self, value: &Value) {
        let used = |at: &usize| value.0[*at] != 0;
        let mask = (0..value.0.len()).filter(used).fold(0_u8, |mask, at| mask | 1 << at);
        self.out.push(mask);
        for word in value.0.iter().filter(|word| **word != 0) {
            self.out.extend_from_slice(&word.to_le_bytes());
        }
    }

    fn condition(&mut self, condition: &Condition) {
        match condition {
            Condition::Absent(key) => self.tagged(0, key),
            Condition::Present(key) => self.tagged(1, key),
            Condition::Version(key, version) => self.versioned(2, key, *version),
            Condition::Expired(key, version) => self.versioned(3, key, *version),
        }
    }

    fn versioned(&mut self, kind: u8, key: &Key, version: Version) {
        self.tagged(kind, key);
        self.out.extend_from_slice(&version.0.to_le_bytes());
    }

    fn tagged(&mut self, kind: u8, key: &Key) {
        self.out.push(kind);
        self.key(key);
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Put { key, value, fill, ttl_s } => {
                self.tagged(0, key);
                self.value(value);
                self.out.push(fill.key_at.unwrap_or(NO_FILL));
                self.out.push(fill.value_at.unwrap_or(NO_FILL));
                self.number((*ttl_s).into());
            }
            Write::Delete(key) => self.tagged(1, key),
            Write::Touch(key) => self.tagged(2, key),
            Write::Add { key, at, amount } => {
                self.tagged(3, key);
                self.out.push(*at);
                self.out.extend_from_slice(&amount.to_le_bytes());
            }
            Write::Take(Take { pool, protocol, holder, like_port, dice, wish }) => {
                let (kind, wanted) = match wish {
                    Wish::Any => (4, None),
                    Wish::Rather(wanted) => (6, Some(wanted)),
                    Wish::Only(wanted) => (7, Some(wanted)),
                };
                self.out.push(kind);
                self.out.extend_from_slice(&pool.0.to_le_bytes());
                self.out.push(*protocol);
                self.out.extend_from_slice(holder);
                self.out.extend_from_slice(&like_port.to_le_bytes());
                self.out.extend_from_slice(&dice.to_le_bytes());
                self.out.extend(wanted.into_iter().flatten());
            }
            Write::Return { pool, protocol, endpoint } => {
                self.out.push(5);
                self.out.extend_from_slice(&pool.0.to_le_bytes());
                self.out.push(*protocol);
                self.out.extend_from_slice(endpoint);
            }
        }
    }
}

/// Describes an error in encoded bytes. A `&str` keeps the results of all read functions small.
type Flaw = &'static str;

/// Checks that these bytes are a valid batch.
///
/// # Errors
/// Describes the error in the batch.
pub fn check_batch(payload: &[u8]) -> Result<(), PayloadError> {
    let mut reader = BatchReader::new(payload)?;
    while reader.read_note()?.is_some() {}
    reader.check_rest()
}

/// Decodes a whole batch, without the edits of large values.
///
/// # Errors
/// Describes the error in the batch.
pub fn decode_batch(payload: &[u8]) -> Result<Batch, PayloadError> {
    let mut reader = BatchReader::new(payload)?;
    let time_ms = reader.time_ms();
    let mut transactions = Vec::new();
    let mut seen = Vec::new();
    while let Some(note) = reader.read_note()? {
        seen.push(note);
    }
    let mut transaction = Transaction::default();
    while reader.read_into(&mut transaction)? {
        transactions.push(transaction.clone());
    }
    Ok(Batch { time_ms, transactions, seen })
}

#[cfg(test)]
mod tests;

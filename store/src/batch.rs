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

use crate::byte_reader::ByteReader;
use crate::consensus::LOGGED_PAYLOAD_BYTES_MAX;
use crate::key::{
    ENDPOINT_V4, Endpoint, KEY_BYTES, KEY_ENDPOINT_A, KEY_ENDPOINT_B, Key, VALUE_BYTES, Value,
};
use crate::large_edit::{ENCODED_BYTES_MAX, EditView, LargeEdit};
use crate::limits::{BATCH_BYTES_MAX, BATCH_TRANSACTIONS_MAX, SEEN_NOTES_MAX, TIME_MS_MAX};
use crate::payload::PayloadError;
use crate::tally::Tally;
use crate::transaction::{
    Batch, CONDITIONS_MAX, Condition, Fill, SeenNote, Take, Transaction, TransactionId, WRITES_MAX,
    Wish, Write,
};
use crate::types::{PoolId, SlotId, Version};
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
        BatchReader { rest: &self.bytes, time_ms: 0, notes: 0, left: self.len() }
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

/// Encodes a batch for a log entry. The caller keeps to [`BATCH_TRANSACTIONS_MAX`],
/// [`SEEN_NOTES_MAX`] and [`BATCH_BYTES_MAX`]; [`check_batch`] refuses more.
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

/// Reads a batch: all notes, then one transaction after the other.
#[derive(Clone, Debug)]
pub struct BatchReader<'a> {
    rest: &'a [u8],
    time_ms: u64,
    notes: usize,
    left: usize,
}

/// Describes an error in encoded bytes. A `&str` keeps the results of all read functions small.
type Flaw = &'static str;

const SHORT: Flaw = "it is truncated";

impl<'a> BatchReader<'a> {
    /// Reads the header of a batch.
    ///
    /// # Errors
    /// If the bytes are not a batch, or it is too large.
    pub fn new(payload: &'a [u8]) -> Result<Self, PayloadError> {
        if payload.len() > BATCH_BYTES_MAX {
            let count = payload.len();
            let limit = BATCH_BYTES_MAX;
            return Err(PayloadError::TooMany { count, limit });
        }
        let (header, rest) = payload.split_first_chunk::<HEADER>().ok_or(SHORT)?;
        let [format, t0, t1, t2, t3, t4, t5, t6, t7, n0, n1, count @ ..] = *header;
        if format != FORMAT {
            return Err(PayloadError::Batch("it has another format"));
        }
        let time_ms = u64::from_le_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
        check_time(time_ms)?;
        let notes = usize::from(u16::from_le_bytes([n0, n1]));
        let left = u32::from_le_bytes(count) as usize;
        bounded(notes, SEEN_NOTES_MAX)?;
        bounded(left, BATCH_TRANSACTIONS_MAX)?;
        Ok(Self { rest, time_ms, notes, left })
    }

    /// The shard's time.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Number of transactions that have not been read.
    #[must_use]
    pub const fn left(&self) -> usize {
        self.left
    }

    /// Reads the next note; `None` after the last one.
    ///
    /// # Errors
    /// If the bytes are not a valid note.
    pub fn read_note(&mut self) -> Result<Option<SeenNote>, PayloadError> {
        if self.notes == 0 {
            return Ok(None);
        }
        self.notes -= 1;
        let key = self.key(&mut Keys::new())?;
        let age_ms = self.small_number()?;
        let packets = self.number()?;
        let bytes = self.number()?;
        let tally = Tally::new(packets, bytes);
        if (tally.packets(), tally.bytes()) != (packets, bytes) {
            return Err(PayloadError::Batch("a number in it is too large"));
        }
        Ok(Some(SeenNote { key, age_ms, tally }))
    }

    /// Reads the next transaction into `into`, after all notes were read. Returns `false` after the
    /// last one. An edit of a large value is checked and skipped.
    ///
    /// # Errors
    /// If the bytes are not a valid transaction, or bytes follow the last one.
    pub fn read_into(&mut self, into: &mut Transaction) -> Result<bool, PayloadError> {
        self.read_with_edit(into, &mut |_| {})
    }

    /// Reads like [`BatchReader::read_into`], and passes the transaction's edit to `found`.
    pub(crate) fn read_with_edit(
        &mut self,
        into: &mut Transaction,
        found: &mut dyn FnMut(EditView<'a>),
    ) -> Result<bool, PayloadError> {
        assert!(self.notes == 0, "notes are read first");
        if self.left == 0 {
            let ends = self.rest.is_empty();
            return if ends { Ok(false) } else { Err("bytes follow its end".into()) };
        }
        self.left -= 1;
        into.id = TransactionId { client: self.number()?, serial: self.number()? };
        into.slot = SlotId(u16::from_le_bytes(self.take()?));
        let [counts] = self.take()?;
        if counts & HAS_EDIT != 0 {
            self.edit(found)?;
        }
        let conditions = usize::from((counts & !HAS_EDIT) >> 4);
        let writes = usize::from(counts & 0xf);
        bounded(conditions, CONDITIONS_MAX)?;
        bounded(writes, WRITES_MAX)?;
        into.conditions.clear();
        into.writes.clear();
        let mut keys = Keys::new();
        for _ in 0..conditions {
            into.conditions.push(self.condition(&mut keys)?);
        }
        for _ in 0..writes {
            into.writes.push(self.write(&mut keys)?);
        }
        Ok(true)
    }

    /// Reads transactions until `into` is full or all are read. Returns their number.
    ///
    /// # Errors
    /// As [`BatchReader::read_into`].
    pub fn read_group(&mut self, into: &mut [Transaction]) -> Result<usize, PayloadError> {
        for (read, place) in into.iter_mut().enumerate() {
            if !self.read_into(place)? {
                return Ok(read);
            }
        }
        Ok(into.len())
    }

    #[cold]
    fn edit(&mut self, found: &mut dyn FnMut(EditView<'a>)) -> Result<(), Flaw> {
        let mut reader = ByteReader(self.rest);
        found(EditView::read(&mut reader)?);
        self.rest = reader.0;
        Ok(())
    }

    fn check_rest(mut self) -> Result<(), PayloadError> {
        let mut transaction = Transaction::default();
        while self.read_into(&mut transaction)? {}
        Ok(())
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Flaw> {
        let (bytes, rest) = self.rest.split_first_chunk::<N>().ok_or(SHORT)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    fn number(&mut self) -> Result<u64, Flaw> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err("a number in it is too large")
    }

    fn small_number(&mut self) -> Result<u32, Flaw> {
        let number = self.number()?;
        u32::try_from(number).map_err(|_| "a number in it is too large")
    }

    fn version(&mut self) -> Result<Version, Flaw> {
        Ok(Version(u64::from_le_bytes(self.take()?)))
    }

    fn key(&mut self, keys: &mut Keys) -> Result<Key, Flaw> {
        let [form] = self.take()?;
        if form < NEW_KEY {
            let seen = keys.get(usize::from(form)).copied();
            return seen.ok_or("it refers to a missing key");
        }
        let head = u32::from_le_bytes(self.take()?);

        let key = Key::of_parts(head, self.end(form & 1 != 0)?, self.end(form & 2 != 0)?);
        // Cannot be full: there is a place for each key of a transaction.
        keys.push(key);
        Ok(key)
    }

    fn end(&mut self, is_v4: bool) -> Result<Endpoint, Flaw> {
        if !is_v4 {
            return Ok(Endpoint::from_bytes(&self.take()?));
        }
        let [a, b, c, d, high, low] = self.take()?;
        Ok(Endpoint::v4([a, b, c, d], u16::from_be_bytes([high, low])))
    }

    fn value(&mut self) -> Result<Value, Flaw> {
        let [mask] = self.take()?;
        let mut value = Value::ZERO;
        for (at, word) in value.0.iter_mut().enumerate() {
            if mask >> at & 1 == 1 {
                *word = u64::from_le_bytes(self.take()?);
            }
        }
        Ok(value)
    }

    fn condition(&mut self, keys: &mut Keys) -> Result<Condition, Flaw> {
        match self.take()? {
            [0] => Ok(Condition::Absent(self.key(keys)?)),
            [1] => Ok(Condition::Present(self.key(keys)?)),
            [2] => Ok(Condition::Version(self.key(keys)?, self.version()?)),
            [3] => Ok(Condition::Expired(self.key(keys)?, self.version()?)),
            _ => Err("a condition of an unknown kind"),
        }
    }

    fn write(&mut self, keys: &mut Keys) -> Result<Write, Flaw> {
        match self.take()? {
            [0] => {
                let key = self.key(keys)?;
                let value = self.value()?;
                let [key_at, value_at] = self.take()?;
                let place = |at: u8| (at != NO_FILL).then_some(at);
                let fill = Fill { key_at: place(key_at), value_at: place(value_at) };
                Ok(Write::Put { key, value, fill, ttl_s: self.small_number()? })
            }
            [1] => Ok(Write::Delete(self.key(keys)?)),
            [2] => Ok(Write::Touch(self.key(keys)?)),
            [3] => {
                let key = self.key(keys)?;
                let [at] = self.take()?;
                Ok(Write::Add { key, at, amount: i64::from_le_bytes(self.take()?) })
            }
            [kind @ (4 | 6 | 7)] => {
                let pool = PoolId(u8::from_le_bytes(self.take()?));
                let [protocol] = self.take()?;
                let holder = self.take()?;
                let like_port = u16::from_le_bytes(self.take()?);
                let dice = u32::from_le_bytes(self.take()?);
                let wish = match kind {
                    6 => Wish::Rather(self.take()?),
                    7 => Wish::Only(self.take()?),
                    _ => Wish::Any,
                };
                Ok(Write::Take(Take { pool, protocol, holder, like_port, dice, wish }))
            }
            [5] => {
                let pool = PoolId(u8::from_le_bytes(self.take()?));
                let [protocol] = self.take()?;
                let endpoint = self.take()?;
                Ok(Write::Return { pool, protocol, endpoint })
            }
            _ => Err("a write of an unknown kind"),
        }
    }
}

fn bounded(count: usize, limit: usize) -> Result<(), PayloadError> {
    if count > limit { Err(PayloadError::TooMany { count, limit }) } else { Ok(()) }
}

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

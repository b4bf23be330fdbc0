//! Decodes batches. A caller takes only the parts of a transaction that it needs.

use super::{FORMAT, Flaw, HAS_EDIT, HEADER, Keys, NEW_KEY, NO_FILL, check_time};
use crate::byte_reader::ByteReader;
use crate::key::{Endpoint, Key, Value};
use crate::large_edit::EditView;
use crate::limits::{BATCH_BYTES_MAX, BATCH_TRANSACTIONS_MAX, SEEN_NOTES_MAX};
use crate::payload::PayloadError;
use crate::tally::Tally;
use crate::transaction::{
    CONDITIONS_MAX, Condition, Fill, SeenNote, Take, Transaction, TransactionId, WRITES_MAX, Wish,
    Write,
};
use crate::types::{PoolId, SlotId, Version};

/// Takes the parts of a transaction in their order.
///
/// Each replica reads an entry up to three times, and only the apply needs whole transactions. With
/// inlined methods the compiler leaves out the parts that a caller ignores.
pub(crate) trait Parts {
    #[inline(always)]
    fn begin(&mut self, _: TransactionId, _: SlotId) {}

    #[inline(always)]
    fn condition(&mut self, _: Condition) {}

    #[inline(always)]
    fn write(&mut self, _: Write) {}
}

impl Parts for () {}

impl Parts for Transaction {
    #[inline(always)]
    fn begin(&mut self, id: TransactionId, slot: SlotId) {
        (self.id, self.slot) = (id, slot);
        self.conditions.clear();
        self.writes.clear();
    }

    #[inline(always)]
    fn condition(&mut self, condition: Condition) {
        self.conditions.push(condition);
    }

    #[inline(always)]
    fn write(&mut self, write: Write) {
        self.writes.push(write);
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

pub(super) const SHORT: Flaw = "it is truncated";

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

    pub(super) const fn of_transactions(rest: &'a [u8], left: usize) -> Self {
        Self { rest, time_ms: 0, notes: 0, left }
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
        into: &mut impl Parts,
        found: &mut dyn FnMut(EditView<'a>),
    ) -> Result<bool, PayloadError> {
        assert!(self.notes == 0, "notes are read first");
        if self.left == 0 {
            let ends = self.rest.is_empty();
            return if ends { Ok(false) } else { Err("bytes follow its end".into()) };
        }
        self.left -= 1;
        let id = TransactionId { client: self.number()?, serial: self.number()? };
        into.begin(id, SlotId(u16::from_le_bytes(self.take()?)));
        let [counts] = self.take()?;
        if counts & HAS_EDIT != 0 {
            self.edit(found)?;
        }
        let conditions = usize::from((counts & !HAS_EDIT) >> 4);
        let writes = usize::from(counts & 0xf);
        bounded(conditions, CONDITIONS_MAX)?;
        bounded(writes, WRITES_MAX)?;
        let mut keys = Keys::new();
        for _ in 0..conditions {
            self.condition(&mut keys, into)?;
        }
        for _ in 0..writes {
            self.write(&mut keys, into)?;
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

    pub(super) fn check_rest(mut self) -> Result<(), PayloadError> {
        while self.read_with_edit(&mut (), &mut |_| {})? {}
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

    #[inline(always)]
    fn small_number(&mut self) -> Result<u32, Flaw> {
        let number = self.number()?;
        u32::try_from(number).map_err(|_| "a number in it is too large")
    }

    #[inline(always)]
    fn version(&mut self) -> Result<Version, Flaw> {
        Ok(Version(u64::from_le_bytes(self.take()?)))
    }

    #[inline(always)]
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

    #[inline(always)]
    fn end(&mut self, is_v4: bool) -> Result<Endpoint, Flaw> {
        if !is_v4 {
            return Ok(Endpoint::from_bytes(&self.take()?));
        }
        let [a, b, c, d, high, low] = self.take()?;
        Ok(Endpoint::v4([a, b, c, d], u16::from_be_bytes([high, low])))
    }

    #[inline(always)]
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

    #[inline(always)]
    fn condition(&mut self, keys: &mut Keys, into: &mut impl Parts) -> Result<(), Flaw> {
        let [kind @ 0..=3] = self.take()? else { return Err("a condition of an unknown kind") };
        let key = self.key(keys)?;
        match kind {
            0 => into.condition(Condition::Absent(key)),
            1 => into.condition(Condition::Present(key)),
            2 => into.condition(Condition::Version(key, self.version()?)),
            _ => into.condition(Condition::Expired(key, self.version()?)),
        }
        Ok(())
    }

    #[inline(always)]
    fn write(&mut self, keys: &mut Keys, into: &mut impl Parts) -> Result<(), Flaw> {
        match self.take()? {
            [0] => {
                let key = self.key(keys)?;
                let value = self.value()?;
                let [key_at, value_at] = self.take()?;
                let place = |at: u8| (at != NO_FILL).then_some(at);
                let fill = Fill { key_at: place(key_at), value_at: place(value_at) };
                into.write(Write::Put { key, value, fill, ttl_s: self.small_number()? });
            }
            [1] => into.write(Write::Delete(self.key(keys)?)),
            [2] => into.write(Write::Touch(self.key(keys)?)),
            [3] => {
                let key = self.key(keys)?;
                let [at] = self.take()?;
                into.write(Write::Add { key, at, amount: i64::from_le_bytes(self.take()?) });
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
                into.write(Write::Take(Take { pool, protocol, holder, like_port, dice, wish }));
            }
            [5] => {
                let pool = PoolId(u8::from_le_bytes(self.take()?));
                let [protocol] = self.take()?;
                let endpoint = self.take()?;
                into.write(Write::Return { pool, protocol, endpoint });
            }
            _ => return Err("a write of an unknown kind"),
        }
        Ok(())
    }
}

fn bounded(count: usize, limit: usize) -> Result<(), PayloadError> {
    if count > limit { Err(PayloadError::TooMany { count, limit }) } else { Ok(()) }
}

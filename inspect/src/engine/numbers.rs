//! Reads the numbers that `byte_test`, `byte_jump` and `byte_extract` use.

use crate::rules::rule::{Encoding, Operator, Reading};

/// Most bytes of a number in digits, if its rule gives 0 as its length.
const OPEN_TEXT_BYTES_MAX: usize = 256;

pub(super) struct Number {
    pub(super) value: u64,
    /// How many bytes the number has. Digits may end before the bytes that the rule allows.
    pub(super) bytes: usize,
}

/// Reads a number at the start of the bytes, and masks, multiplies and aligns it.
pub(super) fn read(reading: &Reading, bytes: &[u8]) -> Option<Number> {
    let length = match (reading.bytes, reading.encoding) {
        (0, Encoding::Text(_)) => bytes.len().min(OPEN_TEXT_BYTES_MAX),
        (length, _) => length.into(),
    };
    let bytes = bytes.get(..length)?;
    let add = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let number = match reading.encoding {
        Encoding::BigEndian => Number { value: bytes.iter().fold(0, add), bytes: bytes.len() },
        Encoding::LittleEndian => Number { value: bytes.iter().rfold(0, add), bytes: bytes.len() },
        Encoding::Text(radix) => digits(bytes, radix.into())?,
    };
    let value = (number.value & reading.mask).checked_shr(reading.mask.trailing_zeros());
    let value = value.unwrap_or(0).checked_mul(reading.multiplier.into())?;
    Some(Number { value: value.checked_next_multiple_of(reading.alignment.into())?, ..number })
}

/// Reads as `strtoull` of C does.
fn digits(bytes: &[u8], radix: u32) -> Option<Number> {
    let text = bytes.trim_ascii_start();
    let is_negative = text.starts_with(b"-");
    let text = text.strip_prefix(if is_negative { b"-" } else { b"+" }).unwrap_or(text);
    let (text, radix) = match (text, radix) {
        ([b'0', b'x' | b'X', next, ..], 0 | 16) if next.is_ascii_hexdigit() => (&text[2..], 16),
        ([b'0', ..], 0) => (text, 8),
        (_, 0) => (text, 10),
        _ => (text, radix),
    };
    let mut value = 0_u64;
    let mut count = 0;
    for digit in text.iter().map_while(|&byte| char::from(byte).to_digit(radix)) {
        value = value.checked_mul(radix.into())?.checked_add(digit.into())?;
        count += 1;
    }
    let value = if is_negative { value.wrapping_neg() } else { value };
    (count > 0).then_some(Number { value, bytes: bytes.len() - text.len() + count })
}

pub(super) fn compare(number: u64, operator: Operator, value: u64) -> bool {
    match operator {
        Operator::Less => number < value,
        Operator::LessOrEqual => number <= value,
        Operator::Equal => number == value,
        Operator::GreaterOrEqual => number >= value,
        Operator::Greater => number > value,
        Operator::And => number & value != 0,
        Operator::Xor => number != value,
    }
}

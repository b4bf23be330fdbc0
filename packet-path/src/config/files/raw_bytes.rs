//! Keeps bytes that are not UTF-8 in a text, without loss.
//!
//! Such a byte becomes a character for private use: its value above U+F700. The bytes of real
//! characters in that range are kept in the same way, so no two files give the same text.

use std::borrow::Cow;

/// The character for the byte 0. Bytes below 0x80 are always valid, and never need one.
const FIRST: u32 = 0xf700;

/// Returns the byte that a character stands for, in a file of a function.
#[must_use]
pub fn raw_byte(symbol: char) -> Option<u8> {
    u8::try_from(u32::from(symbol).checked_sub(FIRST)?).ok().filter(|byte| !byte.is_ascii())
}

/// Returns a text for any bytes.
pub(super) fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    let is_taken = |symbol| raw_byte(symbol).is_some();
    if let Some(text) = str::from_utf8(bytes).ok().filter(|text| !text.contains(is_taken)) {
        return text.into();
    }
    let kept = |byte: &u8| char::from_u32(FIRST + u32::from(*byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for symbol in chunk.valid().chars() {
            if is_taken(symbol) {
                text.extend(symbol.encode_utf8(&mut [0; 4]).as_bytes().iter().filter_map(kept));
            } else {
                text.push(symbol);
            }
        }
        text.extend(chunk.invalid().iter().filter_map(kept));
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_text_gives_the_bytes_back(head: Vec<u8>, tail in "[a\u{f77e}-\u{f781}ü]*") {
            let bytes = [&head, tail.as_bytes()].concat();
            let own = |it: char| raw_byte(it).map_or(it.to_string().into_bytes(), |raw| vec![raw]);
            prop_assert_eq!(to_text(&bytes).chars().flat_map(own).collect::<Vec<_>>(), bytes);
        }
    }
}

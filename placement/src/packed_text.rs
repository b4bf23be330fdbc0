//! Compresses long texts inside of JSON messages, with deflate and base64. A log entry has room for
//! 256 KiB, and a document with thousands of backends is longer.
//!
//! Compressed bytes may differ between releases, so nothing compares them.
//!
//! Each answer, file and snapshot with the settings has all their versions, and the thread that
//! renews leases encodes them. Compression would take longer than a lease. So the process remembers
//! both forms of the latest texts.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serializer};
use std::collections::VecDeque;
use std::io::Read as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Longest text in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Longest compressed text that a log entry takes.
pub(crate) const PACKED_BYTES_MAX: usize = 240 << 10;
/// Bytes from which a text is remembered.
const REMEMBERED_BYTES_MIN: usize = 1 << 10;
/// Most remembered texts, and their bytes in both forms. The largest settings fit, with a new
/// document.
const REMEMBERED_MAX: usize = 128;
const REMEMBERED_BYTES_MAX: usize = 8 << 20;

/// A text in both forms.
struct Forms {
    text: String,
    packed: String,
}

/// The texts that were used last, the latest first.
struct Remembered(VecDeque<Forms>);

impl Remembered {
    fn of_process() -> MutexGuard<'static, Self> {
        static ALL: Mutex<Remembered> = Mutex::new(Remembered(VecDeque::new()));
        // The guarded value is complete after every statement.
        ALL.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&mut self, is_wanted: impl Fn(&Forms) -> bool) -> Option<&Forms> {
        let found = self.0.remove(self.0.iter().position(is_wanted)?)?;
        self.0.push_front(found);
        self.0.front()
    }

    fn add(&mut self, text: &str, packed: &str) {
        // Another program may compress badly, and the limit of the settings relies on these bounds.
        let is_compact = packed.len() <= PACKED_BYTES_MAX.min(text.len() * 3 / 2);
        if !(REMEMBERED_BYTES_MIN..=TEXT_BYTES_MAX).contains(&text.len()) || !is_compact {
            return;
        }
        if self.find(|it| it.text == text).is_none() {
            self.0.push_front(Forms { text: text.to_owned(), packed: packed.to_owned() });
        }
        self.0.truncate(REMEMBERED_MAX);
        let mut bytes = 0;
        self.0.retain(|it| {
            bytes += it.text.len() + it.packed.len();
            bytes <= REMEMBERED_BYTES_MAX
        });
    }
}

fn pack(text: &str) -> String {
    if let Some(known) = Remembered::of_process().find(|it| it.text == text) {
        return known.packed.clone();
    }
    let packed = compress(text);
    Remembered::of_process().add(text, &packed);
    packed
}

fn unpack(packed: &str) -> Result<String, String> {
    if let Some(known) = Remembered::of_process().find(|it| it.packed == packed) {
        return Ok(known.text.clone());
    }
    let text = expand(packed)?;
    Remembered::of_process().add(&text, packed);
    Ok(text)
}

fn compress(text: &str) -> String {
    let mut packed = Vec::new();
    let mut encoder = DeflateEncoder::new(text.as_bytes(), Compression::default());
    encoder.read_to_end(&mut packed).expect("memory can be read");
    STANDARD.encode(packed)
}

fn expand(packed: &str) -> Result<String, String> {
    let packed = STANDARD.decode(packed).map_err(|error| error.to_string())?;
    let mut text = String::new();
    // One byte more than the limit shows that the text is longer.
    let mut decoder = DeflateDecoder::new(&packed[..]).take(TEXT_BYTES_MAX as u64 + 1);
    decoder.read_to_string(&mut text).map_err(|error| error.to_string())?;
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("the text is longer than {TEXT_BYTES_MAX} bytes"));
    }
    Ok(text)
}

pub(crate) fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&pack(text))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let packed = String::deserialize(deserializer)?;
    unpack(&packed).map_err(D::Error::custom)
}

/// Number of bytes that a text takes in a message.
#[must_use]
pub fn packed_bytes(text: &str) -> usize {
    compress(text).len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_up_to_the_limit_survive_and_longer_ones_are_refused() {
        for text in [String::new(), "ä\n\"x\"".to_owned(), "x".repeat(TEXT_BYTES_MAX)] {
            assert_eq!(expand(&pack(&text)).as_ref(), Ok(&text));
            assert_eq!(unpack(&pack(&text)), Ok(text));
        }
        let bomb = pack(&"x".repeat(TEXT_BYTES_MAX + 1));
        assert!(bomb.len() < 2_000 && unpack(&bomb).unwrap_err().contains("longer"));
        assert!(unpack("no base64").is_err() && unpack("AAAA").is_err());
    }

    #[test]
    fn the_largest_settings_stay_remembered_and_older_texts_make_room() {
        use crate::system::settings::{HISTORY_BYTES_MAX, VERSIONS_KEPT_MAX};
        // The first, the newest and a tried document, the plan for addresses, and the history.
        let history = [HISTORY_BYTES_MAX / VERSIONS_KEPT_MAX; VERSIONS_KEPT_MAX];
        let sizes = [TEXT_BYTES_MAX; 4].into_iter().chain(history);
        let text = |(number, bytes): (usize, usize)| format!("{number:02}").repeat(bytes / 2);
        let texts: Vec<_> = sizes.enumerate().map(text).collect();
        let mut all = Remembered(VecDeque::new());
        let add = |all: &mut Remembered, text: &str| {
            all.add(text, &"p".repeat(PACKED_BYTES_MAX.min(text.len() * 3 / 2)));
        };
        texts.iter().for_each(|text| add(&mut all, text));
        assert!(texts.iter().all(|text| all.find(|it| it.text == *text).is_some()));
        (90..92).for_each(|number| add(&mut all, &text((number, TEXT_BYTES_MAX))));
        assert!(all.find(|it| it.text == texts[0]).is_none());
        assert!(all.find(|it| it.text == texts[4]).is_some());

        let short = "x".repeat(REMEMBERED_BYTES_MIN);
        all.add(&short, &short.repeat(2));
        assert!(all.find(|it| it.text == short).is_none(), "it is compressed badly");
    }
}

//! Marks: small files that record which cluster a node belonged to, for the time after the node has
//! lost its state.
//!
//! A mark has one line: the word `lineage` with the version of the format, the cluster's lineage,
//! and its checksum (FNV-1a). Both numbers have 16 hexadecimal digits. Pure.

use nearstate_store::fnv::fnv;
use thiserror::Error;

/// First word of a mark.
const WORD: &str = "lineage";
/// Version of the format.
const VERSION: &str = "2";
/// Maximum size of a mark.
pub(crate) const MARK_BYTES_MAX: u64 = 256;

/// Why a file is not a valid mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MarkError {
    /// The mark is of another version.
    #[error("it is a mark of another version")]
    Version,
    /// The file has other content.
    #[error("it is no mark")]
    Nonsense,
}

/// Encodes the mark of a lineage.
#[must_use]
pub fn encode(lineage: u64) -> String {
    let digits = format!("{lineage:016x}");
    format!("{WORD}-{VERSION} {digits} {:016x}\n", fnv(&digits))
}

/// Decodes a mark and returns its lineage, which is never 0.
///
/// # Errors
/// If the file is not a mark of this version.
pub fn decode(bytes: &[u8]) -> Result<u64, MarkError> {
    let text = core::str::from_utf8(bytes).map_err(|_| MarkError::Nonsense)?;
    let (word, said) = text.trim().split_once(' ').ok_or(MarkError::Nonsense)?;
    let version = word.strip_prefix(WORD).ok_or(MarkError::Nonsense)?;
    if version.strip_prefix('-') != Some(VERSION) {
        // The first marks had no version.
        let is_other = version.is_empty() || version.starts_with('-');
        return Err(if is_other { MarkError::Version } else { MarkError::Nonsense });
    }
    let (digits, sum) = said.split_once(' ').ok_or(MarkError::Nonsense)?;
    match (u64::from_str_radix(digits, 16), u64::from_str_radix(sum, 16)) {
        (Ok(lineage), Ok(sum)) if lineage != 0 && sum == fnv(digits) => Ok(lineage),
        _ => Err(MarkError::Nonsense),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_survive_encoding_and_those_of_other_versions_are_recognised() {
        for lineage in [1, 7, u64::MAX] {
            let mark = encode(lineage).into_bytes();
            assert_eq!(decode(&mark), Ok(lineage));
            for bit in 0..mark.len() * 8 {
                let mut damaged = mark.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                // Lower-case and upper-case letters are the same digits.
                assert!(
                    decode(&damaged).is_ok_and(|same| same == lineage) || decode(&damaged).is_err()
                );
            }
        }
        for text in ["lineage 00000000000000ff", "lineage-1 ff", "lineage-22 ff", "lineage- ff"] {
            assert_eq!(decode(text.as_bytes()), Err(MarkError::Version), "{text}");
        }
        let zero = format!("lineage-2 0 {:x}", fnv("0"));
        for text in [
            "",
            "lineage",
            "lineage-2",
            "lineage-2 ff",
            "lineage-2 ff 0",
            &zero,
            "lineages ff",
            "ff",
        ] {
            assert_eq!(decode(text.as_bytes()), Err(MarkError::Nonsense), "{text}");
        }
    }
}

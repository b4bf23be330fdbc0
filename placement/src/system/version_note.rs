//! The note of a version of the settings: the operator's text, and where the document came from.
//!
//! The origin follows the text in square brackets, in plain words. So nodes of release 0.2.0 store
//! it, and its commands show it as part of the note.

use crate::system::settings::NOTE_BYTES_MAX;
use core::fmt;
use core::str::FromStr;

/// Identifies settings that a node has saved, and orders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedStamp {
    /// Lineage of the cluster in which an operator made the settings.
    pub lineage: u64,
    /// Their version in that cluster.
    pub version: u64,
    /// Orders clusters: the time of the formation in milliseconds, but above the rank of each
    /// earlier cluster that was known. So a wrong clock does not reverse the order.
    pub rank: u64,
}

impl SavedStamp {
    /// Creates a stamp.
    #[must_use]
    pub const fn new(lineage: u64, version: u64, rank: u64) -> Self {
        Self { lineage, version, rank }
    }

    /// Whether these settings were made after the other ones.
    #[must_use]
    pub fn is_newer_than(self, other: Self) -> bool {
        if self.lineage == other.lineage {
            return self.version > other.version;
        }
        (self.rank, self.version, self.lineage) > (other.rank, other.version, other.lineage)
    }
}

impl fmt::Display for SavedStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lineage, version, rank } = self;
        write!(f, "version {version} of cluster {lineage:016x} with rank {rank}")
    }
}

impl SavedStamp {
    /// Reads the text that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (version, rest) = text.strip_prefix("version ")?.split_once(" of cluster ")?;
        let (lineage, rank) = rest.split_once(" with rank ")?;
        let lineage = u64::from_str_radix(lineage, 16).ok()?;
        Some(Self { lineage, version: version.parse().ok()?, rank: rank.parse().ok()? })
    }
}

/// Where the document of a version came from, if no operator wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// An undo restored the version with this number.
    Undo(u64),
    /// A revert restored the version with this number.
    Revert(u64),
    /// The cluster took these settings of an earlier cluster.
    Saved(SavedStamp),
    /// The cluster kept the founder's `[chain]`, which was edited after these settings were saved.
    EditedSince(SavedStamp),
    /// The whole history comes from a backup that was restored at this time, in milliseconds since
    /// 1970. Only the first version has this origin.
    Backup(u64),
}

const UNDO: &str = "undo to version ";
const REVERT: &str = "revert to version ";
const SAVED: &str = "saved ";
const EDITED_SINCE: &str = "configuration edited since ";
const BACKUP: &str = "backup restored at ";
const CONTINUES: &str = "history continues at version ";

impl Origin {
    fn parse(tag: &str) -> Option<Self> {
        let stamp = |words| SavedStamp::parse(tag.strip_prefix(words)?);
        (number_after(tag, UNDO).map(Self::Undo))
            .or_else(|| number_after(tag, REVERT).map(Self::Revert))
            .or_else(|| stamp(SAVED).map(Self::Saved))
            .or_else(|| stamp(EDITED_SINCE).map(Self::EditedSince))
            .or_else(|| number_after(tag, BACKUP).map(Self::Backup))
    }

    fn tag(self) -> String {
        match self {
            Self::Undo(version) => format!(" [{UNDO}{version}]"),
            Self::Revert(version) => format!(" [{REVERT}{version}]"),
            Self::Saved(stamp) => format!(" [{SAVED}{stamp}]"),
            Self::EditedSince(stamp) => format!(" [{EDITED_SINCE}{stamp}]"),
            Self::Backup(restored_ms) => format!(" [{BACKUP}{restored_ms}]"),
        }
    }
}

fn number_after(tag: &str, words: &str) -> Option<u64> {
    u64::from_str(tag.strip_prefix(words)?).ok()
}

/// The parts of [`crate::system::settings::SettingsVersion::note`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionNote {
    /// The operator's text.
    pub text: String,
    /// Where the document came from.
    pub origin: Option<Origin>,
    /// In the first version: the number with which the next kept version was applied.
    pub continues_at: Option<u64>,
}

impl VersionNote {
    /// Creates a note.
    #[must_use]
    pub fn new(text: &str, origin: Option<Origin>) -> Self {
        Self { text: text.to_owned(), origin, continues_at: None }
    }

    /// Splits a stored note into its parts. Unknown words in brackets belong to the text.
    #[must_use]
    pub fn parse(mut note: &str) -> Self {
        let continues_at = take_tag(&mut note, |tag| number_after(tag, CONTINUES));
        let origin = take_tag(&mut note, Origin::parse);
        Self { text: note.to_owned(), origin, continues_at }
    }

    /// Returns the note as the cluster stores it. Shortens a text that leaves no room for the rest.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut tags = self.origin.map(Origin::tag).unwrap_or_default();
        if self.origin.is_none() && Self::parse(&self.text).text != self.text {
            // The operator's text must not be read as an origin.
            tags.push(' ');
        }
        tags.extend(self.continues_at.map(|number| format!(" [{CONTINUES}{number}]")));
        let end = self.text.floor_char_boundary(NOTE_BYTES_MAX - tags.len());
        format!("{}{tags}", &self.text[..end])
    }
}

/// Removes the last words in brackets from a note, if `parse` understands them.
fn take_tag<T>(note: &mut &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    let (rest, tag) = note.strip_suffix(']')?.rsplit_once(" [")?;
    let found = parse(tag)?;
    *note = rest;
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_origin_survives_beside_any_text() {
        let stamp = SavedStamp::new(u64::MAX, 5, 1_800_000_000_000);
        let origins = [
            Origin::Undo(2),
            Origin::Revert(3),
            Origin::Saved(stamp),
            Origin::EditedSince(stamp),
            Origin::Backup(9),
        ];
        for origin in origins.map(Some).into_iter().chain([None]) {
            for (text, continues_at) in [("", Some(7)), ("web [ticket 4]", None), ("ä]", None)] {
                let note = VersionNote { text: text.to_owned(), origin, continues_at };
                assert_eq!(VersionNote::parse(&note.encode()), note);
            }
        }
        assert_eq!(VersionNote::new("web", None).encode(), "web");
        assert_eq!(VersionNote::new("web", Some(origins[0])).encode(), "web [undo to version 2]");
    }

    #[test]
    fn a_text_imitates_no_origin_and_leaves_room_for_one() {
        let imitation = VersionNote::new("x [undo to version 2]", None).encode();
        assert_eq!(VersionNote::parse(&imitation).origin, None);
        let long = VersionNote::new(&"ä".repeat(NOTE_BYTES_MAX / 2), Some(Origin::Undo(2)));
        assert!(long.encode().len() <= NOTE_BYTES_MAX);
        assert_eq!(VersionNote::parse(&long.encode()).origin, long.origin);
    }

    #[test]
    fn versions_order_the_settings_of_one_cluster_and_ranks_those_of_two() {
        let stamp = SavedStamp::new;
        for (newer, older) in
            [(stamp(1, 3, 10), stamp(1, 2, 99)), (stamp(2, 2, 11), stamp(1, 9, 10))]
        {
            assert!(newer.is_newer_than(older) && !older.is_newer_than(newer));
            assert!(!newer.is_newer_than(newer));
        }
    }
}

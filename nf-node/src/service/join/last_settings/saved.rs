//! The content of a file with saved settings: one line of comment, and the document.
//!
//! ```text
//! # saved version 5 of cluster 8c1f... with rank 1798312345000; founded 3b0...; configured 3b0...
//! [chain]
//! ```
//!
//! So `nearstate config apply` accepts the file. Release 0.2.0 wrote only the version. Pure.

use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::founding_defaults::FoundingDefaults;
use nearstate_placement::system::settings::DOCUMENT_BYTES_MAX;
use nearstate_placement::system::version_note::SavedStamp;
use nearstate_store::fnv::fnv;
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;

/// Largest size of a file.
pub(super) const SAVED_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + 256;
const _: () = assert!(SAVED_BYTES_MAX < ANSWER_BYTES_MAX, "a founder asks for the file");

/// A hash of the values of a `[chain]`. Comments, layout and defaults do not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    /// Returns `None` for a configuration without `[chain]`.
    pub(crate) fn of(chain: &ChainConfig) -> Option<Self> {
        let mut chain = chain.clone();
        chain.fill_in(FoundingDefaults::Current);
        // A job that renews a block list does not edit the chain.
        chain.forget_digests();
        (!chain.is_of_cluster()).then(|| Self(fnv(ClusterDocument::text_of(&chain))))
    }

    /// Returns `None` for an invalid document.
    pub(crate) fn of_document(document: &str) -> Option<Self> {
        Self::of(&ClusterDocument::parse(document).ok()?.chain)
    }
}

/// Settings that a node has saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedSettings {
    pub(crate) stamp: SavedStamp,
    /// The chain with which the cluster was formed. `None` if release 0.2.0 has saved the settings.
    pub(crate) founded: Option<Fingerprint>,
    /// The `[chain]` in the node's configuration when the node saved the settings.
    pub(crate) configured: Option<Fingerprint>,
    pub(crate) document: String,
}

impl SavedSettings {
    /// Returns the text of the file.
    pub(crate) fn encode(&self) -> String {
        let [founded, configured] = [self.founded, self.configured]
            .map(|chain| chain.map_or_else(|| "-".to_owned(), |it| format!("{:016x}", it.0)));
        let Self { stamp, document, .. } = self;
        format!("# saved {stamp}; founded {founded}; configured {configured}\n{document}")
    }

    /// Reads a file. Returns `None` if it is damaged. `modified_ms` is the time of the file, which
    /// ranks the settings that release 0.2.0 has saved.
    pub(crate) fn decode(bytes: &[u8], modified_ms: u64) -> Option<Self> {
        let (header, document) = split(bytes)?;
        ClusterDocument::parse(document).ok()?;
        let document = document.to_owned();
        let Some((stamp, chains)) = parse_header(header) else {
            let version = header.strip_prefix("# version ")?.strip_suffix(" of the settings")?;
            // The cluster is unknown, so only equal documents count as those of one cluster.
            let stamp = SavedStamp::new(fnv(&document), version.parse().ok()?, modified_ms);
            return Some(Self { stamp, founded: None, configured: None, document });
        };
        let (founded, configured) = chains.split_once("; configured ")?;
        let [founded, configured] =
            [founded, configured].map(|it| u64::from_str_radix(it, 16).ok().map(Fingerprint));
        Some(Self { stamp, founded, configured, document })
    }
}

/// Returns the lineage that a file names, without a look at its document.
pub(super) fn lineage_of(bytes: &[u8]) -> Option<u64> {
    parse_header(split(bytes)?.0).map(|(stamp, _)| stamp.lineage)
}

/// Splits a file into its first line and its document.
fn split(bytes: &[u8]) -> Option<(&str, &str)> {
    let text = str::from_utf8(bytes).ok().filter(|text| text.len() <= SAVED_BYTES_MAX)?;
    let (header, document) = text.trim_start_matches('\u{feff}').split_once('\n')?;
    Some((header.trim_end(), document))
}

/// Returns the stamp of a first line, and the rest of the line.
fn parse_header(header: &str) -> Option<(SavedStamp, &str)> {
    let (stamp, chains) = header.strip_prefix("# saved ")?.split_once("; founded ")?;
    Some((SavedStamp::parse(stamp)?, chains))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns a document that denies one port.
    pub(in super::super) fn document(port: u16) -> String {
        let head = "[chain]\nfunctions = [\"firewall\"]\n[chain.firewall]\n";
        format!("{head}rules = [\"deny out tcp port {port}\"]\n")
    }

    /// Returns saved settings of a cluster that was formed with `document(1)`.
    pub(in super::super) fn saved(lineage: u64, version: u16, rank: u64) -> SavedSettings {
        let chain = Fingerprint::of_document(&document(1));
        let stamp = SavedStamp::new(lineage, version.into(), rank);
        SavedSettings { stamp, founded: chain, configured: chain, document: document(version) }
    }

    #[test]
    fn files_of_this_release_and_of_the_one_before_are_read() {
        let largest = SavedStamp::new(u64::MAX, u64::MAX, u64::MAX);
        for saved in [
            SavedSettings { stamp: largest, ..saved(7, 2, 9) },
            SavedSettings { configured: None, ..saved(7, 2, 9) },
        ] {
            let text = saved.encode();
            assert!(text.len() - saved.document.len() <= SAVED_BYTES_MAX - DOCUMENT_BYTES_MAX);
            assert_eq!(ClusterDocument::clean(&text), saved.document);
            assert_eq!(SavedSettings::decode(text.as_bytes(), 1), Some(saved));
        }
        let old = format!("# version 3 of the settings\n{}", document(3));
        assert_eq!(ClusterDocument::clean(&old), document(3));
        let old = SavedSettings::decode(old.as_bytes(), 55).unwrap();
        assert_eq!((old.stamp.version, old.stamp.rank, old.founded), (3, 55, None));
        assert_eq!(SavedSettings::decode(old.encode().as_bytes(), 1), Some(old));
    }

    /// With another value, a founder of a new release would take its unchanged file as edited.
    #[test]
    fn a_fingerprint_depends_on_the_values_only_and_is_the_same_in_all_releases() {
        let nat = "[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [\"198.19.0.0/24\"]\n";
        let of = |text: &str| Fingerprint::of_document(text).unwrap().0;
        assert_eq!(of(nat), of(&format!("# why\n{nat}second-address = false\n")));
        assert_ne!(of(nat), of(&nat.replace("/24", "/25")));
        assert_eq!([of(nat), of(&document(1))], [0xace4_5efa_2028_f0ef, 0xa392_79e2_9e1c_6116]);
    }

    proptest! {
        #[test]
        fn damage_never_panics(at in any::<usize>(), byte in any::<u8>(), cut in 0_usize..99) {
            let mut bytes = saved(7, 2, 9).encode().into_bytes();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Some(read) = SavedSettings::decode(&bytes[..bytes.len() - cut], 0) {
                prop_assert!(ClusterDocument::parse(&read.document).is_ok());
            }
        }
    }
}

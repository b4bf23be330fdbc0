//! Documents with the settings of a cluster, as operators edit them.
//!
//! A comment at the beginning of a document names the version that it was made from. So the cluster
//! can refuse a document that would undo the change of another operator.

use nearstate_nf_node::config::chain::{ChainConfig, FunctionName};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::node::NodeConfigError;
use nearstate_nf_node::config::text::{self, TextError};
use nearstate_placement::system::settings::DOCUMENT_BYTES_MAX;
use thiserror::Error;

/// The comment that names the version, up to its number.
pub(super) const HEADER: &str = "# nearstate settings, version ";

/// A document that a client can compare with the settings in force, or apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsDocument {
    /// The version that the document was made from, or 0 if it replaces any version.
    pub(super) made_from: u64,
    pub(super) text: String,
}

/// Why a text is not a document with settings.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DocumentError {
    /// The bytes are not text, or the document is invalid.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The document, or the configuration that contains it, is invalid.
    #[error(transparent)]
    Config(#[from] NodeConfigError),
    /// The document has this many bytes, which is too many.
    #[error("{0} bytes are more than the limit of {DOCUMENT_BYTES_MAX}")]
    TooLong(usize),
}

impl SettingsDocument {
    /// Reads a document with `[chain]`, or takes `[chain]` out of the configuration of a node.
    ///
    /// # Errors
    /// If the bytes are neither, or the document is too long.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        let (made_from, text) = take_version(text::decode(bytes)?);
        let text = ClusterDocument::text_in_file(&text)?;
        if text.len() > DOCUMENT_BYTES_MAX {
            return Err(DocumentError::TooLong(text.len()));
        }
        Ok(Self { made_from, text })
    }

    /// The version that the document was made from, if it names one.
    #[must_use]
    pub fn made_from(&self) -> Option<u64> {
        Some(self.made_from).filter(|version| *version != 0)
    }

    /// The text that the cluster would store.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Takes the line with the version out of the comments at the beginning of a document.
fn take_version(text: &str) -> (u64, String) {
    let mut head = text.lines().take_while(|line| line.is_empty() || line.starts_with('#'));
    let found = head.find_map(|line| Some((line, line.strip_prefix(HEADER)?.trim().parse().ok()?)));
    match found {
        Some((line, version)) => (version, text.replacen(&format!("{line}\n"), "", 1)),
        None => (0, text.to_owned()),
    }
}

/// Returns an earlier document. If it brings back a firewall, open connections go on.
pub(super) fn with_adoption(earlier: &str, present: &str) -> Result<String, TextError> {
    let has = |chain: &ChainConfig| chain.functions.contains(&FunctionName::Firewall);
    let mut chain = ClusterDocument::parse(earlier)?.chain;
    if !has(&chain) || has(&ClusterDocument::parse(present)?.chain) {
        return Ok(earlier.to_owned());
    }
    let firewall = chain.firewall.get_or_insert_default();
    firewall.adopts_open_flows = firewall.adopts_open_flows.or(Some(true));
    Ok(ClusterDocument::text_of(&chain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_names_its_version_in_the_comments_at_its_beginning() {
        let shown = format!("{HEADER}12\n[chain]\n");
        assert_eq!(take_version(&shown), (12, "[chain]\n".to_owned()));
        let kept = format!("# mine\n\n{HEADER}7\n# more\n[chain]\n");
        assert_eq!(take_version(&kept), (7, "# mine\n\n# more\n[chain]\n".to_owned()));
        let later = format!("[chain]\n{HEADER}7\n");
        for other in ["[chain]\n", "# nearstate settings, version x\n[chain]", "", &later] {
            assert_eq!(take_version(other), (0, other.to_owned()));
        }
    }

    #[test]
    fn an_undone_removal_of_the_firewall_keeps_open_connections() {
        let nat = "[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [\"198.19.0.0/24\"]\n";
        let both = nat.replace("[\"nat\"]", "[\"firewall\", \"nat\"]");
        let undone = ClusterDocument::parse(&with_adoption(&both, nat).unwrap()).unwrap();
        assert_eq!(undone.chain.firewall.unwrap().adopts_open_flows, Some(true));
        assert_eq!(with_adoption(&both, &both).unwrap(), both);
        assert_eq!(with_adoption(nat, &both).unwrap(), nat);
    }
}

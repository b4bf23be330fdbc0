//! The document with the settings that all nodes of a cluster share: the section `[chain]`, as in a
//! node's configuration.
//!
//! The cluster stores the operator's text, so comments stay. This module is pure.

use crate::config::chain::{
    BLOCKS_UNSET, ChainConfig, ChainConfigError, Extensions, FunctionName, Remote,
};
use crate::config::node::{NodeConfig, NodeConfigError};
use crate::config::text::{self, CHAIN_TABLES, TextError};
use crate::functions::nat::pcp::PcpConfig;
use crate::nf::timeouts::Timeouts;
use serde::{Deserialize, Serialize};

/// Beginnings of the comments by which commands and nodes name the version of a document. A number
/// follows each, and then the second text.
const VERSION_LINES: [(&str, &str); 4] = [
    ("# nearstate settings, version ", ""),
    ("# from version ", " of the settings"),
    ("# version ", " of the settings"),
    ("# saved version ", " of cluster "),
];

/// The settings that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterDocument {
    /// The network functions.
    pub chain: ChainConfig,
}

impl ClusterDocument {
    /// Parses a document.
    ///
    /// # Errors
    /// Names the line, the key and the allowed values.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, TextError> {
        text::read(text, &[CHAIN_TABLES])
    }

    /// Parses a document for a cluster that was formed with `first`. Keys with a value from the
    /// formation get that value if the document does not contain them.
    ///
    /// # Errors
    /// As [`ClusterDocument::parse`].
    #[inline]
    pub fn parse_after(text: &str, first: &ChainConfig) -> Result<ChainConfig, TextError> {
        let mut chain = Self::parse(text)?.chain;
        if let (Some(nat), Some(first)) = (&mut chain.nat, &first.nat) {
            inherit_blocks(&mut nat.port_blocks_per_subscriber, first.port_blocks_per_subscriber);
            nat.second_address = nat.second_address.or(first.second_address);
        }
        if let (Some(nat), Some(first)) = (&mut chain.nat64, &first.nat64) {
            inherit_blocks(&mut nat.port_blocks_per_subscriber, first.port_blocks_per_subscriber);
            nat.second_address = nat.second_address.or(first.second_address);
        }
        Ok(chain)
    }

    /// Returns the text of a document with this chain.
    #[must_use]
    #[inline]
    pub fn text_of(chain: &ChainConfig) -> String {
        let document = Self { chain: chain.clone() };
        toml::to_string(&document).expect("what was read as TOML can be written")
    }

    /// Returns a text as the cluster stores it: without a byte order mark, with a line feed alone
    /// at the end of each line, and without the first comments that name a version.
    #[must_use]
    pub fn clean(text: &str) -> String {
        let mut is_head = true;
        let lines = text.trim_start_matches('\u{feff}').lines().map(|it| it.trim_end_matches('\r'));
        let kept = lines.filter(|line| {
            let line = line.trim();
            is_head &= line.is_empty() || line.starts_with('#');
            !(is_head && names_version(line))
        });
        kept.flat_map(|line| [line, "\n"]).collect()
    }

    /// Returns an earlier document that can follow the present one. If it brings back a firewall
    /// and is silent on open connections, `adopts` says whether they go on.
    ///
    /// # Errors
    /// If a document is invalid.
    #[inline]
    pub fn with_adoption(earlier: &str, present: &str, adopts: bool) -> Result<String, TextError> {
        let has = |chain: &ChainConfig| chain.functions.contains(&FunctionName::Firewall);
        let mut chain = Self::parse(earlier)?.chain;
        let says = chain.firewall.as_ref().is_some_and(|it| it.adopts_open_flows.is_some());
        if says || !has(&chain) || has(&Self::parse(present)?.chain) {
            return Ok(earlier.to_owned());
        }
        chain.firewall.get_or_insert_default().adopts_open_flows = Some(adopts);
        Ok(Self::text_of(&chain))
    }

    /// Returns the document in a file that an operator names: either a document, or a node's
    /// configuration, of which only `[chain]` counts.
    ///
    /// # Errors
    /// If the file is neither.
    #[inline]
    pub fn text_in_file(file: &str) -> Result<String, NodeConfigError> {
        let is_of_node = toml::from_str::<toml::Table>(file)
            .is_ok_and(|table| table.contains_key("cluster") || table.contains_key("listen"));
        if is_of_node {
            return NodeConfig::parse(file).map(|node| Self::text_of(&node.chain));
        }
        Self::parse(file)?;
        Ok(file.to_owned())
    }
}

impl ChainConfig {
    /// Stands for the chain of the cluster that a node joins.
    #[must_use]
    pub fn of_cluster() -> Self {
        Self {
            tenant: 0,
            functions: Vec::new(),
            extensions: Extensions::default(),
            inside: Vec::new(),
            sets: Vec::new(),
            dns: None,
            zones: Vec::new(),
            uplinks: Vec::new(),
            remote: Remote::default(),
            detours: false,
            service_timeouts: Vec::new(),
            nat: None,
            nat64: None,
            firewall: None,
            load_balancer: None,
            timeouts: Timeouts::default(),
            pcp: PcpConfig::default(),
        }
    }

    /// Whether this is [`ChainConfig::of_cluster`].
    #[must_use]
    pub fn is_of_cluster(&self) -> bool {
        *self == Self::of_cluster()
    }

    /// Checks that each listed function has the table that it needs.
    #[doc(hidden)]
    pub fn check_sections(&self) -> Result<(), ChainConfigError> {
        let lacks_section = |function: &&FunctionName| match function {
            FunctionName::Firewall => false,
            FunctionName::Nat => self.nat.is_none(),
            FunctionName::Nat64 => self.nat64.is_none(),
            FunctionName::LoadBalancer => self.load_balancer.is_none(),
        };
        let lacking = self.functions.iter().find(lacks_section);
        lacking.map_or(Ok(()), |function| Err(ChainConfigError::NoSection(*function)))
    }
}

fn names_version(comment: &str) -> bool {
    VERSION_LINES.iter().any(|(before, after)| {
        comment.strip_prefix(before).is_some_and(|numbered| {
            let rest = numbered.trim_start_matches(|symbol: char| symbol.is_ascii_digit());
            rest.len() < numbered.len() && rest.starts_with(after)
        })
    })
}

fn inherit_blocks(blocks: &mut u16, first: u16) {
    if *blocks == BLOCKS_UNSET {
        *blocks = first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node;

    const NAT: &str =
        "[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [\"198.19.0.0/24\"]\n";

    #[test]
    fn a_document_or_a_nodes_configuration_gives_the_same_chain() {
        let document = format!("# why\n{NAT}");
        assert_eq!(ClusterDocument::text_in_file(&document).unwrap(), document);
        let of_node = ClusterDocument::text_in_file(&test_node::text(NAT)).unwrap();
        assert_eq!(ClusterDocument::parse(&of_node), ClusterDocument::parse(&document));
        let error = ClusterDocument::text_in_file("[chain]\nfunctoins = []").unwrap_err();
        assert!(error.to_string().contains("functions"), "{error}");
        let error = ClusterDocument::text_in_file("replicas = 3\n[chain]\nfunctions = [\"nat\"]");
        assert!(error.unwrap_err().to_string().contains("replicas"));
    }

    #[test]
    fn a_firewall_that_comes_back_says_what_happens_to_open_connections() {
        let both = NAT.replace("[\"nat\"]", "[\"firewall\", \"nat\"]");
        let back =
            |earlier, present| ClusterDocument::with_adoption(earlier, present, true).unwrap();
        let undone = ClusterDocument::parse(&back(&both, NAT)).unwrap();
        assert_eq!(undone.chain.firewall.unwrap().adopts_open_flows, Some(true));
        assert_eq!(back(&both, &both), both);
        assert_eq!(back(NAT, &both), NAT);
    }

    #[test]
    fn keys_that_a_document_leaves_out_keep_their_value_from_the_formation() {
        let mut first = ClusterDocument::parse(NAT);
        let first = &mut first.as_mut().unwrap().chain;
        first.nat.as_mut().unwrap().port_blocks_per_subscriber = 17;
        first.nat.as_mut().unwrap().second_address = Some(true);
        assert_eq!(&ClusterDocument::parse_after(NAT, first).unwrap(), first);
        let other = format!("{NAT}port_blocks_per_subscriber = 18");
        let other = ClusterDocument::parse_after(&other, first).unwrap();
        assert_eq!(other.nat.unwrap().port_blocks_per_subscriber, 18);
    }
}

//! Turns the options of an inspection into a chain.

use super::InspectError;
use super::mending::with_stand_ins;
use crate::demo::SLOTS;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, ChainConfigError};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Table;

/// The largest bound of stored bytes. One host may have all flows of a capture.
const STORED_BYTES_MAX: i64 = 1 << 30;

/// What happens to a TCP connection that has begun before the capture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Midstream {
    /// Rules see it from its first data on
    #[default]
    Inspect,
    /// Rules do not see it
    Pass,
}

/// The rules of an inspection, and how they apply.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct InspectSettings {
    /// The rule files.
    pub rules: Vec<PathBuf>,
    /// Further files, by their key in `[chain.ips]`.
    #[doc(hidden)]
    pub side_files: BTreeMap<&'static str, Vec<PathBuf>>,
    /// The value of the key `log`.
    #[doc(hidden)]
    pub log: Vec<String>,
    /// The values of variables, by their names without `$`.
    pub variables: BTreeMap<String, String>,
    /// What happens to a connection without a start.
    pub midstream: Midstream,
    /// Inspected bytes of each direction; 0 for all. `None` is the default of a node.
    pub depth_bytes: Option<u32>,
    /// Whether that depth ends the inspection of the whole flow.
    pub(crate) depth_ends_flow: bool,
    /// Whether the inspection goes on after the handshake of TLS or SSH.
    pub inspects_encrypted: bool,
    /// Whether packets with a wrong checksum are left out.
    pub verifies_checksums: bool,
}

impl InspectSettings {
    /// Returns a chain that only watches. Its files are not read yet.
    pub(crate) fn chain(&self) -> ChainConfig {
        self.chain_of(&["ips"], "alert-only")
    }

    /// Returns a chain of these functions, with `ips` in this mode.
    pub(crate) fn chain_of(&self, functions: &[&str], mode: &str) -> ChainConfig {
        let texts = |all: &[PathBuf]| Vec::from_iter(all.iter().map(|it| it.display().to_string()));
        let files = texts(&self.rules);
        let variable =
            |(name, value): (&String, &String)| (name.clone(), with_stand_ins(value).into());
        let variables: Table = self.variables.iter().map(variable).collect();
        let encrypted = if self.inspects_encrypted { "inspect" } else { "skip" };
        let mut ips = toml::toml! {
            rules_file = files
            variables = variables
            mode = mode
            encrypted = encrypted
        };
        ips.extend(self.depth_bytes.map(|bytes| ("depth_bytes".to_owned(), bytes.into())));
        ips.extend(self.depth_ends_flow.then(|| ("depth_ends".to_owned(), "flow".into())));
        let lists = self.side_files.iter().map(|(key, all)| (*key, texts(all)));
        let lists = lists.chain([("log", self.log.clone())]).filter(|(_, all)| !all.is_empty());
        ips.extend(lists.map(|(key, all)| (key.to_owned(), all.into())));
        let midstream = if self.midstream == Midstream::Pass { "pass" } else { "inspect" };
        let reassembly = toml::toml! {
            midstream = midstream
            subscriber_bytes = STORED_BYTES_MAX
            shard_bytes = STORED_BYTES_MAX
        };
        let names = [functions, &["reassembly"]].concat();
        let chain = ChainConfig::named(&names).expect("the functions are shipped");
        crate::with_tables(&chain, [("ips", ips), ("reassembly", reassembly)])
    }
}

/// Reads the files of a chain, and builds it. Paths count from the working directory.
pub(crate) fn built(mut config: ChainConfig) -> Result<(ChainConfig, Chain), InspectError> {
    let chain = config.read_files(Path::new("")).and_then(|()| Chain::new(&config, SLOTS));
    let chain = chain.map_err(|error| {
        InspectError::Rules(match error {
            ChainConfigError::Function { key, message } => match key.split_once("variables.") {
                Some((_, name)) => format!("--var {name}: {message}"),
                None => message,
            },
            other => other.to_string(),
        })
    })?;
    Ok((config, chain))
}

//! Reads `[chain.ips]`, and turns its rules into an engine.
//!
//! The definition declares `.files(FILE_KEYS)`, so that the rule files travel with the settings.

mod engines;
mod foreign_bytes;

use super::IPS;
use crate::config::chain::ChainConfig;
use crate::config::files::{FileContent, SettingsFile};
use crate::extension::{SettingsError, Setup};
use engines::{Built, ENGINES};
use nearstate_inspect::{Engine, RuleFile, RuleSet, Variables};
use serde::{Deserialize, Deserializer, de};
use std::collections::BTreeMap;
use std::sync::Arc;
use toml::Value;

const RULES_FILE: &str = "rules_file";
/// The keys of the table that name files.
pub(super) const FILE_KEYS: &[&str] = &[RULES_FILE];
/// The key of the rules in the table itself. Messages use it as their file's name.
const RULES: &str = "rules";

/// The table `[chain.ips]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct IpsSettings {
    rules: Vec<String>,
    #[serde(deserialize_with = "one_or_more")]
    rules_file: Vec<SettingsFile>,
    variables: BTreeMap<String, Value>,
    pub(super) mode: Mode,
    unsupported: Unsupported,
    /// Bytes of each direction that are inspected. 0 means all.
    pub(super) depth_bytes: u64,
    pub(super) encrypted: Encrypted,
}

impl Default for IpsSettings {
    fn default() -> Self {
        Self {
            rules: Vec::new(),
            rules_file: Vec::new(),
            variables: BTreeMap::new(),
            mode: Mode::Inline,
            unsupported: Unsupported::Skip,
            depth_bytes: 1 << 20,
            encrypted: Encrypted::Skip,
        }
    }
}

/// Whether rules may drop packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Mode {
    Inline,
    /// Rules that would drop a packet only raise their alert.
    AlertOnly,
}

/// What follows from a rule that cannot be loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Unsupported {
    Skip,
    Refuse,
}

/// Whether the inspection goes on after the handshake of TLS or SSH.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Encrypted {
    Skip,
    Inspect,
}

fn one_or_more<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<SettingsFile>, D::Error> {
    let file = |value| match value {
        Value::String(name) => SettingsFile::try_from(name).map_err(de::Error::custom),
        _ => Err(de::Error::custom("give the path of a file, or a list of paths")),
    };
    match Value::deserialize(from)? {
        Value::Array(list) => list.into_iter().map(file).collect(),
        one => file(one).map(|file| vec![file]),
    }
}

/// Returns the settings with their engine. This takes seconds, unless the process has the engine.
pub(super) fn load(setup: &Setup<'_>) -> Result<(IpsSettings, Arc<Engine>), SettingsError> {
    let settings: IpsSettings = setup.settings()?;
    settings.engine(setup.chain()).map(|engine| (settings, engine))
}

/// Returns the engine of a chain as [`load`] does. `None` if the chain has none, or is invalid.
pub(crate) fn engine_of(chain: &ChainConfig) -> Option<Arc<Engine>> {
    let settings = is_listed(chain).then(|| IPS.settings_in::<IpsSettings>(chain))?;
    settings.ok()?.engine(chain).ok()
}

/// Whether a chain inspects packets.
pub(crate) fn is_listed(chain: &ChainConfig) -> bool {
    chain.extensions.names().any(|name| name == IPS.name)
}

impl IpsSettings {
    fn engine(&self, chain: &ChainConfig) -> Result<Arc<Engine>, SettingsError> {
        let key = if self.rules_file.is_empty() { RULES } else { RULES_FILE };
        let wrong = |message| SettingsError::new(key, message);
        let variables = self.variables()?;
        let listed = FileContent::new(&self.rules.join("\n"));
        let mut sources = Vec::from_iter((!self.rules.is_empty()).then_some((RULES, &listed)));
        for file in &self.rules_file {
            sources.push((file.path(), chain.content_of(file).map_err(wrong)?));
        }
        // A steerer has no rules, and must neither build an engine nor displace one.
        if chain.has_empty_files() || sources.is_empty() {
            return build(&[], &variables).map_err(wrong);
        }
        let digests: Vec<_> = sources.iter().map(|(name, text)| (name, text.digest())).collect();
        let digest = FileContent::new(&format!("{digests:?} {:?}", self.variables)).digest();
        let engine = ENGINES.get(digest, || build(&sources, &variables)).map_err(wrong)?;
        match engine.skipped().first() {
            Some(first) if self.unsupported == Unsupported::Refuse => Err(wrong(format!(
                "{first}; correct or remove the rule, or set `unsupported = \"skip\"`"
            ))),
            _ => Ok(engine),
        }
    }

    fn variables(&self) -> Result<Variables, SettingsError> {
        let mut variables = Variables::default();
        for (name, value) in &self.variables {
            let wrong = |message| SettingsError::new(format!("variables.{name}"), message);
            let text = group(value).ok_or("give addresses or ports, as a string or a list".into());
            variables.set(name, &text.map_err(wrong)?).map_err(|why| wrong(why.to_string()))?;
        }
        Ok(variables)
    }
}

/// Returns a variable's value in the syntax of rules.
fn group(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(port) => Some(port.to_string()),
        Value::Array(list) => {
            Some(format!("[{}]", list.iter().map(group).collect::<Option<Vec<_>>>()?.join(",")))
        }
        _ => None,
    }
}

fn build(sources: &[(&str, &FileContent)], variables: &Variables) -> Built {
    let texts: Vec<_> = sources.iter().map(|(_, it)| foreign_bytes::spelled(it.text())).collect();
    let files = sources.iter().zip(&texts).map(|((name, _), text)| RuleFile { name, text });
    let rules = RuleSet::parse(&files.collect::<Vec<_>>(), variables);
    let rules = rules.map_err(|error| error.to_string())?;
    if let Some((name, _)) = sources.first().filter(|_| rules.is_empty()) {
        return Err(match rules.skipped().first() {
            Some(first) => format!("no rule can be loaded; the first one is {first}"),
            None => format!("{name} has no rules: name a file with rules in Suricata's syntax"),
        });
    }
    Ok(Arc::new(Engine::new(rules)))
}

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
use nearstate_inspect::{Application, Engine, RuleFile, RuleSet, SideFiles, Variables};
use serde::{Deserialize, Deserializer, de};
use std::collections::BTreeMap;
use std::sync::Arc;
use toml::Value;

const RULES_FILE: &str = "rules_file";
/// The keys of the table that name files.
pub(super) const FILE_KEYS: &[&str] =
    &[RULES_FILE, "dataset_file", "threshold_file", "classification_file"];
const KEYS_OF_LEVEL_3: [&str; 5] =
    ["`dataset_file`", "`threshold_file`", "`classification_file`", "`depth_ends`", "`log`"];
/// The key of the rules in the table itself. Messages use it as their file's name.
const RULES: &str = "rules";

/// The table `[chain.ips]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct IpsSettings {
    rules: Vec<String>,
    #[serde(deserialize_with = "one_or_more")]
    rules_file: Vec<SettingsFile>,
    #[serde(deserialize_with = "one_or_more")]
    dataset_file: Vec<SettingsFile>,
    #[serde(deserialize_with = "one_or_more")]
    threshold_file: Vec<SettingsFile>,
    #[serde(deserialize_with = "one_or_more")]
    classification_file: Vec<SettingsFile>,
    variables: BTreeMap<String, Value>,
    pub(super) mode: Mode,
    unsupported: Unsupported,
    /// Bytes of each direction that are inspected. 0 means all.
    pub(super) depth_bytes: u64,
    pub(super) depth_ends: DepthEnds,
    pub(super) encrypted: Encrypted,
    #[serde(deserialize_with = "logged")]
    pub(super) log: Vec<Application>,
}

impl Default for IpsSettings {
    fn default() -> Self {
        Self {
            rules: Vec::new(),
            rules_file: Vec::new(),
            dataset_file: Vec::new(),
            threshold_file: Vec::new(),
            classification_file: Vec::new(),
            variables: BTreeMap::new(),
            mode: Mode::Inline,
            unsupported: Unsupported::Skip,
            depth_bytes: 1 << 20,
            depth_ends: DepthEnds::Direction,
            encrypted: Encrypted::Skip,
            log: Vec::new(),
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

/// What is no longer reassembled once a direction has reached the depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum DepthEnds {
    Direction,
    Flow,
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

fn logged<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Application>, D::Error> {
    let named = |name: String| match &*name.to_ascii_lowercase() {
        "tls" => Ok(Application::Tls),
        "quic" => Ok(Application::Quic),
        "http" => Ok(Application::Http),
        "dns" => Ok(Application::Dns),
        "flow" => Err(de::Error::custom("for flows, set `log_flows = true` in [chain.firewall]")),
        _ => Err(de::Error::unknown_variant(&name, &["tls", "quic", "http", "dns"])),
    };
    Vec::deserialize(from)?.into_iter().map(named).collect()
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

/// Returns the engine of a chain as `load` does. `None` if the chain has none, or is invalid.
pub fn engine_of(chain: &ChainConfig) -> Option<Arc<Engine>> {
    let settings = is_listed(chain).then(|| IPS.settings_in::<IpsSettings>(chain))?;
    settings.ok()?.engine(chain).ok()
}

/// Whether a chain inspects packets.
pub fn is_listed(chain: &ChainConfig) -> bool {
    chain.extensions.names().any(|name| name == IPS.name)
}

/// Returns the first key that nodes below level 3 cannot read.
pub fn needs_level_3(chain: &ChainConfig) -> Option<&'static str> {
    let table = chain.extensions.table(IPS.name)?;
    KEYS_OF_LEVEL_3.into_iter().find(|key| table.contains_key(key.trim_matches('`')))
}

/// Files with their names.
type Sources<'a> = Vec<(&'a str, &'a FileContent)>;

fn sources_of<'a>(
    files: &'a [SettingsFile],
    chain: &'a ChainConfig,
) -> Result<Sources<'a>, String> {
    files.iter().map(|file| Ok((file.path(), chain.content_of(file)?))).collect()
}

impl IpsSettings {
    fn engine(&self, chain: &ChainConfig) -> Result<Arc<Engine>, SettingsError> {
        let key = if self.rules_file.is_empty() { RULES } else { RULES_FILE };
        let wrong = |message| SettingsError::new(key, message);
        let variables = self.variables()?;
        let listed = FileContent::new(&self.rules.join("\n"));
        let mut sources = Vec::from_iter((!self.rules.is_empty()).then_some((RULES, &listed)));
        let read = |files| sources_of(files, chain).map_err(wrong);
        sources.extend(read(&self.rules_file)?);
        let beside = [
            read(&self.dataset_file)?,
            read(&self.threshold_file)?,
            read(&self.classification_file)?,
        ];
        // A steerer has no rules, and must neither build an engine nor displace one.
        if chain.has_empty_files() || sources.is_empty() {
            return build(&[], &Default::default(), &variables).map_err(wrong);
        }
        let lists = beside.iter().chain([&sources]);
        let digests = Vec::from_iter(
            lists.map(|all| Vec::from_iter(all.iter().map(|(name, text)| (name, text.digest())))),
        );
        let digest = FileContent::new(&format!("{digests:?} {:?}", self.variables)).digest();
        let engine = ENGINES.get(digest, || build(&sources, &beside, &variables)).map_err(wrong)?;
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
            let advice = "give addresses or ports, as a string or a list";
            let wrong = |why: &str| SettingsError::new(format!("variables.{name}"), why);
            let text = group(value).ok_or_else(|| wrong(advice))?;
            variables.set(name, &text).map_err(|why| wrong(&why.to_string()))?;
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

fn build(
    sources: &[(&str, &FileContent)],
    beside: &[Sources<'_>; 3],
    variables: &Variables,
) -> Built {
    let texts: Vec<_> = sources.iter().map(|(_, it)| foreign_bytes::spelled(it.text())).collect();
    let files = sources.iter().zip(&texts).map(|((name, _), text)| RuleFile { name, text });
    let [datasets, thresholds, classes] = &beside
        .each_ref()
        .map(|all| Vec::from_iter(all.iter().map(|(name, it)| RuleFile { name, text: it.text() })));
    let beside = SideFiles { datasets, thresholds, classes };
    let rules = RuleSet::parse_with(&files.collect::<Vec<_>>(), beside, variables);
    let rules = rules.map_err(|error| error.to_string())?;
    for (name, content) in sources {
        let skipped = || rules.skipped().iter().filter(|rule| rule.file == *name);
        if let Some(first) = skipped().next()
            && (rules.is_empty() || skipped().count() >= count_rules(content.text()))
        {
            return Err(format!("no rule of {name} can be loaded: {first}"));
        }
    }
    match sources.first().filter(|_| rules.is_empty()) {
        Some((name, _)) => Err(format!("{name} has no rules: give rules in Suricata's syntax")),
        None => Ok(Arc::new(Engine::new(rules))),
    }
}

/// Counts the lines that end a rule.
fn count_rules(text: &str) -> usize {
    let ends_rule =
        |line: &&str| !(line.is_empty() || line.starts_with('#') || line.ends_with('\\'));
    text.lines().map(str::trim).filter(ends_rule).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::Chain;
    use crate::config::cluster_document::ClusterDocument;

    const GOOD: &str = "alert tcp $A any -> any $B (content:\"a\"; \\\n sid:1;)\n";
    const ODD: &str = "alert tcp any any -> any any (unheard_of; sid:2;)\n";

    fn chain(texts: &[&str], keys: &str) -> ChainConfig {
        let contents: Vec<_> = texts.iter().map(|text| FileContent::new(text)).collect();
        let name = |(at, it): (usize, &FileContent)| format!("f{at}@sha256:{}", it.digest());
        let names: Vec<_> = contents.iter().enumerate().map(name).collect();
        let text = format!(
            "[chain]\nfunctions = ['ips']\n[chain.ips]\nrules_file = {names:?}\n\
             variables.A = ['10.0.0.0/8', '!10.0.0.1']\nvariables.B = 80\n{keys}"
        );
        let mut chain = ClusterDocument::parse(&text).unwrap().chain;
        chain.supply_files(&contents);
        chain
    }

    #[test]
    fn settings_without_usable_rules_are_refused() {
        let both = format!("{GOOD}{ODD}");
        for (texts, keys, said) in [
            (&[&*both, "# none"][..], "", ""),
            (&[], "", ""),
            (&[&both], "unsupported = 'refuse'", "f0:3:"),
            (&[GOOD, ODD], "", "no rule of f1 can be loaded: f1:1:"),
            (&["# none"], "", "f0 has no rules"),
            (&[GOOD], "rules = ['alert']", "no rule of rules can"),
            (&[GOOD], "variables.C = true", "give addresses or ports"),
            (&[GOOD], "mode = 'off'", "alert-only"),
        ] {
            let error = Chain::new(&chain(texts, keys), 2).err().map(|it| it.to_string());
            let error = error.unwrap_or_default();
            assert!(error.contains(said) && error.is_empty() == said.is_empty(), "{keys}: {error}");
        }
    }

    #[test]
    fn only_rules_and_variables_give_another_engine_and_steerers_get_an_empty_one() {
        let engine = |keys| engine_of(&chain(&[GOOD], keys)).unwrap();
        let first = engine("");
        assert!(Arc::ptr_eq(&first, &engine("mode = 'alert-only'\ndepth-bytes = 0")));
        assert!(!Arc::ptr_eq(&first, &engine("variables.C = 1")));
        assert_eq!(engine_of(&chain(&[GOOD], "").with_empty_files()).unwrap().rules().len(), 0);
    }
}

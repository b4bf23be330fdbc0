//! The firewall's rules as the settings give them: a list, a file, and the sets of the chain.

use super::{ChainConfig, ChainConfigError, FirewallConfig};
use crate::nf::rules::domains::may_name_domains;
use crate::nf::rules::{FullRule, RULES_MAX, Rule, RuleError, RuleSet, RuleSetError};

/// Most rules that nodes of level 1 accept.
const LEVEL_1_RULES_MAX: usize = 1024;
/// Most bytes of a rule that nodes of level 1 accept.
const LEVEL_1_TEXT_MAX: usize = 256;

impl ChainConfig {
    /// Whether the firewall reads the domains of flows, by a glance at its rules.
    #[doc(hidden)]
    pub fn may_read_domains(&self) -> bool {
        self.firewall.as_ref().is_some_and(|it| {
            let of_file = it.rules_file.iter().flat_map(|file| file.lines()).flatten();
            let mut all = it.rules.iter().map(String::as_str).chain(of_file.map(|it| it.1));
            it.learn_domains || all.any(may_name_domains)
        })
    }

    #[doc(hidden)]
    pub fn logs_flows(&self) -> bool {
        self.firewall.as_ref().is_some_and(|it| it.log_flows)
    }

    /// Whether the rules between zones judge hairpins.
    #[doc(hidden)]
    pub fn judges_hairpins(&self) -> bool {
        self.firewall.as_ref().is_some_and(|it| it.judges_hairpins)
    }

    /// Whether PCP, a helper or adoption can let in a flow from outside that no rule matches.
    #[doc(hidden)]
    pub fn admits_flows_without_a_rule(&self) -> bool {
        let names = self.function_names();
        let has = |name| names.contains(&name);
        let adopts = self.firewall.iter().any(|it| it.adopts_open_flows == Some(true));
        self.pcp.enabled && (has("nat") || has("nat64")) || adopts || has("ftp") || has("tftp")
    }

    /// Builds the firewall's rules: those of `rules`, and then those of `rules_file`.
    ///
    /// # Errors
    /// Names the first wrong rule or element of a set, or a file without its content.
    pub fn rule_set(&self) -> Result<RuleSet, ChainConfigError> {
        let sets = self.sets()?;
        let Some(firewall) = &self.firewall else {
            return Ok(RuleSet::parse_with::<&str>(&[], &sets)?);
        };
        let Some(file) = &firewall.rules_file else {
            return Ok(RuleSet::parse_with(&firewall.rules, &sets)?);
        };
        let wrong =
            |message| ChainConfigError::Function { key: "firewall.rules_file".to_owned(), message };
        let mut lines = file.lines().map_err(wrong)?.filter(|(_, line)| RuleSet::is_rule(line));
        let (numbers, of_file): (Vec<_>, Vec<_>) = lines.by_ref().take(RULES_MAX + 1).unzip();
        let all: Vec<&str> = firewall.rules.iter().map(String::as_str).chain(of_file).collect();
        RuleSet::parse_with(&all, &sets).map_err(|error| match error {
            RuleSetError::Rule { number, text, error } if number > firewall.rules.len() => {
                let line = numbers[number - firewall.rules.len() - 1];
                wrong(format!("{}, line {line} ('{text}'): {error}", file.path()))
            }
            RuleSetError::TooMany(count) => RuleSetError::TooMany(count + lines.count()).into(),
            other => other.into(),
        })
    }
}

impl FirewallConfig {
    /// Whether nodes count the decisions of these rules, which are those of this section.
    #[must_use]
    pub fn counts(&self, rules: &RuleSet) -> bool {
        let asks = |it: &FullRule| {
            it.rejects
                || it.logs
                || it.name().is_some()
                || it.selector.names_answers()
                || it.domains.is_some()
        };
        self.count_rules || self.learn_domains || rules.all().iter().any(asks)
    }

    /// Whether nodes of level 1 can read all of `rules`.
    pub(super) fn has_rules_of_level_1(&self) -> bool {
        let is_known = |text: &String| {
            // Only IPv6 addresses could have capitals.
            let mut words = text.split_whitespace().filter(|word| !word.contains(':'));
            text.len() <= LEVEL_1_TEXT_MAX
                && !text.contains(['#', ',', '{'])
                && !words.any(|word| word.contains(char::is_uppercase))
                && text.parse::<Rule>() != Err(RuleError::NotPlain)
        };
        self.rules.len() <= LEVEL_1_RULES_MAX && self.rules.iter().all(is_known)
    }
}

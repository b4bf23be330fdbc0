//! The access list and the policer of a tenant. Both need no state.

use super::{TenantError, TenantFile, require};
use crate::config::text::Table;
use crate::nf::rules::{RuleSet, RuleSetError};
use serde::Deserialize;

pub(super) const ACCESS_LIST_TABLE: Table = ("access-list", &["rules"]);
pub(super) const POLICER_TABLE: Table = ("policer", &["bits-per-s", "burst-bytes"]);

/// Most rules of a list. A later fragment is compared with each of them.
const RULES_MAX: usize = 1024;
const BITS_PER_S_MIN: u64 = 8_000;
const BITS_PER_S_MAX: u64 = 1_000_000_000_000;
/// The default burst is the traffic of a tenth of a second, and at least ten full packets.
const BURSTS_PER_S: u64 = 10;
const BURST_BYTES_USUAL: u64 = 15_000;
const BURST_BYTES_MIN: u64 = 1_500;
const BURST_S_MAX: u64 = 60;

/// Rules that decide on each packet by itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AccessList {
    /// The rules, in the language of the firewall. A packet that none matches passes.
    pub rules: Vec<String>,
}

/// A limit on what a tenant sends to all nodes together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Policer {
    /// The rate, in bits of IP packets.
    pub bits_per_s: u64,
    /// What may come at once after a pause.
    pub burst_bytes: Option<u64>,
}

impl Policer {
    #[doc(hidden)]
    pub fn bytes_per_s(self) -> f64 {
        self.bits_per_s as f64 / 8.0
    }

    /// Returns the time in which the rate carries the burst. So a share of the rate has the same
    /// share of the burst.
    pub(crate) fn burst_ns(self) -> u64 {
        let usual = (self.bits_per_s / 8 / BURSTS_PER_S).max(BURST_BYTES_USUAL);
        (self.burst_bytes.unwrap_or(usual) as f64 / self.bytes_per_s() * 1e9) as u64
    }
}

impl TenantFile {
    /// Returns the rules of the access list, if it has any.
    pub(crate) fn access_rules(&self) -> Result<Option<RuleSet>, TenantError> {
        const KEY: &str = "access-list.rules";
        let Some(AccessList { rules }) = &self.access_list else { return Ok(None) };
        require(rules.len() <= RULES_MAX, KEY, || {
            format!("has {} rules: join them by lists into at most {RULES_MAX}", rules.len())
        })?;
        let list = RuleSet::parse(rules).map_err(|error| match error {
            RuleSetError::Rule { number, text, error } => TenantError::at(
                format!("{KEY}.{}", number - 1),
                format!("rule {number} of the access list ('{text}'): {error}"),
            ),
            other => TenantError::at(KEY, other),
        })?;
        require(list.all().iter().all(|rule| rule.domains.is_none()), KEY, || {
            "has a rule with `domain`: move it to the firewall, which follows connections".into()
        })?;
        let logged = list.all().iter().position(|rule| rule.logs);
        require(logged.is_none(), KEY, || {
            "has a rule with `log`: remove that word. `nearstate watch` shows denied packets".into()
        })?;
        Ok((!rules.is_empty()).then_some(list))
    }

    pub(super) fn check_filters(&self) -> Result<(), TenantError> {
        self.access_rules()?;
        let Some(Policer { bits_per_s, burst_bytes }) = self.policer else { return Ok(()) };
        let is_rate = (BITS_PER_S_MIN..=BITS_PER_S_MAX).contains(&bits_per_s);
        require(is_rate, "policer.bits-per-s", || {
            format!("is {bits_per_s}: use {BITS_PER_S_MIN} to {BITS_PER_S_MAX}")
        })?;
        let most = bits_per_s / 8 * BURST_S_MAX;
        let is_burst = burst_bytes.is_none_or(|it| (BURST_BYTES_MIN..=most).contains(&it));
        require(is_burst, "policer.burst-bytes", || {
            format!("must be from {BURST_BYTES_MIN} to {most} at this rate")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_lists_and_policers_are_refused_with_their_line() {
        let head = "name = 'red'\nrouter.inside = { vlan = 5, addresses = ['10.1.0.1/24'] }\n\
                    vpn = { distinguisher = '1:1', targets = ['1:1'] }\n";
        let many = format!("[access-list]\nrules = {:?}", ["deny in any"; RULES_MAX + 1]);
        for (text, said) in [
            ("[access-list]\nrules = ['deny up any']", "line 5: rule 1 of the access list"),
            ("[access-list]\nrules = ['deny in any log']", "remove that word"),
            (&many, "has 1025 rules"),
            ("[policer]\nbits-per-s = 10", "line 5: `policer.bits-per-s` is 10: use 8000"),
            ("[policer]\nbits-per-s = 8000\nburst-bytes = 10", "line 6: `policer.burst-bytes`"),
            ("[policer]\nburst-bytes = 2000", "bits-per-s"),
        ] {
            let error = TenantFile::parse(&format!("{head}{text}")).unwrap_err().to_string();
            assert!(error.contains(said), "{error}");
        }
    }
}

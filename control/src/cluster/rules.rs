//! Lists the firewall's rules with their counters.

use super::document::DocumentError;
use super::files::ChainInForce;
use super::settings::SettingsError;
use crate::blocking::blocking;
use crate::client::{ClusterClient, RequestError};
use nearstate_nf_node::extension::short_label;
use nearstate_nf_node::service::live::{CounterFilter, LIST_MAX};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The names under which the firewall counts the decisions of rules.
const COUNTERS: [&str; 2] = ["allowed", "denied"];

/// The firewall's rules. The first one that matches decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct RuleList {
    /// The version of the settings.
    pub version: u64,
    /// The rules of the document, and then those of its `rules_file`.
    pub rules: Vec<ListedRule>,
    /// Names of the members that did not answer. The counts lack theirs.
    pub no_answer: Vec<String>,
}

/// A rule of the firewall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Rule)]
#[non_exhaustive]
pub struct ListedRule {
    /// The place in the list, from 1. It changes when earlier rules come or go.
    pub position: usize,
    /// The text.
    pub rule: String,
    /// The word behind `name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Allowed flows or denied packets, over all running nodes. Missing if nodes count no rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

impl RuleList {
    /// Keeps the rules that contain a text, in any letter case.
    pub fn keep_matching(&mut self, text: &str) {
        let text = text.trim().to_lowercase();
        self.rules.retain(|listed| listed.rule.to_lowercase().contains(&text));
    }
}

impl ClusterClient {
    /// Returns the rules in force.
    ///
    /// # Errors
    /// If the cluster has no settings, or no node answers.
    pub async fn rules(&self) -> Result<RuleList, SettingsError> {
        let ChainInForce { version, mut chain } = self.chain_in_force().await?;
        // The list does not depend on the elements of sets.
        chain.sets.iter_mut().for_each(|set| set.file = None);
        self.fetch_files(&mut chain).await?;
        let firewall = chain.firewall.clone().unwrap_or_default();
        let all = blocking(move || chain.rule_set()).await.map_err(DocumentError::from)?;
        let mut no_answer = Vec::new();
        let mut counts = None;
        if firewall.counts(&all) {
            counts = Some(self.counts_by_label(&mut no_answer).await?);
        }
        let rules = all.all().iter().enumerate().map(|(at, rule)| ListedRule {
            position: at + 1,
            rule: firewall.rules.get(at).map_or(rule.text(), String::as_str).to_owned(),
            name: rule.name().map(str::to_owned),
            // Of two equal rules, only the first one can match.
            count: counts
                .as_mut()
                .map(|counts| counts.remove(&short_label(rule.label())).unwrap_or(0)),
        });
        Ok(RuleList { version, rules: rules.collect(), no_answer })
    }

    async fn counts_by_label(
        &self,
        no_answer: &mut Vec<String>,
    ) -> Result<BTreeMap<String, u64>, RequestError> {
        let mut filter = CounterFilter::default();
        "firewall".clone_into(&mut filter.function);
        let mut counts = BTreeMap::new();
        let mut after = None;
        loop {
            let page = self.function_counters(&filter, after, LIST_MAX).await?;
            let own = page.counters.into_iter().filter(|it| COUNTERS.contains(&&*it.name));
            counts.extend(own.map(|counter| (counter.label, counter.value)));
            no_answer.retain(|name| !page.no_answer.contains(name));
            no_answer.extend(page.no_answer);
            after = page.next;
            if after.is_none() {
                return Ok(counts);
            }
        }
    }
}

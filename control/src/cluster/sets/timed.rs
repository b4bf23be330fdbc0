//! Lists and changes the elements of a set that expire.

use crate::blocking::blocking;
use crate::client::{ClusterClient, To};
use crate::cluster::settings::SettingsError;
use nearstate_nf_node::config::chain::SetConfig;
use nearstate_nf_node::config::feeds::timed::{self, TimedChange};
use nearstate_nf_node::config::feeds::{FeedId, prefix_of};
use nearstate_nf_node::service::feeds::{FeedQuestion, TIMED_MAX};
use nearstate_placement::messages::pages::PageCopy;
use nearstate_store::host::clock::wall_ms;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// Timed elements of a set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TimedList {
    /// The number of all.
    pub size: usize,
    /// The elements, with the earliest end first.
    pub elements: Vec<TimedElement>,
}

/// An element that expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TimedElement {
    /// Its end, in seconds since 1970.
    pub expires_s: u64,
    /// An address, a prefix or a range.
    pub element: String,
}

/// A change of a set's timed elements.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct TimedOrder {
    /// Elements that the set loses, as far as they are timed.
    pub remove: Vec<String>,
    /// Elements that it gets after that. One that it has gets the new time.
    pub add: Vec<String>,
    /// Their time, if it is not the set's `timeout_s`.
    #[schema(minimum = 1, maximum = 4294967295_u32, format = Int64)]
    pub timeout_s: Option<u32>,
    /// Whether to end the open flows that the rules deny afterwards.
    pub end_denied_flows: bool,
    /// Whether to check the change only.
    pub dry_run: bool,
}

/// The outcome of such a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TimedReport {
    /// The number of added or renewed elements.
    pub added: usize,
    /// Their time.
    pub timeout_s: u32,
    /// Those of them that the set's `except` overrules, in whole or in part.
    pub excepted: Vec<String>,
    /// The number of open flows that were ended.
    pub ended_flows: usize,
    /// Whether all nodes use the change already, and all have ended their flows.
    pub is_complete: bool,
}

/// Divides a change into questions. An element that returns is not removed first.
fn steps_of(removed: &[String], added: &[String], timeout_s: u32) -> Vec<TimedChange> {
    let step =
        |remove: &[_], add: &[_]| TimedChange { remove: remove.into(), add: add.into(), timeout_s };
    if removed.len() + added.len() <= TIMED_MAX {
        return vec![step(removed, added)];
    }
    let returning = BTreeSet::from_iter(added);
    let removed = Vec::from_iter(removed.iter().filter(|it| !returning.contains(it)).cloned());
    let removals = removed.chunks(TIMED_MAX).map(|some| step(some, &[]));
    removals.chain(added.chunks(TIMED_MAX).map(|some| step(&[], some))).collect()
}

fn excepted_among(set: &SetConfig, added: &[String]) -> Result<Vec<String>, SettingsError> {
    let mut exceptions = set.clone();
    exceptions.elements = core::mem::take(&mut exceptions.except);
    exceptions.file = None;
    let exceptions = exceptions.content().map_err(SettingsError::Set)?;
    Ok(added.iter().filter(|it| exceptions.overlaps(it)).cloned().collect())
}

impl ClusterClient {
    /// Returns the table of a set, without the content of its file and its feeds.
    #[doc(hidden)]
    pub async fn set_table(&self, name: &str) -> Result<SetConfig, SettingsError> {
        let found =
            self.chain_in_force().await?.chain.sets.into_iter().find(|it| it.is_named(name));
        found.ok_or_else(|| SettingsError::NoSet(name.to_owned()))
    }

    /// Returns those of some elements of which a set has a part without a time.
    #[doc(hidden)]
    pub async fn lasting_among(
        &self,
        name: &str,
        elements: &[String],
    ) -> Result<Vec<String>, SettingsError> {
        let mut set = self.set_table(name).await?;
        set.timeout_s = 0;
        let lasting = self.with_content(0, set).await?.content;
        let mut all = timed::parse(elements).map_err(SettingsError::Timed)?;
        all.retain(|element| lasting.overlaps(element));
        Ok(all)
    }

    /// Returns at most `limit` timed elements of a set, after the first `offset`.
    ///
    /// # Errors
    /// If there is no such set, or no node answers.
    pub async fn timed_elements(
        &self,
        name: &str,
        offset: usize,
        limit: usize,
    ) -> Result<TimedList, SettingsError> {
        let set = self.set_table(name).await?;
        let id = FeedId::of_timed(self.mark(), &set);
        let pages = self.pages(PageCopy::new(&id.prefix)).await?;
        let list = move || {
            let mut all = timed::elements(&id, &pages);
            all.retain(|_| set.timeout_s > 0);
            let wanted = all.iter().skip(offset).take(limit);
            let elements =
                wanted.map(|&(it, expires_s)| TimedElement { expires_s, element: it.into() });
            TimedList { size: all.len(), elements: elements.collect() }
        };
        Ok(blocking(list).await)
    }

    /// A node checks only one step, and the steps before a refused one would stay.
    async fn check_room(&self, set: &SetConfig, whole: TimedChange) -> Result<(), SettingsError> {
        let id = FeedId::of_timed(self.mark(), set);
        let pages = self.pages(PageCopy::new(&prefix_of(id.tenant))).await?;
        let planned = blocking(move || whole.changes(&id, &pages, wall_ms())).await;
        planned.map(drop).map_err(SettingsError::Timed)
    }

    /// Changes the timed elements of a set, without a version of the settings.
    ///
    /// # Errors
    /// If an element is wrong, the set is full or has no `timeout_s`, or no node answers. A part
    /// of the change may have taken effect if nodes fail, or others fill the set meanwhile.
    pub async fn change_timed(
        &self,
        name: &str,
        order: &TimedOrder,
    ) -> Result<TimedReport, SettingsError> {
        let set = self.set_table(name).await?;
        let timeout_s = order.timeout_s.unwrap_or(set.timeout_s);
        if set.timeout_s == 0 || timeout_s == 0 {
            let why = "timed elements need `timeout_s` in the set's table, and at least 1 s";
            return Err(SettingsError::Timed(why.to_owned()));
        }
        let removed = timed::parse(&order.remove).map_err(SettingsError::Timed)?;
        let added = timed::parse(&order.add).map_err(SettingsError::Timed)?;
        let mut report = TimedReport {
            added: added.len(),
            timeout_s,
            excepted: excepted_among(&set, &added)?,
            ended_flows: 0,
            is_complete: true,
        };
        let steps = steps_of(&removed, &added, timeout_s);
        if order.dry_run || steps.len() > 1 {
            let whole = TimedChange { remove: removed.clone(), add: added, timeout_s };
            self.check_room(&set, whole).await?;
        }
        if order.dry_run {
            return Ok(report);
        }
        for (left, change) in (0..steps.len()).rev().zip(steps) {
            let question =
                FeedQuestion::ChangeTimed { set: set.name.clone(), change, waits: left == 0 };
            report.is_complete = self.send(To::Any, &self.about(question)).await?.answer;
        }
        if order.end_denied_flows {
            let chain = self.chain_in_force().await?.chain;
            let mut earlier = chain.clone();
            let changed = earlier.sets.iter_mut().filter(|it| it.is_named(name));
            changed.for_each(|set| set.elements.extend_from_slice(&removed));
            let ended = self.end_refused_flows(chain, || Some(earlier)).await?;
            report.ended_flows = ended.flows;
            report.is_complete &= ended.no_answer.is_empty();
        }
        Ok(report)
    }
}

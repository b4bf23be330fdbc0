//! Draws the largest figures of a topic over time, with axes and a legend. Pure.
//!
//! The labels are HTML beside the picture, so they keep their size on a phone.

use super::history::{History, KEPT_MS, Sample, Topic, largest};
use super::sampler::INTERVAL;
use crate::dashboard::parts::{amount, bit_rate, utc};
use maud::{Markup, html};
use serde::Deserialize;
use std::collections::BTreeMap;

const LINES_MAX: usize = 6;
/// Samples within one such part of the period are drawn as their mean.
const COLUMNS: u64 = 240;
/// The steps between the labels of each axis.
const STEPS: u64 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::dashboard) enum Period {
    #[default]
    Hour,
    Day,
}

/// Maps times and values into a square of 100.
struct Axes {
    from_ms: u64,
    length_ms: u64,
    top: f64,
}

impl Topic {
    fn words(self, value: f64) -> String {
        if matches!(self, Self::Services | Self::Uplinks) { amount(value) } else { bit_rate(value) }
    }
}

/// Returns the least top of an axis with round and whole steps.
fn top_for(most: f64) -> f64 {
    let tops =
        (0..18).flat_map(|power| [1.0, 2.0, 5.0].map(|it| it * 10_f64.powi(power) * STEPS as f64));
    tops.into_iter().find(|it| *it >= most).unwrap_or(most)
}

fn value_of(sample: &Sample, name: &str) -> f64 {
    sample.values.get(name).copied().unwrap_or(0.0)
}

impl Axes {
    fn path(&self, samples: &[&Sample], name: &str) -> String {
        let column_ms = self.length_ms / COLUMNS;
        let mut path = String::new();
        for run in samples.chunk_by(|a, b| u128::from(b.at_ms - a.at_ms) < 2 * INTERVAL.as_millis())
        {
            for (at, column) in
                run.chunk_by(|a, b| a.at_ms / column_ms == b.at_ms / column_ms).enumerate()
            {
                let mean =
                    column.iter().map(|it| value_of(it, name)).sum::<f64>() / column.len() as f64;
                let x = (column[0].at_ms - self.from_ms) as f64 / self.length_ms as f64 * 100.0;
                let point = format!("{x:.1} {:.1}", 100.0 - mean / self.top * 100.0);
                // `h0` makes a single sample a dot.
                path += &if at == 0 { format!("M{point}h0") } else { format!("L{point}") };
            }
        }
        path
    }
}

/// Returns `None` if the topic has had no figure in the period.
pub(in crate::dashboard) fn graph(
    history: &History,
    topic: Topic,
    period: Period,
    now_ms: u64,
) -> Option<Markup> {
    let length_ms = if period == Period::Day { KEPT_MS } else { KEPT_MS / 24 };
    let from_ms = now_ms.saturating_sub(length_ms);
    let samples = history.since(topic, from_ms);
    let mut sums = BTreeMap::<&str, f64>::new();
    samples
        .iter()
        .flat_map(|it| &it.values)
        .for_each(|(name, value)| *sums.entry(name).or_default() += value);
    let mut names = Vec::from_iter(largest(sums, LINES_MAX).into_iter().map(|(name, _)| name));
    // A line keeps its colour when another one overtakes it.
    names.sort_unstable();
    let most = names
        .iter()
        .flat_map(|name| samples.iter().map(|it| value_of(it, name)))
        .reduce(f64::max)?;
    let axes = Axes { from_ms, length_ms, top: top_for(most) };
    let last = samples.last()?;
    let levels = (0..=STEPS).rev().map(|it| topic.words(axes.top * it as f64 / STEPS as f64));
    let times = (0..=STEPS).map(|it| utc(from_ms + length_ms * it / STEPS));
    Some(html! {
        .graph role="img" aria-label={ "The largest value is " (topic.words(most)) } {
            .levels { @for level in levels { span { (level) } } }
            svg viewBox="0 0 100 100" preserveAspectRatio="none" {
                path.grid d="M0 0h100M0 25h100M0 50h100M0 75h100M0 100h100" {}
                @for (at, name) in names.iter().enumerate() {
                    path class={ "n" (at) } d=(axes.path(&samples, name)) {}
                }
            }
            .times { @for time in times { span { (time[11..16]) } } }
        }
        ul.legend.small {
            @for (at, name) in names.iter().enumerate() {
                li class={ "n" (at) } {
                    span { span.dot {} (name) } b { (topic.words(value_of(last, name))) }
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_has_round_axes_and_a_gap_where_samples_are_missing() {
        let mut history = History::default();
        for (minute, value) in [(0, 1e9), (75, 2e6), (76, 7e6), (90, 4e6)] {
            history.push(Topic::Traffic, minute * 60_000, [("<a>".to_owned(), value)].into());
        }
        let drawn = |topic, period| graph(&history, topic, period, 120 * 60_000).map(|it| it.0);
        let hour = drawn(Topic::Traffic, Period::Hour).unwrap();
        for part in [">8 Mbit/s<", ">01:15<", "M25.0 75.0h0L26.7 12.5M50.0 50.0h0", "&lt;a&gt;"] {
            assert!(hour.contains(part), "{part}: {hour}");
        }
        assert!(drawn(Topic::Traffic, Period::Day).unwrap().contains(">2 Gbit/s<"));
        assert_eq!(drawn(Topic::Tenants, Period::Day), None);
    }
}

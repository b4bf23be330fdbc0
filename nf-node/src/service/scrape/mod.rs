//! Collects the values of metrics, and writes them in the text format of Prometheus.

mod family;

pub(crate) use family::{Definition, Kind, families};

use crate::commit_times::{BOUNDS_NS, Cumulative};
use core::fmt::Display;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Bucket, Histogram, Metric, MetricFamily, MetricType};
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TextEncoder};
use std::collections::BTreeMap;

/// One value of a metric.
struct Sample {
    /// Values of the family's labels, in their order.
    labels: Vec<String>,
    value: f64,
}

/// The values of one metric.
struct Series {
    definition: &'static Definition,
    samples: Vec<Sample>,
    /// The content of a histogram.
    durations: Option<Cumulative>,
}

/// Everything that one scrape reports, by the names of the metrics.
#[derive(Default)]
pub(crate) struct Scrape(BTreeMap<&'static str, Series>);

impl Scrape {
    pub(crate) fn add(
        &mut self,
        family: impl Into<&'static Definition>,
        labels: &[&dyn Display],
        value: u64,
    ) {
        self.add_real(family, labels, value as f64);
    }

    pub(crate) fn add_real(
        &mut self,
        family: impl Into<&'static Definition>,
        labels: &[&dyn Display],
        value: f64,
    ) {
        let labels = labels.iter().map(ToString::to_string).collect();
        self.series(family.into()).samples.push(Sample { labels, value });
    }

    pub(crate) fn add_durations(
        &mut self,
        family: impl Into<&'static Definition>,
        times: Cumulative,
    ) {
        self.series(family.into()).durations = Some(times);
    }

    fn series(&mut self, definition: &'static Definition) -> &mut Series {
        let empty = Series { definition, samples: Vec::new(), durations: None };
        self.0.entry(definition.name).or_insert(empty)
    }

    /// Returns all metrics as text.
    ///
    /// # Errors
    /// If a name or a label is invalid.
    pub(crate) fn text(&self) -> prometheus::Result<String> {
        let registry = Registry::new();
        for Series { definition, samples, durations } in self.0.values() {
            let Definition { name, kind, labels, help } = **definition;
            match kind {
                Kind::Counter => {
                    let counter = CounterVec::new(Opts::new(name, help), labels)?;
                    for Sample { labels, value } in samples {
                        counter.get_metric_with_label_values(labels)?.inc_by(*value);
                    }
                    registry.register(Box::new(counter))?;
                }
                Kind::Gauge => {
                    let gauge = GaugeVec::new(Opts::new(name, help), labels)?;
                    for Sample { labels, value } in samples {
                        gauge.get_metric_with_label_values(labels)?.set(*value);
                    }
                    registry.register(Box::new(gauge))?;
                }
                Kind::Histogram => {
                    let Some(times) = *durations else { continue };
                    let description = Desc::new(name.into(), help.into(), vec![], <_>::default())?;
                    registry.register(Box::new(CommitSeconds { description, times }))?;
                }
            }
        }
        TextEncoder::new().encode_to_string(&registry.gather())
    }
}

/// The durations of transactions as a histogram.
struct CommitSeconds {
    description: Desc,
    times: Cumulative,
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

impl Collector for CommitSeconds {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let (up_to, count, sum_ns) = self.times;
        let buckets = BOUNDS_NS.iter().zip(up_to).map(|(bound_ns, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(seconds(*bound_ns));
            bucket.set_cumulative_count(count);
            bucket
        });
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(count);
        histogram.set_sample_sum(seconds(sum_ns));
        let mut metric = Metric::default();
        metric.set_histogram(histogram);
        let mut family = MetricFamily::default();
        family.set_name(self.description.fq_name.clone());
        family.set_help(self.description.help.clone());
        family.set_field_type(MetricType::HISTOGRAM);
        family.set_metric(vec![metric]);
        vec![family]
    }
}

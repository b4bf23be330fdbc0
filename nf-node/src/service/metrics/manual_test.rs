//! Keeps the tables of docs/metrics.md equal to the definitions. `UPDATE_GOLDEN=1` writes them.

use super::families::Family;
use crate::config::test_node::{self, FIREWALL};
use crate::counters::{ACCESSES, CountKind, Event, ExtraEvent};
use crate::kernel_path::OffReason;
use crate::service::answers::counts::{KERNEL_COUNTS, LOAD_COUNTS, STORE_COUNTS};
use crate::service::features;
use crate::service::scrape::{Definition, Kind};
use crate::verdict::DropReason;
use nearstate_store::link::rdma::card_status::CardFallback;
use std::collections::BTreeSet;
use std::path::Path;

/// The page is written by hand up to this heading.
const FIRST_HEADING: &str = "## All metrics\n";

fn all_metrics() -> String {
    let mut text =
        format!("{FIRST_HEADING}\n| metric | kind | labels | meaning |\n|---|---|---|---|\n");
    let features = features::all(&test_node::config(FIREWALL));
    let of_features = features.iter().flat_map(|feature| feature.families());
    let mut names = BTreeSet::new();
    for Definition { name, kind, labels, help } in Family::ALL.iter().chain(of_features) {
        assert!(names.insert(name), "two metrics are called {name}");
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        text += &format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", "));
    }
    text
}

/// Lists the values of the only label of a metric, with their meanings.
fn label_values(heading: &str, family: Family, rows: Vec<(&str, String)>) -> String {
    let Definition { name, labels, .. } = <&Definition>::from(family);
    let mut text =
        format!("\n## {heading}\n\n| `{}` of `{name}` | meaning |\n|---|---|\n", labels[0]);
    for (value, meaning) in rows {
        text += &format!("| `{value}` | {meaning} |\n");
    }
    text
}

fn counts_of(wanted: CountKind) -> Vec<(&'static str, String)> {
    let events = Event::ALL.iter().map(|event| (event.name(), event.kind(), event.meaning()));
    let events =
        events.chain(ExtraEvent::ALL.iter().map(|it| (it.name(), it.kind(), it.meaning())));
    let events =
        events.chain(KERNEL_COUNTS.iter().map(|it| (it.name, CountKind::Counter, it.help)));
    let events = events.chain(LOAD_COUNTS.iter().map(|it| (it.name, it.kind, it.help)));
    let all = events.chain(STORE_COUNTS.iter().map(|count| (count.name, count.kind, count.help)));
    all.filter(|(_, kind, _)| *kind == wanted).map(|(name, _, help)| (name, help.into())).collect()
}

fn tables() -> String {
    let ways = ACCESSES.iter().map(|way| (way.name, way.meaning.into()));
    let fallbacks = CardFallback::ALL.iter().map(|reason| (reason.name(), reason.to_string()));
    let drops = DropReason::ALL.iter().map(|reason| (reason.name(), reason.meaning().into()));
    let off = OffReason::ALL.iter().map(|reason| (reason.name(), reason.meaning().into()));
    [
        all_metrics(),
        label_values("Events", Family::Events, counts_of(CountKind::Counter)),
        label_values("Conditions", Family::Conditions, counts_of(CountKind::Gauge)),
        label_values("Ways of reads", Family::StateReads, ways.collect()),
        label_values("Reads over TCP instead of RDMA", Family::RdmaFallbacks, fallbacks.collect()),
        label_values("Nodes without a kernel path", Family::KernelPathOff, off.collect()),
        label_values("Dropped packets", Family::DroppedPackets, drops.collect()),
    ]
    .concat()
}

#[test]
fn the_manual_lists_all_metrics() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (head, _) = page.split_once(FIRST_HEADING).expect("the page has its first heading");
    let expected = format!("{head}{}", tables());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(page == expected, "docs/metrics.md is out of date: UPDATE_GOLDEN=1 writes it");
    }
}

//! `nearstate inspect`: runs rules over a capture, in the pipe of one node or on a cluster.
//!
//! The lines of EVE go to the caller's sink, and all else to standard error. [`inspect`] needs
//! nothing of the demo, so the container image has it.

pub(crate) mod mending;
mod on_cluster;
pub(crate) mod settings;

pub use mending::Mender;
pub use on_cluster::{InspectCluster, inspect_on_cluster};
pub use settings::{InspectSettings, Midstream};

use crate::demo::DemoError;
use nearstate_measure::local_node::{Line, LocalReplay};
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::frame::FRAME_BYTES;
use nearstate_nf_node::port::capture::{CaptureError, CaptureReader, CapturedPacket, Restoring};
use nearstate_nf_node::service::signatures_of;
use nearstate_nf_node::state::baseline::BaselineError;
use nearstate_nf_node::{Counters, DropReason};
use nearstate_placement::Side;
use nearstate_text::counted;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Counters of the functions that mean that bytes were not inspected, with their words.
const BLIND_SPOTS: [(&str, &str); 3] = [
    ("gaps", "holes in streams that the capture never fills"),
    ("passed-unseen", "flows or datagrams that a bound of memory has left unseen"),
    ("limits-reached", "packets that reached a limit of the inspection"),
];

/// Why an inspection has failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The rules or the variables cannot be used.
    #[error("{0}")]
    Rules(String),
    /// The nodes of a cluster cannot read a rule file for themselves.
    #[error("--nodes needs a regular file, which {} is not: save the rules first", .0.display())]
    NoFile(PathBuf),
    /// The capture cannot be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// There is no memory for the table of flows.
    #[error(transparent)]
    Table(#[from] BaselineError),
    /// The cluster has failed.
    #[error(transparent)]
    Cluster(#[from] DemoError),
    /// The sink takes no line.
    #[error("the alerts cannot be written: {0}")]
    Output(io::Error),
}

/// Inspects a capture at one node, and writes each alert as soon as it is raised.
///
/// # Errors
/// If the rules or the capture cannot be used, or the sink fails.
pub fn inspect(
    settings: &InspectSettings,
    capture: &Path,
    sink: &mut dyn Write,
) -> Result<(), InspectError> {
    let mut source = Source::open(capture, FRAME_BYTES, settings.verifies_checksums)?;
    let mut replay = LocalReplay::new(load_rules(settings)?)?;
    let mut alerts = 0;
    let mut write = |lines: Vec<Line>, mender: &Mender| {
        alerts += lines.iter().filter(|line| line.text.contains(r#""event_type":"alert""#)).count();
        let mut texts = lines.into_iter().map(|line| mender.with_originals(line.text));
        texts.try_for_each(|text| writeln!(sink, "{text}")).map_err(InspectError::Output)
    };
    while let Some((side, packet)) = source.next()? {
        write(replay.send(side, &packet.bytes, packet.time_ns), &source.mender)?;
    }
    write(replay.finish(), &source.mender)?;
    sink.flush().map_err(InspectError::Output)?;
    source.tell();
    tell_blind_spots(&replay.node.counters);
    tell_totals(source.reader.packets(), alerts);
    Ok(())
}

/// Builds the chain, and tells which rules it skips.
fn load_rules(settings: &InspectSettings) -> Result<Chain, InspectError> {
    let (config, chain) = settings::built(settings.chain())?;
    if let Some(rules) = signatures_of(&config) {
        rules.first_skipped.iter().for_each(|rule| eprintln!("{rule}"));
        if let more @ 1.. = rules.skipped - rules.first_skipped.len() as u64 {
            eprintln!("ips skips {more} more");
        }
        eprintln!("{rules}");
    }
    Ok(chain)
}

fn tell_blind_spots(counters: &Counters) {
    tell_drops(counters.snapshot().drop_reasons());
    for (name, words) in BLIND_SPOTS {
        if let count @ 1.. = counters.function_count(name) {
            eprintln!("{words}: {count}");
        }
    }
}

fn tell_drops(drops: impl Iterator<Item = (DropReason, u64)>) {
    for (reason, count) in drops.filter(|(_, count)| *count > 0) {
        let packets = counted(count as usize, "packet");
        eprintln!("not inspected, {}: {packets} ({})", reason.name(), reason.meaning());
    }
}

fn tell_totals(packets: u64, alerts: usize) {
    eprintln!("{}, {}", counted(packets as usize, "packet"), counted(alerts, "alert"));
}

/// The mended packets of a capture.
pub(crate) struct Source {
    reader: CaptureReader,
    mender: Mender,
}

impl Source {
    pub(crate) fn open(
        path: &Path,
        frame_bytes_max: usize,
        verifies: bool,
    ) -> Result<Self, CaptureError> {
        let restoring = Restoring { frame_bytes_max, fills_payload: true };
        let reader = CaptureReader::open(path)?.restoring(restoring);
        Ok(Self { reader, mender: Mender::new(verifies) })
    }

    /// Returns the next packet. A capture that ends in the middle of a record is read up to there.
    pub(crate) fn next(&mut self) -> Result<Option<(Side, CapturedPacket)>, CaptureError> {
        match self.reader.next().transpose() {
            Ok(packet) => Ok(packet.map(|mut it| (self.mender.mend(&mut it.bytes), it))),
            Err(error @ CaptureError::CutOff { .. }) => {
                eprintln!("{error}");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn tell(&self) {
        let all = [self.reader.restored().sentences(), self.mender.sentences()].concat();
        all.iter().for_each(|sentence| eprintln!("capture: {sentence}"));
    }
}

//! Writes the output files of a demo: captures of the forwarded packets, and the report.
//!
//! Before the run begins, [`check`] makes sure that every file can be written. It refuses to
//! overwrite the files that the run reads.

use crate::demo::packets::script::Script;
use crate::demo::sending::outcome::{Outcome, Outcomes};
use crate::demo::{DemoError, DemoPlan, JsonTo, Source};
use nearstate_nf_node::port::capture::{CaptureError, CaptureWriter};
use nearstate_nf_node::port::capture_output::CaptureFile;
use nearstate_placement::Side;
use nearstate_store::host::own_files::{self, PRIVATE, RunFiles};
use std::io;
use std::path::Path;

/// Names of the captures for each side, in the directory of `--out`.
const CAPTURES: [&str; 2] = ["inside.pcap", "outside.pcap"];
/// Name of the report in this directory.
const REPORT: &str = "report.json";

/// Creates the directory, and checks that each file can be written.
///
/// # Errors
/// If a file cannot be written, or writing it would destroy other data.
pub(crate) fn check(plan: &DemoPlan) -> Result<(), DemoError> {
    let mut run = match &plan.source {
        Source::Capture(path) => RunFiles::reading(path),
        Source::Generated(_) => RunFiles::default(),
    };
    if let Some(JsonTo::File(path)) = &plan.json {
        run.check(path).and_then(|()| try_file(path)).map_err(failed(path))?;
    }
    let Some(directory) = &plan.out else { return Ok(()) };
    own_files::make_directory(directory).map_err(failed(directory))?;
    let report = directory.join(REPORT);
    // The report may be the same file as `--json`, because both have the same content.
    run.check(&report).map_err(failed(&report))?;
    if let Some(JsonTo::File(path)) = &plan.json {
        run.add(path);
    }
    for path in CAPTURES.map(|name| directory.join(name)) {
        if path.symlink_metadata().is_ok() {
            CaptureFile::open(&path, &mut run)?;
        }
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> DemoError {
    move |source| DemoError::Write { path: path.to_owned(), source }
}

/// Opens a file that the user named, which may be a link or a pipe, without changing it.
fn try_file(path: &Path) -> io::Result<()> {
    std::fs::OpenOptions::new().append(true).create(true).open(path).map(drop)
}

/// Writes the forwarded packets, one capture per side, with the times at which they went in.
pub(crate) fn save(
    directory: &Path,
    script: &Script,
    outcomes: &Outcomes,
) -> Result<(), CaptureError> {
    let [inside, outside] = CAPTURES.map(|name| CaptureWriter::create(&directory.join(name)));
    let mut inside = inside?;
    let mut outside = outside?;
    for number in 0..script.len() as u32 {
        let Outcome::Left { side, frame } = outcomes.get(number) else { continue };
        let at_ns = script.at_us(number).saturating_mul(1_000);
        match side {
            Side::Inside => inside.write(at_ns, frame)?,
            Side::Outside => outside.write(at_ns, frame)?,
        }
    }
    inside.finish()?;
    outside.finish()
}

/// Writes the report beside the captures.
pub(crate) fn write_report(directory: &Path, json: &str) -> Result<(), DemoError> {
    let path = directory.join(REPORT);
    own_files::write(&path, PRIVATE, json.as_bytes()).map_err(failed(&path))
}

/// Writes the report to the file that the user named.
pub(crate) fn write_json(path: &Path, json: &str) -> Result<(), DemoError> {
    std::fs::write(path, json).map_err(failed(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::console::Console;
    use crate::demo::packets::capture::load;
    use crate::demo::packets::frames::Frames;
    use crate::demo::packets::script::FlowRoles;
    use nearstate_nf_node::DropReason;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_store::Endpoint;

    #[test]
    fn forwarded_packets_are_in_the_capture_of_their_side() {
        let directory = tempfile::tempdir().unwrap();
        let mut frames = Frames::default();
        for port in 1..=3 {
            let source = Endpoint::v4([10, 0, 0, 1], port);
            let frame = PacketBuilder::udp(source, Endpoint::v4([192, 0, 2, 1], 53)).build();
            frames.push(&frame, frame.len() as u32, u64::from(port));
        }
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        let mut outcomes = Outcomes::new(3);
        outcomes.left(0, Side::Outside, script.frame(0));
        outcomes.dropped(1, DropReason::NoState);
        outcomes.left(2, Side::Inside, script.frame(2));
        save(directory.path(), &script, &outcomes).unwrap();
        let console = Console::begin(true);
        let read = |name: &str| load(&directory.path().join(name), &console).unwrap().0;
        let inside = read("inside.pcap");
        let outside = read("outside.pcap");
        assert_eq!((inside.len(), inside.frame(0)), (1, script.frame(2)));
        assert_eq!((outside.len(), outside.frame(0)), (1, script.frame(0)));
        assert_eq!(outside.at_us(0), 1);
    }
}

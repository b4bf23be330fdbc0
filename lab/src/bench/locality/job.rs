//! One run of `nearstate bench locality`: its parts, the directory of its tables, and its files.

use super::plan::{choices, parts};
use super::results::Report;
use super::sweep::{self, Options};
use indicatif::{ProgressBar, ProgressStyle};
use nearstate_store::host::own_files::{self, BY_UMASK, RunFiles};
use std::error::Error;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Where the tables are, as in a node.
const MEMORY: &str = "/dev/shm";

/// Formats of the files with the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReportFormat {
    /// All figures.
    Json,
    /// The figures of all points.
    Csv,
    /// A page with plots.
    Html,
}

impl ReportFormat {
    fn render(self, report: &Report) -> String {
        match self {
            Self::Json => format!("{:#}\n", report.json()),
            Self::Csv => report.csv(),
            Self::Html => report.html(),
        }
    }
}

/// A measurement of the cost of remote state, ready to run.
#[derive(Debug)]
pub struct Sweep {
    options: Options,
    files: Vec<(ReportFormat, PathBuf)>,
    directory: TempDir,
}

impl Sweep {
    /// Selects the parts with `only` in their names, and checks that the files can be written.
    ///
    /// # Errors
    /// If no part has such a name, or a file or the directory of the tables cannot be created.
    pub fn prepare(
        is_quick: bool,
        only: &str,
        flows: u32,
        files: Vec<(ReportFormat, PathBuf)>,
    ) -> Result<Self, Box<dyn Error>> {
        let options =
            Options { parts: parts(is_quick, only), choices: choices(only), is_quick, flows };
        if options.parts.is_empty() && options.choices.is_empty() {
            let hint = if is_quick { ", or omit --quick, which leaves out some" } else { "" };
            return Err(format!(
                "no part of the measurement has \"{only}\" in its name; names are a function (nat, \
                 firewall, balancer, chain), a way to read (shm, tcp, rdma, 2us, 5us, 20us, 100us, \
                 detour, replica) and a burst size (1, 8, 32), or auto and a way to read{hint}"
            )
            .into());
        }
        check(&files)?;
        let directory = tempfile::Builder::new().prefix("nearstate-bench").tempdir_in(MEMORY);
        let directory =
            directory.map_err(|error| format!("cannot create tables in {MEMORY}: {error}"))?;
        Ok(Self { options, files, directory })
    }

    /// Returns the directory of the tables, which an interrupted program should remove.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Measures, and writes the files. Returns the results as text for a terminal.
    ///
    /// # Errors
    /// If nothing can be measured, or a file cannot be written.
    pub fn run(self) -> Result<String, Box<dyn Error>> {
        let bar = progress_bar();
        let measured = sweep::run(&self.options, self.directory.path(), &bar);
        bar.finish_and_clear();
        let report = measured?;
        for (format, path) in &self.files {
            let text = format.render(&report);
            own_files::write(path, BY_UMASK, text.as_bytes()).map_err(failed(path))?;
        }
        Ok(report.text())
    }
}

/// Checks before the measurement that all files can be written.
fn check(wanted: &[(ReportFormat, PathBuf)]) -> Result<(), Box<dyn Error>> {
    let mut files = RunFiles::default();
    for (_, path) in wanted {
        let is_new = !path.exists();
        files.open(path, BY_UMASK).map_err(failed(path))?;
        if is_new {
            // An interrupted measurement leaves no empty file.
            let _ = std::fs::remove_file(path);
        }
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| {
        // Errors of this program already say what to do.
        let is_own = error.kind() == std::io::ErrorKind::Other;
        let advice = if is_own { "" } else { "; name another file" };
        format!("cannot write {}: {error}{advice}", path.display())
    }
}

/// Returns a progress bar on standard error, which is hidden unless that is a terminal.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {percent:>3} %  {eta} left  {msg}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(1).with_style(style)
}

//! The result of an experiment: a text table, JSON, and a plot.

use super::check::{self, Case};
use super::error::LabError;
use crate::plot::Plot;
use nearstate_store::host::own_files::{self, BY_UMASK};
use nearstate_text::TextTable;
use std::path::{Path, PathBuf};

/// Width of the table in columns.
const WIDTH: usize = 100;

/// The result of an experiment.
pub struct LabReport {
    /// Name of the experiment.
    pub(crate) name: &'static str,
    pub(crate) table: TextTable,
    pub(crate) json: serde_json::Value,
    pub(crate) plot: Option<Plot>,
    /// `None` if the experiment only measures.
    pub(crate) cases: Option<Vec<Case>>,
}

impl LabReport {
    /// Returns a line for each failed case of the systems under test.
    pub fn failures(&self) -> Vec<String> {
        self.cases.as_deref().map(check::failures).unwrap_or_default()
    }

    /// Prints the table and writes `lab-NAME.json` and `lab-NAME.svg` into a directory.
    pub fn publish(&self, directory: &Path) -> Result<(), LabError> {
        print!("{}", self.table.render(WIDTH));
        std::fs::create_dir_all(directory).map_err(LabError::file(directory))?;
        let file = |ending| directory.join(format!("lab-{}.{ending}", self.name));
        let write = |path: PathBuf, text: &str| {
            own_files::write(&path, BY_UMASK, text.as_bytes()).map_err(LabError::file(&path))?;
            println!("wrote {}", path.display());
            Ok(())
        };
        write(file("json"), &format!("{:#}\n", self.json))?;
        match &self.plot {
            Some(plot) => write(file("svg"), &plot.draw()),
            None => Ok(()),
        }
    }
}

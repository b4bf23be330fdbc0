//! Prints the progress of the demo: a line with a time for each event, and a progress bar on
//! terminals.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::{IsTerminal, Write};
use std::time::Instant;

/// Redraws of the progress bar per second.
const REDRAWS_PER_S: u8 = 8;

/// Prints progress messages and the progress bar.
#[derive(Debug)]
pub(crate) struct Console {
    began: Instant,
    to_stderr: bool,
    bar: ProgressBar,
}

impl Console {
    /// Starts the output, on standard error if standard output is reserved for the report.
    pub(crate) fn begin(to_stderr: bool) -> Self {
        Self { began: Instant::now(), to_stderr, bar: ProgressBar::hidden() }
    }

    /// Prints an event with its time.
    pub(crate) fn log_event(&self, what: &str) {
        let line = format!("[{:8.3} s] {what}", self.began.elapsed().as_secs_f64());
        self.print(&line);
    }

    /// Prints text without a time.
    pub(crate) fn print(&self, text: &str) {
        // A closed output does not stop the demo.
        self.bar.suspend(|| {
            let _ = if self.to_stderr {
                writeln!(std::io::stderr(), "{text}")
            } else {
                writeln!(std::io::stdout(), "{text}")
            };
        });
    }

    /// Shows a progress bar for this many packets, if standard error is a terminal.
    pub(crate) fn begin_bar(&mut self, packets: u64) {
        if !std::io::stderr().is_terminal() {
            return;
        }
        let style = ProgressStyle::with_template("{bar:40} {percent:>3} %  {pos}/{len} packets")
            .unwrap_or_else(|_| ProgressStyle::default_bar());
        self.bar = ProgressBar::new(packets).with_style(style);
        self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_S));
    }

    /// Updates the progress bar.
    pub(crate) fn set_progress(&self, packets: u64) {
        self.bar.set_position(packets);
    }

    /// Removes the progress bar.
    pub(crate) fn end_bar(&mut self) {
        self.bar.finish_and_clear();
        self.bar = ProgressBar::hidden();
    }
}

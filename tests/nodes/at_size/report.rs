//! Runs the steps, goes on after failures, and prints the times of commands and requests.

use super::site::{Call, Site};
use super::steps::Step;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

const CALL_CHARS_MAX: usize = 84;

#[derive(Default)]
pub(super) struct Report {
    pub(super) failures: Vec<String>,
    calls: Vec<Call>,
}

impl Report {
    /// Runs a step, and returns whether it has passed.
    pub(super) fn run(&mut self, step: &Step, site: &mut Site) -> bool {
        let Step { name, run } = step;
        let began = Instant::now();
        let failure = catch_unwind(AssertUnwindSafe(|| run(site))).err().map(|panic| {
            let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let message = literal.or_else(|| panic.downcast_ref().cloned()).unwrap_or_default();
            format!("{name}: {message}\nthe last answer: {}", site.last_answer.borrow())
        });
        let verdict = if failure.is_some() { "FAILED" } else { "ok" };
        println!("{:>8.1} s  {verdict:<6}  {name}", began.elapsed().as_secs_f64());
        self.calls.extend(site.calls.take());
        let has_passed = failure.is_none();
        self.failures.extend(failure);
        has_passed
    }

    pub(super) fn print_times(&self) {
        println!("\n{:>9} {:>6} {:>12}  command or request", "seconds", "calls", "bytes");
        for Call { words, count, time, bytes } in &self.calls {
            let seconds = time.as_secs_f64();
            println!("{seconds:>9.2} {count:>6} {bytes:>12}  {words:.CALL_CHARS_MAX$}");
        }
    }
}

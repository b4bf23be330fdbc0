//! Handles readers of standard output and standard error that stall or fail.
//!
//! A command ends when it cannot print. A node goes on, because it writes through [`Output`].
//!
//! A reader may stall, such as a log collector on a slow disk, a pager or a log driver of
//! containers. A separate thread writes the lines from a bounded queue. Lines that find the queue
//! full are dropped, and the next line reports their number.

use crossbeam::channel::{Receiver, Sender, bounded};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// Maximum number of queued lines.
const LINES_MAX: usize = 4096;
/// Time that a process waits for the readers when it ends.
const READER_TIMEOUT: Duration = Duration::from_secs(1);
/// Exit code of a process that SIGPIPE ends.
pub(super) const EXIT_SIGPIPE: u8 = 128 + 13;

/// Ends the process when `println!` or `eprintln!` cannot write. They would panic.
pub(super) fn exit_on_failed_print() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.payload_as_str().unwrap_or_default();
        match text.strip_prefix("failed printing to ").and_then(|rest| rest.split_once(": ")) {
            Some(("stdout", reason)) => exit_after_failed_write("standard output", reason),
            Some(("stderr", reason)) => exit_after_failed_write("standard error", reason),
            _ => report(panic),
        }
    }));
}

/// Ends the process: quietly if the reader has closed its pipe (`| head`), otherwise with an error.
pub(super) fn exit_after_failed_write(stream: &str, reason: &str) -> ! {
    if reason.contains("Broken pipe") {
        std::process::exit(EXIT_SIGPIPE.into());
    }
    let _ = writeln!(io::stderr(), "error: cannot write to {stream}: {reason}");
    std::process::exit(1)
}

enum Message {
    Line(Vec<u8>),
    /// Asks for a confirmation that all earlier lines are written.
    Flush(Sender<()>),
}

/// A writer that never blocks. Each call of `write` must pass a whole line.
#[derive(Clone)]
pub(super) struct Output {
    queue: Sender<Message>,
    dropped: Arc<AtomicU64>,
}

impl Output {
    /// Starts the writing thread.
    pub(super) fn start(to: impl Write + Send + 'static) -> io::Result<Self> {
        Self::with_capacity(LINES_MAX, to)
    }

    fn with_capacity(lines: usize, to: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, messages) = bounded(lines);
        thread::Builder::new().name("output".to_owned()).spawn(move || write_all(&messages, to))?;
        Ok(Self { queue, dropped: Arc::default() })
    }

    /// Waits until all lines are written, or until the timeout if the reader has stalled.
    pub(super) fn finish(&self) {
        let (done, written) = bounded(1);
        if self.queue.send_timeout(Message::Flush(done), READER_TIMEOUT).is_ok() {
            let _ = written.recv_timeout(READER_TIMEOUT);
        }
    }
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        let mut text = Vec::new();
        if dropped > 0 {
            writeln!(text, "({dropped} lines are missing here: the reader did not take them)")?;
        }
        text.extend_from_slice(line);
        if self.queue.try_send(Message::Line(text)).is_err() {
            self.dropped.fetch_add(dropped + 1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(messages: &Receiver<Message>, mut to: impl Write) {
    for message in messages {
        // A closed reader is not a reason to end.
        let _ = match message {
            Message::Line(line) => to.write_all(&line).and_then(|()| to.flush()),
            Message::Flush(done) => {
                let _ = done.send(());
                Ok(())
            }
        };
    }
}

/// Calls `end` after a timeout, even if this thread blocks: the last message may meet a stalled
/// reader.
pub(super) fn end_after_timeout(end: fn()) {
    thread::spawn(move || {
        thread::sleep(READER_TIMEOUT);
        end();
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// A reader that takes one line per message on `go_on`.
    struct StallingReader {
        go_on: mpsc::Receiver<()>,
        written: mpsc::Sender<String>,
    }

    impl Write for StallingReader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            // An error means that the test has ended.
            let _ = self.go_on.recv();
            let _ = self.written.send(String::from_utf8_lossy(line).into_owned());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_learns_how_many_lines_were_dropped() {
        let (go_on, waits) = mpsc::channel();
        let (written, lines) = mpsc::channel();
        let mut output =
            Output::with_capacity(2, StallingReader { go_on: waits, written }).unwrap();
        for number in 0..20 {
            output.write_all(format!("line {number}\n").as_bytes()).unwrap();
        }
        for _ in 0..2 {
            go_on.send(()).unwrap();
        }
        assert_eq!(lines.recv().unwrap(), "line 0\n");
        lines.recv().unwrap();
        // The queue has room again, now or in a moment.
        while output.dropped.load(Ordering::Relaxed) > 0 {
            output.write_all(b"the last line\n").unwrap();
            thread::yield_now();
        }
        drop(go_on);
        output.finish();
        let rest: Vec<String> = lines.try_iter().collect();
        let last = rest.last().unwrap();
        assert!(last.starts_with('('), "{rest:?}");
        assert!(last.ends_with("the reader did not take them)\nthe last line\n"), "{rest:?}");
    }
}

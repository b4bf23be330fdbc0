//! A host of its own for servers that change their host, such as Docker and Kubernetes.
//!
//! The script `test-rig/enclosure` makes the namespaces and control groups. All processes in them
//! end with the test, also if it is killed. The functions panic if a step fails.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use tempfile::TempDir;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/enclosure");
/// How many lines of each server's log a failed test shows.
const LOG_LINES: usize = 15;

/// Namespaces with only a loopback interface, and an empty `/run` and `/var/lib`. Other paths,
/// such as temporary directories, are those of the test.
pub struct Enclosure {
    holder: Child,
    servers: Mutex<Vec<Server>>,
    directory: TempDir,
}

struct Server {
    process: Child,
    log: PathBuf,
}

impl Enclosure {
    /// Makes an enclosure. Needs root.
    #[must_use]
    pub fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut hold = Command::new(SCRIPT);
        hold.arg("hold").arg(directory.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = hold.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "the enclosure cannot be made");
        Self { holder, servers: Mutex::default(), directory }
    }

    /// A directory that has the same path inside and outside, and ends with the enclosure.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The id of a process in the network namespace, as `ip link add ... netns PID` takes it.
    #[must_use]
    pub fn pid(&self) -> u32 {
        fs::read_to_string(self.directory().join("pid")).unwrap().trim().parse().unwrap()
    }

    /// A command that runs inside, with an empty environment and the system's `PATH`.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(SCRIPT);
        command.arg("run").arg(self.directory()).arg(program).stdin(Stdio::null());
        command
    }

    /// Runs a line of shell that must succeed, and returns its standard output.
    pub fn run(&self, line: &str) -> String {
        self.attempt(line).unwrap_or_else(|said| panic!("{said}"))
    }

    /// Runs a line of shell in [`Self::directory`], and returns its standard output.
    ///
    /// # Errors
    /// The line and all its output, if it fails.
    pub fn attempt(&self, line: &str) -> Result<String, String> {
        let output = self.shell(line).output().unwrap();
        let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        if output.status.success() { Ok(out.into()) } else { Err(format!("{line}: {out}{err}")) }
    }

    /// Starts a line of shell in the background. A failed test shows the end of its output.
    pub fn serve(&self, name: &str, line: &str) {
        let log = self.directory().join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        let mut shell = self.shell(line);
        let process = shell.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        self.servers.lock().unwrap().push(Server { process, log });
    }

    /// A command that runs a line of shell in [`Self::directory`].
    #[must_use]
    pub fn shell(&self, line: &str) -> Command {
        let mut shell = self.command("bash");
        shell.args(["-e", "-o", "pipefail", "-c", line]).current_dir(self.directory());
        shell
    }
}

impl Drop for Enclosure {
    fn drop(&mut self) {
        // This closes the holder's input first.
        let _ = self.holder.wait();
        for Server { process, log } in self.servers.get_mut().into_iter().flatten() {
            let _ = process.wait();
            if std::thread::panicking() {
                let text = fs::read_to_string(&log).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
                eprintln!("--- {}\n{}", log.display(), last.join("\n"));
            }
        }
    }
}

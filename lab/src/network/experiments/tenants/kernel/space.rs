//! Network namespaces without a name.
//!
//! Only descriptors, sockets and processes keep them. So no end of this process leaves one behind.

use super::super::failed;
use crate::network::error::LabError;
use crate::network::namespaces::{expect, run_with_input};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Stdio};

/// A network namespace.
pub(super) struct Space(File);

impl Space {
    /// Lets a child create the namespace, because the system call needs `unsafe`.
    pub(super) fn new() -> Result<Self, LabError> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; read line"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        let ready = child.stdout.as_mut().expect("it is a pipe").read_exact(&mut [0]);
        let file = ready.and_then(|()| File::open(format!("/proc/{}/ns/net", child.id())));
        // This closes the child's input, which ends it.
        let said = child.wait_with_output().map_err(failed)?.stderr;
        let said = String::from_utf8_lossy(&said);
        let space =
            Self(file.map_err(|it| failed(format!("no namespace: {it}; {}", said.trim())))?);
        space.run("sysctl", &["-eqw", "net.ipv6.conf.default.disable_ipv6=1"])?;
        space.ip("link set lo up\n").map(|()| space)
    }

    /// Returns a path by which `ip` finds the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Runs `work` in a thread in the namespace. Its sockets and children stay there.
    pub(super) fn enter<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, LabError> + Send,
    ) -> Result<T, LabError> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))
                    .map_err(failed)?;
                work()
            });
            thread.join().expect("work in a namespace does not panic")
        })
    }

    /// Opens a socket in the namespace. Any thread can use it.
    pub(super) fn open<T: Send>(
        &self,
        open: impl FnOnce() -> std::io::Result<T> + Send,
    ) -> Result<T, LabError> {
        self.enter(|| open().map_err(LabError::socket))
    }

    /// Runs a program, and returns its output.
    pub(super) fn run(&self, program: &str, words: &[&str]) -> Result<String, LabError> {
        let output = self.enter(|| expect(Command::new(program).args(words)))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(super) fn ip(&self, lines: &str) -> Result<(), LabError> {
        self.enter(|| run_with_input(Command::new("ip").args(["-batch", "-"]), lines))
    }

    pub(super) fn nft(&self, rules: &str) -> Result<(), LabError> {
        self.enter(|| run_with_input(Command::new("nft").args(["-f", "-"]), rules))
    }

    pub(super) fn tc(&self, lines: &str) -> Result<(), LabError> {
        // `tc` writes to the file system of BPF, so it gets one that ends with it.
        let words = ["--mount", "sh", "-c", "mount -t bpf bpf /sys/fs/bpf && tc -batch -"];
        self.enter(|| run_with_input(Command::new("unshare").args(words), lines))
    }
}

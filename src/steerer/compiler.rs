//! Compiles the steering program on the host that runs it, with `clang` and the headers of libbpf.
//!
//! So the `nearstate` build needs neither, and the code fits the running kernel.

use nearstate_placement::steering::xdp;
use std::io;
use std::process::{Command, Stdio};
use thiserror::Error;

const PROGRAM: (&str, &str) = ("steer.bpf.c", xdp::PROGRAM);
const HEADER: (&str, &str) = ("slot.h", xdp::HEADER);

/// Why the steering program was not compiled.
#[derive(Debug, Error)]
pub(crate) enum CompileError {
    /// `clang` cannot be run.
    #[error(
        "the steering program is compiled on this host, and `clang` cannot be run ({0}): install \
         clang and libbpf-dev"
    )]
    NoCompiler(io::Error),
    /// `clang` reported an error.
    #[error("clang failed to compile the steering program (is libbpf-dev installed?): {0}")]
    Refused(String),
    /// The temporary files cannot be written.
    #[error("cannot write temporary files for the steering program: {0}")]
    NoPlace(io::Error),
}

/// Compiles the program and returns the object file.
pub(super) fn compile() -> Result<Vec<u8>, CompileError> {
    let directory = tempfile::tempdir().map_err(CompileError::NoPlace)?;
    let path = |name: &str| directory.path().join(name);
    for (name, text) in [PROGRAM, HEADER] {
        std::fs::write(path(name), text).map_err(CompileError::NoPlace)?;
    }
    let object = path("steer.o");
    // Directory of architecture-dependent headers on Debian.
    let headers = format!("-I/usr/include/{}-linux-gnu", std::env::consts::ARCH);
    let mut command = Command::new("clang");
    command.args(["-O2", "-g", "-Wall", "-Wextra", "-Werror", "-target", "bpf", &headers, "-c"]);
    command.arg(path(PROGRAM.0)).arg("-o").arg(&object).stdin(Stdio::null());
    let output = command.output().map_err(CompileError::NoCompiler)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(CompileError::Refused(said));
    }
    std::fs::read(object).map_err(CompileError::NoPlace)
}

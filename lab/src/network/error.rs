//! Errors of a lab, with advice for the user.

use super::config::LabConfigError;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why a lab command failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LabError {
    /// The user is not root.
    #[error(
        "a lab consists of network namespaces, which only root can create: run this as root (it \
         changes nothing outside them)"
    )]
    NotRoot,
    /// A required program is not installed.
    #[error(
        "`{0}` is not installed; install it (the script .ci/network-programs installs most \
        programs that a lab needs)"
    )]
    Missing(&'static str),
    /// The lab's name is invalid.
    #[error("\"{0}\" is not a valid lab name: use 1 to 24 letters, digits and hyphens")]
    Name(String),
    /// The configuration is invalid.
    #[error("the lab's configuration {}: {source}", path.display())]
    Config {
        /// The file.
        path: PathBuf,
        /// The error.
        source: LabConfigError,
    },
    /// The lab already exists.
    #[error("the lab \"{0}\" already exists: `nearstate lab down --name {0}` removes it")]
    IsUp(String),
    /// The lab does not exist.
    #[error("there is no lab \"{0}\": `nearstate lab up --name {0}` creates it")]
    NotUp(String),
    /// Another experiment is running.
    #[error(
        "another experiment is running in the lab \"{0}\": wait for its end, or use another \
        lab (--name)"
    )]
    Busy(String),
    /// A namespace of this name exists and does not belong to the lab.
    #[error(
        "the network namespace {0} already exists and does not belong to this lab: use another \
         --name"
    )]
    Taken(String),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// A command failed.
    #[error("`{command}` failed: {said}")]
    Command {
        /// The command line.
        command: String,
        /// Its error output.
        said: String,
    },
    /// A socket of the lab failed.
    #[error("a socket of the lab failed: {0}")]
    Socket(io::Error),
    /// Any other failure, with its description.
    #[error("{0}")]
    Failed(String),
}

impl LabError {
    pub(crate) const fn socket(error: io::Error) -> Self {
        Self::Socket(error)
    }

    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
}

//! A Docker Engine in an [`Enclosure`], and images that need no registry.
//!
//! Several engines can run at once. The functions panic if a step fails.

use crate::enclosure::Enclosure;
use crate::wait::eventually;
use std::path::{Path, PathBuf};

/// The root of the project.
pub const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The programs that an engine and its images need.
pub const PROGRAMS: &[&str] = &["dockerd", "containerd", "iptables", "busybox", "setcap", "strip"];
/// The name of the image that [`Engine::build_image`] builds.
pub const IMAGE: &str = "nearstate:latest";
/// The name of the image that [`Engine::build_busybox`] builds.
pub const BUSYBOX: &str = "busybox:stable";

/// A running Docker Engine with its usual settings. `docker` in its enclosure talks to it.
pub struct Engine {
    /// The engine's host.
    pub host: Enclosure,
}

impl Engine {
    /// Starts an engine on a host, with further arguments of `dockerd`.
    #[must_use]
    pub fn start(host: Enclosure, arguments: &str) -> Self {
        let engine = Self { host };
        engine.resume(arguments);
        engine
    }

    /// Starts the stopped engine, and waits until it answers.
    pub fn resume(&self, arguments: &str) {
        let sockets = format!("-H unix:///run/docker.sock -H unix://{}", self.socket().display());
        // Without `--dns`, the engine would name public resolvers to its containers.
        self.host.serve("dockerd", &format!("exec dockerd --dns 127.0.0.1 {sockets} {arguments}"));
        eventually(|| self.host.attempt("docker version"));
    }

    /// Stops the engine in good order. Its containers end, unless it has `--live-restore`.
    pub fn stop(&self) {
        self.host.run("pid=$(cat /run/docker.pid); kill $pid; tail --pid $pid -s 0.1 -f /dev/null");
    }

    /// The engine's socket for processes outside of its enclosure.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.host.directory().join("docker.sock")
    }

    /// Builds [`IMAGE`] with the project's Dockerfile and this program.
    pub fn build_image(&self, program: &Path) {
        let program = std::path::absolute(program).unwrap();
        self.host.run(&format!(
            "mkdir -p context/target
             cp '{PROJECT}'/{{Dockerfile,.dockerignore}} context
             '{PROJECT}/packaging/image-files' '{}' files
             tar --xattrs -C files -cf context/target/image.tar .
             DOCKER_BUILDKIT=1 docker build -q -t {IMAGE} --build-arg FILES=prebuilt context
             rm -r files context",
            program.display()
        ));
    }

    /// Builds [`BUSYBOX`] from Debian's `busybox-static`.
    pub fn build_busybox(&self) {
        self.host.run(&format!(
            "mkdir -p busybox/{{bin,etc,tmp}}
             cp /bin/busybox busybox/bin
             chroot busybox /bin/busybox --install /bin
             tar -C busybox -c . | docker import -c 'ENV PATH=/bin' - {BUSYBOX}"
        ));
    }
}

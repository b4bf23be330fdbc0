//! The disk of each node, and the limit that makes it slow.
//!
//! A disk is a loop device with a file system of its own, so a slow one delays no other process.
//! Its image is in memory, so the machine's own disk does not decide the result.
//! Only the mount namespace of one waiting process has it, and its image has no name. So it
//! vanishes with the processes of its host, also after a crash of the lab.

use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::system_under_test::{Daemon, until};
use rustix::fs::{major, minor};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of a disk. Its image is sparse.
const DISK_BYTES: u64 = 2 << 30;
/// The directory of the images, until they are mounted.
const IMAGES: &str = "/dev/shm";
/// The file of a control group with its limits of writes.
const LIMIT_FILE: &str = "blkio.throttle.write_iops_device";

pub(super) struct Disk {
    /// The directory in which the node sees the disk.
    pub(super) directory: PathBuf,
    host: Host,
    /// The node uses the machine's own disk if there is an error here.
    device: Result<Device, LabError>,
}

struct Device {
    /// The process that keeps the mount.
    holder: Daemon,
    /// Major and minor number, as control groups write them.
    number: String,
}

fn write(path: &Path, text: &str) -> Result<(), LabError> {
    std::fs::write(path, text).map_err(LabError::file(path))
}

impl Disk {
    pub(super) fn create(lab: &Lab, node: u16) -> Result<Self, LabError> {
        let host = Host::Node(node);
        let directory = lab.disk_directory().join(host.to_string());
        std::fs::create_dir_all(&directory).map_err(LabError::file(&directory))?;
        Ok(Self { device: Device::mount(lab, host, &directory), host, directory })
    }

    /// A command on the node's host that sees the disk. Its process id is that of the program.
    pub(super) fn command(&self, lab: &Lab, program: &str) -> Command {
        let Ok(device) = &self.device else { return lab.command(self.host, program) };
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--net", "--target", &device.holder.id().to_string(), program]);
        command
    }

    /// Creates the control group of slow processes, with a limit of writes to this disk.
    pub(super) fn limit(&self, lab: &Lab, writes_per_s: u32) -> Result<Limit, LabError> {
        let no_device = |why| LabError::Failed(format!("the nodes have no loop devices: {why}"));
        let device = self.device.as_ref().map_err(no_device)?.number.clone();
        let group = lab.disk_group();
        if !group.with_file_name(LIMIT_FILE).exists() {
            let why = "the machine has no control group `blkio` of version 1";
            return Err(LabError::Failed(why.to_owned()));
        }
        std::fs::create_dir_all(&group).map_err(LabError::file(&group))?;
        let limit = Limit { group, device };
        limit.set(writes_per_s).map(|()| limit)
    }
}

impl Device {
    fn mount(lab: &Lab, host: Host, directory: &Path) -> Result<Self, LabError> {
        find_program("nsenter")?;
        let file = tempfile::NamedTempFile::new_in(IMAGES).map_err(LabError::file(IMAGES))?;
        let image = file.path();
        file.as_file().set_len(DISK_BYTES).map_err(LabError::file(image))?;
        let mut format = Command::new(find_program("mkfs.ext4")?);
        expect(format.args(["-q", "-O", "^has_journal"]).arg(image))?;
        // `ip netns exec` gives its program a mount namespace.
        let mut command = lab.command(host, "sh");
        let script =
            "mount -o loop,discard,noinit_itable \"$0\" \"$1\" && rm \"$0\" && exec sleep inf";
        command.args(["-c", script]).arg(image).arg(directory);
        let log = format!("nodes/{host}.disk.log");
        let mut holder = Daemon::start(lab, command, &log)?;
        until("a disk", || Ok(!image.exists() || !holder.is_alive()))?;
        let seen = format!("/proc/{}/root{}", holder.id(), directory.display());
        let Ok(mounted) = std::fs::metadata(seen) else {
            let said = std::fs::read_to_string(lab.directory().join(log)).unwrap_or_default();
            return Err(LabError::Failed(said.trim().to_owned()));
        };
        Ok(Self { holder, number: format!("{}:{}", major(mounted.dev()), minor(mounted.dev())) })
    }
}

/// A limit on the writes to one disk. Dropping it ends the limit.
pub(super) struct Limit {
    group: PathBuf,
    device: String,
}

impl Limit {
    /// With 0 there is no limit.
    fn set(&self, writes_per_s: u32) -> Result<(), LabError> {
        write(&self.group.join(LIMIT_FILE), &format!("{} {writes_per_s}", self.device))
    }

    pub(super) fn apply_to(&self, process: u32) -> Result<(), LabError> {
        write(&self.group.join("cgroup.procs"), &process.to_string())
    }

    /// Returns the number of writes that have passed the limit.
    pub(super) fn writes(&self) -> u64 {
        let counts = std::fs::read_to_string(self.group.join("blkio.throttle.io_serviced"));
        let beginning = format!("{} Write ", self.device);
        let count = |line: &str| line.strip_prefix(&beginning)?.parse().ok();
        counts.unwrap_or_default().lines().find_map(count).unwrap_or(0)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        // `lab down` removes a group that is left.
        let _ = self.set(0);
        let members = std::fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
        for process in members.lines() {
            let _ = write(&self.group.with_file_name("cgroup.procs"), process);
        }
        let _ = std::fs::remove_dir(&self.group);
    }
}

//! Reads how many packets an interface of a lab's host has received.

use super::address_plan::Host;
use super::error::LabError;
use super::namespaces::Lab;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The counters of all interfaces in the namespace of the thread that opens the file.
const TABLE: &str = "/proc/thread-self/net/dev";
/// The kernel returns at most one page for each read, which holds the interfaces of any host.
const TABLE_BYTES: usize = 4096;

/// The counter of one interface. Any thread can read it, with one system call.
pub(crate) struct LinkCounter {
    table: File,
    interface: &'static str,
}

impl LinkCounter {
    pub(crate) fn open(lab: &Lab, host: Host, interface: &'static str) -> Result<Self, LabError> {
        Ok(Self { table: lab.at(host, || File::open(TABLE))?, interface })
    }

    /// Number of packets that the interface has received.
    pub(crate) fn received(&self) -> Result<u64, LabError> {
        self.column(1)
    }

    /// Number of bytes in these packets, with their Ethernet headers.
    pub(crate) fn received_bytes(&self) -> Result<u64, LabError> {
        self.column(0)
    }

    fn column(&self, column: usize) -> Result<u64, LabError> {
        let mut bytes = [0; TABLE_BYTES];
        let length = self.table.read_at(&mut bytes, 0).map_err(LabError::file(TABLE))?;
        let interface = self.interface;
        let count = received_in(&String::from_utf8_lossy(&bytes[..length]), interface, column);
        count.ok_or_else(|| LabError::Failed(format!("a host has no interface {interface}")))
    }
}

fn received_in(table: &str, interface: &str, column: usize) -> Option<u64> {
    let mut lines = table.lines().filter_map(|line| line.trim_start().split_once(':'));
    let (_, counts) = lines.find(|(name, _)| *name == interface)?;
    counts.split_whitespace().nth(column)?.parse().ok()
}

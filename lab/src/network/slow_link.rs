//! Slows down the link to the servers, so that the link and not the machine limits the downloads.
//! Then the cost of a failure is visible.
//!
//! Packets wait in a queue at the link, and none is dropped: the clients announce small TCP
//! windows, which together fill the link for 50 ms. Dropping the value restores the settings.

use super::address_plan::Host;
use super::config::DownloadsConfig;
use super::error::LabError;
use super::namespaces::{Lab, expect};

/// Time that all data in flight needs on the link.
const QUEUED_MS: u64 = 50;
/// Smallest useful TCP window: a few packets.
const WINDOW_BYTES_MIN: u64 = 8 << 10;
const RECEIVE_BUFFER: &str = "net.ipv4.tcp_rmem";

/// A slowed-down link.
pub(crate) struct SlowLink<'a> {
    lab: &'a Lab,
    /// The clients' earlier receive buffer setting.
    receive_buffer: String,
}

impl<'a> SlowLink<'a> {
    /// Limits the link to the configured speed. Returns `None` if the speed is unlimited.
    pub(crate) fn set(lab: &'a Lab, wanted: DownloadsConfig) -> Result<Option<Self>, LabError> {
        let DownloadsConfig { at_once, link_mbit_s, .. } = wanted;
        if link_mbit_s == 0 {
            return Ok(None);
        }
        let receive_buffer =
            expect(lab.command(Host::Clients, "sysctl").args(["-n", RECEIVE_BUFFER]))?;
        let receive_buffer = String::from_utf8_lossy(&receive_buffer.stdout).trim().to_owned();
        let link = Self { lab, receive_buffer };
        let under_way = u64::from(link_mbit_s) * 1_000_000 / 8 * QUEUED_MS / 1_000;
        let window = (under_way / u64::from(at_once)).max(WINDOW_BYTES_MIN);
        // The kernel announces half of its receive buffer as window.
        link.set_receive_buffer(&format!("4096 {0} {0}", window * 2))?;
        let rate = format!("{link_mbit_s}mbit");
        let limit = (window * 4 * u64::from(at_once)).to_string();
        let slow = ["tbf", "rate", &rate, "burst", "64k", "limit", &limit];
        expect(link.queue("replace").args(slow))?;
        Ok(Some(link))
    }

    fn set_receive_buffer(&self, receive_buffer: &str) -> Result<(), LabError> {
        let setting = format!("{RECEIVE_BUFFER}={receive_buffer}");
        expect(self.lab.command(Host::Clients, "sysctl").args(["-qw", &setting])).map(drop)
    }

    fn queue(&self, change: &str) -> std::process::Command {
        let mut command = self.lab.command(Host::Servers, "tc");
        command.args(["qdisc", change, "dev", "eth0", "root"]);
        command
    }
}

impl Drop for SlowLink<'_> {
    fn drop(&mut self) {
        // If the settings cannot be restored, they disappear with the lab.
        let _ = expect(&mut self.queue("del"));
        let _ = self.set_receive_buffer(&self.receive_buffer);
    }
}

//! An uplink with an MTU of 1400 bytes, as with PPPoE and tunnels.
//!
//! One server address gets no ICMP errors, as behind a firewall that drops them. A download from it
//! hangs unless the middle clamps the segment size. Dropping [`NarrowLink`] restores the links.

use super::address_plan::{Host, SERVER_DEAF};
use super::error::LabError;
use super::namespaces::Lab;
use std::fmt::Write;

const NARROW_MTU: u16 = 1400;
const USUAL_MTU: u16 = 1500;

/// See the module documentation.
pub(crate) struct NarrowLink<'a>(&'a Lab);

impl<'a> NarrowLink<'a> {
    /// Narrows the links between the middle and the outer router.
    pub(crate) fn set(lab: &'a Lab) -> Result<Self, LabError> {
        let link = Self(lab);
        link.set_mtu(NARROW_MTU)?;
        let rule = format!("ip daddr {SERVER_DEAF} icmp type destination-unreachable drop");
        lab.nft(
            Host::Servers,
            &format!(
                "flush ruleset\ntable ip deaf {{\n chain in {{\n  \
                 type filter hook input priority filter\n  {rule}\n }}\n}}\n"
            ),
        )?;
        Ok(link)
    }

    fn set_mtu(&self, mtu: u16) -> Result<(), LabError> {
        let mut outer = String::new();
        for number in 1..=self.0.config.nodes {
            writeln!(outer, "link set n{number} mtu {mtu}").expect("a string takes everything");
            self.0.ip(Host::Node(number), &format!("link set outside mtu {mtu}\n"))?;
        }
        self.0.ip(Host::Outer, &outer)
    }
}

impl Drop for NarrowLink<'_> {
    fn drop(&mut self) {
        // After an error, the settings end with the lab.
        let _ = self.set_mtu(USUAL_MTU);
        let _ = self.0.nft(Host::Servers, "flush ruleset\n");
    }
}

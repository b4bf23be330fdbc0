//! Programs an Open vSwitch by `ovs-ofctl`, so that it sends packets by the map.
//!
//! The rules of a new map or chain replace the old ones in one bundle, so each packet meets either
//! all old or all new rules. The switch keeps its rules when this process ends.

use super::SteererPlan;
use super::flows::{COUNTER, Wiring};
use super::links::{Fault, Faults, Port};
use super::program::Counts;
use nearstate_nf_node::service::ChainSteering;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use thiserror::Error;

/// The first OpenFlow version with bundles.
const PROTOCOL: &str = "--protocols=OpenFlow14";

/// Why the switch cannot be programmed.
#[derive(Debug, Error)]
pub(crate) enum SwitchError {
    /// `ovs-ofctl` is not installed.
    #[error("`ovs-ofctl` cannot be run ({0}): install openvswitch-switch")]
    NoProgram(#[from] io::Error),
    /// The switch rejected a command.
    #[error("the switch rejected the command: {0}")]
    Refused(String),
    /// The switch lacks a port on which packets are to arrive.
    #[error("the switch has no port `{0}`: correct --from")]
    NoPort(String),
}

/// An OpenFlow switch and its packet counters.
pub(super) struct Switch {
    /// Address of the switch, as `ovs-ofctl` takes it.
    at: String,
    wiring: Wiring,
    /// The owner of each slot, as [`Wiring::flows`] takes it.
    owners: Vec<u32>,
    /// The number of each port in use, by its name. The rules in the switch contain numbers.
    numbers: BTreeMap<String, u32>,
    is_old: bool,
    /// Packets counted when `is_old` last changed, and packets steered by an old map.
    seen: u64,
    by_old_map: u64,
}

impl Switch {
    /// Connects to a switch, which must have the ports on which packets arrive.
    pub(super) fn start(at: String, wiring: Wiring) -> Result<Self, SwitchError> {
        let (owners, numbers) = Default::default();
        let switch = Self { at, wiring, owners, numbers, is_old: false, seen: 0, by_old_map: 0 };
        let ports = switch.ports()?;
        match switch.wiring.from.iter().find(|from| Port::find(&ports, from).is_none()) {
            Some(from) => Err(SwitchError::NoPort(from.clone())),
            None => Ok(switch),
        }
    }

    /// Returns the faults of the plan's ports, or `None` if the switch does not answer. A replaced
    /// port is missing for one call, so the steerer writes the rules again.
    pub(super) fn follow_links(&mut self, plan: &SteererPlan) -> Option<Faults> {
        let ports = self.ports().ok()?;
        let mut faults = Faults::new();
        for name in plan.interfaces() {
            let known = self.numbers.remove(name);
            let port = Port::find(&ports, name);
            let Some(port) = port.filter(|it| known.is_none_or(|known| known == it.number)) else {
                faults.insert(name.clone(), Fault::Missing);
                continue;
            };
            self.numbers.insert(name.clone(), port.number);
            faults.extend((!port.is_up).then(|| (name.clone(), Fault::Down)));
        }
        // The switch rejects rules with unknown names.
        self.wiring.from.clone_from(&plan.from);
        self.wiring.from.retain(|from| self.numbers.contains_key(from));
        Some(faults)
    }

    fn ports(&self) -> Result<String, SwitchError> {
        self.run_ofctl(&["dump-ports-desc"], &[], "")
    }

    pub(super) fn set_owners(&mut self, owners: &[u32]) -> Result<(), SwitchError> {
        owners.clone_into(&mut self.owners);
        self.replace_flows()
    }

    pub(super) fn set_chain(&mut self, chain: &ChainSteering) -> Result<(), SwitchError> {
        self.wiring.chain.clone_from(chain);
        self.replace_flows()
    }

    fn replace_flows(&self) -> Result<(), SwitchError> {
        let flows = self.wiring.flows(&self.owners);
        self.run_ofctl(&["--bundle", "--names", "replace-flows"], &["-"], &flows).map(drop)
    }

    pub(super) fn set_old(&mut self, is_old: bool) -> Result<(), SwitchError> {
        if self.is_old != is_old {
            let packets = self.packets()?;
            if self.is_old {
                self.by_old_map += packets.saturating_sub(self.seen);
            }
            (self.is_old, self.seen) = (is_old, packets);
        }
        Ok(())
    }

    pub(super) fn counts(&mut self) -> Result<Counts, SwitchError> {
        self.set_old(false)?;
        let steered = self.packets()?.saturating_sub(self.by_old_map);
        Ok(Counts { steered, by_old_map: self.by_old_map, left_to_kernel: 0 })
    }

    /// Number of packets that matched the counting rules.
    fn packets(&self) -> Result<u64, SwitchError> {
        let mask = format!("{COUNTER}/-1");
        let said = self.run_ofctl(&["dump-aggregate"], &[&mask], "")?;
        let count = said.split([' ', ',']).find_map(|word| word.strip_prefix("packet_count="));
        count.and_then(|count| count.parse().ok()).ok_or(SwitchError::Refused(said))
    }

    fn run_ofctl(
        &self,
        before: &[&str],
        after: &[&str],
        text: &str,
    ) -> Result<String, SwitchError> {
        let mut command = Command::new("ovs-ofctl");
        command.arg(PROTOCOL).args(before).arg(&self.at).args(after);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        // If the program does not read all its input, its error output says why.
        let _ = child.stdin.take().expect("it is a pipe").write_all(text.as_bytes());
        let output = child.wait_with_output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(SwitchError::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

//! The kernel path of a simulated node. It belongs to the host, so it also forwards while the
//! process is paused or held up, and for a moment after a kill.
//!
//! K2: it forwards nothing after the last lease of its node, as an owner or as a follower.

use crate::evidence::follower_checks::Witness;
use crate::evidence::{SHARDS, Violation};
use crate::log::{self, Member};
use crate::processes::packet_half::{Ended, frame};
use crate::processes::routed_half::RoutedEnd;
use crate::traffic::test_flows::{PacketOutcome, SentPacket, name};
use crate::traffic::wires::{self, WireOutcome};
use crate::words;
use crate::world::host::ClockRate;
use nearstate_nf_node::Frame;
use nearstate_nf_node::kernel_path::StandIn;
use nearstate_store::Time;

/// Time after a kill for which Linux still runs the program.
const AFTER_KILL_NS: u64 = 30_000_000;

/// A node's interface at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Interface {
    pub(crate) member: Member,
    /// Number of the node's process.
    pub(crate) process: u64,
    /// The oldest version of the settings in the node's pipes.
    pub(crate) version: u64,
    /// The same for [`crate::traffic::wires::Tenant::Other`], if all pipes have it.
    pub(crate) tenant_version: Option<u64>,
    /// The end of the node's last lease, by its host's clock.
    pub(crate) lease_end: Time,
    /// The end of the owner's lease of each flow shard.
    pub(crate) owned_until: [Time; SHARDS as usize],
    pub(crate) kernel: Option<StandIn>,
    pub(crate) witness: Option<Witness>,
}

impl Interface {
    /// Gives a packet to the kernel path. Returns `None` if the packet is left to a pipe.
    pub(crate) fn forward(&self, now: Time, clock: ClockRate, sent: &SentPacket) -> Option<Ended> {
        let kernel = self.kernel.as_ref()?;
        let mut frame = frame(sent);
        kernel.forward(clock.shows(now), &mut frame).ok()?;
        self.check_entries(kernel, clock.shows(now), sent);
        let text =
            format!("{} leaves to {} in the kernel", name(sent.tag), words::side(frame.side));
        log::note_for(self.member, text);
        let left = PacketOutcome::Left(frame.side, frame.as_slice().to_vec());
        Some((now, sent.tag, self.version, left))
    }

    /// Does the same at a node with a router, where frames have tags.
    pub(crate) fn route(
        &self,
        now: Time,
        clock: ClockRate,
        sent: &SentPacket,
    ) -> Option<RoutedEnd> {
        let mut bytes = sent.frame.clone();
        let vlan = wires::remove_tag(&mut bytes).unwrap_or(0);
        let mut frame = Frame { side: sent.side, ..Frame::new() };
        frame.copy_from(&bytes).ok()?;
        let vlan = self.kernel.as_ref()?.route(clock.shows(now), vlan, &mut frame).ok()?;
        let side = frame.side;
        let text = format!("{} leaves to {} in the kernel", name(sent.tag), words::side(side));
        log::note_for(self.member, text);
        let mut frame = frame.as_slice().to_vec();
        wires::add_tag(&mut frame, vlan);
        let versions = [Some(self.version), self.tenant_version];
        let outcome = WireOutcome::Sent { side, frame, is_answer: false };
        Some(RoutedEnd { at: now, tag: sent.tag, versions, outcome })
    }

    /// Checks H1 for a packet that the kernel path has forwarded, if it did so as a follower.
    fn check_entries(&self, kernel: &StandIn, shown: Time, sent: &SentPacket) {
        if let Some(witness) = &self.witness
            && let Some((shard, spots)) = kernel.entries_for(&frame(sent))
            && shown >= self.owned_until[usize::from(shard.0) - 1]
        {
            witness.in_kernel(self.member, shard, &spots);
        }
    }

    /// Checks K2 for a packet that the kernel path has forwarded.
    pub(crate) fn check_lease(&self, now: Time, clock: ClockRate, tag: u64) -> Option<Violation> {
        (clock.shows(now) >= self.lease_end).then(|| {
            let what = name(tag);
            let at = words::seconds(now);
            let node = self.member.node;
            Violation {
                property: "K2",
                text: format!("{what} at {at} leaves {node} without a lease"),
            }
        })
    }
}

/// The interface of a killed process, while its kernel path is still attached.
#[derive(Debug)]
pub(crate) struct Remains {
    interface: Interface,
    until: Time,
}

impl Remains {
    /// Runs `kill`, which ends the process of an interface. Returns what remains of it.
    pub(crate) fn after(
        now: Time,
        interface: Option<Interface>,
        kill: impl FnOnce(),
    ) -> Option<Self> {
        match interface.as_ref().and_then(|interface| interface.kernel.as_ref()) {
            Some(kernel) => kernel.outlive(kill),
            None => kill(),
        }
        let interface = interface.filter(|interface| interface.kernel.is_some())?;
        Some(Self { interface, until: now.plus_ns(AFTER_KILL_NS) })
    }

    /// Returns the interface, unless the kernel has detached the program.
    pub(crate) fn interface(&self, now: Time) -> Option<Interface> {
        (now < self.until).then(|| self.interface.clone())
    }
}

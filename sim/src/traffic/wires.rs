//! The links of nodes with a router, and the tables of configurations that describe them.
//!
//! All hosts of an attachment are behind one gateway. Both tenants have the same networks and the
//! same gateways, so only the VLAN and the gateway's Ethernet address tell them apart.

use crate::traffic::frame_view::ETHERNET;
use core::fmt;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::builder::{DESTINATION_MAC, SOURCE_MAC};
use nearstate_placement::Side;
use nearstate_store::TenantId;

/// Offset of the EtherType, and of a tag.
const TYPE_AT: usize = ETHERNET - 2;
const TYPE_VLAN: [u8; 2] = [0x81, 0];
const TAG_BYTES: usize = 4;

/// A tenant with packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tenant {
    Default,
    /// The first tenant that the operator adds.
    Other,
}

impl Tenant {
    pub(crate) const BOTH: [Self; 2] = [Self::Default, Self::Other];

    pub(crate) const fn id(self) -> TenantId {
        TenantId(self as u16)
    }

    pub(crate) const fn name(self) -> &'static str {
        ["default", "acme"][self as usize]
    }

    pub(crate) const fn opposite(self) -> Self {
        Self::BOTH[1 - self as usize]
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An attachment of a router. The last three need zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Attachment {
    Inside,
    Outside,
    /// A second provider.
    Uplink,
    Dmz,
    Guests,
    Partner,
}

impl Attachment {
    pub(crate) const ALL: [Self; 6] =
        [Self::Inside, Self::Outside, Self::Uplink, Self::Dmz, Self::Guests, Self::Partner];

    pub(crate) const fn name(self) -> &'static str {
        ["inside", "outside", "uplink", "dmz", "guests", "partner"][self as usize]
    }

    pub(crate) const fn side(self) -> Side {
        match self {
            Self::Inside | Self::Dmz | Self::Guests => Side::Inside,
            Self::Outside | Self::Uplink | Self::Partner => Side::Outside,
        }
    }

    /// Returns the networks behind its gateway, of IPv4 and of IPv6.
    pub(crate) const fn networks(self) -> [&'static str; 2] {
        match self {
            Self::Inside => ["10.0.0.0/16", "2001:db8:1::/48"],
            Self::Outside | Self::Uplink => ["0.0.0.0/0", "::/0"],
            Self::Dmz => ["203.0.113.0/24", "2001:db8:2::/48"],
            Self::Guests => ["10.20.0.0/16", "2001:db8:3::/48"],
            Self::Partner => ["172.16.0.0/16", "2001:db8:4::/48"],
        }
    }
}

impl From<Side> for Attachment {
    fn from(side: Side) -> Self {
        if side == Side::Inside { Self::Inside } else { Self::Outside }
    }
}

/// An attachment of one tenant: an interface with a VLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wire {
    pub(crate) tenant: Tenant,
    pub(crate) attachment: Attachment,
}

impl Wire {
    /// The outside of the nodes, which a tenant may share.
    pub(crate) const SHARED: Self =
        Self { tenant: Tenant::Default, attachment: Attachment::Outside };

    pub(crate) const fn side(self) -> Side {
        self.attachment.side()
    }

    const fn vlan(self) -> Option<u8> {
        match (self.tenant, self.attachment) {
            (Tenant::Default, Attachment::Inside | Attachment::Outside) => None,
            (tenant, attachment) => Some(100 * tenant as u8 + attachment as u8),
        }
    }

    const fn gateway_mac(self) -> [u8; 6] {
        [2, 0, 0, 1, self.tenant as u8, self.attachment as u8]
    }

    /// Gives a frame the tag of this wire, if it has one.
    pub(crate) fn tag(self, mut frame: Vec<u8>) -> Vec<u8> {
        add_tag(&mut frame, self.vlan().map_or(0, u16::from));
        frame
    }

    /// Removes the tag of a frame. Also returns the wire, if the frame goes to that one's gateway.
    pub(crate) fn untag(side: Side, mut frame: Vec<u8>) -> (Option<Self>, Vec<u8>) {
        let vlan = remove_tag(&mut frame);
        let wires = |tenant| Attachment::ALL.map(|attachment| Self { tenant, attachment });
        let wire = Tenant::BOTH.into_iter().flat_map(wires).find(|it| {
            // A reset may return to the Ethernet source of its packet.
            let is_for_it =
                frame.starts_with(&it.gateway_mac()) || frame.starts_with(&SOURCE_MAC.0);
            it.side() == side && it.vlan().map(u16::from) == vlan && is_for_it
        });
        (wire, frame)
    }

    fn table(self) -> String {
        let Self { attachment, .. } = self;
        let name = attachment.name();
        let mut lines = vec![match attachment {
            Attachment::Inside | Attachment::Outside => format!("[router.{name}]"),
            _ => {
                let interface = Attachment::from(self.side()).name();
                let zone = if attachment == Attachment::Uplink { interface } else { name };
                format!(
                    "[[router.attachment]]\nname = '{name}'\nzone = '{zone}'\n\
                     interface = '{interface}'"
                )
            }
        }];
        lines.push(match self.vlan() {
            Some(vlan) => format!("vlan = {vlan}"),
            None => format!("mac = '{}'", mac_text(DESTINATION_MAC.0)),
        });
        let v4 = format!("100.64.{}.", attachment as u8);
        let v6 = format!("2001:db8:f00{}::", attachment as u8);
        let [to_v4, to_v6] = attachment.networks();
        let mac = mac_text(self.gateway_mac());
        lines.push(format!("addresses = ['{v4}1/24', '{v6}1/64']"));
        lines.push(format!("routes = ['{to_v4} via {v4}2', '{to_v6} via {v6}2']"));
        lines.push(format!("neighbours = ['{v4}2 at {mac}', '{v6}2 at {mac}']\n"));
        lines.join("\n")
    }
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.attachment.name(), self.tenant)
    }
}

/// Gives a frame the tag of a VLAN. VLAN 0 has none.
pub(crate) fn add_tag(frame: &mut Vec<u8>, vlan: u16) {
    if vlan != 0 {
        frame.splice(TYPE_AT..TYPE_AT, TYPE_VLAN.into_iter().chain(vlan.to_be_bytes()));
    }
}

/// Removes the tag of a frame, and returns its VLAN.
pub(crate) fn remove_tag(frame: &mut Vec<u8>) -> Option<u16> {
    let is_tagged = frame[TYPE_AT..ETHERNET] == TYPE_VLAN;
    let vlan = is_tagged.then(|| u16::from_be_bytes([frame[ETHERNET], frame[ETHERNET + 1]]))?;
    frame.drain(TYPE_AT..TYPE_AT + TAG_BYTES);
    Some(vlan)
}

fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Returns the tables of a router with these attachments.
pub(crate) fn router_tables(tenant: Tenant, attachments: &[Attachment]) -> String {
    attachments.iter().map(|&attachment| Wire { tenant, attachment }.table()).collect()
}

/// Returns the file of [`Tenant::Other`] with these attachments, quota of entries and `[chain]`.
pub(crate) fn tenant_file(attachments: &[Attachment], entries: u32, chain: &str) -> String {
    let router = router_tables(Tenant::Other, attachments);
    format!("name = '{}'\nquota.entries = {entries}\n{router}{chain}\n", Tenant::Other)
}

/// What a node with a router has done with a packet.
#[derive(Clone, Debug)]
pub(crate) enum WireOutcome {
    /// The frame has left, or a reset or an ICMP error in its place.
    Sent { side: Side, frame: Vec<u8>, is_answer: bool },
    /// `name` is the most exact name of the reason.
    Dropped { class: DropReason, name: &'static str, tells_sender: bool },
}

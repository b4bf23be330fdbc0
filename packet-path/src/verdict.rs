//! Possible results for a packet: closed lists, with one counter for each drop reason.

use core::fmt;

macro_rules! drop_reasons {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal,)*) => {
        /// Why a packet was dropped. Each reason has a counter. The names are stable, because the
        /// JSON report uses them as keys.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum DropReason { $($(#[doc = $doc])+ $name,)* }

        impl DropReason {
            /// All reasons in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the stable name in kebab-case.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns an explanation for operators, in one sentence.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+).trim_ascii(),)* }
            }
        }
    };
}

// Shared-memory ports report a reason by its number, also between releases. New reasons follow the
// others.
drop_reasons! {
    /// The frame is shorter than an Ethernet header.
    ShortEthernet = "short-ethernet",
    /// The frame is longer than a node's buffers.
    FrameTooLong = "frame-too-long",
    /// The capture holds only a part of the frame.
    CutShort = "cut-short",
    /// The frame has too many VLAN tags, or its last tag is incomplete.
    BadVlan = "bad-vlan",
    /// The frame belongs to a VLAN that the router does not serve: no attachment has the VLAN, or
    /// the chain lacks the attachment's zone.
    OtherVlan = "other-vlan",
    /// The frame is addressed to the Ethernet address of another station.
    OtherStation = "other-station",
    /// The frame comes from the Ethernet address that all nodes share: another node sent it, or the
    /// network has a loop.
    OwnFrame = "own-frame",
    /// The frame is neither IPv4 nor IPv6.
    NotIp = "not-ip",
    /// The IP version does not match the EtherType.
    BadIpVersion = "bad-ip-version",
    /// The IP header is longer than the frame, or its length field is invalid.
    BadIpHeader = "bad-ip-header",
    /// The length in the IP header is longer than the frame or shorter than the header.
    BadIpLength = "bad-ip-length",
    /// The IPv4 header checksum is wrong.
    BadIpChecksum = "bad-ip-checksum",
    /// The packet has an IP option that is refused (source route, record route, timestamp) or an
    /// option with an invalid length.
    BadIpOption = "bad-ip-option",
    /// The source or destination address is invalid on a network: loopback, unspecified, multicast
    /// source, broadcast, or the same endpoint twice.
    MartianAddress = "martian-address",
    /// The time to live (hop limit) is used up.
    TtlExpired = "ttl-expired",
    /// The destination is one that routers do not forward to: multicast, a network address or a
    /// link-local address.
    NotRouted = "not-routed",
    /// The destination is on the side that the packet came from.
    SameSide = "same-side",
    /// The packet is addressed to the router itself, which does not serve it.
    ToRouter = "to-router",
    /// There is no route to the destination.
    NoRoute = "no-route",
    /// The next hop does not answer ARP or neighbour discovery, or too many packets wait for such
    /// answers. Some of these packets were already counted as sent.
    NeighbourSilent = "neighbour-silent",
    /// The packet is longer than the MTU of the next link, and its sender forbids fragmentation.
    TooBig = "too-big",
    /// The packet has too many or invalid IPv6 extension headers.
    BadExtensionHeader = "bad-extension-header",
    /// The packet is a fragment, but only whole packets can be processed here.
    Fragment = "fragment",
    /// The fragment is empty, its length is not a multiple of eight bytes although more fragments
    /// follow, or it ends beyond the largest possible datagram.
    FragmentLength = "fragment-length",
    /// The first fragment does not hold the whole transport header.
    FragmentTiny = "fragment-tiny",
    /// A later TCP fragment would overwrite the end of the TCP header.
    FragmentTcpOffset = "fragment-tcp-offset",
    /// The packet is a fragment of an ICMP error, so the packet that it quotes cannot be read.
    FragmentIcmpError = "fragment-icmp-error",
    /// The fragment overlaps or contradicts others of its datagram, or an earlier fragment did.
    FragmentOverlap = "fragment-overlap",
    /// All bytes of the fragment have come before, in fragments with other boundaries.
    FragmentRepeated = "fragment-repeated",
    /// The fragments of the datagram come with too many gaps to keep track of them.
    FragmentScattered = "fragment-scattered",
    /// The first fragment of the datagram did not pass in time.
    FragmentNoFirst = "fragment-no-first",
    /// Too many later fragments already wait for their first fragments.
    FragmentsWaiting = "fragments-waiting",
    /// The later fragments of the datagram could not be translated in the same way as this first
    /// one.
    FragmentTranslation = "fragment-translation",
    /// The TCP header is incomplete, or its data offset is invalid.
    BadTcpHeader = "bad-tcp-header",
    /// The TCP flags are invalid, such as none at all, or SYN with FIN or RST.
    BadTcpFlags = "bad-tcp-flags",
    /// The UDP header is incomplete, or its length field is invalid.
    BadUdpHeader = "bad-udp-header",
    /// The ICMP header, or the packet that an ICMP error quotes, is incomplete.
    BadIcmpHeader = "bad-icmp-header",
    /// The TCP, UDP or ICMP checksum is wrong.
    BadChecksum = "bad-checksum",
    /// The source or destination port is 0.
    PortZero = "port-zero",
    /// The protocol number is invalid in this IP version: it belongs to an extension header or to
    /// the other version's ICMP.
    UnknownProtocol = "unknown-protocol",
    /// The ICMP message is neither an echo nor an error about a flow.
    IcmpType = "icmp-type",
    /// A rule denies the packet.
    RuleDenied = "rule-denied",
    /// The packet comes from outside or another zone, and no known flow or rule allows it.
    NoState = "no-state",
    /// The beginning of this TCP connection was not seen.
    TcpMidstream = "tcp-midstream",
    /// The state of the connection does not allow this TCP segment.
    TcpState = "tcp-state",
    /// The ICMP error is about an unknown flow.
    IcmpUnrelated = "icmp-unrelated",
    /// The packet comes from outside to a NAT address that has no mapping for it.
    NoMapping = "no-mapping",
    /// The packet comes from a remote endpoint that the mapping's inside host has not contacted,
    /// or calls the inside endpoint of a forward despite `refuses_direct_calls`.
    Filtered = "filtered",
    /// The source is one of the chain's own external endpoints: the address is forged, or the
    /// network has a loop.
    NatSource = "nat-source",
    /// The source belongs to the other side: the address is forged, or a route is wrong.
    SpoofedSource = "spoofed-source",
    /// A NAT cannot translate this packet: its checksum covers the addresses, or the other IP
    /// version has no equivalent.
    NoTranslation = "no-translation",
    /// No external port is free for this flow.
    PortsExhausted = "ports-exhausted",
    /// The subscriber has used up its port quota, or a function has reached a limit.
    QuotaReached = "quota-reached",
    /// The service has no available backend, or the connection's backend is removed.
    NoBackend = "no-backend",
    /// The shard's table is full, or a tenant has used this slot's share of its `quota.entries`.
    TableFull = "table-full",
    /// Too many packets already wait for the store.
    ParkingFull = "parking-full",
    /// The store did not answer in time.
    StoreUnavailable = "store-unavailable",
    /// The owner of the state has a full disk, and no other node took over in time.
    DiskFull = "disk-full",
    /// Other packets changed the state too often while this one was processed.
    Contention = "contention",
    /// The outgoing port had no room.
    OutputFull = "output-full",
    /// The outgoing port had no room before the packet's lease ended.
    LeaseOver = "lease-over",
    /// The store refused a transaction because of a software error. The log has details.
    StoreRefused = "store-refused",
    /// Another cluster of this name is running, or this one is silent, so it drops all packets.
    OtherCluster = "other-cluster",
    /// The packet is addressed to a service or NAT address, but nothing is served at this port.
    NotServed = "not-served",
    /// The frame holds several segments that its sender left to a network card to split, in a
    /// tunnel of an unknown type.
    NotSegmented = "not-segmented",
    /// The packet is a first fragment, but its slot already tracks the largest number of fragmented
    /// datagrams.
    FragmentsFull = "fragments-full",
    /// The packet is a UDP fragment without a checksum. IPv6 needs one, and it can only be computed
    /// from the whole datagram.
    FragmentNoChecksum = "fragment-no-checksum",
    /// All possible external addresses are in use by other inside hosts for this protocol and
    /// remote host.
    AddressTaken = "address-taken",
}

impl DropReason {
    /// Whether the sender gets a reset or an ICMP error. It would otherwise wait in vain.
    pub(crate) const fn tells_sender(self) -> bool {
        matches!(self, Self::NoBackend)
    }
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The decision of a network function about a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Continue with the next function, or send the packet.
    Forward,
    /// Undecided: commit the changes, then process the packet again. Only with at least one change.
    Commit,
    /// Undecided: the packet needs the first mapping that no other host has, among several
    /// ([`Candidate`](crate::functions::nat::nat44::by_address::Candidate)).
    Choose,
    /// Drop the packet and discard all changes that it requested.
    Drop(DropReason),
}

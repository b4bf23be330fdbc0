//! Why the kernel path leaves a packet to the pipe.

named_reasons! {
    /// Why the kernel path leaves a packet to the pipe. The names are stable.
    Doubt:
    /// The flow map has no line for the packet.
    NoLine = "no-line",
    /// The packet is not plain.
    NotPlain = "not-plain",
    /// The flow's last packet went to a packet thread, and later ones must not overtake it.
    Gate = "gate",
    /// The settings or the routes have changed since the line was written.
    Epoch = "epoch",
    /// The packet thread that wrote the line has stopped, a link is down, or the node is on
    /// standby.
    Deadline = "deadline",
    /// The router has no Ethernet address for the next hop, or its link is down.
    Hop = "next-hop",
    /// The packet is too long for the other link.
    TooLong = "too-long",
    /// The node has no lease for the flow's shard, neither as its owner nor as a follower.
    Lease = "lease",
    /// An entry of the flow has changed, moved or ended, or a change of it is under way.
    Stamp = "entry",
    /// The shard no longer holds the flow's slot.
    Slot = "slot",
    /// The detour to the flow's owner has ended, or the packet has already taken one.
    Detour = "detour",
}

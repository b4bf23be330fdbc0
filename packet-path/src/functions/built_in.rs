//! Declares firewall, NAT and balancer. A chain builds them itself, and calls them directly.

use crate::extension::{Definition, Loss, State, Term};
use crate::nf::state_key::KeyKind;
use crate::verdict::DropReason;

const fn state(kind: KeyKind, meaning: &'static str) -> State {
    State::new(kind as u8, kind.name(), meaning).lifetime(LIFETIME)
}

/// Lists fixed drop reasons.
macro_rules! reasons {
    ($($reason:ident),*) => { &[$(Term::of_reason(DropReason::$reason)),*] };
}

const LIFETIME: &str = "until it is unused for the time of its protocol and state in \
    [chain.timeouts]: tcp_established_s, tcp_transitory_s, udp_s, dns_s or icmp_s";

const NAT_REASONS: &[Term] = reasons![
    NoMapping,
    Filtered,
    TcpMidstream,
    IcmpUnrelated,
    NatSource,
    NoTranslation,
    PortsExhausted,
    QuotaReached,
    NotServed
];

const LOSSES: &[Loss] = &[
    Loss::of_node("its waiting packets, and a few seconds of packet counts; no flow"),
    Loss::of_majority("the shard's flows stop, and go on if a majority returns with its state"),
];

const MAPPINGS: &[State] = &[
    state(KeyKind::NatOut, "The external endpoint of an inside endpoint."),
    state(KeyKind::NatIn, "The inside endpoint that holds an external one."),
    state(KeyKind::NatFilter, "A remote end that may send to a mapping."),
];

pub(super) static FIREWALL: Definition =
    Definition::new("firewall", "Lets rules decide on new flows, and state on the rest.", |_| {
        Ok(())
    })
    .states(&[state(KeyKind::Firewall, "An allowed flow, with the state of its connection.")])
    .reasons(reasons![RuleDenied, NoState, TcpMidstream, TcpState, IcmpUnrelated])
    .losses(LOSSES);

pub(super) static NAT: Definition =
    Definition::new("nat", "Lets IPv4 hosts inside share external addresses.", |_| Ok(()))
        .states(MAPPINGS)
        .reasons(NAT_REASONS)
        .losses(LOSSES);

pub(super) static NAT64: Definition =
    Definition::new("nat64", "Lets IPv6 hosts inside reach IPv4 hosts.", |_| Ok(()))
        .states(MAPPINGS)
        .reasons(NAT_REASONS)
        .losses(LOSSES);

pub(super) static LOAD_BALANCER: Definition =
    Definition::new("load-balancer", "Spreads the flows of a service over backends.", |_| Ok(()))
        .states(&[
            state(KeyKind::Balance, "The backend of a client's flow."),
            state(KeyKind::BalanceReply, "The service that a backend answers a client for."),
            state(KeyKind::HairpinOut, "The source under which a client inside uses a service."),
            state(KeyKind::HairpinIn, "The client inside that has such a source."),
        ])
        .reasons(reasons![NoBackend, NotServed, NoState, TcpMidstream, IcmpUnrelated, NatSource])
        .losses(LOSSES);

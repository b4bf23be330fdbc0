//! Where the entries of firewall, NAT and balancer keep a tag, and their phase and lifetime for it.

use super::{Sender, Tag, TagPhase, sequence_number};
use crate::functions::balancer::balanced_life;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::entry_rules::without_counts;
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{self, Flow, FlowState};
use crate::functions::nat::mapping::{Grant, Mapping, Remote, is_apart};
use crate::functions::nat::mapping_life::Life;
use crate::nf::Changes;
use crate::nf::Packet;
use crate::nf::state_key::{KeyKind, SOURCE_OF_CLIENT, SOURCE_PORT};
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp;
use crate::packet::nat64_prefix::Nat64Prefix;
use nearstate_store::{Endpoint, Fill, Key, Value, Write};

const FIREWALL: u8 = KeyKind::Firewall as u8;
const NAT_OUT: u8 = KeyKind::NatOut as u8;
const NAT_IN: u8 = KeyKind::NatIn as u8;
const BALANCE: u8 = KeyKind::Balance as u8;
const BALANCE_REPLY: u8 = KeyKind::BalanceReply as u8;
const HAIRPIN_OUT: u8 = KeyKind::HairpinOut as u8;
const HAIRPIN_IN: u8 = KeyKind::HairpinIn as u8;

/// The two lifetimes of a TCP connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetimes {
    established_s: u32,
    transitory_s: u32,
}

impl From<&Timeouts> for Lifetimes {
    fn from(all: &Timeouts) -> Self {
        Self { established_s: all.tcp_established_s, transitory_s: all.tcp_transitory_s }
    }
}

/// A form of entries that can have a tag. Translations have one entry for each sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Firewall,
    Mapping(Sender),
    Choice(Sender),
}

impl Tag {
    /// Whether a SYN is no copy of the one that has opened this connection.
    pub(crate) fn is_other_syn(self, syn: &Packet<'_>) -> bool {
        sequence_number(syn.frame, syn.parsed.transport_at) != self.id.sequence
    }
}

impl Layout {
    #[inline]
    pub(crate) fn of(key: &Key) -> Option<Self> {
        if key.protocol() != tcp::PROTOCOL {
            return None;
        }
        match key.kind() {
            FIREWALL => Some(Self::Firewall),
            NAT_OUT => Some(Self::Mapping(Sender::Initiator)),
            NAT_IN => Some(Self::Mapping(Sender::Responder)),
            BALANCE | HAIRPIN_OUT | SOURCE_OF_CLIENT => Some(Self::Choice(Sender::Initiator)),
            BALANCE_REPLY | HAIRPIN_IN | SOURCE_PORT => Some(Self::Choice(Sender::Responder)),
            _ => None,
        }
    }

    /// Returns `false` for nearly all values without a tag, at the cost of three instructions.
    #[inline(always)]
    pub(crate) const fn may_have_tag(value: &Value) -> bool {
        let words =
            value.0[Self::Firewall.word()] | value.0[Self::Choice(Sender::Initiator).word()];
        Tag::decode(words).is_some()
    }

    const fn word(self) -> usize {
        if matches!(self, Self::Firewall) { 2 } else { 5 }
    }

    /// Returns the tag of a value. Window checks and grants use its word otherwise.
    #[inline]
    pub(crate) fn tag(self, value: &Value) -> Option<Tag> {
        Tag::decode(value.0[self.word()]).filter(|_| self.has_room(value))
    }

    fn has_room(self, value: &Value) -> bool {
        match self {
            Self::Firewall => firewall::windows(value)[3] == 0,
            Self::Mapping(_) => Grant::of(value).is_none() && !is_apart(value),
            Self::Choice(_) => true,
        }
    }

    /// Whether such an entry stands for its connection. That of a responder only follows it.
    pub(crate) const fn is_first(self) -> bool {
        !matches!(self, Self::Mapping(Sender::Responder) | Self::Choice(Sender::Responder))
    }

    /// Whether a function writes this value for the first SYN of a connection.
    pub(crate) fn is_new(self, value: &Value) -> bool {
        let sent = FlowState::Tcp(TcpState::SynSent);
        self.has_room(value)
            && match self {
                Self::Firewall => Flow::decode(value).is_some_and(|flow| flow.state == sent),
                Self::Mapping(_) => Mapping::decode(value).life == Life::Opening,
                Self::Choice(_) => balanced_life::is_new(value),
            }
    }

    /// Gives a value a tag, and the phase of that tag.
    pub(crate) fn set(self, value: &mut Value, tag: Tag) {
        value.0[self.word()] = tag.encode();
        match self {
            Self::Firewall => firewall::set_phase(value, tag.phase()),
            Self::Mapping(_) => Mapping::set_phase(value, tag.phase()),
            Self::Choice(sender) => balanced_life::set_phase(value, sender, tag.phase()),
        }
    }

    /// Returns the lifetime that the entry's function gives it in a phase.
    pub(crate) const fn ttl_s(self, phase: TagPhase, lifetimes: Lifetimes) -> u32 {
        match (self, phase) {
            (Self::Mapping(Sender::Responder), _) => 0,
            (_, TagPhase::Opening | TagPhase::Closed)
            | (Self::Choice(Sender::Initiator), _)
            | (Self::Choice(_), TagPhase::ClosedBy(Sender::Responder)) => lifetimes.transitory_s,
            _ => lifetimes.established_s,
        }
    }
}

/// An entry with a tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaggedEntry {
    pub(crate) key: Key,
    pub(crate) layout: Layout,
    pub(crate) tag: Tag,
    value: Value,
}

impl TaggedEntry {
    /// The most writes of [`Self::put`].
    pub(crate) const WRITES_MAX: usize = 2;

    #[inline]
    pub(crate) fn of(key: &Key, value: &Value) -> Option<Self> {
        let layout = Layout::of(key)?;
        Some(Self { tag: layout.tag(value)?, key: *key, layout, value: *value })
    }

    /// Returns the end that has sent a packet. A mapping also serves other connections.
    pub(crate) fn sender(
        &self,
        packet: &Packet<'_>,
        nat64: Option<&Nat64Prefix>,
    ) -> Option<Sender> {
        let tuple = packet.tuple();
        match self.layout {
            Layout::Firewall => Some(match Flow::decode(&self.value)?.is_from_initiator(packet) {
                true => Sender::Initiator,
                false => Sender::Responder,
            }),
            Layout::Mapping(sender) => {
                let flow = if sender == Sender::Initiator { *tuple } else { tuple.reversed() };
                let far = flow.destination;
                let address = far.ipv4().or_else(|| nat64?.extract(&far.address))?;
                let remote = Remote::of(&Endpoint::v4(address.octets(), far.port));
                let is_followed = remote == Mapping::decode(&self.value).remote;
                (is_followed && flow.source == self.key.ends().0).then_some(sender)
            }
            Layout::Choice(sender) => Some(sender),
        }
    }

    /// Returns the key of the entry that stands for the connection.
    pub(crate) fn first_key(&self) -> Key {
        if self.layout.is_first() { self.key } else { self.partner().map_or(self.key, |it| it.key) }
    }

    /// Returns the entry of the other sender. Only its endpoint and its phase differ.
    fn partner(&self) -> Option<Self> {
        let tenant = self.key.tenant();
        let (near, far) = self.key.ends();
        // Mappings and choices both begin with an endpoint.
        let to = Choice::decode(&self.value).to;
        let key = |kind, ends| Key::new(kind, tcp::PROTOCOL, tenant, ends);
        let (key, back) = match self.key.kind() {
            NAT_OUT => (key(NAT_IN, (to, far)), near),
            NAT_IN => (key(NAT_OUT, (to, far)), near),
            BALANCE => (key(BALANCE_REPLY, (near, to)), far),
            BALANCE_REPLY => (key(BALANCE, (near, to)), far),
            HAIRPIN_OUT => (key(HAIRPIN_IN, (to, far)), near),
            HAIRPIN_IN => (key(HAIRPIN_OUT, (to, far)), near),
            SOURCE_OF_CLIENT => (key(SOURCE_PORT, (to, far)), near),
            SOURCE_PORT => (key(SOURCE_OF_CLIENT, (to, far)), near),
            _ => return None,
        };
        let mut bytes = without_counts(&self.key, self.value).to_bytes();
        let back = back.to_bytes();
        bytes[..back.len()].copy_from_slice(&back);
        Some(Self {
            key,
            layout: Layout::of(&key)?,
            tag: self.tag,
            value: Value::from_bytes(&bytes),
        })
    }

    /// Requests the connection's entries in the phase of `tag`. A closed one needs its tag no more.
    pub(crate) fn put(&self, keeps_tag: bool, lifetimes: Lifetimes, changes: &mut Changes) {
        let phase = self.tag.phase();
        for Self { key, layout, tag, value } in [*self].into_iter().chain(self.partner()) {
            let mut value = without_counts(&key, value);
            layout.set(&mut value, tag);
            if !keeps_tag || phase == TagPhase::Closed {
                value.0[layout.word()] = 0;
            }
            let ttl_s = layout.ttl_s(phase, lifetimes);
            changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s });
        }
    }
}

//! A loaded rule: the conditions that the engine tests.

use super::SetId;
use super::conditions::{Condition, Effect};
use super::tuning::Suppression;
use crate::alert::RuleInfo;
use crate::buffer::{Application, Buffer};
use crate::byte_set::ByteSet;
use crate::input::Direction;
use std::sync::Arc;

/// Most values that one rule extracts.
pub(crate) const VARIABLES_MAX: usize = 8;

/// The bits of [`Gate::traits`]. A packet has one bit of each group.
pub(crate) mod traits {
    pub(crate) const TCP: u8 = 1;
    pub(crate) const UDP: u8 = 2;
    pub(crate) const ICMP: u8 = 4;
    pub(crate) const OTHER: u8 = 8;
    pub(crate) const TRANSPORTS: u8 = TCP | UDP | ICMP | OTHER;
    pub(crate) const TO_SERVER: u8 = 16;
    pub(crate) const TO_CLIENT: u8 = 32;
    pub(crate) const DIRECTIONS: u8 = TO_SERVER | TO_CLIENT;
    pub(crate) const ESTABLISHED: u8 = 64;
    pub(crate) const NOT_ESTABLISHED: u8 = 128;
    pub(crate) const STATES: u8 = ESTABLISHED | NOT_ESTABLISHED;
}

pub(crate) const fn direction_trait(direction: Direction) -> u8 {
    match direction {
        Direction::ToServer => traits::TO_SERVER,
        Direction::ToClient => traits::TO_CLIENT,
    }
}

/// Returns the bit of [`Gate::applications`].
pub(crate) const fn application_bit(application: Option<Application>) -> u32 {
    match application {
        Some(application) => 2 << application as u32,
        None => 1,
    }
}

/// Further bits of [`Gate::applications`]: the client has begun with no known protocol.
pub(crate) const UNKNOWN_CLIENT: u32 = 1 << 30;
/// Neither end has. Only then may a rule pass an unknown protocol.
pub(crate) const UNKNOWN_FLOW: u32 = 1 << 31;

/// The addresses and ports of one end.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct End {
    pub(crate) addresses: SetId,
    pub(crate) ports: SetId,
}

/// The cheap conditions of a rule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gate {
    /// The [`traits`] that a packet may have.
    pub(crate) traits: u8,
    /// Whether the ends may be swapped.
    pub(crate) is_symmetric: bool,
    pub(crate) applications: u32,
    pub(crate) source: End,
    pub(crate) destination: End,
}

impl Gate {
    pub(crate) fn needs_application(&self) -> bool {
        self.applications & application_bit(None) == 0
    }
}

/// Accepts the numbers from `low` to `high`, or all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Interval {
    pub(crate) low: u32,
    pub(crate) high: u32,
    pub(crate) is_negated: bool,
}

impl Interval {
    pub(crate) const fn only(number: u32) -> Self {
        Self { low: number, high: number, is_negated: false }
    }

    pub(crate) fn contains(self, number: u64) -> bool {
        (self.low.into()..=self.high.into()).contains(&number) != self.is_negated
    }
}

/// A number that a packet has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    PayloadBytes,
    IpVersion,
    Protocol,
    Ttl,
    Tos,
    IpId,
    Fragment,
    /// 1 if both addresses are equal.
    SameAddress,
    TcpFlags,
    TcpSeq,
    TcpAck,
    TcpWindow,
    IcmpType,
    IcmpCode,
    IcmpId,
    IcmpSeq,
}

/// Tests the bits `mask` of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldTest {
    pub(crate) field: Field,
    pub(crate) mask: u32,
    pub(crate) interval: Interval,
}

/// The hash of the name of a flowbit, a flowint or an xbit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flowbit(pub(crate) u32);

impl Flowbit {
    /// Hashes by FNV-1a. The states of flows store the result, so it must never change.
    pub(crate) fn named(name: &str) -> Self {
        let add = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Self(name.bytes().fold(0x811C_9DC5, add))
    }
}

/// Holds if at least one of the bits is in this state.
#[derive(Clone, Debug)]
pub(crate) struct FlowbitTest {
    pub(crate) bits: Box<[Flowbit]>,
    pub(crate) is_set: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum FlowbitChange {
    Set(Flowbit),
    Unset(Flowbit),
    Toggle(Flowbit),
}

/// A number in the rule, or one that an earlier step has extracted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operand {
    Fixed(i64),
    Variable(u8),
}

#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) bytes: Box<[u8]>,
    /// `offset`, or `distance` if the content is relative.
    pub(crate) skip: Option<Operand>,
    /// `depth`, or `within` if the content is relative.
    pub(crate) reach: Option<Operand>,
    /// The index of the byte that a search looks for first.
    pub(crate) rare_index: u16,
    pub(crate) is_caseless: bool,
    pub(crate) is_at_end: bool,
    pub(crate) is_fast_pattern: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    BigEndian,
    LittleEndian,
    /// Digits to this base. With 0, their prefix decides.
    Text(u8),
}

/// Reads a number from the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) bytes: u8,
    pub(crate) offset: Operand,
    pub(crate) encoding: Encoding,
    pub(crate) mask: u64,
    pub(crate) multiplier: u16,
    /// The result is rounded up to a multiple of this.
    pub(crate) alignment: u8,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Less,
    LessOrEqual,
    Equal,
    GreaterOrEqual,
    Greater,
    And,
    Xor,
}

/// The place from which `byte_jump` counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JumpBase {
    Number,
    Start,
    End,
}

/// What a step does with the number that it has read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Usage {
    Test { operator: Operator, value: Operand },
    Jump { base: JumpBase, post_offset: i32 },
    Extract { variable: u8 },
}

#[derive(Clone, Debug)]
pub(crate) enum Check {
    Content(Content),
    /// The index of an expression in the rule set.
    Expression(u32),
    Number(Box<Reading>, Usage),
    DataAt(Operand),
    Size(Interval),
    /// The whole buffer is a member.
    In(Arc<ByteSet>),
}

/// One keyword that tests a buffer.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) check: Check,
    pub(crate) is_negated: bool,
    /// Whether the step counts from the end of the previous match.
    pub(crate) is_relative: bool,
    /// Whether a later occurrence could help after the following steps have failed.
    pub(crate) retries: bool,
}

impl Step {
    pub(crate) fn new(check: Check, is_negated: bool, is_relative: bool) -> Self {
        Self { check, is_negated, is_relative, retries: false }
    }

    /// Whether the step looks for bytes that must be there.
    pub(crate) fn is_search(&self) -> bool {
        !self.is_negated && matches!(self.check, Check::Content(_) | Check::Expression(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transform {
    DotPrefix,
    Lowercase,
    Uppercase,
    HeaderLowercase,
    StripWhitespace,
    CompressWhitespace,
    UrlDecode,
    Md5,
    Sha256,
}

/// The steps that test one buffer, and what they have in common.
#[derive(Clone, Debug)]
pub(crate) struct Section {
    /// `None` stands for the payload or the stream.
    pub(crate) buffer: Option<Buffer>,
    pub(crate) transforms: Box<[Transform]>,
    pub(crate) steps: Box<[Step]>,
    /// Whether the start of the bytes may matter.
    pub(crate) is_anchored: bool,
    /// Whether more bytes at the end may undo a match.
    pub(crate) needs_end: bool,
    /// Whether all steps are contents, so that only a new occurrence makes a new match.
    pub(crate) is_literal: bool,
    pub(crate) has_variables: bool,
}

impl Section {
    pub(crate) fn is_body(&self) -> bool {
        matches!(self.buffer, Some(Buffer::HttpRequestBody | Buffer::FileData))
    }

    /// Returns the only step, if it is a content that may be anywhere.
    pub(crate) fn plain_content(&self) -> Option<&Content> {
        let is_plain = self.steps.len() == 1 && !self.is_anchored && !self.needs_end;
        self.contents().next().filter(|_| is_plain)
    }

    /// Returns the contents that must be there.
    pub(crate) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.steps.iter().filter_map(|step| match &step.check {
            Check::Content(content) if !step.is_negated => Some(content),
            _ => None,
        })
    }
}

/// What a rule is tried on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each direction of a flow, once.
    Flow,
    Packet,
    /// The stream of TCP, and packets that add nothing to a stream.
    PacketOrStream,
    Stream,
    /// A message without a body, or the head of one.
    Head,
    Body,
}

impl Scope {
    pub(crate) fn is_of_streams(self) -> bool {
        matches!(self, Self::PacketOrStream | Self::Stream)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) info: Arc<RuleInfo>,
    pub(crate) gate: Gate,
    pub(crate) scope: Scope,
    pub(crate) is_silent: bool,
    /// Whether Suricata tries it on only one packet of each direction.
    pub(crate) is_tried_once: bool,
    pub(crate) conditions: Box<[Condition]>,
    pub(crate) effects: Box<[Effect]>,
    pub(crate) suppressions: Vec<Suppression>,
    pub(crate) fields: Box<[FieldTest]>,
    pub(crate) flowbit_tests: Box<[FlowbitTest]>,
    pub(crate) flowbit_changes: Box<[FlowbitChange]>,
    pub(crate) sections: Box<[Section]>,
}

impl Rule {
    /// Whether it tests only addresses and ports. Such rules run before all others.
    pub(crate) fn is_of_ends(&self) -> bool {
        self.is_tried_once && !self.gate.needs_application()
    }

    /// Returns the steps that test the payload or the stream.
    pub(crate) fn payload(&self) -> Option<&Section> {
        self.sections.iter().find(|section| section.buffer.is_none())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let info = &*self.info;
        let pairs = info.metadata.iter().flat_map(|(key, value)| [key, value]);
        let texts = pairs.chain(&info.references).chain([&info.message, &info.category]);
        let steps = self.sections.iter().flat_map(|section| &section.steps);
        let step_bytes = |step: &Step| match &step.check {
            Check::Content(content) => size_of::<Step>() + content.bytes.len(),
            Check::Number(..) => size_of::<Step>() + size_of::<Reading>(),
            _ => size_of::<Step>(),
        };
        size_of::<Self>()
            + size_of::<RuleInfo>()
            + texts.map(|text| size_of::<String>() + text.len()).sum::<usize>()
            + steps.map(step_bytes).sum::<usize>()
            + size_of_val(&*self.fields)
            + size_of_val(&*self.conditions)
            + size_of_val(&*self.effects)
            + size_of_val(&*self.flowbit_tests)
            + size_of_val(&*self.flowbit_changes)
            + size_of_val(&*self.sections)
    }
}

/// Estimates how much a byte tells: 1 for the most common bytes of traffic, up to 6.
pub(crate) const fn rarity(byte: u8) -> u32 {
    match byte.to_ascii_lowercase() {
        0 => 1,
        b' ' | b'\r' | b'\n' | 1 | 0xFF => 2,
        b'e' | b't' | b'a' | b'o' | b'i' | b'n' | b'c' | b's' | b'r' | b'.' | b'/' | b'0' => 3,
        b'j' | b'k' | b'q' | b'v' | b'x' | b'y' | b'z' => 5,
        b'a'..=b'z' | b'1'..=b'9' | b':' | b'-' | b'=' | b',' | b'"' | 2..=8 => 4,
        _ => 6,
    }
}

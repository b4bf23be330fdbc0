//! What the engine remembers about a flow, and its stored form.
//!
//! Nothing in it names a rule by its position, so a state outlives its rule set.

use crate::buffer::Application;
use crate::input::Direction;
use crate::protocols::ProtocolState;
use crate::rules::rule::Flowbit;
use arrayvec::ArrayVec;

/// The first byte of a stored state.
const FORMAT: u8 = 1;
/// That of a state with [`Later`] marks, which follow all else.
const LATER_FORMAT: u8 = 2;
/// Most flowbits that are set in a flow. A flowint takes the room of two.
const FLOWBITS_MAX: usize = 48;
const FLOWINTS_MAX: usize = 16;
/// How many matches in unfinished bodies a flow remembers.
const BODY_MATCHES_MAX: usize = 8;

/// All that a node needs besides the stream's bytes to go on with a flow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlowState {
    pub(super) protocol: ProtocolState,
    pub(super) marks: Marks,
}

/// What the rules have left in a flow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    pub(super) is_passed: bool,
    pub(super) flowbits: ArrayVec<Flowbit, FLOWBITS_MAX>,
    /// The hashes of the last matches in bodies. A rule matches once in a message.
    pub(super) body_matches: ArrayVec<u32, BODY_MATCHES_MAX>,
    pub(super) turn: Turn,
    pub(super) sides: [Side; 2],
    pub(super) later: Later,
}

/// The marks that release 0.3.0 cannot read. Most flows have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Later {
    /// Whether the `pass` of one packet has hidden a rule that drops the flow.
    pub(super) has_hidden_drop: bool,
    /// Whether the client has begun with no known protocol.
    pub(super) has_unknown_start: bool,
    /// Whether a rule has passed a protocol behind that start. It hides only rules for protocols.
    pub(super) has_late_pass: bool,
    /// See [`FlowState::drops`].
    pub(super) drops: u8,
    pub(super) flowints: ArrayVec<(Flowbit, u32), FLOWINTS_MAX>,
}

impl Marks {
    /// Returns for how many more flowbits there is room.
    pub(super) fn room(&self) -> Option<usize> {
        FLOWBITS_MAX.checked_sub(self.flowbits.len() + 2 * self.later.flowints.len())
    }
}

impl Later {
    fn encode(&self, bytes: &mut ArrayVec<u8, { FlowState::BYTES_MAX }>) {
        let flags = u8::from(self.has_hidden_drop)
            | u8::from(self.has_unknown_start) << 1
            | u8::from(self.has_late_pass) << 2;
        bytes.extend([flags, self.drops, self.flowints.len() as u8]);
        let words = self.flowints.iter().flat_map(|(name, value)| [name.0, *value]);
        bytes.extend(words.flat_map(u32::to_le_bytes));
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let [flags @ 0..8, drops, count] = take(rest)? else { return None };
        let mut word = || take(rest).map(u32::from_le_bytes);
        let mut flowints = ArrayVec::new();
        for _ in 0..count {
            flowints.try_push((Flowbit(word()?), word()?)).ok()?;
        }
        let [has_hidden_drop, has_unknown_start, has_late_pass] =
            [1, 2, 4].map(|bit| flags & bit != 0);
        Some(Self { has_hidden_drop, has_unknown_start, has_late_pass, drops, flowints })
            .filter(|later| *later != Self::default())
    }
}

/// Where the end that has sent last began to send. A message probably starts there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) is_to_client: bool,
    pub(super) offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Side {
    /// The hashes of the rules for whole flows that have matched: without and with an application.
    pub(super) reported: [u32; 2],
    /// Whether bytes have come before the application was known. Its rules have yet to see them.
    pub(super) is_behind: bool,
    /// Whether some of those bytes were early. The application's rules then see all in order.
    pub(super) is_unordered: bool,
}

impl FlowState {
    /// Most bytes of the stored form.
    pub const BYTES_MAX: usize = 400;

    /// Returns the first byte of the stream that the parsers may read again.
    #[must_use]
    pub fn keep_from(&self, direction: Direction) -> Option<u64> {
        self.protocol.keep_from(direction)
    }

    /// Whether a handshake of TLS or SSH is over.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.protocol.is_encrypted()
    }

    /// Whether a `pass` rule has ended the inspection.
    #[must_use]
    pub fn is_passed(&self) -> bool {
        self.marks.is_passed
    }

    /// The caller's count of dropped segments. Above 0 it shows repeated segments again.
    #[doc(hidden)]
    pub fn drops(&self) -> u8 {
        self.marks.later.drops
    }

    #[doc(hidden)]
    pub fn set_drops(&mut self, drops: u8) {
        self.marks.later.drops = drops;
    }

    /// Returns the detected protocol.
    #[must_use]
    pub fn application(&self) -> Option<Application> {
        self.protocol.application()
    }

    /// Replaces the content of `bytes` with the stored form.
    pub fn encode(&self, bytes: &mut ArrayVec<u8, { Self::BYTES_MAX }>) {
        let Marks { is_passed, flowbits, body_matches, turn, sides: [one, other], later } =
            &self.marks;
        let flags = [
            *is_passed,
            turn.is_to_client,
            one.is_behind,
            one.is_unordered,
            other.is_behind,
            other.is_unordered,
        ];
        let flags = flags.iter().rfold(0, |bits, &flag| bits << 1 | u8::from(flag));
        bytes.clear();
        bytes.extend([FORMAT, flags, flowbits.len() as u8, body_matches.len() as u8]);
        bytes.extend(turn.offset.to_le_bytes());
        let hashes = one.reported.into_iter().chain(other.reported);
        let hashes = hashes.chain(flowbits.iter().map(|bit| bit.0)).chain(body_matches.clone());
        bytes.extend(hashes.flat_map(u32::to_le_bytes));
        self.protocol.encode(bytes);
        if *later != Later::default() {
            bytes[0] = LATER_FORMAT;
            later.encode(bytes);
        }
    }

    /// Reads the stored form. Returns `None` for any other bytes.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let [format @ (FORMAT | LATER_FORMAT), flags @ 0..64, flowbits, body_matches] = take(rest)?
        else {
            return None;
        };
        let flag = |bit: usize| flags >> bit & 1 == 1;
        let turn = Turn { is_to_client: flag(1), offset: u64::from_le_bytes(take(rest)?) };
        let mut marks = Marks { is_passed: flag(0), turn, ..Marks::default() };
        let mut hash = || take(rest).map(u32::from_le_bytes);
        for (side, bit) in marks.sides.iter_mut().zip([2, 4]) {
            let reported = [hash()?, hash()?];
            *side = Side { reported, is_behind: flag(bit), is_unordered: flag(bit + 1) };
        }
        for _ in 0..flowbits {
            marks.flowbits.try_push(Flowbit(hash()?)).ok()?;
        }
        for _ in 0..body_matches {
            marks.body_matches.try_push(hash()?).ok()?;
        }
        let protocol = ProtocolState::decode(rest)?;
        if format == LATER_FORMAT {
            marks.later = Later::decode(rest)?;
        }
        marks.room()?;
        rest.is_empty().then_some(Self { protocol, marks })
    }
}

/// The header, the turn, the hashes, and the state of the parsers fit.
const _: () = assert!(15 + 4 * (4 + FLOWBITS_MAX + BODY_MATCHES_MAX) + 128 <= FlowState::BYTES_MAX);

fn take<const COUNT: usize>(rest: &mut &[u8]) -> Option<[u8; COUNT]> {
    rest.split_off(..COUNT)?.try_into().ok()
}

/// Hashes numbers. States store the result, so it must never change.
pub(super) fn mix(numbers: impl IntoIterator<Item = u64>) -> u64 {
    numbers.into_iter().fold(0x243F_6A88_85A3_08D3, |hash, number| {
        let product = (hash ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        product ^ product >> 32
    })
}

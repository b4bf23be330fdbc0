//! Plays the hosts of an endless, light traffic, and counts what they notice of the cluster. Pure.
//!
//! A fixed number of callers each hold one conversation after the other. A caller sends a packet
//! after the one before it has come through, and repeats a packet that gets no result, as TCP does.
//! Some callers try what the firewall forbids, so that there are drops to look at.

use crate::demo::packets::conversation::{self, Conversation, Transport};
use crate::demo::packets::traffic::EndpointPairs;
use crate::demo::random::Random;
use crate::demo::sending::replay::Answer;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::{parse, rewrite};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Time};

/// The firewall rule that [`Habit::Mail`] runs into.
pub(super) const MAIL_RULE: &str = "deny out tcp port 25";
/// The external addresses of the NAT, at which [`Habit::Scan`] aims.
pub(super) const NAT_ADDRESSES: &str = "198.19.0.0/28";
/// Time after which a caller repeats a packet without a result.
const REPEAT_AFTER_MS: u64 = 200;

/// What a caller does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    /// Short conversations with pauses.
    Browse,
    /// Long, fast connections. The few of them make the load of the nodes uneven.
    Download,
    /// Sends mail past the mail server.
    Mail,
    /// Tries ports of the NAT from outside.
    Scan,
}

/// How many callers have each habit.
const CALLERS: [(Habit, usize); 4] =
    [(Habit::Browse, 400), (Habit::Download, 8), (Habit::Mail, 1), (Habit::Scan, 1)];

impl Habit {
    /// Mean pause between two packets.
    const fn pause_ms(self) -> u64 {
        match self {
            Self::Browse => 400,
            Self::Download => 8,
            Self::Mail => 1_500,
            Self::Scan => 600,
        }
    }

    fn converse(self, pairs: &mut EndpointPairs, random: &mut Random) -> Conversation {
        let mut pair = pairs.new_pair(random);
        // Ports return only after a long time, and then a repeated pair does no harm.
        pairs.forget_pairs();
        let packets = match (self, pair.transport) {
            (Self::Browse, Transport::Tcp) => 8 + random.below(160),
            (Self::Browse, _) => 2 + 2 * random.below(4),
            (Self::Download, _) => {
                (pair.transport, pair.outside.port) = (Transport::Tcp, 443);
                20_000 + random.below(20_000)
            }
            (Self::Mail, _) => {
                (pair.transport, pair.outside.port) = (Transport::Tcp, 25);
                8
            }
            (Self::Scan, _) => {
                let port = [22, 23, 445, 3389, 5900, 8080][random.below(6) as usize];
                pair.transport = Transport::Tcp;
                pair.inside = Endpoint::v4([192, 0, 2, 66], pair.inside.port);
                pair.outside = Endpoint::v4([198, 19, 0, random.below(16) as u8], port);
                1
            }
        };
        conversation::generate(pair, packets as u32, random)
    }
}

/// A packet for the cluster.
#[derive(Debug)]
pub(super) struct Packet {
    /// The number under which the result returns.
    pub(super) tag: u64,
    pub(super) side: Side,
    pub(super) tuple: FlowTuple,
    pub(super) frame: Vec<u8>,
}

/// What the hosts have noticed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Noticed {
    /// Packets that came through.
    pub(super) packets: u64,
    /// Conversations that had begun, and then lost a packet or changed their external port.
    pub(super) broken: u64,
    /// The longest time from the first try of a packet until it came through.
    pub(super) longest_wait_ms: u64,
}

#[derive(Debug)]
struct Caller {
    habit: Habit,
    conversation: Conversation,
    /// Position of the present packet in the conversation.
    turn: usize,
    /// Counts the caller's packets, so that the late result of a repeated one is ignored.
    serial: u32,
    /// The tuple with which the first packet has left.
    translated: Option<FlowTuple>,
    /// When the caller sends or repeats the present packet.
    due: Time,
    first_try: Option<Time>,
}

impl Caller {
    fn packet(&self, position: usize) -> Packet {
        let is_opener = self.conversation.turns[self.turn].from_inside;
        let mut frame = conversation::frame(&self.conversation, self.turn);
        let parsed = parse(&frame).expect("generated packets parse");
        let mut tuple = parsed.tuple;
        if let Some(translated) = self.translated.filter(|_| !is_opener) {
            tuple = translated.reversed();
            rewrite::apply(&mut frame, &parsed, &tuple);
        }
        let is_inside = is_opener && self.habit != Habit::Scan;
        let side = if is_inside { Side::Inside } else { Side::Outside };
        Packet { tag: (position as u64) << 32 | u64::from(self.serial), side, tuple, frame }
    }

    /// Whether a packet that has left fits the earlier ones of the conversation.
    fn accepts(&mut self, frame: &[u8]) -> bool {
        let Ok(left) = parse(frame) else { return false };
        if self.conversation.turns[self.turn].from_inside {
            *self.translated.get_or_insert(left.tuple) == left.tuple
        } else {
            left.tuple.destination == self.conversation.inside
        }
    }
}

/// The hosts on both sides of the cluster.
pub(super) struct Hosts {
    callers: Vec<Caller>,
    pairs: EndpointPairs,
    random: Random,
    pub(super) noticed: Noticed,
}

impl Hosts {
    pub(super) fn new(seed: u64, now: Time) -> Self {
        let mut random = Random::new(seed, 4);
        // Enough flows for 200 inside hosts.
        let mut pairs = EndpointPairs::new(4_000);
        let habits = CALLERS.into_iter().flat_map(|(habit, count)| vec![habit; count]);
        let caller = |habit: Habit| Caller {
            habit,
            conversation: habit.converse(&mut pairs, &mut random),
            turn: 0,
            serial: 0,
            translated: None,
            due: now.plus_ms(random.below(2 * habit.pause_ms())),
            first_try: None,
        };
        let callers = habits.map(caller).collect();
        Self { callers, pairs, random, noticed: Noticed::default() }
    }

    /// Number of conversations that have begun and not ended.
    pub(super) fn open(&self) -> usize {
        self.callers.iter().filter(|caller| caller.translated.is_some()).count()
    }

    /// Returns the packets that are due.
    pub(super) fn poll(&mut self, now: Time) -> Vec<Packet> {
        let due = self.callers.iter_mut().enumerate().filter(|(_, caller)| caller.due <= now);
        due.map(|(position, caller)| {
            caller.due = now.plus_ms(REPEAT_AFTER_MS);
            caller.first_try.get_or_insert(now);
            caller.packet(position)
        })
        .collect()
    }

    /// Handles the result of a packet.
    pub(super) fn handle_answer(&mut self, now: Time, tag: u64, answer: Answer<'_>) {
        use DropReason::{Contention, LeaseOver, OutputFull, ParkingFull, StoreUnavailable};
        let Some(caller) = self.callers.get_mut((tag >> 32) as usize) else { return };
        let Some(first_try) = caller.first_try.filter(|_| caller.serial == tag as u32) else {
            return;
        };
        let has_passed = match answer {
            // The packet is only lost, and the caller repeats it.
            Answer::Dropped(
                Contention | LeaseOver | OutputFull | ParkingFull | StoreUnavailable,
            ) => return,
            Answer::Dropped(_) => false,
            Answer::Left(_, frame) => caller.accepts(frame),
        };
        let noticed = &mut self.noticed;
        noticed.packets += u64::from(has_passed);
        noticed.broken += u64::from(!has_passed && caller.turn > 0);
        noticed.longest_wait_ms = noticed.longest_wait_ms.max(now.since_ns(first_try) / 1_000_000);
        caller.turn += 1;
        caller.serial = caller.serial.wrapping_add(1);
        caller.first_try = None;
        caller.due = now.plus_ms(self.random.below(2 * caller.habit.pause_ms()));
        if !has_passed || caller.turn == caller.conversation.turns.len() {
            caller.conversation = caller.habit.converse(&mut self.pairs, &mut self.random);
            (caller.turn, caller.translated) = (0, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays for a while against a wire that gives each packet the same result.
    fn play(hosts: &mut Hosts, from_ms: u64, result: Option<DropReason>) {
        for now in (from_ms..from_ms + 2_000).step_by(100).map(|ms| Time(0).plus_ms(ms)) {
            for Packet { tag, side, frame, .. } in hosts.poll(now) {
                let answer = result.map_or(Answer::Left(side.opposite(), &frame), Answer::Dropped);
                // The second result belongs to a repetition.
                hosts.handle_answer(now, tag, answer);
                hosts.handle_answer(now, tag, Answer::Dropped(DropReason::Filtered));
            }
        }
    }

    #[test]
    fn conversations_break_when_the_cluster_forgets_them() {
        let mut hosts = Hosts::new(1, Time(0));
        play(&mut hosts, 0, None);
        let open = hosts.open() as u64;
        assert!(open > 300 && hosts.noticed.packets > 1_000, "{open} {:?}", hosts.noticed);
        assert_eq!((hosts.noticed.broken, hosts.noticed.longest_wait_ms), (0, 0));
        play(&mut hosts, 2_000, Some(DropReason::NoState));
        assert_eq!((hosts.noticed.broken, hosts.open()), (open, 0));
    }

    #[test]
    fn a_lost_packet_is_repeated_and_its_wait_is_measured() {
        let mut hosts = Hosts::new(1, Time(0));
        let first = Time(0).plus_ms(5_000);
        let [lost, ..] = &hosts.poll(first)[..] else { panic!("all callers are due") };
        hosts.handle_answer(first, lost.tag, Answer::Dropped(DropReason::StoreUnavailable));
        assert!(hosts.poll(first.plus_ms(REPEAT_AFTER_MS - 1)).is_empty());
        let later = first.plus_ms(REPEAT_AFTER_MS);
        let again = hosts.poll(later).remove(0);
        assert_eq!((again.tag, &again.frame), (lost.tag, &lost.frame));
        hosts.handle_answer(later, again.tag, Answer::Left(Side::Outside, &again.frame));
        let expected = Noticed { packets: 1, broken: 0, longest_wait_ms: REPEAT_AFTER_MS };
        assert_eq!(hosts.noticed, expected);
    }
}

//! A flow that keeps all its bytes. The first copy of a byte wins.

use core::net::SocketAddr;
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_inspect::{
    Arrival, CONTEXT_BYTES, Direction, Engine, FlowState, Header, Match, Packet, Scratch, Stream,
};

pub(crate) const CLIENT: &str = "10.0.0.1:40000";
pub(crate) const SERVER: &str = "203.0.113.5:80";

#[derive(Default)]
struct Half {
    bytes: Vec<u8>,
    is_known: Vec<bool>,
    ordered_end: usize,
}

/// Refuses reads that a node could not serve.
struct Readable<'a> {
    bytes: &'a [u8],
    run: Range<u64>,
    read_bytes: &'a mut u64,
}

impl Stream for Readable<'_> {
    fn bytes(&mut self, range: Range<u64>) -> &[u8] {
        assert!(self.run.start <= range.start && range.end <= self.run.end, "{range:?}");
        *self.read_bytes += range.end - range.start;
        &self.bytes[range.start as usize..range.end as usize]
    }
}

impl Half {
    fn add(&mut self, offset: usize, payload: &[u8], keep_from: Option<u64>) -> Arrival {
        let end = offset + payload.len();
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.is_known.resize(self.bytes.len(), false);
        let new: Vec<_> = (offset..end).filter(|&at| !self.is_known[at]).collect();
        for &at in &new {
            (self.bytes[at], self.is_known[at]) = (payload[at - offset], true);
        }
        let ordered_start = self.ordered_end;
        let fresh = new.first().zip(new.last());
        let fresh = fresh.map_or(ordered_start..ordered_start, |(&first, &last)| first..last + 1);
        let hole_from = |at: usize| at + self.is_known[at..].iter().take_while(|&&it| it).count();
        self.ordered_end = hole_from(ordered_start);
        let kept = fresh.start.saturating_sub(CONTEXT_BYTES);
        let kept = keep_from.map_or(kept, |from| kept.min(from as usize));
        let start = (kept..fresh.start).rfind(|&at| !self.is_known[at]).map_or(kept, |at| at + 1);
        let mut arrival = Arrival::default();
        arrival.run = start as u64..hole_from(fresh.end) as u64;
        arrival.fresh = fresh.start as u64..fresh.end as u64;
        arrival.ordered = ordered_start as u64..self.ordered_end as u64;
        arrival
    }
}

pub(crate) struct Flow {
    pub(crate) state: FlowState,
    pub(crate) read_bytes: u64,
    cache_id: u64,
    halves: [Half; 2],
}

impl Flow {
    pub(crate) fn new() -> Self {
        Self {
            state: FlowState::default(),
            read_bytes: 0,
            cache_id: unique(),
            halves: Default::default(),
        }
    }

    /// Makes all caches useless, as if the next packet came to a fresh scratch.
    pub(crate) fn forget_caches(&mut self) {
        self.cache_id = unique();
    }

    /// Inspects a packet. A segment of TCP has the `offset` of its payload.
    pub(crate) fn inspect(
        &mut self,
        engine: &Engine,
        scratch: &mut Scratch,
        packet: &Packet<'_>,
        offset: Option<usize>,
    ) -> Vec<Match> {
        let half = &mut self.halves[packet.direction as usize];
        let keep_from = self.state.keep_from(packet.direction);
        let arrival = offset.map(|offset| {
            let mut arrival = half.add(offset, packet.payload, keep_from);
            let is_fin = packet.header.tcp_flags & 1 == 1;
            arrival.is_last = is_fin && offset + packet.payload.len() == half.ordered_end;
            arrival.cache_id = self.cache_id;
            arrival
        });
        match arrival.filter(|arrival| !arrival.fresh.is_empty() || arrival.is_last) {
            Some(arrival) => {
                let mut stream = Readable {
                    bytes: &half.bytes,
                    run: arrival.run.clone(),
                    read_bytes: &mut self.read_bytes,
                };
                engine.inspect(scratch, &mut self.state, packet, Some((&arrival, &mut stream)));
            }
            None => {
                let known = offset.map(|offset| &half.bytes[offset..][..packet.payload.len()]);
                if !packet.payload.is_empty() && known == Some(packet.payload) {
                    return Vec::new();
                }
                engine.inspect(scratch, &mut self.state, packet, None);
            }
        }
        let mut stored = arrayvec::ArrayVec::new();
        self.state.encode(&mut stored);
        assert_eq!(FlowState::decode(&stored).as_ref(), Some(&self.state));
        scratch.matches().to_vec()
    }

    /// Sends the next bytes of a direction, and returns the numbers of the matching rules.
    pub(crate) fn send(&mut self, engine: &Engine, direction: Direction, bytes: &[u8]) -> Vec<u32> {
        let offset = self.halves[direction as usize].ordered_end;
        let packet = packet(6, direction, bytes);
        sids(&self.inspect(engine, &mut engine.scratch(), &packet, Some(offset)))
    }
}

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) fn sids(matches: &[Match]) -> Vec<u32> {
    matches.iter().map(|found| found.rule.sid).collect()
}

/// Returns a packet of an established flow between [`CLIENT`] and [`SERVER`].
pub(crate) fn packet(protocol: u8, direction: Direction, payload: &[u8]) -> Packet<'_> {
    let mut ends: [SocketAddr; 2] = [CLIENT, SERVER].map(|end| end.parse().unwrap());
    ends.rotate_left(direction as usize);
    let mut header = Header::default();
    header.protocol = protocol;
    let mut packet = Packet::new(ends[0], ends[1], header, direction, payload);
    packet.is_established = true;
    packet
}

//! Plays conversations to the parsers, and records what rules would see.

mod http;
mod others;
mod random;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use arrayvec::ArrayVec;

use super::{LIMIT_NAMES, Message, ProtocolScratch, ProtocolState};
use crate::buffer::{Application, Buffer};
use crate::input::Direction::{ToClient, ToServer};
use crate::input::{Arrival, Direction, Header, Packet, STREAM_READ_BYTES_MAX, Stream};

const BODIES: [Buffer; 3] = [Buffer::HttpRequestBody, Buffer::HttpResponseBody, Buffer::FileData];
const HEADS: [Buffer; 29] = {
    use Buffer::*;
    [
        DnsQuery,
        TlsSni,
        HttpMethod,
        HttpUri,
        HttpUriRaw,
        HttpProtocol,
        HttpRequestLine,
        HttpResponseLine,
        HttpStatCode,
        HttpStatMsg,
        HttpStart,
        HttpHeader,
        HttpHeaderRaw,
        HttpHeaderNames,
        HttpRequestHeader,
        HttpResponseHeader,
        HttpHost,
        HttpHostRaw,
        HttpUserAgent,
        HttpCookie,
        HttpReferer,
        HttpAccept,
        HttpAcceptEnc,
        HttpAcceptLang,
        HttpConnection,
        HttpContentType,
        HttpContentLen,
        HttpLocation,
        HttpServer,
    ]
};

/// What one end sends before the other speaks.
type Turn = (Direction, Vec<u8>);

fn client(bytes: impl AsRef<[u8]>) -> Turn {
    (ToServer, bytes.as_ref().to_vec())
}

fn server(bytes: impl AsRef<[u8]>) -> Turn {
    (ToClient, bytes.as_ref().to_vec())
}

fn packet(direction: Direction, port: u16, payload: &[u8]) -> Packet<'_> {
    let mut ends = [([10, 0, 0, 1], 40_000).into(), ([10, 0, 0, 2], port).into()];
    ends.rotate_left(direction as usize);
    Packet::new(ends[0], ends[1], Header::default(), direction, payload)
}

/// A message with the instances of its buffers. The pieces of a body or file are joined.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    direction: Direction,
    offset: u64,
    buffers: BTreeMap<Buffer, Vec<Vec<u8>>>,
    is_open: bool,
}

/// A stream that refuses the bytes which the parser has given up.
#[derive(Clone, Default)]
struct Kept {
    bytes: Vec<u8>,
    from: u64,
    read_bytes: usize,
}

impl Stream for Kept {
    fn bytes(&mut self, range: Range<u64>) -> &[u8] {
        assert!(range.start >= self.from, "{range:?} is before {}", self.from);
        let bytes = &self.bytes[range.start as usize..range.end as usize];
        assert!(bytes.len() <= STREAM_READ_BYTES_MAX);
        self.read_bytes += bytes.len();
        bytes
    }
}

/// What the scratch remembers when a segment comes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Memory {
    Warm,
    /// Nothing: another node gets the segment.
    Fresh,
    /// Only other flows.
    Evicted,
    /// The segment itself: its first commit has failed.
    Retried,
}

struct Flow {
    state: ProtocolState,
    scratch: ProtocolScratch,
    cache_id: u64,
    memory: Memory,
    port: u16,
    streams: [Kept; 2],
    follows_gap: bool,
    seen: Vec<Seen>,
    limits: BTreeSet<&'static str>,
}

impl Flow {
    fn new(port: u16) -> Self {
        Self::with(port, ProtocolScratch::new(), 0)
    }

    /// Begins another flow with the same scratch.
    fn next(self, port: u16) -> Self {
        Self::with(port, self.scratch, self.cache_id + 1)
    }

    fn with(port: u16, scratch: ProtocolScratch, cache_id: u64) -> Self {
        Self {
            state: ProtocolState::default(),
            scratch,
            cache_id,
            memory: Memory::Warm,
            port,
            streams: Default::default(),
            follows_gap: false,
            seen: Vec::new(),
            limits: BTreeSet::new(),
        }
    }

    /// Sends each turn as one segment.
    fn of(port: u16, turns: &[Turn]) -> Self {
        Self::new(port).play(turns, || usize::MAX)
    }

    fn play(mut self, turns: &[Turn], mut segment_bytes: impl FnMut() -> usize) -> Self {
        for (direction, bytes) in turns {
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let segment = rest.split_off(..segment_bytes().min(rest.len())).unwrap();
                self.send(*direction, segment, false);
            }
        }
        self
    }

    fn close(mut self) -> Self {
        self.send(ToServer, &[], true);
        self.send(ToClient, &[], true);
        self
    }

    fn lose(&mut self, direction: Direction, bytes: usize) {
        let stream = &mut self.streams[direction as usize];
        stream.bytes.resize(stream.bytes.len() + bytes, 0);
        stream.from = stream.bytes.len() as u64;
        self.follows_gap = true;
    }

    fn send(&mut self, direction: Direction, segment: &[u8], is_last: bool) {
        let Self { state, scratch, seen, .. } = self;
        let stream = &mut self.streams[direction as usize];
        let ordered = stream.bytes.len() as u64..(stream.bytes.len() + segment.len()) as u64;
        stream.bytes.extend(segment);
        let (end, follows_gap) = (ordered.end, std::mem::take(&mut self.follows_gap));
        let (fresh, run) = (ordered.clone(), stream.from..end);
        let arrival =
            Arrival { cache_id: self.cache_id, fresh, run, ordered, follows_gap, is_last };
        let packet = packet(direction, self.port, segment);
        match self.memory {
            Memory::Warm => {}
            Memory::Evicted => self.cache_id += 1,
            Memory::Fresh => *scratch = ProtocolScratch::new(),
            Memory::Retried => {
                state.clone().on_stream(scratch, &packet, &arrival, stream, &mut |_| {})
            }
        }
        state.on_stream(scratch, &packet, &arrival, stream, &mut |it| record(seen, direction, it));
        let reached = (0..LIMIT_NAMES.len()).filter(|bit| scratch.limits_reached() >> bit & 1 == 1);
        self.limits.extend(reached.map(|bit| LIMIT_NAMES[bit]));

        let mut stored = ArrayVec::<u8, { ProtocolState::BYTES_MAX }>::new();
        state.encode(&mut stored);
        assert_eq!(ProtocolState::decode(&mut stored.as_slice()).as_ref(), Some(&*state));
        let keep_from = state.keep_from(direction).unwrap_or(end);
        assert!(keep_from >= stream.from && end - keep_from <= STREAM_READ_BYTES_MAX as u64);
        stream.from = keep_from;
    }

    /// Returns all instances of a buffer in all messages, with a bar between them.
    fn all(&self, buffer: Buffer) -> String {
        let instances = self.seen.iter().filter_map(|seen| seen.buffers.get(&buffer)).flatten();
        let texts: Vec<String> =
            instances.map(|bytes| bytes.iter().map(|&byte| char::from(byte)).collect()).collect();
        texts.join("|")
    }

    fn limits(&self) -> Vec<&str> {
        self.limits.iter().copied().collect()
    }
}

fn record(seen: &mut Vec<Seen>, direction: Direction, message: &mut Message<'_>) {
    let (offset, window) = (message.offset(), message.window());
    if !message.is_body() {
        let mut buffers = BTreeMap::new();
        for buffer in HEADS {
            message.prepare(buffer);
            if message.present() >> buffer as u32 & 1 == 1 {
                let instances = (0..).map_while(|index| message.get(buffer, index));
                let instances: Vec<_> = instances.map(<[u8]>::to_vec).collect();
                assert!(!instances.is_empty(), "{buffer:?}");
                buffers.insert(buffer, instances);
            }
        }
        return seen.push(Seen { direction, offset, buffers, is_open: false });
    }
    assert_eq!(message.application(), Application::Http);
    assert!(window.offset == 0 || window.seen_bytes >= 1024);
    message.prepare(Buffer::HttpStart);
    let is_same = |seen: &Seen| (seen.direction, seen.offset) == (direction, offset);
    if !seen.iter().any(is_same) {
        seen.push(Seen { direction, offset, buffers: BTreeMap::new(), is_open: false });
    }
    let whole = seen.iter_mut().rfind(|seen| is_same(seen)).unwrap();
    let start = whole.buffers.get(&Buffer::HttpStart).map(|instances| instances[0].as_slice());
    assert_eq!(message.get(Buffer::HttpStart, 0), start);
    for buffer in BODIES {
        let Some(bytes) = message.get(buffer, 0) else { continue };
        let bodies = whole.buffers.entry(buffer).or_default();
        if window.seen_bytes == 0 {
            bodies.push(Vec::new());
        }
        let body = bodies.last_mut().unwrap();
        assert_eq!(body[window.offset as usize..], bytes[..window.seen_bytes]);
        body.extend(&bytes[window.seen_bytes..]);
        if buffer != Buffer::FileData {
            whole.is_open = !window.is_complete;
        }
    }
}

/// Returns a member of gzip with all optional parts of the header.
fn gzip(bytes: &[u8]) -> Vec<u8> {
    let header = b"\x1f\x8b\x08\x1e\0\0\0\0\0\x03\x02\0xxname\0comment\0cc";
    [header.as_slice(), &miniz_oxide::deflate::compress_to_vec(bytes, 6), &[0; 8]].concat()
}

fn chunked(bytes: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let chunk = |data: &[u8]| [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat();
    bytes.chunks(chunk_bytes).flat_map(chunk).chain(*b"0\r\n\r\n").collect()
}

/// Returns a message with `Content-Length`. `head` lacks its last line end.
fn sized(head: &str, body: &[u8]) -> Vec<u8> {
    [format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

fn vector(length_bytes: usize, bytes: &[u8]) -> Vec<u8> {
    [&bytes.len().to_be_bytes()[size_of::<usize>() - length_bytes..], bytes].concat()
}

fn records(kind: u8, bytes: &[u8], record_bytes: usize) -> Vec<u8> {
    bytes.chunks(record_bytes).flat_map(|it| [vec![kind, 3, 3], vector(2, it)].concat()).collect()
}

fn client_hello(name: &str, record_bytes: usize) -> Vec<u8> {
    let list = vector(2, &[vec![0], vector(2, name.as_bytes())].concat());
    let extensions = [vec![0, 23, 0, 0, 0, 0], vector(2, &list)].concat();
    let hello = [vec![3; 34], vec![0, 0, 2, 0x13, 1, 1, 0], vector(2, &extensions)].concat();
    records(22, &[vec![1], vector(3, &hello)].concat(), record_bytes)
}

fn server_hello() -> Vec<u8> {
    let hello = [vec![3; 34], vec![0, 0x13, 1, 0]].concat();
    records(22, &[vec![2], vector(3, &hello)].concat(), 999)
}

fn ciphertext() -> Vec<u8> {
    records(23, &[0xee; 40], 999)
}

fn ssh_packet(code: u8) -> Vec<u8> {
    vector(4, &[10, code, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
}

/// Returns a DNS query for `www.Example.org`, and with a pointer for `ftp.Example.org`.
fn dns_query() -> Vec<u8> {
    b"id\x01\0\0\x02\0\0\0\0\0\0\x03www\x07Example\x03org\0\0\x01\0\x01\x03ftp\xc0\x10\0\x01\0\x01"
        .to_vec()
}

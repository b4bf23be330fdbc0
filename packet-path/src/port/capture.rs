//! Reads pcap and pcapng files, also compressed by gzip, and writes classic pcap files.
//!
//! The reader returns packets as they were on the wire, in Ethernet frames, for every supported
//! link type. It completes what the capturing host had left to its network card.
//!
//! Files are untrusted input. The reader checks lengths before it uses them. It stops at a damaged
//! record with an error that names the place.

mod link;
mod records;
mod restore;

use super::capture_output::CaptureFile;
use crate::frame::{FRAME_BYTES, Frame};
use crate::packet::offload::{Segments, Transport};
use core::fmt;
use core::time::Duration;
use flate2::read::MultiGzDecoder;
pub use link::LinkType;
use nearstate_store::host::own_files::RunFiles;
use pcap_file::pcap::{PcapPacket, PcapWriteError, PcapWriter};
use records::{Fault, Record, Records, Source};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Longest captured packet that the reader accepts. Capture programs store no longer ones.
pub const CAPTURED_BYTES_MAX: usize = 256 << 10;
/// Length of an Ethernet frame at the usual MTU of 1,500, without its check sequence.
pub const ETHERNET_FRAME_BYTES: usize = 1514;
/// Number of bytes that identify the file format.
const HEAD_BYTES: u64 = 6;
/// Latest time that a pcap file can hold.
const TIME_NS_MAX: u64 = u32::MAX as u64 * 1_000_000_000 + 999_999_999;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// First bytes of files in other compression formats, and the program that unpacks each.
const COMPRESSED: [(&[u8], &str); 5] = [
    (&[0x28, 0xb5, 0x2f, 0xfd], "unzstd"),
    (&[0xfd, b'7', b'z', b'X', b'Z', 0], "unxz"),
    (b"BZh", "bunzip2"),
    (&[0x04, 0x22, 0x4d, 0x18], "unlz4"),
    (b"PK\x03\x04", "unzip"),
];

/// Why a capture cannot be read or written.
#[derive(Debug, Error)]
pub enum CaptureError {
    /// The file does not exist.
    #[error("the capture {0} does not exist: check the path")]
    Missing(PathBuf),
    /// The operating system reported an error.
    #[error("cannot {action} the capture {path}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file has no bytes.
    #[error("the capture {0} is empty: it has no file header")]
    Empty(PathBuf),
    /// The file is neither pcap nor pcapng.
    #[error(
        "{0} is not a capture: neither a pcap nor a pcapng header is at its start. `tcpdump -i \
         eth0 -w FILE` saves packets; `editcap -F pcap OLD NEW` (of Wireshark) converts the files \
         of other programs"
    )]
    NotACapture(PathBuf),
    /// The file is compressed, but not by gzip.
    #[error("{path} is compressed: unpack it with `{program}` first")]
    Compressed {
        /// The file.
        path: PathBuf,
        /// The program that unpacks it.
        program: &'static str,
    },
    /// The link type is not supported.
    #[error(
        "the capture {path} holds {link} frames, which nearstate does not read: capture on a \
         network interface, for example with `tcpdump -i eth0 -w FILE`"
    )]
    LinkType {
        /// The file.
        path: PathBuf,
        /// The link type.
        link: LinkType,
    },
    /// The file ends in the middle of a record.
    #[error(
        "the capture {path} is cut off after packet {packets}; the packets up to there were read"
    )]
    CutOff {
        /// The file.
        path: PathBuf,
        /// Number of packets before that place.
        packets: u64,
    },
    /// A record is invalid.
    #[error(
        "the capture {path} is damaged after packet {packets}: {what}. `editcap OLD NEW` (of \
         Wireshark) saves the readable packets"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Number of packets before that place.
        packets: u64,
        /// The invalid part.
        what: String,
    },
}

/// One packet of a capture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapturedPacket {
    /// Capture time in nanoseconds since 1970.
    pub time_ns: u64,
    /// Length on the wire.
    pub original_len: u32,
    /// The bytes that the capture kept.
    pub bytes: Vec<u8>,
}

impl CapturedPacket {
    /// Whether the capture kept only a part of the packet.
    #[must_use]
    pub fn is_cut_short(&self) -> bool {
        self.bytes.len() < self.original_len as usize
    }
}

/// How the reader restores packets that the capture does not hold as they were on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restoring {
    /// Longer TCP and UDP frames are split into segments, as a network card does. The minimum is
    /// [`ETHERNET_FRAME_BYTES`].
    pub frame_bytes_max: usize,
    /// Whether zeros replace payload that the capture left out.
    pub fills_payload: bool,
}

impl Default for Restoring {
    fn default() -> Self {
        Self { frame_bytes_max: FRAME_BYTES, fills_payload: false }
    }
}

/// Numbers of packets that the reader has restored or left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Packets with lengths or checksums that were left to the network card. The reader computed
    /// them.
    pub checksums: u64,
    /// Packets that were too long. The reader split them into segments.
    pub segmented: u64,
    /// Packets with zeros at the end of their payload.
    pub filled: u64,
    /// Packets that the reader left out, for each unsupported link type.
    pub left_out: BTreeMap<LinkType, u64>,
}

impl Restored {
    /// Returns a sentence for each kind of restored or left out packets.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let done = [
            (self.checksums, "completed: checksums were left to the network card"),
            (
                self.segmented,
                "split into segments: they exceeded the MTU of a link (TSO, GRO, jumbo)",
            ),
            (self.filled, "saved in part only (`tcpdump -s`): zeros replace the rest"),
        ];
        let done = done.map(|(packets, what)| (packets, what.to_owned()));
        let left_out = self.left_out.iter();
        let left_out = left_out
            .map(|(link, packets)| (*packets, format!("left out: {link} frames are not read")));
        let told = done.into_iter().chain(left_out).filter(|(packets, _)| *packets > 0);
        told.map(|(packets, what)| match packets {
            1 => format!("1 packet was {what}"),
            _ => format!("{packets} packets were {what}"),
        })
        .collect()
    }
}

/// A long frame that is being split into segments.
struct LongFrame {
    bytes: Vec<u8>,
    segments: Segments,
    time_ns: u64,
}

impl LongFrame {
    /// Returns `None` for frames that no network card splits.
    fn begin(bytes: &[u8]) -> Option<Segments> {
        let outer = Transport::find(bytes)?;
        let transport = outer.inside(bytes).unwrap_or(outer);
        let size = ETHERNET_FRAME_BYTES.checked_sub(transport.headers_end(bytes)?)?;
        Segments::starting_at(bytes, Some(transport.at), size).ok()
    }

    fn cut(&mut self) -> CapturedPacket {
        let mut frame = Frame::new();
        self.segments.cut(&self.bytes, &mut frame);
        let bytes = frame.as_slice().to_vec();
        CapturedPacket { time_ns: self.time_ns, original_len: bytes.len() as u32, bytes }
    }
}

/// Reads a capture, packet by packet. An error ends it.
pub struct CaptureReader {
    records: Records,
    path: PathBuf,
    restoring: Restoring,
    restored: Restored,
    long: Option<LongFrame>,
    packets: u64,
    finished: bool,
}

impl fmt::Debug for CaptureReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaptureReader({}, {} packets read)", self.path.display(), self.packets)
    }
}

impl CaptureReader {
    /// Opens a capture file; `-` is standard input.
    ///
    /// # Errors
    /// If the file is missing, empty or no capture, or if its link type is not supported.
    pub fn open(path: &Path) -> Result<Self, CaptureError> {
        if path.as_os_str() == "-" {
            return Self::from_source(Path::new("standard input"), io::stdin());
        }
        let file = File::open(path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => CaptureError::Missing(path.to_owned()),
            _ => CaptureError::Io { action: "open", path: path.to_owned(), source },
        })?;
        Self::from_source(path, file)
    }

    /// Reads a capture from any source. Error messages call it `name`.
    ///
    /// # Errors
    /// As [`CaptureReader::open`].
    pub fn from_source(
        name: &Path,
        source: impl Read + Send + 'static,
    ) -> Result<Self, CaptureError> {
        let path = name.to_owned();
        let unreadable = |source| name_file(Fault::from(source), name, 0);
        let (mut head, mut source) = peek(Box::new(source)).map_err(unreadable)?;
        if head.starts_with(&GZIP_MAGIC) {
            (head, source) = peek(Box::new(MultiGzDecoder::new(source))).map_err(unreadable)?;
        }
        if head.is_empty() {
            return Err(CaptureError::Empty(path));
        }
        if !records::is_capture(&head) {
            let packed = COMPRESSED.iter().find(|(magic, _)| head.starts_with(magic));
            return Err(match packed {
                Some((_, program)) => CaptureError::Compressed { path, program },
                None => CaptureError::NotACapture(path),
            });
        }
        let records = Records::new(source).map_err(|fault| name_file(fault, name, 0))?;
        if let Some(link) = records.link().filter(|link| !link.is_read()) {
            return Err(CaptureError::LinkType { path, link });
        }
        let (restoring, restored) = Default::default();
        Ok(Self { records, path, restoring, restored, long: None, packets: 0, finished: false })
    }

    /// Sets how the reader restores packets.
    #[must_use]
    pub fn restoring(self, restoring: Restoring) -> Self {
        let frame_bytes_max = restoring.frame_bytes_max.max(ETHERNET_FRAME_BYTES);
        Self { restoring: Restoring { frame_bytes_max, ..restoring }, ..self }
    }

    /// Returns how many packets of the file were read so far. This is also the number of the last
    /// packet.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Returns what the reader has restored and left out so far.
    #[must_use]
    pub const fn restored(&self) -> &Restored {
        &self.restored
    }

    fn read(&mut self) -> Option<Result<CapturedPacket, CaptureError>> {
        if let Some(long) = self.long.as_mut().filter(|long| !long.segments.is_over()) {
            return Some(Ok(long.cut()));
        }
        loop {
            let record = match self.records.next() {
                Ok(Some(record)) => record,
                Ok(None) => return self.unsupported_only().map(Err),
                Err(fault) => return Some(Err(name_file(fault, &self.path, self.packets))),
            };
            self.packets += 1;
            if record.link.is_read() {
                return Some(Ok(self.restore(record)));
            }
            *self.restored.left_out.entry(record.link).or_default() += 1;
        }
    }

    /// Returns an error if the reader had to leave out all packets.
    fn unsupported_only(&self) -> Option<CaptureError> {
        let left_out = &self.restored.left_out;
        let (&link, _) = left_out.first_key_value()?;
        let all_are = left_out.values().sum::<u64>() == self.packets;
        all_are.then(|| CaptureError::LinkType { path: self.path.clone(), link })
    }

    fn restore(&mut self, record: Record) -> CapturedPacket {
        let Record { link, time_ns, original_len, mut bytes } = record;
        let grown = link::make_ethernet(link, &mut bytes);
        let original_len = original_len.saturating_add_signed(grown);
        let fills = self.restoring.fills_payload && original_len as usize <= CAPTURED_BYTES_MAX;
        let done = restore::restore(&mut bytes, original_len as usize, fills);
        self.restored.checksums += u64::from(done.is_completed);
        self.restored.filled += u64::from(done.is_filled);
        let packet = CapturedPacket { time_ns, original_len, bytes };
        if packet.bytes.len() <= self.restoring.frame_bytes_max || packet.is_cut_short() {
            return packet;
        }
        let Some(segments) = LongFrame::begin(&packet.bytes) else { return packet };
        self.restored.segmented += 1;
        self.long.insert(LongFrame { bytes: packet.bytes, segments, time_ns }).cut()
    }
}

impl Iterator for CaptureReader {
    type Item = Result<CapturedPacket, CaptureError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.finished {
            return None;
        }
        let next = self.read();
        self.finished = !matches!(next, Some(Ok(_)));
        next
    }
}

/// Returns the first bytes of a source, and a source that still starts with them.
fn peek(mut source: Source) -> io::Result<(Vec<u8>, Source)> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(source))))
}

/// Converts a fault to an error that names the file.
fn name_file(fault: Fault, path: &Path, packets: u64) -> CaptureError {
    let path = path.to_owned();
    match fault {
        Fault::CutOff => CaptureError::CutOff { path, packets },
        Fault::Io(source) => CaptureError::Io { action: "read", path, source },
        Fault::Damaged(what) => CaptureError::Damaged { path, packets, what },
    }
}

/// Writes a classic pcap file of Ethernet frames, with times in microseconds.
pub struct CaptureWriter {
    writer: PcapWriter<Box<dyn Write + Send>>,
    path: PathBuf,
}

impl fmt::Debug for CaptureWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaptureWriter({})", self.path.display())
    }
}

impl CaptureWriter {
    /// Creates a file that only this user can read. It may replace a capture that this program
    /// wrote.
    ///
    /// # Errors
    /// As [`CaptureFile::open`].
    pub fn create(path: &Path) -> Result<Self, CaptureError> {
        CaptureFile::open(path, &mut RunFiles::default())?.begin()
    }

    /// Writes a capture to any sink. Error messages call it `name`.
    ///
    /// # Errors
    /// If the file header cannot be written.
    pub fn to_sink(name: &Path, sink: impl Write + Send + 'static) -> Result<Self, CaptureError> {
        let path = name.to_owned();
        let sink: Box<dyn Write + Send> = Box::new(sink);
        let writer = PcapWriter::new(sink).map_err(|error| write_error(error, &path))?;
        Ok(Self { writer, path })
    }

    /// Writes one whole frame. The format holds no time after 2106; later times are written as its
    /// last one.
    ///
    /// # Errors
    /// If writing fails, or if the format cannot hold the length.
    pub fn write(&mut self, time_ns: u64, bytes: &[u8]) -> Result<(), CaptureError> {
        let time_ns = time_ns.min(TIME_NS_MAX);
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        PcapPacket::new(Duration::from_nanos(time_ns), len, bytes)
            .map_err(PcapWriteError::from)
            .and_then(|packet| self.writer.write_packet(&packet))
            .map_err(|error| write_error(error, &self.path))?;
        Ok(())
    }

    /// Writes all buffered data, and ends the capture.
    ///
    /// # Errors
    /// If writing fails.
    pub fn finish(self) -> Result<(), CaptureError> {
        let mut sink = self.writer.into_inner();
        sink.flush().map_err(|source| CaptureError::Io { action: "write", path: self.path, source })
    }
}

fn write_error(error: PcapWriteError, path: &Path) -> CaptureError {
    let source = match error {
        PcapWriteError::Io(source) | PcapWriteError::FieldWriteFailed(_, source) => source,
        other => io::Error::other(other),
    };
    CaptureError::Io { action: "write", path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::headers::tcp::flags::{ACK, PSH};
    use crate::packet::offload::complete_partial_checksum;
    use crate::packet::{PacketBuilder, parse};
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use nearstate_store::Endpoint;
    use std::fs;

    fn block(kind: u32, body: &[u8]) -> Vec<u8> {
        let len = 12 + body.len() as u32;
        [&kind.to_le_bytes(), &len.to_le_bytes(), body, &len.to_le_bytes()].concat()
    }

    fn section() -> Vec<u8> {
        let body = [&0x1a2b_3c4du32.to_le_bytes()[..], &[1, 0, 0, 0], &[0xff; 8]].concat();
        block(0x0a0d_0d0a, &body)
    }

    fn interface(link: u8, options: &[u8]) -> Vec<u8> {
        block(1, &[&[link, 0, 0, 0, 0, 0, 4, 0][..], options].concat())
    }

    fn enhanced(interface: u32, time: u64, original_len: u32, data: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        for word in [interface, (time >> 32) as u32, time as u32, data.len() as u32, original_len] {
            body.extend(word.to_le_bytes());
        }
        body.extend(data);
        body.resize(body.len().next_multiple_of(4), 0);
        block(6, &body)
    }

    fn read(bytes: Vec<u8>) -> Result<Vec<CapturedPacket>, CaptureError> {
        CaptureReader::from_source(Path::new("test"), Cursor::new(bytes))?.collect()
    }

    fn message(bytes: Vec<u8>) -> String {
        read(bytes).unwrap_err().to_string()
    }

    #[test]
    fn a_written_capture_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.pcap");
        let mut writer = CaptureWriter::create(&path).unwrap();
        writer.write(1_000_000_007_000, &[1, 2, 3]).unwrap();
        writer.write(1_000_000_008_000, &[]).unwrap();
        writer.finish().unwrap();
        let packets: Result<Vec<_>, _> = CaptureReader::open(&path).unwrap().collect();
        let packet = |time_ns, bytes: &[u8]| CapturedPacket {
            time_ns,
            original_len: bytes.len() as u32,
            bytes: bytes.to_vec(),
        };
        assert_eq!(
            packets.unwrap(),
            [packet(1_000_000_007_000, &[1, 2, 3]), packet(1_000_000_008_000, &[])]
        );
    }

    #[test]
    fn times_of_pcapng_use_the_unit_of_their_interface() {
        let nanoseconds = [9, 0, 1, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        let bytes = [
            section(),
            interface(1, &[]),
            interface(1, &nanoseconds),
            enhanced(0, 5, 3, &[1, 2, 3]),
            block(0xbad, &[0; 4]),
            enhanced(1, 5, 60, &[4]),
        ]
        .concat();
        let packets = read(bytes).unwrap();
        assert_eq!(packets.len(), 2);
        assert_eq!((packets[0].time_ns, &packets[0].bytes[..]), (5_000, &[1, 2, 3][..]));
        assert_eq!((packets[1].time_ns, packets[1].is_cut_short()), (5, true));
    }

    #[test]
    fn bad_files_get_clear_errors() {
        let dir = tempfile::tempdir().unwrap();
        let missing = CaptureReader::open(&dir.path().join("none")).unwrap_err();
        assert!(matches!(missing, CaptureError::Missing(_)));
        let empty = dir.path().join("empty");
        fs::write(&empty, []).unwrap();
        assert!(matches!(CaptureReader::open(&empty), Err(CaptureError::Empty(_))));
        assert!(matches!(CaptureReader::open(dir.path()), Err(CaptureError::Io { .. })));
        assert!(message(b"#!/bin/sh\n".to_vec()).contains("not a capture"));
        assert!(message(b"\xd4".to_vec()).contains("not a capture"));
        assert!(message(pcap(1, &[])[..4].to_vec()).contains("cut off"));
        let wireless = [section(), interface(105, &[]), enhanced(0, 0, 1, &[1])].concat();
        assert!(message(wireless).contains("802.11"));
        let unknown = [section(), enhanced(3, 0, 1, &[1])].concat();
        assert!(message(unknown).contains("interface 3"));
    }

    fn pcap(link: u32, records: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0xd4, 0xc3, 0xb2, 0xa1, 2, 0, 4, 0];
        for word in [0, 0, 96, link] {
            bytes.extend(u32::to_le_bytes(word));
        }
        bytes.extend(records);
        bytes
    }

    #[test]
    fn classic_files_are_read_up_to_a_damaged_record() {
        assert_eq!(read(pcap(1, &[])).unwrap(), []);
        assert!(message(pcap(105, &[])).contains("802.11"));
        assert!(message(pcap(200, &[])).contains("link type 200"));
        let mut record = Vec::new();
        // The packet was longer on the wire than the capture's limit of 96 bytes. That is valid.
        for word in [1u32, 2, 3, 1500] {
            record.extend(word.to_le_bytes());
        }
        record.extend([7, 8, 9]);
        let two = [record.clone(), record.clone()].concat();
        let packets = read(pcap(1, &two)).unwrap();
        assert_eq!((packets.len(), packets[0].time_ns), (2, 1_000_002_000));
        assert!(packets[1].is_cut_short());
        for cut in 1..record.len() {
            let bytes = pcap(1, &two[..record.len() + cut]);
            let mut reader =
                CaptureReader::from_source(Path::new("t"), Cursor::new(bytes)).unwrap();
            assert!(reader.next().unwrap().is_ok());
            let error = reader.next().unwrap().unwrap_err();
            assert!(matches!(error, CaptureError::CutOff { packets: 1, .. }), "cut {cut}: {error}");
            assert!(reader.next().is_none());
        }
        let mut huge = Vec::new();
        for word in [1u32, 2, 300 << 10, 300 << 10] {
            huge.extend(word.to_le_bytes());
        }
        huge.resize(16 + (300 << 10), 0);
        assert!(message(pcap(1, &huge)).contains("at most"));
    }
    const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);

    fn record(original_len: usize, bytes: &[u8]) -> Vec<u8> {
        let words = [1, 2, bytes.len() as u32, original_len as u32];
        [&words.map(u32::to_le_bytes).concat(), bytes].concat()
    }

    #[test]
    fn a_frame_longer_than_the_mtu_is_split_into_segments_with_one_number() {
        let payload: Vec<u8> = (0..30_000u32).map(|at| at as u8).collect();
        let long = PacketBuilder::tcp(SERVER, HOST).flags(ACK | PSH).payload(&payload).build();
        let next = PacketBuilder::tcp(HOST, SERVER).flags(ACK).build();
        let file = pcap(1, &[record(long.len(), &long), record(next.len(), &next)].concat());
        let mut reader = CaptureReader::from_source(Path::new("t"), Cursor::new(file)).unwrap();
        let mut bytes = Vec::new();
        let mut segments = 0;
        while bytes.len() < payload.len() {
            let packet = reader.next().unwrap().unwrap();
            assert_eq!((reader.packets(), packet.is_cut_short()), (1, false));
            assert!(parse(&packet.bytes).is_ok() && packet.bytes.len() <= ETHERNET_FRAME_BYTES);
            bytes.extend_from_slice(&packet.bytes[54..]);
            segments += 1;
        }
        assert_eq!((bytes, segments), (payload, 21));
        assert_eq!(reader.next().unwrap().unwrap().bytes, next);
        assert_eq!((reader.packets(), reader.restored().segmented), (2, 1));
        // A jumbo frame stays whole if frames may be that long.
        let jumbo = PacketBuilder::udp(SERVER, HOST).payload(&[1; 8000]).build();
        let file = pcap(1, &record(jumbo.len(), &jumbo));
        assert_eq!(read(file.clone()).unwrap()[0].bytes, jumbo);
        let reader = CaptureReader::from_source(Path::new("t"), Cursor::new(file)).unwrap();
        let restoring = Restoring { frame_bytes_max: 2048, ..Restoring::default() };
        assert_eq!(reader.restoring(restoring).count(), 6);
    }

    #[test]
    fn missing_payload_is_filled_only_on_request() {
        let whole = PacketBuilder::udp(HOST, SERVER).payload(&[1; 100]).build();
        let file = pcap(1, &record(whole.len(), &whole[..60]));
        let kept = &read(file.clone()).unwrap()[0];
        assert_eq!((&kept.bytes[..], kept.is_cut_short()), (&whole[..60], true));
        let reader = CaptureReader::from_source(Path::new("t"), Cursor::new(file)).unwrap();
        let mut reader =
            reader.restoring(Restoring { fills_payload: true, ..Restoring::default() });
        let filled = reader.next().unwrap().unwrap();
        assert_eq!((filled.is_cut_short(), filled.bytes.len()), (false, whole.len()));
        assert_eq!(parse(&filled.bytes), parse(&whole));
        let [said] = &reader.restored().sentences()[..] else { panic!("not one sentence") };
        assert!(said.contains("1 packet was saved in part only"), "{said}");
    }

    #[test]
    fn compressed_and_concatenated_captures_are_read() {
        let packet = PacketBuilder::udp(HOST, SERVER).payload(b"x").build();
        let one = pcap(1, &record(packet.len(), &packet));
        let big_endian = [
            &[0xa1, 0xb2, 0x3c, 0x4d, 0, 2, 0, 4][..],
            &[0u32, 0, 96, 101].map(u32::to_be_bytes).concat(),
            &[3u32, 4, packet.len() as u32 - 14, packet.len() as u32 - 14]
                .map(u32::to_be_bytes)
                .concat(),
            &packet[14..],
        ]
        .concat();
        let all = [&one[..], &one, &big_endian].concat();
        let packets = read(all.clone()).unwrap();
        let times: Vec<_> = packets.iter().map(|packet| packet.time_ns).collect();
        assert_eq!(times, [1_000_002_000, 1_000_002_000, 3_000_000_004]);
        assert_eq!(packets[2].bytes[14..], packet[14..]);
        let pack = |bytes: &[u8]| {
            let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
            packer.write_all(bytes).unwrap();
            packer.finish().unwrap()
        };
        assert_eq!(read([pack(&one), pack(&one), pack(&big_endian)].concat()).unwrap(), packets);
        assert!(message(pack(&all[..all.len() - 1])).contains("after packet 2"));
        assert!(message(pack(&all)[..60].to_vec()).contains("cut off"));
        assert!(message(pack(&pack(&all))).contains("not a capture"));
        assert!(message(b"\xfd7zXZ\0\0".to_vec()).contains("unxz"));
    }

    #[test]
    fn a_declared_check_sequence_is_not_part_of_the_frame() {
        let mut frame = PacketBuilder::udp(HOST, SERVER).payload(b"x").build();
        complete_partial_checksum(&mut frame);
        let with_check = [&frame[..], &[1, 2, 3, 4]].concat();
        let file = pcap(0x2400_0001, &record(with_check.len(), &with_check));
        let packet = &read(file).unwrap()[0];
        assert_eq!((&packet.bytes, packet.is_cut_short()), (&frame, false));
    }

    #[test]
    fn packets_of_unsupported_links_are_left_out_and_counted() {
        let packet = PacketBuilder::udp(HOST, SERVER).build();
        let length = packet.len() as u32;
        let bytes = [
            section(),
            interface(1, &[]),
            interface(105, &[]),
            enhanced(1, 1, 3, &[1, 2, 3]),
            enhanced(0, 2, length, &packet),
        ];
        let source = Cursor::new(bytes.concat());
        let mut reader = CaptureReader::from_source(Path::new("t"), source).unwrap();
        assert_eq!(reader.next().unwrap().unwrap().bytes, packet);
        assert_eq!(reader.packets(), 2, "packets are numbered as in other programs");
        assert!(reader.next().is_none());
        let said = reader.restored().sentences().concat();
        assert!(said.contains("1 packet was left out: 802.11"), "{said}");
    }

    #[test]
    fn a_time_beyond_the_format_is_written_as_its_last_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.pcap");
        let mut writer = CaptureWriter::create(&path).unwrap();
        writer.write(u64::MAX, &[1; 20]).unwrap();
        writer.finish().unwrap();
        let packet = CaptureReader::open(&path).unwrap().next().unwrap().unwrap();
        assert_eq!(packet.time_ns, 4_294_967_295_999_999_000);
    }
}

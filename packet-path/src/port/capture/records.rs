//! Reads the records of a pcap or pcapng file, or of several concatenated files of one format.
//!
//! This code reads only link type, time, lengths and bytes. It skips names, comments and
//! statistics, because many programs write them in ways that the specification does not allow. It
//! checks every length before it allocates memory, and does not parse the frames.

use super::CAPTURED_BYTES_MAX;
use super::link::LinkType;
use std::io::{self, BufReader, Read};

/// Source of the file's bytes.
pub(super) type Source = Box<dyn Read + Send>;

/// First bytes of a pcap file, with the byte order that they indicate, and whether times are in
/// nanoseconds.
const PCAP_MAGICS: [([u8; 4], Order, bool); 4] = [
    ([0xa1, 0xb2, 0xc3, 0xd4], Order::Big, false),
    ([0xd4, 0xc3, 0xb2, 0xa1], Order::Little, false),
    ([0xa1, 0xb2, 0x3c, 0x4d], Order::Big, true),
    ([0x4d, 0x3c, 0xb2, 0xa1], Order::Little, true),
];
/// Version 2.4. Every file since 1998 has it.
const PCAP_VERSION: (u16, u16) = (2, 4);
/// First bytes of a pcapng section. They are the same in both byte orders.
const SECTION_MAGIC: [u8; 4] = [0x0a, 0x0d, 0x0d, 0x0a];
/// This number follows the length of a section's first block, and shows the section's byte order.
const ORDER_MAGIC: u32 = 0x1a2b_3c4d;

/// Maximum number of interfaces in a pcapng section.
const INTERFACES_MAX: usize = 1 << 16;
/// Maximum number of bytes read from a block. The reader skips options after them.
const BLOCK_BYTES_MAX: usize = CAPTURED_BYTES_MAX + 64;
/// Bytes of a block that are not its body: the type, and the length at both ends.
const BLOCK_FRAME_BYTES: u32 = 12;

/// Whether a file with these first bytes is a capture.
pub(super) fn is_capture(head: &[u8]) -> bool {
    head.starts_with(&SECTION_MAGIC) || PCAP_MAGICS.iter().any(|known| head.starts_with(&known.0))
}

/// Why reading must stop.
#[derive(Debug)]
pub(super) enum Fault {
    /// The file ends in the middle of a record.
    CutOff,
    /// The operating system reported an error.
    Io(io::Error),
    /// A record is invalid. The text says why.
    Damaged(String),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::CutOff,
            _ => Self::Io(error),
        }
    }
}

/// One packet as stored in the file.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) link: LinkType,
    /// Capture time in nanoseconds since 1970.
    pub(super) time_ns: u64,
    /// Length on the wire.
    pub(super) original_len: u32,
    /// The bytes that the capture kept.
    pub(super) bytes: Vec<u8>,
}

/// Byte order of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Little,
    Big,
}

impl Order {
    const fn u16(self, bytes: [u8; 2]) -> u16 {
        match self {
            Self::Little => u16::from_le_bytes(bytes),
            Self::Big => u16::from_be_bytes(bytes),
        }
    }

    const fn u32(self, bytes: [u8; 4]) -> u32 {
        match self {
            Self::Little => u32::from_le_bytes(bytes),
            Self::Big => u32::from_be_bytes(bytes),
        }
    }
}

/// Reads numbers from the front of a byte slice.
struct Fields<'a> {
    order: Order,
    rest: &'a [u8],
}

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let short = || Fault::Damaged("a block is shorter than its fields".to_owned());
        let (field, rest) = self.rest.split_first_chunk().ok_or_else(short)?;
        self.rest = rest;
        Ok(*field)
    }

    fn u16(&mut self) -> Result<u16, Fault> {
        Ok(self.order.u16(self.take()?))
    }

    fn u32(&mut self) -> Result<u32, Fault> {
        Ok(self.order.u32(self.take()?))
    }

    /// Reads a 64-bit number that is stored as two 32-bit numbers. The higher one comes first in
    /// both byte orders.
    fn time(&mut self) -> Result<u64, Fault> {
        Ok(u64::from(self.u32()?) << 32 | u64::from(self.u32()?))
    }
}

/// Header of a pcap file. It applies to all its packets.
#[derive(Clone, Copy, Debug)]
struct PcapFile {
    order: Order,
    counts_ns: bool,
    link: LinkType,
    /// Length of the check sequence after each frame.
    check_bytes: usize,
}

impl PcapFile {
    fn read(head: &[u8; 24]) -> Option<Self> {
        let (_, order, counts_ns) = *PCAP_MAGICS.iter().find(|known| head.starts_with(&known.0))?;
        let [.., a, b, c, d] = *head;
        let link = order.u32([a, b, c, d]);
        // If bit 26 is set, the upper four bits hold the length of the check sequence, in units of
        // 16 bits.
        let has_check = link & 1 << 26 != 0;
        let check_bytes = if has_check { (link >> 28) as usize * 2 } else { 0 };
        Some(Self { order, counts_ns, link: LinkType(link & 0xffff), check_bytes })
    }

    /// Whether this record header is the header of another file that was appended to this one. Its
    /// second word is then a version, and its time zone and precision are 0.
    fn is_another(record: &[u8; 16]) -> bool {
        let Some((_, order, _)) = PCAP_MAGICS.iter().find(|known| record.starts_with(&known.0))
        else {
            return false;
        };
        let [_, _, _, _, a, b, c, d, rest @ ..] = record;
        (order.u16([*a, *b]), order.u16([*c, *d])) == PCAP_VERSION && *rest == [0; 8]
    }
}

/// An interface that a pcapng section describes.
#[derive(Clone, Copy, Debug)]
struct Interface {
    link: LinkType,
    /// Unit of times: 10^-n seconds, or 2^-n seconds if the top bit is set.
    resolution: u8,
    /// Seconds to add to each time.
    offset_s: i64,
}

impl Interface {
    fn read(order: Order, body: &[u8]) -> Result<Self, Fault> {
        let mut fields = Fields { order, rest: body };
        let link = LinkType(fields.u16()?.into());
        let _reserved = fields.u16()?;
        let _limit = fields.u32()?;
        let mut interface = Self { link, resolution: 6, offset_s: 0 };
        // Invalid data ends the list, because some programs write no end marker.
        while let (Ok(code @ 1..), Ok(length)) = (fields.u16(), fields.u16()) {
            let length = usize::from(length);
            let Some(value) = fields.rest.get(..length) else { break };
            match (code, value) {
                (9, [resolution]) => interface.resolution = *resolution,
                (14, &[a, b, c, d, e, f, g, h]) => {
                    let bytes = [a, b, c, d, e, f, g, h];
                    interface.offset_s = match order {
                        Order::Little => i64::from_le_bytes(bytes),
                        Order::Big => i64::from_be_bytes(bytes),
                    };
                }
                _ => {}
            }
            fields.rest = fields.rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        Ok(interface)
    }

    fn time_ns(&self, count: u64) -> u64 {
        let offset_ns = i128::from(self.offset_s) * 1_000_000_000;
        let time_ns = i128::from(to_ns(count, self.resolution)) + offset_ns;
        u64::try_from(time_ns.max(0)).unwrap_or(u64::MAX)
    }
}

/// Converts a number of units to nanoseconds. The unit is 10^-n seconds, or 2^-n seconds if the top
/// bit is set.
fn to_ns(count: u64, resolution: u8) -> u64 {
    let exponent = u32::from(resolution & 0x7f);
    let wide = u128::from(count) * 1_000_000_000;
    let ns = if resolution & 0x80 != 0 {
        wide.checked_shr(exponent).unwrap_or(0)
    } else {
        10u128.checked_pow(exponent).map_or(0, |units| wide / units)
    };
    u64::try_from(ns).unwrap_or(u64::MAX)
}

enum Format {
    Pcap(PcapFile),
    PcapNg { order: Order, interfaces: Vec<Interface> },
}

/// Reads records one by one.
pub(super) struct Records {
    source: BufReader<Source>,
    format: Format,
}

impl Records {
    /// Starts to read a source for which [`is_capture`] holds.
    pub(super) fn new(source: Source) -> Result<Self, Fault> {
        let mut source = BufReader::with_capacity(1 << 16, source);
        let mut magic = [0; 4];
        source.read_exact(&mut magic)?;
        let format = if magic == SECTION_MAGIC {
            let (length, order) = read_section_order(&mut source)?;
            skip_block(&mut source, order, length, 4)?;
            Format::PcapNg { order, interfaces: Vec::new() }
        } else {
            let mut head = [0; 24];
            head[..4].copy_from_slice(&magic);
            source.read_exact(&mut head[4..])?;
            let file = PcapFile::read(&head).ok_or(Fault::Damaged("no capture".to_owned()))?;
            Format::Pcap(file)
        };
        Ok(Self { source, format })
    }

    /// Returns the link type of all packets, if the file has a common one.
    pub(super) const fn link(&self) -> Option<LinkType> {
        match &self.format {
            Format::Pcap(file) => Some(file.link),
            Format::PcapNg { .. } => None,
        }
    }

    /// Returns the next record; `None` at the end of the file.
    pub(super) fn next(&mut self) -> Result<Option<Record>, Fault> {
        match &mut self.format {
            Format::Pcap(file) => next_of_pcap(&mut self.source, file),
            Format::PcapNg { order, interfaces } => {
                next_of_pcapng(&mut self.source, order, interfaces)
            }
        }
    }
}

/// Returns the next bytes; `None` if the source ends before them.
fn read_head<const N: usize>(source: &mut impl Read) -> Result<Option<[u8; N]>, Fault> {
    let mut head = [0; N];
    // Reading one byte first distinguishes the end of the file from a truncated record.
    let first = loop {
        match source.read(&mut head[..1]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => break read?,
        }
    };
    if first == 0 {
        return Ok(None);
    }
    source.read_exact(&mut head[1..])?;
    Ok(Some(head))
}

fn read_bytes(source: &mut impl Read, length: usize) -> Result<Vec<u8>, Fault> {
    if length > CAPTURED_BYTES_MAX {
        let what = format!("a record of {length} bytes, at most {CAPTURED_BYTES_MAX} are possible");
        return Err(Fault::Damaged(what));
    }
    let mut bytes = vec![0; length];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn next_of_pcap(source: &mut impl Read, file: &mut PcapFile) -> Result<Option<Record>, Fault> {
    loop {
        let Some(head) = read_head::<16>(source)? else { return Ok(None) };
        if PcapFile::is_another(&head) {
            let mut whole = [0; 24];
            whole[..16].copy_from_slice(&head);
            source.read_exact(&mut whole[16..])?;
            *file = PcapFile::read(&whole).unwrap_or(*file);
            continue;
        }
        let mut fields = Fields { order: file.order, rest: &head };
        let seconds = fields.u32()?;
        let fraction = fields.u32()?;
        let length = fields.u32()?;
        let mut original_len = fields.u32()?;
        let mut bytes = read_bytes(source, length as usize)?;
        if original_len as usize == bytes.len() {
            bytes.truncate(bytes.len().saturating_sub(file.check_bytes));
            original_len = bytes.len() as u32;
        }
        let unit = if file.counts_ns { 1 } else { 1_000 };
        let time_ns = u64::from(seconds) * 1_000_000_000 + u64::from(fraction) * unit;
        return Ok(Some(Record { link: file.link, time_ns, original_len, bytes }));
    }
}

/// Reads what follows the type of a section's first block. Returns the block's length and the
/// section's byte order.
fn read_section_order(source: &mut impl Read) -> Result<(u32, Order), Fault> {
    let mut length = [0; 4];
    let mut magic = [0; 4];
    source.read_exact(&mut length)?;
    source.read_exact(&mut magic)?;
    let orders = [Order::Little, Order::Big];
    let order = orders.into_iter().find(|order| order.u32(magic) == ORDER_MAGIC);
    let order = order.ok_or(Fault::Damaged("a section without a byte order".to_owned()))?;
    Ok((order.u32(length), order))
}

/// Skips the rest of a block after `read` bytes of its body, and checks the length at its end.
fn skip_block(source: &mut impl Read, order: Order, length: u32, read: usize) -> Result<(), Fault> {
    let rest = u64::from(body_bytes(length)?).checked_sub(read as u64);
    let rest = rest.ok_or_else(|| wrong_length(length))?;
    if io::copy(&mut source.take(rest), &mut io::sink())? < rest {
        return Err(Fault::CutOff);
    }
    let mut again = [0; 4];
    source.read_exact(&mut again)?;
    if order.u32(again) == length { Ok(()) } else { Err(wrong_length(length)) }
}

fn body_bytes(length: u32) -> Result<u32, Fault> {
    let body = length.checked_sub(BLOCK_FRAME_BYTES).filter(|_| length.is_multiple_of(4));
    body.ok_or_else(|| wrong_length(length))
}

fn wrong_length(length: u32) -> Fault {
    Fault::Damaged(format!("a block with the invalid length {length}"))
}

fn next_of_pcapng(
    source: &mut impl Read,
    order: &mut Order,
    interfaces: &mut Vec<Interface>,
) -> Result<Option<Record>, Fault> {
    loop {
        let Some(kind) = read_head::<4>(source)? else { return Ok(None) };
        if kind == SECTION_MAGIC {
            let length;
            (length, *order) = read_section_order(source)?;
            interfaces.clear();
            skip_block(source, *order, length, 4)?;
            continue;
        }
        let mut length = [0; 4];
        source.read_exact(&mut length)?;
        let length = order.u32(length);
        let kind = BlockKind::of(order.u32(kind));
        let wanted = if kind == BlockKind::Other { 0 } else { body_bytes(length)? as usize };
        let mut body = vec![0; wanted.min(BLOCK_BYTES_MAX)];
        source.read_exact(&mut body)?;
        skip_block(source, *order, length, body.len())?;
        match kind {
            BlockKind::Other => {}
            BlockKind::Interface if interfaces.len() == INTERFACES_MAX => {
                return Err(Fault::Damaged(format!("more than {INTERFACES_MAX} interfaces")));
            }
            BlockKind::Interface => interfaces.push(Interface::read(*order, &body)?),
            packet => {
                let fields = Fields { order: *order, rest: &body };
                return read_packet(packet, fields, interfaces).map(Some);
            }
        }
    }
}

/// Type of a pcapng block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockKind {
    Interface,
    EnhancedPacket,
    SimplePacket,
    /// Used in files before 2007.
    OldPacket,
    Other,
}

impl BlockKind {
    const fn of(number: u32) -> Self {
        match number {
            1 => Self::Interface,
            2 => Self::OldPacket,
            3 => Self::SimplePacket,
            6 => Self::EnhancedPacket,
            _ => Self::Other,
        }
    }
}

fn read_packet(
    kind: BlockKind,
    mut fields: Fields<'_>,
    interfaces: &[Interface],
) -> Result<Record, Fault> {
    let number = match kind {
        BlockKind::EnhancedPacket => fields.u32()?,
        BlockKind::OldPacket => (fields.u16()?, fields.u16()?).0.into(),
        _ => 0,
    };
    let interface = interfaces.get(number as usize).ok_or_else(|| {
        Fault::Damaged(format!("a packet of interface {number}, which the file does not describe"))
    })?;
    let (time_ns, length, original_len) = if kind == BlockKind::SimplePacket {
        let original_len = fields.u32()?;
        // The block does not say how many bytes were kept, nor how many of them are padding.
        (0, fields.rest.len().min(original_len as usize), original_len)
    } else {
        let time_ns = interface.time_ns(fields.time()?);
        (time_ns, fields.u32()? as usize, fields.u32()?)
    };
    let mut rest = fields.rest;
    if length > rest.len() && length <= CAPTURED_BYTES_MAX {
        return Err(Fault::Damaged("a packet longer than its block".to_owned()));
    }
    let bytes = read_bytes(&mut rest, length)?;
    Ok(Record { link: interface.link, time_ns, original_len, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_converted_from_all_units() {
        assert_eq!(to_ns(3, 6), 3_000);
        assert_eq!(to_ns(3, 9), 3);
        assert_eq!(to_ns(3, 0x80 | 1), 1_500_000_000);
        assert_eq!(to_ns(u64::MAX, 0), u64::MAX);
        assert_eq!((to_ns(3, 0x7f), to_ns(3, 0xff)), (0, 0));
    }

    #[test]
    fn options_of_an_interface_are_read_up_to_the_first_invalid_one() {
        let unit = [9, 0, 1, 0, 9, 0, 0, 0];
        let later = [14, 0, 8, 0, 60, 0, 0, 0, 0, 0, 0, 0];
        let latin1 = [2, 0, 3, 0, b'f', 0xfc, b'r', 0];
        let beyond_its_end = [2, 0, 99, 0, 1];
        let wrong_size = [9, 0, 2, 0, 3, 3, 0, 0];
        for (options, expected) in [
            (vec![], (6, 0)),
            ([&unit[..], &later].concat(), (9, 60)),
            ([&latin1[..], &wrong_size, &unit, &[0, 0, 0, 0], &later].concat(), (9, 0)),
            ([&later[..], &beyond_its_end, &unit].concat(), (6, 60)),
        ] {
            let body = [&[1, 0, 0xff, 0xff, 0, 0, 4, 0][..], &options].concat();
            let read = Interface::read(Order::Little, &body).unwrap();
            assert_eq!(
                (read.link, read.resolution, read.offset_s),
                (LinkType(1), expected.0, expected.1)
            );
        }
        assert!(Interface::read(Order::Big, &[0, 1, 0]).is_err());
    }

    #[test]
    fn an_offset_is_added_to_times_without_overflow() {
        let at = |offset_s| Interface { link: LinkType(1), resolution: 0, offset_s }.time_ns(10);
        assert_eq!((at(0), at(-3), at(-11)), (10_000_000_000, 7_000_000_000, 0));
        assert_eq!((at(i64::MAX), at(i64::MIN)), (u64::MAX, 0));
    }
}

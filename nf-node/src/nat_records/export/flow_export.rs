//! Writes records as NAT events of RFC 8158, in messages of IPFIX or NetFlow 9.
//!
//! Each datagram has its template, so a collector that starts late or loses one reads the next.
//! A connection of IPFIX has each template once (RFC 7011 section 8.1).

use super::Batch;
use crate::config::nat_records::{ExportFormat, ExportTransport};
use crate::nat_records::line::{HoldingKind, Line, Record};
use core::mem::replace;
use core::net::{IpAddr, Ipv4Addr};

/// Records in a message. With IPv6 hosts it has under 1,200 bytes, which IPv6 always carries.
const RECORDS_MAX: usize = 12;
const TENANT_BYTES: usize = 32;
/// The template for IPv4 hosts. That for IPv6 hosts has the next number.
const FIRST_TEMPLATE: u16 = 256;

const FLOW_ID: u16 = 148;
/// digestHashValue. It replaces flowId in NetFlow 9, where that means the connection of a
/// firewall's event, and makes nfdump ignore the NAT event.
const DIGEST: u16 = 326;

/// Information elements and their lengths, in the order of [`write_record`].
const FIELDS: [[u16; 2]; 12] = [
    [323, 8],                   // observationTimeMilliseconds
    [230, 1],                   // natEvent
    [225, 4],                   // postNATSourceIPv4Address
    [361, 2],                   // portRangeStart
    [362, 2],                   // portRangeEnd
    [4, 1],                     // protocolIdentifier
    [12, 4],                    // destinationIPv4Address
    [7, 2],                     // sourceTransportPort
    [227, 2],                   // postNAPTSourceTransportPort
    [FLOW_ID, 8],               // flowId: the shard, and 48 bits of the log index
    [234, 4],                   // ingressVRFID: the number of the tenant
    [236, TENANT_BYTES as u16], // VRFname
];
/// sourceIPv4Address
const HOST_V4: &[[u16; 2]] = &[[8, 4]];
/// sourceIPv6Address and sourceIPv6PrefixLength
const HOST_V6: &[[u16; 2]] = &[[27, 16], [29, 1]];

/// A record, and whether its holding ends.
#[derive(Clone, Copy)]
struct Event<'a> {
    record: &'a Record,
    ends: bool,
}

/// Makes the messages of one session.
#[derive(Debug)]
pub(super) struct FlowEncoder {
    is_ipfix: bool,
    /// The observation domain, which tells nodes apart.
    domain: u32,
    /// IPFIX counts records, and NetFlow 9 messages.
    sequence: u32,
    /// Over TCP: whether the collector has the templates for IPv4 and IPv6 hosts.
    has_template: Option<[bool; 2]>,
}

impl FlowEncoder {
    pub(super) fn new(format: ExportFormat, domain: u32) -> Self {
        Self { is_ipfix: format == ExportFormat::Ipfix, domain, sequence: 0, has_template: None }
    }

    pub(super) fn over(self, transport: ExportTransport) -> Self {
        let is_reliable = self.is_ipfix && transport == ExportTransport::Tcp;
        Self { has_template: is_reliable.then_some([false; 2]), ..self }
    }

    pub(super) fn restart(&mut self) {
        self.sequence = 0;
        self.has_template = self.has_template.map(|_| [false; 2]);
    }

    pub(super) fn encode(&mut self, lines: &[Line], now_ms: u64) -> Batch {
        let events = lines.iter().filter_map(|line| match line {
            Line::Given(record) | Line::Held(record) => Some(Event { record, ends: false }),
            Line::Freed(record) => Some(Event { record, ends: true }),
            _ => None,
        });
        // A collector would take a vague time for an exact one. The owner exports the exact one.
        let (vague, events): (Vec<_>, Vec<_>) =
            events.filter(|it| !it.record.is_transfer).partition(|it| it.record.is_vague);
        let is_v6 = |event: &Event<'_>| event.record.holding.host.is_ipv6();
        let alike = events.chunk_by(|one, other| is_v6(one) == is_v6(other));
        let parts = alike.flat_map(|events| events.chunks(RECORDS_MAX));
        let messages = parts.map(|part| self.message(part, is_v6(&part[0]), now_ms)).collect();
        Batch { messages, records: events.len() as u64, skipped: vague.len() as u64 }
    }

    fn message(&mut self, events: &[Event<'_>], is_v6: bool, now_ms: u64) -> Vec<u8> {
        let id = FIRST_TEMPLATE + u16::from(is_v6);
        let host = if is_v6 { HOST_V6 } else { HOST_V4 };
        let head = [id, (FIELDS.len() + host.len()) as u16];
        let mut template = [&[head][..], &FIELDS, host].concat();
        for [element, _] in &mut template[1..] {
            if *element == FLOW_ID && !self.is_ipfix {
                *element = DIGEST;
            }
        }
        let template: Vec<u8> =
            template.as_flattened().iter().flat_map(|it| it.to_be_bytes()).collect();
        let mut data = Vec::new();
        events.iter().for_each(|event| write_record(&mut data, *event));
        let is_known =
            self.has_template.as_mut().map(|has| replace(&mut has[usize::from(is_v6)], true));
        let template =
            (is_known != Some(true)).then(|| set(if self.is_ipfix { 2 } else { 0 }, &template));
        let sets = [template.unwrap_or_default(), set(id, &data)].concat();
        let count = events.len() as u16;
        let seconds = (now_ms / 1_000) as u32;
        let mut out = Vec::new();
        if self.is_ipfix {
            out.extend([10, 16 + sets.len() as u16].map(u16::to_be_bytes).as_flattened());
        } else {
            // The count includes the template. No field refers to the uptime that follows it.
            out.extend([9, count + 1, 0, 0].map(u16::to_be_bytes).as_flattened());
        }
        out.extend([seconds, self.sequence, self.domain].map(u32::to_be_bytes).as_flattened());
        self.sequence = self.sequence.wrapping_add(if self.is_ipfix { count.into() } else { 1 });
        out.extend(sets);
        out
    }
}

fn set(id: u16, content: &[u8]) -> Vec<u8> {
    let length = (4 + content.len()).next_multiple_of(4);
    let mut out = [&id.to_be_bytes(), &(length as u16).to_be_bytes(), content].concat();
    out.resize(length, 0);
    out
}

fn write_record(out: &mut Vec<u8>, Event { record, ends }: Event<'_>) {
    let holding = &record.holding;
    // The event that ends each of these has the next number.
    let event = match (holding.kind, holding.ports) {
        (HoldingKind::Portless | HoldingKind::Connection, _) => 4, // NAT44 session create
        (_, None) => 14,                                           // address binding create
        (_, Some(_)) => 16,                                        // port block allocation
    };
    out.extend(record.at.0.to_be_bytes());
    out.push(event + u8::from(ends));
    out.extend(holding.address.octets());
    out.extend(holding.ports.unwrap_or_default().map(u16::to_be_bytes).as_flattened());
    out.push(holding.protocol.unwrap_or(0));
    out.extend(holding.remote.unwrap_or(Ipv4Addr::UNSPECIFIED).octets());
    let session = holding.host_port.zip(holding.ports).map(|(own, [external, _])| [own, external]);
    out.extend(session.unwrap_or_default().map(u16::to_be_bytes).as_flattened());
    out.extend((u64::from(record.shard) << 48 | record.index & ((1 << 48) - 1)).to_be_bytes());
    out.extend(u32::from(holding.tenant_id).to_be_bytes());
    out.extend(holding.tenant.bytes().chain(core::iter::repeat(0)).take(TENANT_BYTES));
    match holding.host {
        IpAddr::V4(host) => out.extend(host.octets()),
        IpAddr::V6(host) => {
            out.extend(host.octets().into_iter().chain([holding.prefix.unwrap_or(128)]))
        }
    }
}

//! Puts a PROXY header before the client's bytes, without a lasting shift of TCP's numbers.
//!
//! 1. The SYN leaves with a number that is lower by the header's length. So the backend expects
//!    that many bytes before the client's first one.
//! 2. Its answer commits an entry for this gap, and leaves with the client's number.
//! 3. While the entry exists, the client's segments at the gap's end carry the header.
//! 4. The backend's acknowledgement of the header deletes the entry. The numbers are now equal on
//!    both sides, so flow caches and the kernel take the flow.
//!
//! **Invariant:** While the entry exists, only the header fills the gap. A lost header delays the
//! stream, and never changes it. Test: `a_backend_gets_the_header_once_whatever_is_lost`.

mod edit;
mod gap;
#[cfg(test)]
mod tests;

pub(super) use gap::GAP;

use super::entries::partner;
use crate::extension::{Call, Counter, Halt, Note, PacketFunction, Reason, Setup, Term};
use crate::frame::Frame;
use crate::functions::balancer::balanced_life::{is_new, revise};
use crate::functions::balancer::by_service::ByService;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::balancer::policy::endpoint;
use crate::nf::Changes;
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp::{Segment, TcpSegment, flags};
use crate::packet::proxy_header::ProxyVersion;
use crate::packet::{Parsed, Transport};
use crate::verdict::DropReason;
use edit::{Change, Edit};
use gap::{Gap, port_key};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Endpoint, Entry, Fill, Key, Write};

/// Most bytes of header and data in one segment: what every host accepts, less TCP's options.
const JOINED_BYTES_MAX: usize = 536 - 40;

pub(super) const DELIVERED: Term =
    Term::new("proxy-headers", "PROXY headers that backends have acknowledged.");
pub(super) const MISSING: Term = Term::new(
    "proxy-header-missing",
    "The backend lacks the PROXY header. The client's next segment brings it again.",
);

pub(super) fn build(setup: &mut Setup<'_>) {
    let mut services = Vec::new();
    let mut numbers = ByService::new(setup);
    for service in setup.chain().services() {
        let Some(version) = service.proxy_protocol else { continue };
        let label = format!("tcp {}", service.address);
        numbers.insert(service, services.len());
        services.push(Service {
            address: endpoint(service.address),
            version,
            delivered: setup.counter(&DELIVERED, &label),
            missing: setup.labelled_reason(&MISSING, &label).of_class(DropReason::TcpState),
        });
    }
    if !services.is_empty() {
        let timeouts = setup.chain().timeouts;
        setup.wrap_all(Proxy { services, numbers, timeouts });
    }
}

#[derive(Debug)]
struct Service {
    address: Endpoint,
    version: ProxyVersion,
    delivered: Counter,
    missing: Reason,
}

/// The stage around source NAT.
#[derive(Debug)]
struct Proxy {
    services: Vec<Service>,
    numbers: ByService<usize>,
    timeouts: Timeouts,
}

impl PacketFunction for Proxy {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let arrived = call.tuple();
        call.inner()?;
        let [of_client, of_source] = match call.side() {
            Side::Outside => [arrived, call.tuple()],
            Side::Inside => [call.tuple().reversed(), arrived.reversed()],
        };
        let FlowTuple { protocol, source: client, destination } = of_client;
        let Some(&number) = self.numbers.get(protocol, &destination) else { return Ok(()) };
        let key = GAP.key(call.tenant(), protocol, of_source.source, of_source.destination);
        let passing = Passing { proxy: self, number, client, called: destination, key };
        let Some(tcp) = call.tcp() else { return passing.on_error(call) };
        match (call.side(), Segment::of(tcp.flags())) {
            (Side::Outside, Segment::Syn) => passing.edit_whole(call, Change::LowerSyn, 0),
            (Side::Outside, Segment::Reset) => Ok(()),
            (Side::Outside, _) => passing.on_client(call, &tcp),
            (Side::Inside, Segment::SynAck) => passing.on_answer(call, tcp.acknowledgement()),
            // A client takes the refusal of its SYN only with the right acknowledgement.
            (Side::Inside, Segment::Reset) if tcp.sequence() == 0 => {
                passing.edit_whole(call, Change::RaiseAcknowledgement, 0)
            }
            (Side::Inside, Segment::Reset | Segment::Syn) => Ok(()),
            (Side::Inside, _) => passing.on_backend(call, tcp.acknowledgement()),
        }
    }

    fn edit(&self, note: &Note, frame: &mut Frame, parsed: &Parsed) {
        let edit = Edit::decode(note);
        if let Some(Service { address, version, .. }) = self.services.get(edit.service) {
            edit.apply(
                &version.header(edit.client, Endpoint { port: edit.port, ..*address }),
                frame,
                parsed,
            );
        }
    }
}

/// A packet that the chain lets pass.
struct Passing<'a> {
    proxy: &'a Proxy,
    /// The number of its service.
    number: usize,
    client: Endpoint,
    called: Endpoint,
    /// That of its connection's gap.
    key: Key,
}

impl Passing<'_> {
    fn service(&self) -> &Service {
        &self.proxy.services[self.number]
    }

    fn header_bytes(&self) -> usize {
        self.service().version.header(self.client, self.called).len()
    }

    /// Requests an edit. One cannot reach the payload of a long frame.
    fn edit_whole(&self, call: &mut Call<'_>, change: Change, start: u32) -> Result<(), Halt> {
        if !call.is_whole() {
            return Err(self.service().missing.drop());
        }
        call.edit(
            Edit {
                change,
                service: self.number,
                port: self.called.port,
                client: self.client,
                start,
            }
            .encode(),
        )
    }

    /// Gives an ICMP error about a SYN the client's own number. The client ignores other ones.
    fn on_error(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let is_about_syn = call.side() == Side::Inside
            && matches!(call.packet().parsed.transport, Transport::IcmpError { .. })
            && call.peek(call.slot(), &port_key(&self.key))?.is_some_and(|it| is_new(&it.value));
        if is_about_syn { self.edit_whole(call, Change::RaiseAcknowledgement, 0) } else { Ok(()) }
    }

    /// Records the gap that a backend's answer to a SYN shows.
    fn on_answer(&self, call: &mut Call<'_>, start: u32) -> Result<(), Halt> {
        let gap = Gap { start, is_missed: false };
        let found = call.peek(call.slot(), &self.key)?;
        if found.is_some_and(|it| Gap::decode(&it.value).start == start) {
            return self.edit_whole(call, Change::RaiseAcknowledgement, 0);
        }
        // The entries of both ends must change too, or flow caches would let segments pass unseen.
        let port = port_key(&self.key);
        let holder = call.peek(call.slot(), &port)?.ok_or(DropReason::NoState)?;
        let client_key = partner(&port, Choice::decode(&holder.value).to);
        let record = |changes: &mut Changes| self.put(gap, found.as_ref(), changes);
        if call.requested(&client_key).is_some() && call.request_if_room(1, record) {
            return Ok(());
        }
        let client = call.peek(call.slot(), &client_key)?.ok_or(DropReason::NoState)?;
        Err(call.commit(call.slot(), |changes| {
            record(changes);
            for (key, entry) in [(client_key, client), (port, holder)] {
                changes.conditions.push(Condition::Version(key, entry.version));
                changes.writes.push(revise(key, entry.value, 0, &self.proxy.timeouts));
            }
        }))
    }

    fn put(&self, gap: Gap, found: Option<&Entry>, changes: &mut Changes) {
        let key = self.key;
        let unchanged = |entry: &Entry| Condition::Version(key, entry.version);
        changes.conditions.push(found.map_or(Condition::Absent(key), unchanged));
        let ttl_s = self.proxy.timeouts.tcp_transitory_s;
        changes.writes.push(Write::Put { key, value: gap.encode(), fill: Fill::default(), ttl_s });
    }

    fn on_client(&self, call: &mut Call<'_>, tcp: &TcpSegment<&[u8]>) -> Result<(), Halt> {
        let Some(entry) = call.peek(call.slot(), &self.key)? else { return Ok(()) };
        call.renew(call.slot(), &self.key);
        call.keep_from_cache();
        let gap = Gap::decode(&entry.value);
        let header_bytes = self.header_bytes();
        let offset = gap.offset_behind(header_bytes, tcp.sequence());
        let has_room = call.is_whole()
            && header_bytes + tcp.payload().len() <= JOINED_BYTES_MAX
            && tcp.flags() & flags::URG == 0;
        match offset {
            0 if has_room => self.edit_whole(call, Change::Prepend, gap.start),
            0.. if !gap.is_missed => Ok(()),
            _ => self.edit_whole(call, Change::Replace, gap.start),
        }
    }

    fn on_backend(&self, call: &mut Call<'_>, acknowledged: u32) -> Result<(), Halt> {
        let key = self.key;
        let Some(entry) = call.peek(call.slot(), &key)? else { return Ok(()) };
        let gap = Gap::decode(&entry.value);
        if gap.offset_behind(self.header_bytes(), acknowledged) >= 0 {
            call.count_commit(self.service().delivered, 1);
            return Err(call.commit(call.slot(), |changes| {
                changes.conditions.push(Condition::Version(key, entry.version));
                changes.writes.push(Write::Delete(key));
            }));
        }
        // The client has never sent what this segment acknowledges.
        if gap.is_missed {
            return Err(self.service().missing.drop());
        }
        let missed = Gap { is_missed: true, ..gap };
        Err(call.commit(call.slot(), |changes| self.put(missed, Some(&entry), changes)))
    }
}

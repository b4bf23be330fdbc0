//! The FTP helper: reads control connections, and prepares the way of their data connections.
//!
//! It wraps the whole chain, so it reads only segments that pass, and knows their flow on both
//! sides. [`stream`] finds announcements, [`data_port`] acts on them, and [`edit`] changes frames.
//! The connection's entry is committed last, so a repeated segment completes the steps that a
//! failed node has begun.
//!
//! **Invariant:** No byte leaves before all earlier ones are read, because they may shift it. Test:
//! `with_losses_and_repeats_the_peer_gets_the_stream_of_the_model`.

mod announcement;
mod connection;
mod data_port;
mod edit;
mod replacements;
mod stream;
#[cfg(test)]
mod tests;

use super::expected::{self, ADMITTED, EXPECTED, Expectations, IGNORED, Settings};
use crate::extension::{
    self, Call, Counter, Definition, Halt, Note, PacketFunction, Reason, SettingsError, Setup,
    State, Term,
};
use crate::frame::Frame;
use crate::nf::timeouts::Timeouts;
use crate::packet::Parsed;
use crate::packet::headers::tcp::{self, Segment, TcpSegment};
use crate::verdict::DropReason;
use connection::{Connection, Phase};
use data_port::{DataPorts, Line, OTHER_ADDRESS, REWRITTEN};
use nearstate_placement::{FlowTuple, Side};
use replacements::{Replacements, distance};
use stream::Finding;

const SERVER_PORT: u16 = 21;

const CONTROL: State = State::new(
    82,
    "ftp-control",
    "How far a control connection was read, and which of its texts were replaced.",
)
.lifetime("like a TCP connection of the firewall")
.described_by(connection::describe);
const UNREADABLE: Term =
    Term::new("unreadable", "Control streams that went on with TLS, HTTP or fragments.");
const EARLY: Term = Term::new(
    "ftp-early",
    "The segment of a control connection has overtaken an earlier one. Its sender repeats it.",
);
const LONG_FRAME: Term = Term::new(
    "ftp-long-frame",
    "The frame holds several segments of a control connection. Its sender repeats them singly.",
);

pub(super) static FTP: Definition = Definition::new(
    "ftp",
    "Lets the data connections of FTP pass the firewall and the NAT.",
    build,
)
.in_phase(extension::Phase::Helpers)
.states(&[CONTROL, expected::EXPECTATION, expected::HOST_COUNT])
.counters(&[EXPECTED, ADMITTED, IGNORED, REWRITTEN, OTHER_ADDRESS, UNREADABLE])
.reasons(&[EARLY, LONG_FRAME])
.losses(expected::LOSSES);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    if !setup.chain().function_names().iter().any(|name| matches!(*name, "firewall" | "nat")) {
        let message = "it works only beside `firewall` or `nat`, and translates no commands for a \
                       NAT64 or a load balancer: list one of the two, or remove `ftp`";
        return Err(SettingsError::new("", message));
    }
    let settings = Settings::read(setup, SERVER_PORT)?;
    let expectations = Expectations::set_up(setup, &settings, tcp::PROTOCOL, is_syn);
    let helper = Ftp {
        settings,
        timeouts: setup.chain().timeouts,
        has_firewall: setup.chain().function_names().contains(&"firewall"),
        data_ports: DataPorts::new(setup, expectations),
        malformed: setup.counter(&IGNORED, "malformed"),
        unreadable: setup.counter(&UNREADABLE, ""),
        early: setup.reason(&EARLY).of_class(DropReason::TcpState),
        long_frame: setup.reason(&LONG_FRAME).of_class(DropReason::TcpState),
    };
    setup.wrap("chain", helper);
    Ok(())
}

fn is_syn(call: &Call<'_>) -> bool {
    call.tcp().is_some_and(|segment| Segment::of(segment.flags()) == Segment::Syn)
}

/// Tells functions that follow TCP's numbers what the inside host will get after the helper's edit.
#[derive(Debug)]
pub(super) struct InsideNumbers(Settings);

impl InsideNumbers {
    /// Returns `None` for a chain without the helper.
    pub(super) fn of(setup: &mut Setup<'_>) -> Result<Option<Self>, SettingsError> {
        let is_listed = setup.chain().function_names().contains(&FTP.name);
        is_listed.then(|| Settings::read(&setup.borrowing(&FTP), SERVER_PORT).map(Self)).transpose()
    }

    /// Translates the acknowledgement of a packet that has passed the NAT.
    #[inline]
    pub(super) fn acknowledgement(&self, call: &mut Call<'_>, number: u32) -> Result<u32, Halt> {
        let FlowTuple { protocol, source, destination } = call.tuple();
        let is_control = [source, destination].iter().any(|it| self.0.is_server_port(it.port));
        if call.side() == Side::Inside || protocol != tcp::PROTOCOL || !is_control {
            return Ok(number);
        }
        let key = CONTROL.key(call.tenant(), protocol, destination, source);
        let entry = call.peek(call.slot(), &key)?;
        Ok(entry.map_or(number, |it| Connection::decode(&it.value).replacements.to_inside(number)))
    }
}

#[derive(Debug)]
struct Ftp {
    settings: Settings,
    timeouts: Timeouts,
    has_firewall: bool,
    data_ports: DataPorts,
    malformed: Counter,
    unreadable: Counter,
    early: Reason,
    long_frame: Reason,
}

impl PacketFunction for Ftp {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Some(flow) = expected::pass_chain(call)? else { return Ok(()) };
        let is_control = flow.protocol == tcp::PROTOCOL
            && [flow.source, flow.destination]
                .iter()
                .any(|it| self.settings.is_server_port(it.port));
        if is_control { self.process_control(call, flow) } else { Ok(()) }
    }

    fn edit(&self, note: &Note, frame: &mut Frame, parsed: &Parsed) {
        edit::apply(note, frame, parsed);
    }
}

impl Ftp {
    #[cold]
    fn process_control(&self, call: &mut Call<'_>, flow: FlowTuple) -> Result<(), Halt> {
        call.keep_from_cache();
        let outbound = if call.side() == Side::Inside { flow } else { flow.reversed() };
        let key = CONTROL.key(call.tenant(), flow.protocol, outbound.source, outbound.destination);
        let entry = call.read(call.slot(), &key)?;
        let stored = entry.map(|entry| Connection::decode(&entry.value));
        let is_new = |begun: &Connection| {
            stored.as_ref().is_none_or(|old| old.first_sequence != begun.first_sequence)
        };
        let Some(mut connection) = self.begun(call, flow).filter(is_new).or_else(|| stored.clone())
        else {
            return Ok(());
        };
        if let Some(segment) = call.tcp().filter(|it| !self.is_doubtful_reset(call, it)) {
            let reads_outside = self.data_ports.expectations.help(Side::Outside);
            connection.follow(call.side(), &segment, reads_outside);
            self.read(call, flow, &segment, &mut connection)?;
        }
        if stored.as_ref() == Some(&connection) {
            return self.request_edit(call, &connection.replacements);
        }
        let ttl_s = match connection.phase {
            Phase::Open => self.timeouts.tcp_established_s,
            _ => self.timeouts.tcp_transitory_s,
        };
        Err(call.put(call.slot(), key, entry.as_ref(), connection.encode(), ttl_s))
    }

    /// Whether a segment is a reset from outside that shortens no flow of a firewall. Any host can
    /// forge one, and a session that outlives its entry hangs.
    fn is_doubtful_reset(&self, call: &Call<'_>, segment: &TcpSegment<&[u8]>) -> bool {
        call.side() == Side::Outside
            && Segment::of(segment.flags()) == Segment::Reset
            && (call.packet().parsed.is_stray || !self.has_firewall)
    }

    /// Returns the connection that the packet begins, if it is the inside host's SYN.
    fn begun(&self, call: &Call<'_>, flow: FlowTuple) -> Option<Connection> {
        let segment = call.tcp().filter(|_| call.side() == Side::Inside)?;
        let (server, side) = match Segment::of(segment.flags()) {
            Segment::Syn => (flow.destination, Side::Outside),
            Segment::SynAck => (flow.source, Side::Inside),
            _ => return None,
        };
        self.settings.is_server_port(server.port).then(|| Connection::new(side, segment.sequence()))
    }

    /// Reads the new bytes of a segment. A second announcement is left to the next pass.
    fn read(
        &self,
        call: &mut Call<'_>,
        flow: FlowTuple,
        segment: &TcpSegment<&[u8]>,
        connection: &mut Connection,
    ) -> Result<(), Halt> {
        let side = call.side();
        let Some(mut stream) = *connection.stream_from(side) else { return Ok(()) };
        let Some(unread) = self.unread(segment, stream.next)? else { return Ok(()) };
        let is_long = call.tail().segments > 0;
        let is_fragment = !call.is_whole() && !is_long;
        let finding = stream.read(connection.role_of(side), unread);
        if is_fragment || finding == Finding::OtherProtocol {
            call.count_commit(self.unreadable, 1);
            *connection.stream_from(side) = None;
            return Ok(());
        }
        if is_long {
            return Err(self.long_frame.drop());
        }
        let ignored = match finding {
            Finding::Line { at, parsed: Ok(announcement) } => {
                let last_port = &mut stream.last_port;
                let replacements = &mut connection.replacements;
                self.data_ports
                    .open(call, Line { flow, at, announcement, last_port, replacements })?
            }
            Finding::Line { .. } => Some(self.malformed),
            Finding::Nothing | Finding::OtherProtocol => None,
        };
        if let Some(cause) = ignored {
            call.count_commit(cause, 1);
        }
        *connection.stream_from(side) = Some(stream);
        Ok(())
    }

    /// Returns a segment's bytes from a sequence number on, or `None` without data and FIN.
    fn unread<'s>(
        &self,
        segment: &'s TcpSegment<&[u8]>,
        next: u32,
    ) -> Result<Option<&'s [u8]>, Halt> {
        match Segment::of(segment.flags()) {
            Segment::Fin => {}
            Segment::Other if !segment.payload().is_empty() => {}
            _ => return Ok(None),
        }
        let known = usize::try_from(distance(segment.sequence(), next));
        let known = known.map_err(|_| self.early.drop())?;
        Ok(Some(segment.payload().get(known..).unwrap_or_default()))
    }

    fn request_edit(&self, call: &mut Call<'_>, replacements: &Replacements) -> Result<(), Halt> {
        let Some(last) = replacements.latest.last() else { return Ok(()) };
        // An edit cannot reach the payload of a long frame.
        if call.side() == Side::Inside
            && call.tail().segments > 0
            && call.tcp().is_some_and(|segment| distance(last.end(), segment.sequence()) < 0)
        {
            return Err(self.long_frame.drop());
        }
        edit::request(call, replacements)
    }
}

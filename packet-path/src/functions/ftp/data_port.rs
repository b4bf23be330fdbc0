//! Prepares the way of an announced data connection: mapping, expectation and new text.
//!
//! **Invariant:** A line opens only a high port of its sender, for the other end of its connection.
//! Test: `bad_messages_pass_unchanged_and_open_nothing`.

use super::announcement::{Announcement, CODE_BYTES, Notation};
use super::replacements::{NewText, Replacement, Replacements};
use crate::extension::{Call, Counter, Halt, Setup, Term};
use crate::functions::expected::{Expectations, Expected, IGNORED, Origin, PORT_MIN, map_listener};
use crate::functions::nat::nat44::{Mapping, Nat44, Way};
use crate::nf::state_key;
use core::net::SocketAddrV4;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;

pub(super) const REWRITTEN: Term = Term::new("rewritten", "Lines that got an external endpoint.");
pub(super) const OTHER_ADDRESS: Term = Term::new(
    "other-address",
    "Data ports on another external address than their control connection.",
);

/// An announcement in its connection.
#[derive(Debug)]
pub(super) struct Line<'a> {
    /// The direction of the line, as inside hosts see it.
    pub(super) flow: FlowTuple,
    /// The sequence number of its first byte.
    pub(super) at: u32,
    pub(super) announcement: Announcement,
    /// The port of the sender's previous announcement, or 0.
    pub(super) last_port: &'a mut u16,
    pub(super) replacements: &'a mut Replacements,
}

#[derive(Debug)]
pub(super) struct DataPorts {
    pub(super) expectations: Expectations,
    nat: Option<Nat44>,
    rewritten: Counter,
    other_address: Counter,
    third_party: Counter,
    low_port: Counter,
    untranslatable: Counter,
    unacknowledged: Counter,
}

impl DataPorts {
    pub(super) fn new(setup: &mut Setup<'_>, expectations: Expectations) -> Self {
        Self {
            expectations,
            nat: setup.built().nat().cloned(),
            rewritten: setup.counter(&REWRITTEN, ""),
            other_address: setup.counter(&OTHER_ADDRESS, ""),
            third_party: setup.counter(&IGNORED, "third-party"),
            low_port: setup.counter(&IGNORED, "low-port"),
            untranslatable: setup.counter(&IGNORED, "untranslatable"),
            unacknowledged: setup.counter(&IGNORED, "unacknowledged"),
        }
    }

    /// Acts on a line, before the caller commits the connection. Returns the counter for a line
    /// that opens nothing.
    pub(super) fn open(
        &self,
        call: &mut Call<'_>,
        mut line: Line<'_>,
    ) -> Result<Option<Counter>, Halt> {
        let Announcement { address, port, .. } = line.announcement;
        let sender = line.flow.source;
        let seen = call.tuple().source;
        // A server behind a port forward may know its external address.
        if address.is_some_and(|named| named != sender.address && named != seen.address) {
            return Ok(Some(self.third_party));
        }
        if port < PORT_MIN {
            return Ok(Some(self.low_port));
        }
        if call.side() == Side::Outside || seen == sender {
            return self.expect(call, &mut line);
        }
        if !line.replacements.has_room() {
            return Ok(Some(self.unacknowledged));
        }
        let Some(external) = self.external_source(call, &line.flow, port)? else {
            return Ok(Some(self.untranslatable));
        };
        let ignored = self.expect(call, &mut line)?;
        self.replace(call, line, external);
        Ok(ignored)
    }

    /// Maps a sender's port. Returns `None` if the NAT44 does not translate the control connection.
    fn external_source(
        &self,
        call: &mut Call<'_>,
        control: &FlowTuple,
        port: u16,
    ) -> Result<Option<SocketAddrV4>, Halt> {
        let data = &FlowTuple { source: Endpoint { port, ..control.source }, ..*control };
        // A service of the load balancer may have an address of the NAT, as its clients inside do.
        let answer = call.tuple().reversed();
        let services = call.steering().service_map();
        let is_balanced = [answer, call.tuple()]
            .iter()
            .any(|flow| services.is_some_and(|it| it.classify(Side::Outside, flow).is_some()));
        let translates =
            |nat: &&Nat44| !is_balanced && nat.is_own(data.protocol, &answer.destination);
        let Some(nat) = self.nat.as_ref().filter(translates) else { return Ok(None) };
        let external = match nat.way_out(data) {
            Way::OutAs(external) => external,
            Way::Out if nat.maps_connections() => map_listener(nat, call, data)?,
            Way::Out => {
                let tenant = call.tenant();
                let key = state_key::nat_out(tenant, data.protocol, data.source);
                let Some(entry) = call.read(call.slot(), &key)? else {
                    let map = |changes: &mut _| nat.map_beside(tenant, control, port, changes);
                    return Err(call.commit(call.slot(), map));
                };
                Mapping::decode(&entry.value).to
            }
            _ => return Ok(None),
        };
        Ok(external.ipv4().map(|address| SocketAddrV4::new(address, external.port)))
    }

    /// Replaces the sender's previous expectation, as the line replaces its previous data port.
    fn expect(&self, call: &mut Call<'_>, line: &mut Line<'_>) -> Result<Option<Counter>, Halt> {
        let listener_side = call.side();
        if !self.expectations.help(listener_side) {
            return Ok(None);
        }
        let FlowTuple { source, destination, .. } = line.flow;
        let peer = destination.address;
        let at_port =
            |port| Expected { listener: Endpoint { port, ..source }, listener_side, peer };
        let origin = Origin::of(&line.flow, line.at);
        let port = line.announcement.port;
        let previous = core::mem::replace(line.last_port, port);
        if previous != 0 && previous != port {
            self.expectations.withdraw(call, at_port(previous), origin)?;
        }
        self.expectations.expect(call, at_port(port), Some(origin))
    }

    fn replace(&self, call: &mut Call<'_>, line: Line<'_>, external: SocketAddrV4) {
        let Announcement { notation, span, .. } = line.announcement;
        let is_elsewhere = call.tuple().source.ipv4() != Some(*external.ip());
        call.count_commit(if is_elsewhere { self.other_address } else { self.rewritten }, 1);
        let (span, new) = match notation {
            // Reply 229 cannot name an address. After a refusal, clients try `PASV`.
            Notation::Port if is_elsewhere => (0..CODE_BYTES, NewText::Refusal),
            _ => (span, NewText::Endpoint(external, notation)),
        };
        let at = line.at.wrapping_add(span.start as u32);
        line.replacements.push(Replacement { at, old_bytes: span.len() as u8, new });
    }
}

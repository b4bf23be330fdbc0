//! The TFTP helper: expects the answer to a request, which comes from a new port (RFC 1350).
//!
//! A client may use one port for many transfers, so each request renews a taken expectation. The
//! helper changes no packet.

#[cfg(test)]
mod tests;

use super::expected::{self, ADMITTED, EXPECTED, Expectations, Expected, IGNORED, Settings};
use crate::extension::{
    Call, Counter, Definition, Halt, PacketFunction, Phase, SettingsError, Setup,
};
use crate::packet::Transport;
use crate::packet::headers::udp;
use nearstate_placement::FlowTuple;

const SERVER_PORT: u16 = 69;
/// The longest request, with its options (RFC 2347).
const REQUEST_BYTES_MAX: usize = 512;
const MODES: [&[u8]; 3] = [b"octet", b"netascii", b"mail"];

const READ: u8 = 1;
const WRITE: u8 = 2;
const DATA: u8 = 3;
const ACK: u8 = 4;
const ERROR: u8 = 5;
const OPTION_ACK: u8 = 6;

pub(super) static TFTP: Definition =
    Definition::new("tftp", "Lets a TFTP server answer a request from another port.", build)
        .in_phase(Phase::Helpers)
        .states(&[expected::EXPECTATION, expected::HOST_COUNT])
        .counters(&[EXPECTED, ADMITTED, IGNORED])
        .losses(expected::LOSSES);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let names = setup.chain().function_names();
    if !["firewall", "nat", "nat64"].iter().any(|name| names.contains(name)) {
        let message = "it works only beside `firewall`, `nat` or `nat64`, and not for the \
                       services of a load balancer: list one of them, or remove `tftp`";
        return Err(SettingsError::new("", message));
    }
    let settings = Settings::read(setup, SERVER_PORT)?;
    let helper = Tftp {
        expectations: Expectations::set_up(setup, &settings, udp::PROTOCOL, is_answer),
        settings,
        malformed: setup.counter(&IGNORED, "malformed"),
        low_port: setup.counter(&IGNORED, "low-port"),
    };
    setup.wrap("chain", helper);
    Ok(())
}

#[derive(Debug)]
struct Tftp {
    settings: Settings,
    expectations: Expectations,
    malformed: Counter,
    low_port: Counter,
}

impl Tftp {
    /// Expects the answer to a request. Returns the counter for a request that opens nothing.
    fn expect_answer(&self, call: &mut Call<'_>, flow: FlowTuple) -> Result<Option<Counter>, Halt> {
        let [0, READ | WRITE, fields @ ..] = call.payload() else { return Ok(None) };
        if !call.is_whole() || call.payload().len() > REQUEST_BYTES_MAX || !are_valid(fields) {
            return Ok(Some(self.malformed));
        }
        if flow.source.port < expected::PORT_MIN {
            return Ok(Some(self.low_port));
        }
        let peer = flow.destination.address;
        let answer = Expected { listener: flow.source, listener_side: call.side(), peer };
        self.expectations.expect(call, answer, None)
    }
}

impl PacketFunction for Tftp {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if let Some(flow) = expected::pass_chain(call)?
            && call.packet().parsed.transport == Transport::Udp
            && self.settings.is_server_port(flow.destination.port)
            && self.expectations.help(call.side())
        {
            call.keep_from_cache();
            if let Some(ignored) = self.expect_answer(call, flow)? {
                call.count(ignored, 1);
            }
        }
        Ok(())
    }
}

/// Whether a request has a file name and a mode, and ends its last text. The server judges options.
fn are_valid(fields: &[u8]) -> bool {
    let [texts @ .., 0] = fields else { return false };
    let mut texts = texts.split(|byte| *byte == 0);
    texts.next().is_some_and(|name| !name.is_empty())
        && texts.next().is_some_and(|mode| MODES.iter().any(|it| it.eq_ignore_ascii_case(mode)))
}

fn is_answer(call: &Call<'_>) -> bool {
    call.packet().parsed.transport == Transport::Udp
        && matches!(call.payload(), [0, DATA | ACK | ERROR | OPTION_ACK, ..])
}

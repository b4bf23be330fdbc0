//! The program `nearstate` with one more function: a gate that opens a port for hosts that knock.
//!
//! ```toml
//! [chain]
//! functions = ["port-knocking"]
//! port_knocking = { knocks = [7000, 8000, 9000], port = 22, open_s = 30 }
//! ```

use nearstate::nf_node::extension::{
    Call, Counter, Definition, Halt, Loss, PacketFunction, Reason, RegisterError, SettingsError,
    Setup, State, Term, register,
};
use nearstate::placement::Side;
use nearstate::store::{Endpoint, Key, Value};
use std::process::ExitCode;

const KNOCKS: State =
    State::new(128, "knocks", "The number of a host's knocks in the right order.")
        .lifetime("`open_s` after the last knock")
        .described_by(|_, value| format!("right knocks: {}", value.map_or(0, |value| value.0[0])));
const ADMITTED: State = State::new(129, "admitted", "A flow that has passed the open gate.")
    .described_by(|_, value| value.map_or("not admitted", |_| "admitted").to_owned());
const OPENINGS: Term = Term::new("openings", "Times that a host has completed its knocks.");
const KNOCK: Term = Term::new("knock", "The packet is a knock, which goes no further.");
const CLOSED: Term = Term::new("gate-closed", "The sender has not knocked.");

static GATE: Definition = Definition::new("port-knocking", "Opens a port after knocks.", build)
    .states(&[KNOCKS, ADMITTED])
    .counters(&[OPENINGS])
    .reasons(&[KNOCK, CLOSED])
    .losses(&[
        Loss::of_node("knocks that were on their way"),
        Loss::of_majority("the gate stays closed for the shard's hosts and flows"),
    ]);

#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    knocks: Vec<u16>,
    port: u16,
    open_s: std::num::NonZeroU16,
}

#[derive(Debug)]
struct Gate {
    settings: Settings,
    idle_s: u32,
    openings: Counter,
    knock: Reason,
    closed: Reason,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let settings: Settings = setup.settings()?;
    let ports = std::collections::BTreeSet::from_iter(&settings.knocks);
    if ports.is_empty() || ports.len() < settings.knocks.len() || ports.contains(&settings.port) {
        return Err(SettingsError::new("knocks", "list ports that differ, also from `port`"));
    }
    let gate = Gate {
        settings,
        idle_s: setup.chain().timeouts.tcp_established_s,
        openings: setup.counter(&OPENINGS, ""),
        knock: setup.reason(&KNOCK),
        closed: setup.reason(&CLOSED),
    };
    setup.add(gate);
    Ok(())
}

impl PacketFunction for Gate {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        // Pings have an identifier in the place of ports.
        if call.side() == Side::Inside || !matches!(call.tuple().protocol, 6 | 17) {
            return Ok(());
        }
        let port = call.tuple().destination.port;
        match self.settings.knocks.iter().position(|knock| *knock == port) {
            Some(index) => self.hear(call, index as u64 + 1),
            None if port == self.settings.port => self.guard(call),
            None => Ok(()),
        }
    }
}

impl Gate {
    /// Records the knock with this number. Its second pass finds nothing to do, and drops it.
    fn hear(&self, call: &mut Call<'_>, number: u64) -> Result<(), Halt> {
        let key = knocks_key(call);
        let slot = call.slot_of(&key);
        let found = call.read(slot, &key)?;
        let before = found.map_or(0, |entry| entry.value.0[0]);
        let after = if [1, before, before + 1].contains(&number) { number } else { 0 };
        if after == before {
            return Err(self.knock.drop());
        }
        if after == self.settings.knocks.len() as u64 {
            call.count_commit(self.openings, 1);
        }
        let value = Value([after, 0, 0, 0, 0, 0, 0, 0]);
        Err(call.put(slot, key, found.as_ref(), value, self.settings.open_s.get().into()))
    }

    /// Admits a flow while the gate is open. The flow cache and the kernel then forward it.
    fn guard(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let tuple = call.tuple();
        let flow = ADMITTED.key(call.tenant(), tuple.protocol, tuple.source, tuple.destination);
        if call.read(call.slot(), &flow)?.is_some() {
            return Ok(());
        }
        let key = knocks_key(call);
        let knocks = call.peek(call.slot_of(&key), &key)?.map_or(0, |entry| entry.value.0[0]);
        if knocks < self.settings.knocks.len() as u64 {
            return Err(self.closed.drop());
        }
        Err(call.put(call.slot(), flow, None, Value::ZERO, self.idle_s))
    }
}

fn knocks_key(call: &Call<'_>) -> Key {
    let host = Endpoint { port: 0, ..call.tuple().source };
    KNOCKS.key(call.tenant(), 0, host, Endpoint::default())
}

fn main() -> Result<ExitCode, RegisterError> {
    register(&GATE)?;
    Ok(nearstate::run())
}

//! Lets several port forwards lead to one inside endpoint.
//!
//! An answer names only the inside endpoint and the client. So each flow of such an endpoint has
//! two entries, which remember the external endpoint that the client has called. They have the
//! layout, the phases and the lifetimes of a balanced flow's entries ([`Choice`]).
//!
//! **Invariant:** A client's endpoint reaches an inside endpoint through one forward at a time.
//! Test: `an_open_connection_keeps_its_forward_and_a_closed_one_gives_it_up`.

#[cfg(test)]
mod tests;

use crate::extension::{
    self, Call, Definition, Halt, Loss, PacketFunction, Reason, SettingsError, Setup, State, Term,
};
use crate::functions::balancer::balanced_life::{Place, Turn, has_ended};
use crate::functions::balancer::load_balancer::{Choice, Phase, segment};
use crate::nf::state_key::FORWARD_CALL as CALL;
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side, StaticMap};
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Condition, Endpoint, Entry, Key, Value, Write};

/// The kind of the entry of client and inside endpoint. Its value has the external endpoint.
const ANSWER: u8 = 59;

const TAKEN: Term = Term::new(
    "forward-taken",
    "The client's address and port have a connection to the same server through another forward.",
);

const fn state(kind: u8, name: &'static str, meaning: &'static str) -> State {
    State::new(kind, name, meaning)
        .lifetime("by [chain.timeouts]")
        .described_by(describe)
        .ended_by(end)
}

pub(crate) static FORWARDS: Definition =
    Definition::new("forwards", "Lets several port forwards lead to one inside endpoint.", build)
        .in_phase(extension::Phase::Translation)
        .part_of("nat")
        .states(&[
            state(CALL, "forward-call", "A client's flow to one of several such forwards."),
            state(ANSWER, "forward-answer", "The forward by which a server answers that client."),
        ])
        .reasons(&[TAKEN])
        .losses(&[Loss::of_node("no flow of such forwards")]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let map = setup.built().nat().map(|nat| nat.static_map());
    if let Some(map) = map.filter(|map| map.has_shared_ends()) {
        let taken = setup.reason(&TAKEN).of_class(DropReason::NoMapping);
        setup.wrap_whole(Forwards { map: map.clone(), timeouts: setup.chain().timeouts, taken });
    }
    Ok(())
}

#[derive(Debug)]
struct Forwards {
    map: StaticMap,
    timeouts: Timeouts,
    taken: Reason,
}

impl PacketFunction for Forwards {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let before = call.tuple();
        call.inner()?;
        let FlowTuple { protocol, source, destination } = call.tuple();
        let tenant = call.tenant();
        let key = |kind, ends| Key::new(kind, protocol, tenant, ends);
        match call.side() {
            Side::Outside if self.leads(protocol, before.destination, destination) => {
                self.request(call, key(CALL, (source, before.destination)), destination)
            }
            Side::Inside if self.leads(protocol, source, before.source) => {
                self.answer(call, key(ANSWER, (destination, before.source)))
            }
            _ => Ok(()),
        }
    }
}

impl Forwards {
    /// Whether an external endpoint is one of several that lead to an inside one.
    fn leads(&self, protocol: u8, external: Endpoint, inside: Endpoint) -> bool {
        self.map.inside_of(protocol, &external) == Some(inside)
            && self.map.is_shared(protocol, &inside)
    }

    fn request(&self, call: &mut Call<'_>, key: Key, inside: Endpoint) -> Result<(), Halt> {
        let entry = call.read(call.slot(), &key)?;
        let Some(entry) = entry.filter(|it| Choice::decode(&it.value).to == inside) else {
            return self.open(call, key, inside);
        };
        let turn = Turn::of_client(call.packet(), Choice::decode(&entry.value).phase, &entry);
        self.follow(call, turn, key, &entry)
    }

    /// Requests the entries of a flow, in place of those of the client at another forward.
    fn open(&self, call: &mut Call<'_>, key: Key, inside: Endpoint) -> Result<(), Halt> {
        let external = key.ends().1;
        let answer_key = partner(&key, inside);
        let answer = call.peek(call.slot(), &answer_key)?;
        let rival = answer.map(|it| Choice::decode(&it.value).to).filter(|to| *to != external);
        let segment = segment(call.packet());
        let is_error = matches!(call.packet().parsed.transport, Transport::IcmpError { .. });
        if is_error || segment == Some(Segment::Reset) {
            return if rival.is_some() { Err(self.taken.drop()) } else { Ok(()) };
        }
        // UDP has no end, so the forward that its client has called last wins.
        if let (Some(segment), Some(rival), Some(answer)) = (segment, rival, answer)
            && self.leads(key.protocol(), rival, inside)
            && let Some(request) = call.peek(call.slot(), &partner(&answer_key, rival))?
            && !has_ended(&request.value, &answer.value)
        {
            return Err(if segment == Segment::Syn {
                self.taken.reject()
            } else {
                self.taken.drop()
            });
        }
        let (of_client, of_server) = Phase::at_first(segment);
        call.request(|changes| {
            let unchanged = answer.map(|it| Condition::Version(answer_key, it.version));
            changes.conditions.push(unchanged.unwrap_or(Condition::Absent(answer_key)));
            changes.writes.extend(rival.map(|to| Write::Delete(partner(&answer_key, to))));
            for (key, to, phase) in [(key, inside, of_client), (answer_key, external, of_server)] {
                changes.writes.push(Choice { to, phase, epoch: 0 }.put(key, &self.timeouts));
            }
        })?;
        Ok(())
    }

    /// Gives an answer the source that its client has called. Other packets keep that of the NAT.
    fn answer(&self, call: &mut Call<'_>, key: Key) -> Result<(), Halt> {
        let Some(entry) = call.read(call.slot(), &key)? else { return Ok(()) };
        let Choice { to: external, phase, .. } = Choice::decode(&entry.value);
        if !self.leads(key.protocol(), external, key.ends().1) {
            return Ok(());
        }
        call.packet_mut().tuple_mut().source = external;
        let turn = Turn::of_backend(call.packet(), phase, &entry);
        self.follow(call, turn, key, &entry)
    }

    /// Requests the next phase of a connection. `entry` is that of the packet's sender.
    fn follow(
        &self,
        call: &mut Call<'_>,
        turn: Option<Turn>,
        key: Key,
        entry: &Entry,
    ) -> Result<(), Halt> {
        let Some(turn) = turn else { return Ok(()) };
        let other = Place { key: partner(&key, Choice::decode(&entry.value).to), to: key.ends().1 };
        call.request(|it| turn.request(key, entry, other, &self.timeouts, it))?;
        Ok(())
    }
}

/// Returns the key of the flow's other entry. `to` is the endpoint in this entry's value.
fn partner(key: &Key, to: Endpoint) -> Key {
    let kind = if key.kind() == CALL { ANSWER } else { CALL };
    Key::new(kind, key.protocol(), key.tenant(), (key.ends().0, to))
}

fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    let partner = partner(key, Choice::decode(&entry.value).to);
    ending.partners.push(partner);
    ending.writes.extend([*key, partner].map(Write::Delete));
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (client, end) = key.ends();
    match (key.kind(), value.map(|value| Choice::decode(value).to)) {
        (CALL, Some(inside)) => format!("client {client} reaches {inside} through {end}"),
        (_, Some(external)) => format!("{end} answers client {client} as {external}"),
        (_, None) => format!("client {client} has no forwarded flow with {end}"),
    }
}

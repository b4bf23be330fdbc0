//! The two entries of a flow with source NAT.
//!
//! They have the layout, the phases and the lifetimes of a balanced flow's entries ([`Choice`]).
//! Each key has an endpoint of the client, and the backend. Its value has the other endpoint.

use crate::extension::State;
use crate::nf::load_balancer::Choice;
use crate::nf::state_key::{SOURCE_OF_CLIENT, SOURCE_PORT};
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Endpoint, Entry, Key, Value, Write};

const fn state(kind: u8, name: &'static str, meaning: &'static str) -> State {
    State::new(kind, name, meaning)
        .lifetime("by [chain.timeouts]")
        .described_by(describe)
        .ended_by(end)
}

pub(super) const STATES: &[State] = &[
    state(SOURCE_OF_CLIENT, "source-of-client", "The source under which a backend sees a client."),
    state(SOURCE_PORT, "source-port", "The client that holds such a source."),
];

/// Returns the key of the flow's other entry. `to` is the endpoint in this entry's value.
pub(super) fn partner(key: &Key, to: Endpoint) -> Key {
    let kind = if key.kind() == SOURCE_PORT { SOURCE_OF_CLIENT } else { SOURCE_PORT };
    Key::new(kind, key.protocol(), key.tenant(), (to, key.ends().1))
}

fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    let partner = partner(key, Choice::decode(&entry.value).to);
    ending.partners.push(partner);
    ending.writes.extend([*key, partner].map(Write::Delete));
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (end, backend) = key.ends();
    match (key.kind(), value.map(|value| Choice::decode(value).to)) {
        (SOURCE_PORT, Some(client)) => format!("{end} stands for client {client} at {backend}"),
        (SOURCE_PORT, None) => format!("{end} stands for no client at {backend}"),
        (_, Some(source)) => format!("backend {backend} sees client {end} as {source}"),
        (_, None) => format!("client {end} has no source for backend {backend}"),
    }
}

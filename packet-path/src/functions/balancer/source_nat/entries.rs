//! The two entries of a flow with source NAT, and the two of its alias.
//!
//! They have the layout, the phases and the lifetimes of a balanced flow's entries ([`Choice`]).
//! Each key has an endpoint of the client, and the backend or the service. Its value has the
//! other endpoint.

use crate::extension::State;
use crate::functions::balancer::load_balancer::Choice;
use crate::nf::state_key::{ALIAS_OF_CLIENT, ALIAS_PORT, SOURCE_OF_CLIENT, SOURCE_PORT};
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
    state(
        ALIAS_OF_CLIENT,
        "alias-of-client",
        "The other port under which the chain sees a client.",
    ),
    state(ALIAS_PORT, "alias-port", "The client that holds such a port."),
    super::proxy::GAP,
];

/// Returns the key of the flow's other entry. `to` is the endpoint in this entry's value.
pub(super) fn partner(key: &Key, to: Endpoint) -> Key {
    let kind = match key.kind() {
        SOURCE_OF_CLIENT => SOURCE_PORT,
        SOURCE_PORT => SOURCE_OF_CLIENT,
        ALIAS_OF_CLIENT => ALIAS_PORT,
        _ => ALIAS_OF_CLIENT,
    };
    Key::new(kind, key.protocol(), key.tenant(), (to, key.ends().1))
}

fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    let partner = partner(key, Choice::decode(&entry.value).to);
    ending.partners.push(partner);
    ending.writes.extend([*key, partner].map(Write::Delete));
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (end, server) = key.ends();
    match (key.kind(), value.map(|value| Choice::decode(value).to)) {
        (SOURCE_PORT | ALIAS_PORT, Some(client)) => {
            format!("{end} stands for client {client} at {server}")
        }
        (SOURCE_PORT | ALIAS_PORT, None) => format!("{end} stands for no client at {server}"),
        (ALIAS_OF_CLIENT, Some(alias)) => format!("the chain sees {end} at {server} as {alias}"),
        (ALIAS_OF_CLIENT, None) => format!("client {end} has no alias at {server}"),
        (_, Some(source)) => format!("backend {server} sees client {end} as {source}"),
        (_, None) => format!("client {end} has no source for backend {server}"),
    }
}

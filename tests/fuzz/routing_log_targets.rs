//! The routing log of a provider edge, as the system shard and the members see it.

use crate::engine::{Target, read_twice};
use crate::node_targets::read_system_snapshot;
use crate::seal;
use nearstate_nf_node::service::recode_routing_message;
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::pages::PageChange;
use nearstate_placement::system::routing_log::Append;
use nearstate_store::{LogIndex, Machine};

pub(crate) fn machine() -> SystemMachine {
    let mut machine = crate::record_targets::machine();
    machine.apply(LogIndex(3), &PageChange::default().put("tenants/.edge", "{}".into()).encode());
    for number in 1..4 {
        machine.apply(LogIndex(3 + number), &Append::new(number, number - 1, b"entry").encode());
    }
    machine
}

/// Appends to the routing log, and the messages between members about it.
pub(crate) const ROUTING_MESSAGES: Target =
    Target { name: "routing-messages", samples, is_fresh: false, read, seal: seal::nothing };

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let (number, field) = (4u64.to_le_bytes(), [2, 0, 0, 0, 0x45, 0]);
    vec![
        ("append", Append::new(4, 3, b"entry").encode()),
        ("read", [&[0xb2, 0][..], &number, &[7; 4], &[9, 0, 0, 0]].concat()),
        ("entries", [&[0xb2, 1][..], &number, &5u64.to_le_bytes(), &[1], &field].concat()),
        ("packets", [&[0xb2, 2, 1, 0][..], &field].concat()),
        ("stranded", [&[0xb2, 3, 1, 0][..], &field].concat()),
        ("ready", vec![0xb2, 4]),
    ]
}

fn read(bytes: &[u8]) -> bool {
    if Append::decode(bytes).is_none() {
        return read_twice(recode_routing_message, bytes);
    }
    let mut machine = machine();
    machine.apply(LogIndex(9), bytes);
    read_system_snapshot(&machine.snapshot())
}

//! Tests of the rules that end entries and hold ports.

use super::*;
use crate::functions::balancer::load_balancer::Phase;
use crate::functions::nat::mapping_life::Life;
use crate::functions::nat::nat44::Remote;
use nearstate_store::{
    FlowMachine, FlowMachineConfig, LogIndex, Machine, Outcome, PoolId, Region, RegionIdentity,
    ShardId, SlotId, SlotSet, Table, TenantId, Transaction, TransactionId, Version,
};
use std::sync::Arc;

const TENANT: TenantId = TenantId(3);
const A: Endpoint = Endpoint::v4([10, 0, 0, 7], 4000);
const B: Endpoint = Endpoint::v4([198, 19, 0, 9], 1234);
const C: Endpoint = Endpoint::v4([203, 0, 113, 80], 443);

fn ending(key: Key, value: nearstate_store::Value) -> (Ending, Option<PoolPort>) {
    let entry = Entry { value, version: Version(1), slot: SlotId(0) };
    let mut ending = Ending::default();
    FunctionRules::default().end(&key, &entry, &mut ending);
    (ending, FunctionRules::default().port(&key, &entry))
}

#[test]
fn a_mapping_ends_with_both_entries_and_returns_its_port() {
    let mapping = |to| {
        Mapping { to, pool: PoolId(2), life: Life::Established, remote: Remote::of(&C) }.encode()
    };
    let out = state_key::nat_out(TENANT, 6, A);
    let back = state_key::nat_in(TENANT, 6, B);
    let endpoint = [198, 19, 0, 9, 4, 210];
    let (ends, port) = ending(out, mapping(B));
    let returned = Write::Return { pool: PoolId(2), protocol: 6, endpoint };
    assert_eq!(ends.writes[..], [Write::Delete(out), Write::Delete(back), returned]);
    assert_eq!((ends.partners.len(), port), (0, None));
    let (ends, port) = ending(back, mapping(A));
    assert_eq!(ends, Ending::default(), "it ends with its nat-out entry");
    assert_eq!(port, Some(PoolPort { pool: PoolId(2), protocol: 6, endpoint }));
}

#[test]
fn a_balanced_flow_ends_with_both_entries_and_a_firewall_flow_ends_alone() {
    let choice = |to| Choice { to, phase: Phase::Plain, epoch: 1 }.encode();
    let there = state_key::balance(TENANT, 17, B, C);
    let back = state_key::balance_reply(TENANT, 17, B, A);
    let out = state_key::hairpin_out(TENANT, 17, A, C);
    let into = state_key::hairpin_in(TENANT, 17, B, C);
    for (key, to, partner) in [(there, A, back), (back, C, there), (out, B, into), (into, A, out)] {
        let (ends, port) = ending(key, choice(to));
        assert_eq!(ends.partners[..], [partner]);
        assert_eq!(ends.writes[..], [Write::Delete(key), Write::Delete(partner)]);
        assert_eq!(port, None);
    }
    let tuple = nearstate_placement::FlowTuple { protocol: 17, source: A, destination: C };
    let flow = state_key::firewall(TENANT, &tuple);
    for alone in [flow, state_key::nat_filter(TENANT, 17, A, C)] {
        let (ends, _) = ending(alone, nearstate_store::Value::ZERO);
        assert_eq!(
            (ends.writes[..].to_vec(), ends.partners.len()),
            (vec![Write::Delete(alone)], 0)
        );
    }
}

/// A client has flows to two services with the same backend. The backend's one reply entry belongs
/// to the later flow.
#[test]
fn ending_a_flow_keeps_the_reply_entry_of_a_later_flow() {
    let later = Endpoint { port: 444, ..C };
    let one = state_key::balance(TENANT, 17, B, C);
    let other = state_key::balance(TENANT, 17, B, later);
    let reply = state_key::balance_reply(TENANT, 17, B, A);
    let choice = |to| Choice { to, phase: Phase::Plain, epoch: 1 }.encode();
    let region = Arc::new(Region::anonymous(Table::bytes_for(8).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format(region, identity, 8, 1).unwrap();
    let config = FlowMachineConfig { table, slots: SlotSet::all(1), pools: vec![] };
    let mut machine = FlowMachine::new(config).with_rules(Arc::new(FunctionRules::default()));
    let puts = [(one, A), (other, A), (reply, later)].map(|(key, to)| Write::put(key, choice(to)));
    let id = TransactionId { client: 1, serial: 1 };
    let flows = Transaction { id, writes: puts.into_iter().collect(), ..Transaction::default() };
    assert!(matches!(machine.apply_one(LogIndex(1), 1, &flows), Outcome::Committed(_)));
    let writes = |key| machine.endings(&[key]).remove(0).writes.to_vec();
    assert_eq!(writes(one), [Write::Delete(one)]);
    assert_eq!(writes(other), [Write::Delete(other), Write::Delete(reply)]);
    assert!(machine.endings(&[state_key::nat_out(TENANT, 6, A)]).is_empty(), "there is none");
}

//! Tells from a flow's entries on which side its packets arrive, and which entries end together.

use super::named_flow::{NamedFlow, endpoint};
use nearstate_nf_node::nf::entry_rules::FunctionRules;
use nearstate_nf_node::nf::firewall::Flow;
use nearstate_nf_node::nf::state_key::{KeyKind, SOURCE_PORT};
use nearstate_placement::Side;
use nearstate_placement::messages::store_api::HeldEntry;
use nearstate_store::flow::upkeep::{Ending, EntryRules};
use nearstate_store::{Endpoint, Entry, Key};

/// A flow, and the side on which the packets of its first endpoint arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Direction {
    pub(super) flow: NamedFlow,
    pub(super) side: Side,
}

/// An endpoint with packets that reach the node as an entry names them, and their side.
struct Sender {
    end: Endpoint,
    side: Side,
}

impl Sender {
    /// Returns the sender that an entry tells of. That is the client, or else the inside host.
    fn of(held: &HeldEntry) -> Option<Self> {
        let (first, second) = held.key.ends();
        if held.key.kind() == SOURCE_PORT {
            return Some(Self { end: second, side: Side::Inside });
        }
        let (end, side) = match KeyKind::of(&held.key)? {
            KeyKind::NatOut | KeyKind::NatFilter | KeyKind::HairpinOut => (first, Side::Inside),
            KeyKind::Balance => (first, Side::Outside),
            KeyKind::BalanceReply => (second, Side::Inside),
            KeyKind::Firewall => {
                let flow = Flow::decode(&held.value)?;
                let (opener, other) =
                    if flow.opened_by_high { (second, first) } else { (first, second) };
                match flow.opened_from {
                    Side::Inside => (opener, Side::Inside),
                    Side::Outside if flow.by_own_address => (opener, Side::Outside),
                    // The opener's packets go to another address than the entry has.
                    Side::Outside => (other, Side::Inside),
                }
            }
            _ => return None,
        };
        Some(Self { end, side })
    }
}

impl Direction {
    /// Returns the direction that entries of a flow's own keys show, if there are any. The
    /// endpoints keep their order if an entry allows that.
    pub(super) fn of(flow: NamedFlow, found: &[HeldEntry]) -> Option<Self> {
        let side_of = |end| {
            let mut senders = found.iter().filter_map(Sender::of);
            senders.find(|sender| sender.end == endpoint(end)).map(|sender| sender.side)
        };
        if let Some(side) = side_of(flow.one) {
            return Some(Self { flow, side });
        }
        let other = flow.other?;
        let mut swapped = flow;
        (swapped.one, swapped.other) = (other, Some(flow.one));
        Some(Self { flow: swapped, side: side_of(other)? })
    }
}

/// Returns the keys of the entries that keep these alive.
pub(super) fn partner_keys(found: &[HeldEntry]) -> Vec<Key> {
    let partners = |held: &HeldEntry| {
        let entry = Entry { value: held.value, ..Entry::BLANK };
        let mut ending = Ending::default();
        FunctionRules::default().end(&held.key, &entry, &mut ending);
        ending.partners
    };
    found.iter().flat_map(partners).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;
    use crate::store::entry::socket_address;
    use nearstate_nf_node::nf::firewall::FlowState;
    use nearstate_nf_node::nf::state_key;
    use nearstate_placement::FlowTuple;
    use nearstate_store::TenantId;

    const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 80);
    const REMOTE: Endpoint = Endpoint::v4([192, 0, 2, 1], 5000);
    const SERVICE: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);
    const TENANT: TenantId = TenantId(0);

    fn flow(one: Endpoint, other: Endpoint) -> NamedFlow {
        NamedFlow::new(6, socket_address(one), Some(socket_address(other)))
    }

    fn firewall(opened_from: Side, by_own_address: bool) -> HeldEntry {
        let tuple = FlowTuple { protocol: 6, source: HOST, destination: REMOTE };
        let opened_by_high = opened_from == Side::Outside;
        let state = FlowState::Open;
        let flow = Flow { state, opened_by_high, opened_from, by_own_address, rule_epoch: 0 };
        HeldEntry { value: flow.encode(), ..held(state_key::firewall(TENANT, &tuple), HOST) }
    }

    #[test]
    fn each_kind_of_entry_shows_the_side_in_any_order_of_the_endpoints() {
        use Side::{Inside, Outside};
        let rows = [
            (held(state_key::nat_out(TENANT, 6, HOST), SERVICE), HOST, REMOTE, Inside),
            (held(state_key::balance(TENANT, 6, REMOTE, SERVICE), HOST), REMOTE, SERVICE, Outside),
            (
                held(state_key::balance_reply(TENANT, 6, REMOTE, HOST), SERVICE),
                HOST,
                REMOTE,
                Inside,
            ),
            (
                held(state_key::hairpin_out(TENANT, 6, HOST, SERVICE), SERVICE),
                HOST,
                SERVICE,
                Inside,
            ),
            (firewall(Inside, false), HOST, REMOTE, Inside),
            (firewall(Outside, true), REMOTE, HOST, Outside),
            (firewall(Outside, false), HOST, REMOTE, Inside),
        ];
        for (entry, sender, receiver, side) in rows {
            let expected = Some(Direction { flow: flow(sender, receiver), side });
            for named in [flow(sender, receiver), flow(receiver, sender)] {
                assert_eq!(Direction::of(named, &[entry]), expected, "{entry:?}");
                assert_eq!(Direction::of(named, &[]), None);
            }
        }
    }
}

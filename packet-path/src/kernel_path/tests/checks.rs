//! Everything that a line depends on stops its packets at once, and the flow comes back afterwards.

use super::kernel::{Reader, with_each_reader};
use super::node::{FIREWALL_AND_NAT, FOREVER, MTUS, NAT, Node, chain_of};
use super::talk::{BACK, THERE, Talk};
use super::writer_rig::{CAPACITY, WriterRig, datagram};
use crate::kernel_path::{DEADLINE_MS, Doubt};
use crate::packet::headers::{ethernet, udp};
use crate::pipe::kernel_offers::RoundEnd;
use nearstate_placement::Side;
use nearstate_store::{
    Key, LeaseCell, Region, RegionIdentity, ShardId, SlotId, Spot, Table, Tally, Time, Value,
    Version,
};
use std::sync::Arc;

const SLOT: SlotId = SlotId(4711);

/// A doubt, and a way to cause it.
type Stop = (Doubt, fn(&mut Node));

#[test]
fn each_check_stops_the_next_packet() {
    with_each_reader(|reader| {
        check_lease_and_pipe(reader);
        check_entries(reader);
    });
}

fn load_chain(node: &mut Node, keeps_decisions: bool) {
    node.pipe.updates().put(chain_of(FIREWALL_AND_NAT), keeps_decisions);
    assert!(node.pipe.take_update());
}

fn check_lease_and_pipe(reader: Reader) {
    let mut node = Node::new(reader, FIREWALL_AND_NAT);
    let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
    let stops: [Stop; 5] = [
        (Doubt::Lease, |node| node.lease.set(node.links.now)),
        (Doubt::Lease, |node| node.lease.set(Time(0))),
        (Doubt::Epoch, |node| load_chain(node, false)),
        (Doubt::Deadline, |node| node.links.now = node.links.now.plus_ms(DEADLINE_MS)),
        (Doubt::Deadline, |node| drop(node.round_until(RoundEnd::Standby, &[]))),
    ];
    for (doubt, stop) in stops {
        stop(&mut node);
        for direction in [THERE, BACK] {
            node.kernel.assert_stops(node.links.now, &talk.plain(direction), doubt);
        }
        assert!(doubt != Doubt::Lease || !talk.warm(&mut node, THERE), "it needs a new lease");
        node.lease.set(FOREVER);
        assert!(talk.warm(&mut node, THERE) && talk.warm(&mut node, BACK), "after {doubt:?}");
    }

    load_chain(&mut node, true);
    node.links.now = node.links.now.plus_ms(DEADLINE_MS / 2);
    node.lease.set(node.links.now.plus_ms(DEADLINE_MS / 2));
    assert!(node.run_kernel(&talk.plain(THERE)).is_some(), "nothing has ended yet");

    drop(node.pipe);
    node.kernel.assert_stops(node.links.now, &talk.plain(THERE), Doubt::Deadline);
}

/// A table, and a line that depends on its first three keys.
struct Entries {
    rig: WriterRig,
    table: Table,
    version: u64,
}

impl Entries {
    const fn key(number: u64) -> Key {
        Key([1, number, 0, 0, 0])
    }

    fn put(&mut self, number: u64) {
        self.version += 1;
        self.table.put(&Self::key(number), &Value([1; 8]), Version(self.version), SLOT).unwrap();
    }

    fn spots(&self) -> [Spot; 3] {
        let spot = |key| self.table.reader().spot(&key, self.table.get(&key).unwrap().stamp());
        [0, 1, 2].map(|number| spot(Self::key(number)).unwrap())
    }

    fn warm(&mut self) {
        self.rig.decider.reads.spots = self.spots().into();
        assert!(self.rig.warm(&datagram(1)).is_some());
    }

    #[track_caller]
    fn assert_stops(&self, doubt: Doubt) {
        self.rig.kernel.assert_stops(self.rig.now, &datagram(1), doubt);
    }
}

fn check_entries(reader: Reader) {
    let mut rig = WriterRig::new(reader);
    rig.decider.reads.alive = 0b101;
    let export = rig.kernel.memory.export(ShardId(1)).unwrap().clone();
    LeaseCell::exported(Some(export.clone())).set(FOREVER);
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format_exported(region, identity, CAPACITY, 3, Some(export.clone()));
    let mut entries = Entries { rig, table: table.unwrap(), version: 0 };
    entries.table.set_held(SLOT, true);
    (0..3).for_each(|number| entries.put(number));
    entries.warm();
    let one = Tally::packet(datagram(1).bytes.len() as u16);
    assert_eq!(entries.spots().map(|spot| export.tally(spot)), [one, Tally::ZERO, one]);

    for number in 0..3 {
        entries.put(number);
        entries.assert_stops(Doubt::Stamp);
        entries.warm();
        entries.table.remove(&Entries::key(number));
        entries.assert_stops(Doubt::Stamp);
        entries.put(number);
        entries.warm();
    }

    entries.table.set_held(SLOT, false);
    entries.assert_stops(Doubt::Slot);
    entries.table.set_held(SLOT, true);
    entries.warm();

    // Other entries come and go in a full table, until one of the three makes room.
    let (before, others) = (entries.spots(), u64::from(CAPACITY) - 3);
    let has_moved = (3..100_000).any(|number| {
        if number >= 3 + others {
            entries.table.remove(&Entries::key(number - others));
        }
        entries.put(number);
        entries.spots() != before
    });
    assert!(has_moved);
    entries.assert_stops(Doubt::Stamp);
    entries.warm();
}

#[test]
fn a_new_mtu_holds_for_the_next_packet() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, NAT);
        let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
        let headers = talk.builder(THERE).build().len() - ethernet::HEADER_BYTES;
        for mtu in [576, MTUS[1], 3000] {
            node.links.router.set_link_mtu(Side::Outside, mtu);
            node.round(&[]);
            for (bytes, fits) in [(mtu, true), (mtu + 1, false)] {
                let builder = talk.builder(THERE).payload(&vec![0; bytes - headers]);
                assert_eq!(node.run_kernel(&talk.packet(THERE, &builder)).is_some(), fits);
            }
            assert!(talk.warm(&mut node, THERE));
        }
    });
}

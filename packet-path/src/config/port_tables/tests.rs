//! Changes of addresses, with shards that drain their ports at once, slowly or never.

use super::*;
use crate::chain::live_pools::{PoolParts, SettingsInForce};
use nearstate_placement::packed_text::packed_bytes;
use nearstate_store::SlotId;
use nearstate_store::pools::PORTS_PER_ADDRESS;
use nearstate_store::pools::spec::FIRST_PORT;
use nearstate_store::splitmix::splitmix64;
use std::collections::BTreeMap;

fn address(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(198, 19, 0, 0).to_bits() + number)
}

fn config(numbers: impl IntoIterator<Item = u32>) -> ChainConfig {
    let mut config = ChainConfig::named(&["nat"]).unwrap();
    let addresses = numbers.into_iter().map(address).collect();
    let nat = config.nat.as_mut().unwrap();
    (nat.addresses, nat.port_blocks_per_subscriber) = (covering(&addresses), 128);
    config
}

struct Cluster {
    slots: u32,
    first: ChainConfig,
    newest: ChainConfig,
    plan: AddressPlan,
    tables: PortTables,
    /// The rows of the settings in force, as shards get them.
    rows: Vec<PoolSpec>,
    number: u64,
}

impl Cluster {
    fn new(addresses: u32, slots: u32) -> Self {
        let first = config(0..addresses);
        let plan = AddressPlan::default();
        let tables = PortTables::default();
        let newest = first.clone();
        let mut cluster = Self { slots, first, newest, plan, tables, rows: vec![], number: 1 };
        cluster.store();
        cluster
    }

    fn parts(&self) -> PoolParts<'_> {
        let Self { first, newest, plan, tables, .. } = self;
        PoolParts { settings: SettingsInForce { first, newest, plan, formed_capacity: 64 }, tables }
    }

    fn text(&self) -> String {
        self.tables.text_with(&self.plan)
    }

    /// Checks that nodes and shards can use the plan.
    fn store(&mut self) {
        assert_eq!(PortTables::from_text(&self.text()).as_ref(), Ok(&self.tables));
        assert_eq!(AddressPlan::from_text(&self.text()).as_ref(), Ok(&self.plan));
        self.parts().shard_pools(self.slots).expect("each slot gives out some port");
        let rows = self.parts().rows(self.slots).unwrap();
        assert!(self.rows.iter().zip(&rows).all(|(old, new)| old.may_become(new)));
        self.rows = rows;
        self.number += 1;
    }

    fn apply(&mut self, new: ChainConfig) -> Vec<String> {
        let Self { rows, plan, newest: old, number, .. } = self;
        let change = AddressChange { rows, plan, old, new: &new, number: *number, has_flows: true };
        let planned = self.tables.next(change).unwrap();
        (self.plan, self.tables, self.newest) = (planned.plan, planned.tables, new);
        self.store();
        planned.effects
    }

    /// Returns all runs that drain.
    fn draining(&self) -> Vec<Drained> {
        let of_row = |row: &PoolSpec| {
            let runs = row.allotted_runs().unwrap_or_default().iter().filter(|run| !run.is_open);
            runs.map(|run| Drained { pool: row.id().0, ports: run.first..run.end }).collect()
        };
        self.rows.iter().flat_map::<Vec<_>, _>(of_row).collect()
    }

    fn drain(&mut self, drained: Vec<Drained>) {
        self.tables = self.tables.after_draining(&self.rows, &self.plan, &self.newest, drained);
        self.store();
    }

    /// Lets all ports drain, and all closing addresses be lost.
    fn finish(&mut self) {
        while self.tables.is_draining() {
            self.drain(self.draining());
        }
        let open = self.tables.open_addresses();
        let ended = self.plan.after_mappings_ended(|one| !open.contains(&one), |_| true);
        self.plan = ended.unwrap_or(self.plan.clone());
        assert_eq!(self.plan.closing, []);
        self.store();
    }

    /// Returns the number of ports that each slot gives out.
    fn shares(&self) -> Vec<u32> {
        let mut shares = vec![0; self.slots as usize];
        let rows: Vec<&PoolSpec> = self.rows.iter().collect();
        for run in self.tables.all_of(&rows).iter().flat_map(|table| &table.runs) {
            let ports = if run.fate == Fate::Stays { run.ports.len() as u32 } else { 0 };
            shares[usize::from(run.slot.0)] += ports;
        }
        shares
    }

    /// Checks that all ports are given out, and that no slot has much less than the others.
    fn check_shares(&self) {
        let addresses = section(&self.newest, 0).all_addresses().len() as u32;
        let shares = self.shares();
        assert_eq!(shares.iter().sum::<u32>(), addresses * PORTS_PER_ADDRESS);
        let average = addresses * PORTS_PER_ADDRESS / self.slots;
        let least = *shares.iter().min().unwrap();
        assert!(least > 0 && least + 64 >= average * 3 / 4, "{least} of {average}");
    }

    fn runs(&self) -> usize {
        self.tables.tables.iter().map(|table| table.runs.len()).sum()
    }

    /// Returns the slots of some ports of each address.
    fn samples(&self) -> BTreeMap<(Ipv4Addr, u16), Sample> {
        let mut samples = BTreeMap::new();
        for row in &self.rows {
            for (place, address) in (0..).zip(row.addresses()) {
                for port in (FIRST_PORT..=u16::MAX).step_by(1009) {
                    let position = place * PORTS_PER_ADDRESS + u32::from(port - FIRST_PORT);
                    let sample = |slot| Sample { slot, pool: row.id().0, position };
                    samples.extend(
                        row.slot_of(*address, port).map(|slot| ((*address, port), sample(slot))),
                    );
                }
            }
        }
        samples
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    slot: SlotId,
    pool: u8,
    position: u32,
}

#[test]
fn one_of_256_addresses_closes_when_its_slots_have_ports_of_others() {
    let mut cluster = Cluster::new(256, 1024);
    let effects = cluster.apply(config(0..255));
    assert!(effects.len() == 1 && effects[0].contains("4 of 1024 slots get blocks"), "{effects:?}");
    assert!(cluster.rows[0].gives_port(address(255), 2000), "its slots have no others yet");
    cluster.drain(cluster.draining());
    assert!(!cluster.rows[0].gives_port(address(255), 2000));
    assert!(cluster.rows[0].slot_of(address(255), 2000).is_some(), "mappings go on");
    cluster.finish();
    cluster.check_shares();
    assert!(cluster.shares().iter().all(|ports| *ports >= 252 * 64 * 6 / 7));
    assert!(cluster.parts().chain(1024).unwrap().pools()[0].slot_of(address(255), 2000).is_none());
}

#[test]
fn a_replaced_address_needs_no_ports_of_other_slots() {
    let mut cluster = Cluster::new(256, 1024);
    assert_eq!(cluster.apply(config(1..257)), [""; 0]);
    assert!(!cluster.rows[0].gives_port(address(0), 2000));
    assert_eq!(cluster.shares(), [252 * 64; 1024]);
}

#[test]
fn any_address_can_be_the_last_one_also_with_more_slots_than_blocks() {
    for (addresses, slots) in [(2, 8), (2, 1024), (16, 64), (256, 1024), (256, 8192)] {
        for last in [0, addresses - 1, addresses + 5] {
            let mut cluster = Cluster::new(addresses, slots);
            let effects = cluster.apply(config([last]));
            assert!(effects.last().unwrap().contains("has only about"), "{effects:?}");
            cluster.finish();
            cluster.check_shares();
            cluster.apply(config(0..addresses));
            cluster.finish();
            cluster.check_shares();
        }
    }
}

#[test]
fn additions_and_replacements_never_run_out() {
    let mut cluster = Cluster::new(16, 64);
    for count in 17..300 {
        assert_eq!(cluster.apply(config(0..count)), [""; 0], "no port passes");
    }
    cluster.check_shares();
    assert!(cluster.rows.len() == 1 && cluster.runs() < 20 * 64, "{}", cluster.runs());
    // These are more addresses than there are places.
    for round in 1..12 {
        cluster.apply(config(round * 1024..(round + 1) * 1024));
        cluster.finish();
    }
    cluster.check_shares();
    assert!(cluster.rows[0].addresses().len() <= 2048);
}

#[test]
fn a_cluster_that_has_used_all_rows_at_level_1_goes_on() {
    let mut cluster = Cluster::new(256, 1024);
    for count in 257..=319 {
        let new = config(0..count);
        cluster.plan = cluster.plan.next(&cluster.first, (&cluster.newest, &new), 2).unwrap();
        cluster.newest = new;
    }
    cluster.store();
    cluster.apply(config((1..300).chain(301..400)));
    cluster.finish();
    cluster.check_shares();
    assert_eq!(cluster.tables.tables.len(), 1, "the other rows keep their equal division");
    assert!(packed_bytes(&cluster.text()) < 16 << 10);
}

#[test]
fn a_cluster_without_flows_never_gives_out_a_removed_address() {
    let Cluster { rows, plan, first, tables, .. } = &Cluster::new(16, 64);
    let new = &config(0..8);
    let change = AddressChange { rows, plan, old: first, new, number: 2, has_flows: false };
    assert_eq!(tables.next(change).unwrap().tables.open_addresses(), (0..8).map(address).collect());
}

#[test]
fn an_address_closes_although_some_blocks_never_drain() {
    let mut cluster = Cluster::new(16, 64);
    cluster.apply(config(0..15));
    let never = cluster.draining();
    let is_free = |one: &Drained| {
        never
            .iter()
            .all(|used| used.ports.end <= one.ports.start || one.ports.end <= used.ports.start)
    };
    assert!(cluster.tables.open_addresses().contains(&address(15)));
    cluster.tables = cluster.tables.with_other_ports(&cluster.rows, &cluster.plan, &cluster.newest);
    cluster.store();
    cluster.drain(cluster.draining().into_iter().filter(is_free).collect());
    assert!(!cluster.tables.open_addresses().contains(&address(15)));
    cluster.finish();
    cluster.check_shares();
}

#[test]
fn an_undone_removal_moves_nothing() {
    let mut cluster = Cluster::new(16, 64);
    let before = cluster.samples();
    cluster.apply(config(0..8));
    cluster.apply(config(0..16));
    assert!(!cluster.tables.is_draining());
    assert_eq!(cluster.samples(), before);
}

#[test]
fn a_block_of_a_forward_is_no_slots_share_until_the_forward_is_gone() {
    let mut cluster = Cluster::new(2, 1024);
    let mut new = config([9]);
    let forward = "external = '198.19.0.9:8443'\ninside = '10.0.0.5:443'\nprotocol = 'tcp'";
    new.nat.as_mut().unwrap().static_mappings.push(toml::from_str(forward).unwrap());
    cluster.apply(new);
    cluster.finish();
    assert_eq!(cluster.rows[0].slot_of(address(9), 8443), None);
    cluster.apply(config([9]));
    assert!(cluster.rows[0].gives_port(address(9), 8443));
    cluster.check_shares();
}

#[test]
fn forwards_of_the_same_ports_change_neither_the_tables_nor_their_version() {
    let with_forwards = |forwards: &[(u16, &str)]| {
        let mut new = config(0..15);
        for (port, protocol) in forwards {
            let forward = format!(
                "external = '198.19.0.1:{port}'\ninside = '10.0.0.5:{port}'\n\
                 protocol = '{protocol}'"
            );
            new.nat.as_mut().unwrap().static_mappings.push(toml::from_str(&forward).unwrap());
        }
        new
    };
    let mut cluster = Cluster::new(16, 64);
    cluster.apply(with_forwards(&[(8443, "tcp"), (9443, "tcp")]));
    // A new division would not wait for these last blocks.
    let mut drained = cluster.draining();
    drained.iter_mut().for_each(|one| one.ports.end -= 64);
    cluster.drain(drained);
    let before = (cluster.plan.version, cluster.tables.clone());
    cluster.apply(with_forwards(&[(9443, "tcp"), (8443, "tcp"), (8443, "udp")]));
    assert_eq!((cluster.plan.version, cluster.tables), before);
}

#[test]
fn through_any_changes_ports_move_only_when_drained_and_slots_keep_a_fair_share() {
    for mut seed in 0..12 {
        let mut below = |bound: u32| (splitmix64(&mut seed) % u64::from(bound)) as u32;
        let mut cluster = Cluster::new(2 + below(10), 4 << below(9));
        for _ in 0..40 {
            let before = cluster.samples();
            let mut drained = cluster.draining();
            if below(3) == 0 {
                let share = 1 + below(8);
                let mut numbers = vec![below(16)];
                numbers.extend((0..16).filter(|_| below(8) < share));
                cluster.apply(config(numbers));
                drained.clear();
            } else {
                drained.retain(|_| below(4) > 0);
                for one in drained.iter_mut().filter(|one| one.ports.len() >= 256) {
                    one.ports = one.ports.start + below(2) * 64..one.ports.end - below(2) * 64;
                }
                cluster.drain(drained.clone());
            }
            let after = cluster.samples();
            for (port, old) in before.iter().filter(|(port, old)| after.get(port) != Some(old)) {
                let has = |one: &Drained| one.pool == old.pool && one.ports.contains(&old.position);
                assert!(drained.iter().any(has), "{port:?} has left {}", old.slot);
            }
        }
        cluster.finish();
        cluster.check_shares();
    }
}

#[test]
fn damaged_tables_are_refused() {
    let text = |addresses: &str, runs: &str| {
        PortTables::from_text(&format!(
            "[[ports]]\npool = 0\naddresses = '{addresses}'\nruns = '{runs}'"
        ))
    };
    let tables = text("198.19.0.7+1 198.19.0.1+2", "64:0 128 64:1>2 64:3-").unwrap();
    assert!(tables.text_with(&AddressPlan::default()).contains("\"64:0 128 64:1>2 64:3-\""));
    for addresses in ["", "198.19.0.1", "198.19.0.1+0", "255.255.255.255+2", "198.19.0.1+9000"] {
        assert!(text(addresses, "").is_err(), "{addresses}");
    }
    for runs in ["0:1", "64513:1", "64:x", "64:1>", "64:70000", "4294967295 1:1"] {
        assert!(text("198.19.0.1+1", runs).is_err(), "{runs}");
    }
}

/// Returns settings in which each list of addresses has an uplink.
fn with_uplinks(lists: &[&[u32]]) -> ChainConfig {
    let uplink = |(at, list): (usize, &&[u32])| {
        let prefixes: Vec<_> = list.iter().map(|it| format!("{}/32", address(*it))).collect();
        toml::from_str(&format!("attachment = 'p{at}'\naddresses = {prefixes:?}")).unwrap()
    };
    let uplinks = lists.iter().enumerate().map(uplink).collect();
    ChainConfig { uplinks, ..config(lists.concat()) }
}

#[test]
fn every_slot_has_ports_of_every_uplink_through_all_changes() {
    let steps: [&[&[u32]]; 9] = [
        &[&[0, 1, 2], &[10, 11]],
        &[&[0, 1, 2], &[10, 11], &[20]],
        &[&[1, 2, 3, 4], &[11], &[20, 21]],
        &[&[1, 2, 3, 4], &[20, 21]],
        &[&[30], &[1, 2, 3, 4], &[20, 21]],
        &[&[20, 21]],
        &[&[20, 21, 22]],
        &[&[1, 2], &[20, 21, 22]],
        &[&[40], &[41]],
    ];
    for is_founded_with_uplinks in [false, true] {
        let mut cluster = Cluster::new(3, 1024);
        if is_founded_with_uplinks {
            (cluster.first, cluster.newest) = (with_uplinks(steps[0]), with_uplinks(steps[0]));
            cluster.rows.clear();
            cluster.store();
        }
        for lists in steps {
            let effects = cluster.apply(with_uplinks(lists));
            assert!(!effects.iter().any(|it| it == MIXED_UPLINKS));
            cluster.finish();
            for (list, slot) in lists.iter().flat_map(|it| (0..1024).map(move |at| (it, at))) {
                let gives = |row: &PoolSpec| {
                    let has_it = |it: &u32| row.is_open(address(*it));
                    list.iter().any(has_it) && row.blocks_given(SlotId(slot)) > 0
                };
                assert!(cluster.rows.iter().any(gives), "{list:?} of {lists:?} in slot {slot}");
            }
            assert!(cluster.rows.len() <= 4);
        }
    }
}

#[test]
fn uplinks_that_divide_the_addresses_of_a_running_nat_get_a_warning() {
    let mut cluster = Cluster::new(4, 64);
    assert_eq!(cluster.apply(with_uplinks(&[&[0, 1], &[2, 3]])), [MIXED_UPLINKS]);
    assert_eq!(cluster.parts().chain(64).unwrap().pools().len(), 1);
}

#[test]
fn uplinks_that_are_named_again_get_their_ports_shared_again() {
    let mut cluster = Cluster::new(2, 64);
    for new in
        [with_uplinks(&[&[0, 1], &[10, 11]]), config([0, 1, 10]), with_uplinks(&[&[0, 1], &[10]])]
    {
        cluster.apply(new);
        cluster.finish();
    }
    let has_ports = |row: &PoolSpec| (0..64).all(|slot| row.blocks_given(SlotId(slot)) > 0);
    assert!(cluster.rows.len() == 2 && cluster.rows.iter().all(has_ports));
}

#[test]
fn a_new_cluster_needs_a_block_of_each_uplink_for_each_slot() {
    for config in [with_uplinks(&[&[0, 1], &[10]]), with_uplinks(&[&[10], &[0, 1]])] {
        assert!(crate::Chain::new(&config, 1024).is_err());
        assert_eq!(crate::Chain::new(&config, config.suitable_slots(1)).unwrap().pools().len(), 2);
    }
}

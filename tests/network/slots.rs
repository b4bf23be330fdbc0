//! The steerer's XDP program computes slots in C. This test compares its slots with those of the
//! Rust code.

use nearstate::placement::steering::static_map::StaticMap;
use nearstate::placement::{Affinity, FlowTuple, Side, Steering};
use nearstate::store::{Endpoint, PoolId, PoolSpec, SlotId, TenantId};
use nearstate_store::splitmix::splitmix64;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};

const SOURCE: &str = r#"
#include <stdio.h>
#include "slot.h"

int main(void)
{
	struct steering s;
	struct tuple t;
	struct place p;

	while (scanf("%u %u %u %u %u %x %x %x %x %x %x %x %x %u %x %x %x %x %u %u %u %u", &s.seed,
		     &s.slots, &s.affinity, &s.side, &s.tenant, &s.subscriber_mask[0],
		     &s.subscriber_mask[1], &s.subscriber_mask[2], &s.subscriber_mask[3],
		     &t.source.address[0], &t.source.address[1], &t.source.address[2],
		     &t.source.address[3], &t.source.port, &t.destination.address[0],
		     &t.destination.address[1], &t.destination.address[2], &t.destination.address[3],
		     &t.destination.port, &t.protocol, &p.address, &p.addresses) == 22)
		printf("%u\n", slot_of(&s, &t, p.addresses ? &p : 0));
	return 0;
}
"#;

const SLOTS: u32 = 1024;
const TENANT: TenantId = TenantId(7);
const PACKETS: u64 = 3000;

/// Pseudo-random numbers, equal in each run.
struct Numbers(u64);

impl Numbers {
    fn next(&mut self) -> u64 {
        splitmix64(&mut self.0)
    }

    fn end(&mut self) -> Endpoint {
        let port = self.next() as u16;
        if self.next().is_multiple_of(3) {
            let address = std::net::Ipv6Addr::from_bits(
                u128::from(self.next()) << 64 | u128::from(self.next()),
            );
            return Endpoint::new(address.into(), port);
        }
        // Most addresses are in one network, and some are in the pool.
        let last = self.next().to_le_bytes();
        let first = if last[2].is_multiple_of(4) { [198, 19, 0] } else { [10, 0, last[1] & 1] };
        // Later fragments have no port.
        let port = if last[3].is_multiple_of(8) { 0 } else { port };
        Endpoint::v4([first[0], first[1], first[2], last[0] & 15], port)
    }
}

fn words(end: &Endpoint) -> String {
    let [low, high] = end.address.words();
    let words = [low as u32, (low >> 32) as u32, high as u32, (high >> 32) as u32];
    let [a, b, c, d] = words;
    format!("{a:x} {b:x} {c:x} {d:x} {}", end.port)
}

#[test]
fn the_steering_program_and_the_nodes_agree_on_every_packets_slot() {
    let scratch = tempfile::tempdir().unwrap();
    let source = scratch.path().join("slots.c");
    let program = scratch.path().join("slots");
    std::fs::write(&source, SOURCE).unwrap();
    let headers = concat!(env!("CARGO_MANIFEST_DIR"), "/placement/xdp");
    let mut compiler = Command::new("cc");
    compiler.args(["-O1", "-Wall", "-Werror", "-I", headers, "-o"]).arg(&program).arg(&source);
    let compiled = compiler.output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));

    let addresses: Vec<_> = (0..9).map(|last| [198, 19, 0, last].into()).collect();
    let pool = PoolSpec::new(PoolId(0), addresses.clone(), SLOTS, 4).unwrap();
    let pools = [64, 56, 128].map(|bits| pool.clone().with_subscriber_bits(bits).unwrap());
    let mut asked = String::new();
    let mut expected = Vec::new();
    let mut numbers = Numbers(1);
    for at in 0..PACKETS {
        let (affinity, code) =
            [(Affinity::FiveTuple, 0), (Affinity::InsideHost, 1), (Affinity::OutsideEndpoint, 2)]
                [(at % 3) as usize];
        let (side, side_code) = [(Side::Inside, 0), (Side::Outside, 1)][(at / 3 % 2) as usize];
        let seed = numbers.next() as u32;
        let steering =
            Steering::new(seed, SLOTS, affinity, vec![pools[(at % 5 % 3) as usize].clone()])
                .with_static_map(StaticMap::default());
        let protocol = [6, 17, 1, 50, 58, 132, 44][(at % 7) as usize];
        let source = numbers.end();
        let mut destination = numbers.end();
        if source.address.ipv4().is_some() != destination.address.ipv4().is_some() {
            destination = source;
        }
        let tuple = FlowTuple { protocol, source, destination };
        let place = destination.ipv4().and_then(|v4| addresses.iter().position(|a| *a == v4));
        let place = place.map_or((0, 0), |place| (place, addresses.len()));
        expected.push(steering.slot(TENANT, side, &tuple));
        let _ = writeln!(
            asked,
            "{seed} {SLOTS} {code} {side_code} {} {} {} {} {protocol} {} {}",
            TENANT.0,
            steering.subscriber_mask().map(|word| format!("{word:x}")).join(" "),
            words(&source),
            words(&destination),
            place.0,
            place.1,
        );
    }
    let mut child =
        Command::new(&program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let feeding = std::thread::spawn(move || input.write_all(asked.as_bytes()));
    let output = child.wait_with_output().unwrap();
    feeding.join().unwrap().unwrap();
    let slots = String::from_utf8(output.stdout).unwrap();
    let slots: Vec<SlotId> = slots.lines().map(|slot| SlotId(slot.parse().unwrap())).collect();
    assert_eq!(slots, expected);
}

//! Limits of connections, and their spill-over.

use super::*;
use crate::functions::balancer::limits::{BackendUnit, COUNT, UNIT};
use nearstate_store::Bucket;

const FULL: Fate = Fate::Dropped("backends-full");

fn limited(most: &[u16], keys: &str) -> Site {
    Site::new(&service(WEB, most, keys).replace("weight", "max_connections"))
}

fn units(site: &Site) -> Vec<BackendUnit> {
    let all = site.cluster.entries(UNIT.kind);
    let counts = site.cluster.entries(COUNT.kind);
    let counted: u64 = counts.iter().map(|(_, it)| Bucket::decode(&it.value).level).sum();
    assert_eq!(counted, all.len() as u64);
    all.iter().map(|(key, entry)| BackendUnit::decode(key, entry).unwrap()).collect()
}

fn knock(site: &mut Site, from: Endpoint) -> Fate {
    site.cluster.send(1, Outside, &tcp(SYN, from, WEB))
}

#[test]
fn nodes_that_race_fill_each_backend_exactly() {
    for method in ["hash", "round-robin", "least-connections"] {
        for nat in ["", "source_nat = '10.0.0.1'"] {
            let mut site = limited(&[1, 3, 8], &format!("method = '{method}'\n{nat}"));
            // Two nodes get each SYN.
            let syn = |at| (at, Outside, tcp(SYN, client(1, at as u16 / 2), WEB));
            site.cluster.send_all(&Vec::from_iter((0..30).map(syn)));
            assert_eq!((site.count(), units(&site).len()), (vec![1, 3, 8], 12), "{method}");
            assert_eq!(knock(&mut site, client(2, 0)), FULL);
            assert!(site.cluster.count("backend-spills", &format!("tcp {WEB}")) > 0);
        }
    }
}

#[test]
fn a_connection_that_ends_makes_room_at_once() {
    let mut site = limited(&[1, 1], "");
    let first = site.connect(client(1, 0), WEB).unwrap();
    for round in 0..20 {
        let from = client(2, round % 3);
        assert_eq!(site.connect(from, WEB), Ok(1 - first));
        site.cluster.kill(usize::from(round) % TestCluster::NODES);
        assert_eq!(knock(&mut site, client(3, 0)), FULL);
        match round % 2 {
            0 => site.close(from, WEB),
            _ => drop(site.request(RST, from, WEB)),
        }
        assert_eq!(units(&site).len(), 1);
    }
}

#[test]
fn full_backends_send_no_flow_to_a_backup_and_move_no_bound_client() {
    let text = service(WEB, &[1, 5], CHECK).replace("weight = 5", "backup = true");
    let with_backup = Site::new(&text.replace("weight", "max_connections"));
    let bound = ["affinity_s = 9", "method = 'client-address'"].map(|it| limited(&[1, 1], it));
    for mut site in bound.into_iter().chain([with_backup]) {
        site.connect(client(1, 0), WEB).unwrap();
        assert_eq!(knock(&mut site, client(1, 1)), FULL);
    }
}

#[test]
fn a_retry_takes_its_unit_along() {
    let mut site = limited(&[1, 1], "retries = 1");
    let [first, second] = [(); 2].map(|()| site.request(SYN, client(1, 0), WEB).unwrap());
    assert_eq!(Vec::from_iter(units(&site).iter().map(|it| it.id)), [site.id(second)]);
    assert_eq!(site.connect(client(1, 1), WEB), Ok(first));
    // The other backend is full, so this connection keeps trying its own.
    site.close(client(1, 1), WEB);
    assert_eq!([(); 2].map(|()| site.request(SYN, client(1, 2), WEB)), [Ok(first); 2]);
}

#[test]
fn the_unit_of_an_expired_flow_can_be_freed_unless_its_client_has_returned() {
    let mut site = limited(&[1], "");
    for returns in [true, false] {
        site.connect(client(1, 0), WEB).unwrap();
        let unit = units(&site)[0];
        let (key, reply) = site.cluster.entries(KeyKind::BalanceReply as u8)[0];
        assert_eq!((unit.flow_key(), unit.flow_slot), (key, reply.slot));
        assert!(unit.is_held_by(Some(&reply)) && !unit.is_held_by(None));
        site.cluster.advance_ms(8_000_000);
        if returns {
            site.connect(client(1, 0), WEB).unwrap();
        }
        assert_eq!(site.cluster.commit(&unit.freeing()), !returns);
        assert_eq!(units(&site).len(), usize::from(returns));
    }
}

#[test]
fn a_connection_counts_again_if_it_follows_a_refusal_or_outlives_a_reset() {
    let mut site = limited(&[1], "");
    let from = client(1, 0);
    for (side, flags, count) in
        [(Outside, SYN, 1), (Inside, RST, 0), (Outside, SYN, 1), (Inside, SYN_ACK, 1)]
            .into_iter()
            .chain([(Outside, ACK, 1), (Outside, RST, 0), (Inside, ACK, 1)])
    {
        let [source, to] = if side == Outside { [from, WEB] } else { [backend(0), from] };
        site.cluster.send(0, side, &tcp(flags, source, to));
        assert_eq!(units(&site).len(), count, "{side:?} {flags}");
    }
}

#[test]
fn a_failed_handshake_keeps_its_unit_only_for_seconds() {
    for is_answered in [false, true] {
        let mut site = limited(&[1, 1], "retries = 2");
        site.connect(client(1, 0), WEB).unwrap();
        let other = site.request(SYN, client(1, 1), WEB).unwrap();
        let refusal = PacketBuilder::tcp(backend(other), client(1, 1)).flags(RST | ACK).seq(0);
        assert!(matches!(site.send(Inside, &refusal.build()), Fate::Left(..)));
        assert_eq!(site.request(SYN, client(1, 2), WEB), Ok(other));
        if is_answered {
            site.send(Inside, &tcp(SYN_ACK, backend(other), client(1, 2)));
        }
        site.cluster.advance_ms(9_000);
        let replies = site.cluster.entries(KeyKind::BalanceReply as u8);
        let is_held = |unit: &&BackendUnit| replies.iter().any(|(key, _)| *key == unit.flow_key());
        let held = Vec::from_iter(units(&site).iter().filter(is_held).map(|it| it.id));
        assert_eq!(held, [site.id(1 - other)]);
    }
}

#[test]
fn the_others_share_the_retries_of_a_backend() {
    let mut site = Site::new(&service(WEB, &[1; 3], "retries = 1"));
    let mut counts = [[0; 3]; 3];
    for port in 0..300 {
        let [first, second] = [(); 2].map(|()| site.request(SYN, client(1, port), WEB).unwrap());
        counts[first][second] += 1;
    }
    assert_eq!(counts.as_flattened().iter().filter(|it| **it > 30).count(), 6, "{counts:?}");
}

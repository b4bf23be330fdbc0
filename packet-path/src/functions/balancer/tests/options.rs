//! Backups, turns, slow starts, affinity and retries.

use super::*;
use crate::functions::balancer::slow_start::SlowStarts;
use nearstate_store::TenantId;

const IN_TURN: &str = "method = 'round-robin'";

/// Returns the backends of new connections at one node.
fn turns(site: &mut Site, count: usize) -> Vec<usize> {
    let host = site.below(250) as u8;
    let first = site.below(50_000) as u16;
    let syns = (first..).take(count).map(|port| tcp(SYN, client(host, port), WEB));
    syns.map(|syn| reached(&site.cluster.send(0, Outside, &syn)).unwrap()).collect()
}

fn used(site: &mut Site) -> Vec<usize> {
    Vec::from_iter(BTreeSet::from_iter(turns(site, 60)))
}

#[test]
fn backends_take_turns_by_their_weights() {
    let mut site = Site::new(&service(WEB, &[3, 1, 1, 0], &format!("{IN_TURN}\n{CHECK}")));
    assert_eq!(turns(&mut site, 10), [0, 1, 0, 2, 0].repeat(2));
    site.set_up(0, false);
    assert_eq!(turns(&mut site, 4), [1, 2, 1, 2]);
}

#[test]
fn turns_go_on_in_another_chain_of_the_same_settings() {
    let mut site = Site::new(&service(WEB, &[1; 3], IN_TURN));
    for backend in [0, 1, 2, 0] {
        site.cluster.apply_as(&site.document, 1).unwrap();
        assert_eq!(turns(&mut site, 1), [backend]);
    }
}

#[test]
fn backups_stand_in_by_their_order_and_keep_their_connections() {
    for method in ["hash", "round-robin", "least-connections"] {
        for (all, standing_in) in [(false, &[9][..]), (true, &[3, 9])] {
            let keys = format!("method = '{method}'\nall_backups = {all}\n{REJECTING}");
            let text = service(WEB, &[1, 1, 5, 5], &keys).replace("= 5", "= 5, backup = true");
            let mut site = Site::new(&text.replace(":8002", ":8009"));
            assert_eq!(used(&mut site), [0, 1]);
            site.set_up(0, false);
            assert_eq!(used(&mut site), [1]);
            site.set_up(1, false);
            assert_eq!(used(&mut site), standing_in);
            site.set_up(2, false);
            assert_eq!(site.connect(client(255, 0), WEB), Ok(3));
            site.set_up(0, true);
            assert_eq!(site.request(ACK, client(255, 0), WEB), Ok(3));
            site.close(client(255, 0), WEB);
            assert_eq!(site.connect(client(255, 0), WEB), Ok(0));
        }
    }
}

#[test]
fn a_backup_without_a_check_causes_a_warning() {
    let counts = ["", CHECK].map(|keys| {
        let text = document(&service(WEB, &[1, 5], keys).replace("= 5", "= 5, backup = true"));
        let all = crate::config::warnings::of_chain(&ClusterDocument::parse(&text).unwrap().chain);
        all.iter().filter(|it| it.contains("backups")).count()
    });
    assert_eq!(counts, [1, 0]);
}

#[test]
fn a_backend_that_starts_down_keeps_its_flows_and_gets_new_ones_after_its_verdict() {
    let check = "check = { starts_down = true, when_all_down = 'reject' }";
    let mut site = Site::new(&service(WEB, &[1, 1], check));
    let old = site.connect(client(255, 0), WEB).unwrap();
    site.restart_with(&Records::default());
    assert_eq!(site.request(SYN, client(255, 1), WEB), Err("service-down"));
    assert_eq!(site.request(ACK, client(255, 0), WEB), Ok(old));
    for (tenant, backend) in [(0, 1), (1, 0)] {
        let change = site.id(backend).note_up(TenantId(tenant), RecordChange::new(), true);
        site.records.apply(&change).unwrap();
        site.restart_with(&site.records.clone());
        assert_eq!(used(&mut site), [1]);
    }
}

#[test]
fn a_backup_does_not_stand_in_before_the_first_verdict_on_the_others() {
    let check = "check = { starts_down = true, when_all_down = 'reject' }";
    let mut site = Site::new(&service(WEB, &[1, 5, 1], check).replace("= 5", "= 1, backup = true"));
    site.records.apply(&site.id(1).note_up(TenantId(0), RecordChange::new(), true)).unwrap();
    site.restart_with(&site.records.clone());
    assert_eq!(site.request(SYN, client(255, 1), WEB), Err("service-down"));
    site.set_up(0, false);
    assert_eq!(used(&mut site), [1]);
}

#[test]
fn a_backend_that_returns_reaches_its_weight_in_the_time_of_the_slow_start() {
    for method in ["hash", "round-robin"] {
        let keys = format!("method = '{method}'\nslow_start_s = '1m'\n{CHECK}");
        let mut site = Site::new(&service(WEB, &[1, 1], &keys));
        let mut starts = SlowStarts::default();
        for (is_up, pause_s, share) in
            [(true, 0, 150), (false, 0, 0), (true, 0, 3), (true, 30, 100), (true, 30, 150)]
        {
            site.set_up(1, is_up);
            starts.impose(site.cluster.now(), &site.services, site.cluster.chain().chain());
            site.cluster.advance_ms(pause_s * 1000);
            let found: usize = turns(&mut site, 300).iter().sum();
            assert!(found.abs_diff(share) <= 5 + share / 6, "{method}: {found}, not {share}");
        }
    }
}

#[test]
fn a_client_keeps_its_backend_at_all_nodes_until_its_affinity_expires() {
    let mut site = Site::new(&service(WEB, &[1; 4], &format!("affinity_s = 100\n{CHECK}")));
    let syns = Vec::from_iter((0..12).map(|at| (at, Outside, tcp(SYN, client(1, at as u16), WEB))));
    let all = BTreeSet::from_iter(site.cluster.send_all(&syns).iter().map(reached));
    assert_eq!(all.len(), 1);
    let first = all.first().unwrap().unwrap();
    site.set_up(first, false);
    let second = site.connect(client(1, 20), WEB).unwrap();
    site.set_up(first, true);
    for port in 21..30 {
        site.cluster.kill(usize::from(port) % TestCluster::NODES);
        site.cluster.advance_ms(80_000);
        assert_eq!(site.connect(client(1, port), WEB), Ok(second));
    }
    site.cluster.advance_ms(130_000);
    site.cluster.apply(&site.document.replace("allow in", "reject in")).unwrap();
    assert!(site.request(SYN, client(2, 0), WEB).is_err());
    assert_eq!(site.cluster.entries(62), []);
}

#[test]
fn a_failed_syn_tries_other_backends_and_an_answered_one_stays() {
    for keys in ["", IN_TURN, "affinity_s = 60", "source_nat = '10.0.0.1'"] {
        let mut site = Site::new(&service(WEB, &[1; 3], &format!("retries = 2\n{keys}")));
        let mut attempt = |port, answer| {
            let fate = site.send(Outside, &tcp(SYN, client(1, port), WEB));
            let Fate::Left(_, frame) = &fate else { panic!("{fate:?}") };
            let seen = packet::parse(frame).unwrap().tuple;
            let packet = PacketBuilder::tcp(seen.destination, seen.source).flags(answer).seq(0);
            let passes =
                answer != 0 && matches!(site.send(Inside, &packet.build()), Fate::Left(..));
            (seen.destination, passes)
        };
        let tries = [0, RST | ACK, RST | ACK].map(|answer| attempt(0, answer));
        assert_eq!(tries.map(|it| it.1), [false, false, true], "{keys}");
        assert_eq!(BTreeSet::from(tries.map(|it| it.0)).len(), 3, "{keys}");
        let [refused, answered, copy] = [RST | ACK, SYN_ACK, SYN_ACK].map(|it| attempt(1, it));
        assert!(refused.0 != answered.0 && answered.1 && copy == answered, "{keys}");
        assert_eq!(site.cluster.count("backend-retries", "tcp 203.0.113.80:80"), 3);
        let Fate::Left(_, syn) = site.send(Outside, &tcp(SYN, client(1, 2), WEB)) else { panic!() };
        let error = PacketBuilder::icmp_error(backend(0), (3, 3), &syn).build();
        assert_eq!(site.send(Inside, &error), Fate::Dropped("backend-refused"));
    }
}

#[test]
fn each_datagram_gets_the_next_backend_and_all_of_them_may_answer() {
    for keys in ["", "source_nat = '10.0.0.1'"] {
        let text = service(WEB, &[1; 3], &format!("method = 'each-datagram'\n{keys}"));
        let mut site = Site::new(&text.replace("'tcp'", "'udp'"));
        let mut send = |node, side, from, to| {
            let fate = site.cluster.send(node, side, &PacketBuilder::udp(from, to).build());
            let Fate::Left(_, frame) = fate else { panic!("{fate:?}") };
            packet::parse(&frame).unwrap().tuple
        };
        let seen = [(); 9].map(|()| send(0, Outside, client(1, 0), WEB));
        for (at, flow) in seen.iter().enumerate() {
            let answer = send(at / 3, Inside, backend(at % 3), flow.source);
            assert_eq!(flow.destination, backend(at % 3));
            assert_eq!([answer.source, answer.destination], [WEB, client(1, 0)]);
        }
        site.cluster.advance_ms(400_000);
        assert_eq!(site.cluster.entries(KeyKind::BalanceReply as u8), []);
    }
}

#[test]
fn options_that_cannot_work_are_refused_and_the_others_need_level_3() {
    for (keys, said) in [
        ("retries = 11", "give 0 to 10"),
        ("proxy_protocol = 3", "versions 1 and 2"),
        ("proxy_protocol = 1", "needs `source_nat`"),
        ("method = 'each-datagram'", "only UDP"),
        ("method = 'client-address'\nslow_start_s = 5", "affinity_s"),
        ("check.starts_down = true", "when_all_down"),
        ("check.method = 'GET'", "kind = \"http\""),
        ("check = { kind = 'http', method = 'GET /' }", "capitals"),
        ("check = { kind = 'http', headers = [\"A: b\\r\\nC: d\"] }", "Name: value"),
        ("check = { kind = 'http', headers = ['content-length: 5'] }", "length itself"),
    ] {
        let error = TestCluster::new(&document(&service(WEB, &[1], keys))).err().unwrap();
        assert!(error.contains(said), "{keys}: {error}");
    }
    for keys in [IN_TURN, "retries = 1", "affinity_s = '24h'", "check.expect = '+OK'", CHECK] {
        let service = Site::new(&service(WEB, &[1], keys)).services.remove(0);
        assert_eq!(service.needs_level_3().is_some(), keys != CHECK);
    }
}

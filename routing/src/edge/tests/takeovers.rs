//! Nodes die, and the peers notice nothing.

use super::*;

/// Changes routes and settings, and replaces the speaker 40 times. Returns what has gone wrong.
fn churn(seed: u64, releases_early: bool) -> Result<(), String> {
    let mut world = World::new(seed);
    (world.loss_percent, world.releases_early) = (seed % 3, releases_early);
    let (mut near, mut far) = (Vec::new(), Vec::new());
    for round in 0..40 {
        let mut roll = |sides: u32| (world.random.next() % u64::from(sides)) as u32;
        let (start, count, busy_ms, gap_ms) =
            (roll(300), roll(if round % 8 == 0 { 4000 } else { 60 }), roll(120), roll(700));
        let next = roll(3) as usize;
        (near, far) =
            (prefixes(start..start + count), prefixes(9000 + start..9000 + start + count / 2));
        world.offer(RED, near.clone());
        world.offer_far(RED, far.clone());
        if round % 5 == 0 {
            let distinguisher = format!("1:{}", 100 + round).parse().unwrap();
            world.change(|plan| {
                plan.tables.get_mut(&RED).unwrap().vpn.as_mut().unwrap().distinguisher =
                    distinguisher
            });
        }
        world.run_ms(busy_ms.into());
        let old = world.speakers.first().copied().unwrap();
        // Sometimes the old speaker lives, and believes for a while that it still is the one.
        if round % 4 > 0 {
            world.kill(old);
            world.run_ms(gap_ms.into());
        }
        world.speakers.insert(next);
        world.run_ms(60);
        world.speakers = [next].into();
        world.run_ms(600);
    }
    world.loss_percent = 0;
    world.run_ms(8000);
    let check = |holds: bool, what: &str| holds.then_some(()).ok_or(format!("seed {seed}: {what}"));
    check(world.sessions_of_peers() == [1, 1, 1], "a peer has lost its session")?;
    check(routes(&world.far, RED, "vpn") == with_networks(&[1], &near), "the far routes differ")?;
    check(
        paths(&world.far, RED).len() == 4 + near.len() + far.len(),
        "an old distinguisher stays",
    )?;
    check(world.site_routes(RED) == with_networks(&[1, 2], &far), "the site's routes differ")?;
    check(world.site_routes(BLUE) == with_networks(&[1, 2], &[]), "routes have leaked")?;
    check(world.nodes.iter().all(|it| it.tables() == world.nodes[0].tables()), "the nodes differ")?;
    check(world.log.keys().next() > Some(&FIRST_ENTRY), "the log has forgotten nothing")?;
    let sessions = world.speaker().sessions(world.now);
    check(sessions.iter().all(|it| it.takeovers > 20 && it.is_up_to_date), "a session is behind")
}

#[test]
fn sessions_and_routes_survive_any_number_of_takeovers() {
    (0..4).for_each(|seed| churn(seed, false).unwrap());
}

#[test]
fn a_speaker_that_does_not_wait_for_the_log_is_noticed() {
    assert!(!cfg!(debug_assertions) || (0..4).any(|seed| churn(seed, true).is_err()));
}

#[test]
fn a_steady_stream_of_updates_takes_little_of_the_log() {
    let mut world = World::new(1);
    world.nodes.iter_mut().for_each(|node| node.set_log_bytes_min(1 << 20));
    let before = world.bytes_logged;
    for update in 0..200 {
        world.offer(RED, prefixes(0..update));
        world.run_ms(5);
    }
    assert!(world.bytes_logged - before < 30_000, "{}", world.bytes_logged - before);
}

#[test]
fn an_idle_edge_writes_only_its_keepalives() {
    let mut world = World::new(1);
    let before = world.end();
    world.run_ms(30_000);
    assert!(world.end() - before <= 3 * 2 * 14, "{}", world.end() - before);
}

#[test]
fn routes_stay_on_both_sides_while_no_node_can_speak() {
    let mut world = World::new(1);
    world.change_table(TableId::OWN, |own| own.peers[0].bfd = None);
    world.offer(RED, prefixes(0..2));
    world.offer_far(RED, prefixes(5..7));
    world.run_ms(1000);
    world.speakers.clear();
    world.run_ms(20_000);
    assert_eq!(world.sessions_of_peers(), [0, 0, 0]);
    assert!(paths(&world.far, RED).iter().filter(|it| it.is_stale).count() == 4);
    world.offer_far(RED, prefixes(5..6));
    world.speakers.insert(1);
    for _ in 0..1600 {
        world.run_ms(5);
        assert!(
            way(&world.nodes[2], RED, "20.0.5.1").is_some()
                && way(&world.far, RED, "10.1.0.9").is_some()
        );
    }
    assert_eq!(world.sessions_of_peers(), [2, 2, 2]);
    assert_eq!(routes(&world.nodes[2], RED, "vpn"), with_networks(&[2], &prefixes(5..6)));
    assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[1], &prefixes(0..2)));
    assert!(
        paths(&world.far, RED).iter().chain(&paths(&world.nodes[2], RED)).all(|it| !it.is_stale)
    );
}

#[test]
fn stale_routes_end_with_the_restart_time_and_at_once_when_bfd_fails() {
    for (has_bfd, silent_ms, stays) in
        [(false, 100_000, true), (false, 135_000, false), (true, 3000, false)]
    {
        let mut world = World::new(1);
        world.change_table(TableId::OWN, |own| {
            own.peers[0].bfd = own.peers[0].bfd.filter(|_| has_bfd)
        });
        world.run_ms(5000);
        world.speakers.clear();
        world.run_ms(silent_ms);
        assert_eq!(way(&world.far, RED, "10.1.0.9").is_some(), stays, "{has_bfd} {silent_ms}");
    }
}

#[test]
fn the_log_holds_no_key_and_a_node_without_it_sends_nothing_unsigned() {
    let mut world = World::new(1);
    assert!(world.log.values().all(|entry| entry.windows(6).all(|it| it != b"secret")));
    world.nodes[1].set_keys(Keys::new());
    world.speakers = [1].into();
    world.run_ms(1000);
    let peer = world.sites[&RED].peers(world.now).remove(0);
    assert!(peer.last_error.unwrap().contains("wrong key"));
}

#[test]
fn bfd_from_before_an_outage_does_not_end_the_session_after_it() {
    let mut world = World::new(1);
    world.run_ms(5000);
    world.speakers.clear();
    world.run_ms(12_000);
    (world.speakers, world.loses_bfd) = ([1].into(), true);
    world.run_ms(3000);
    world.loses_bfd = false;
    world.run_ms(8000);
    assert_eq!(world.sessions_of_peers()[0], 2);
}

//! Suricata judges the same frames inline, under the usual policies and under drawn ones.

use crate::signatures::{COMMUNITY_ID, JA3, JA3S, JA4, POLICIES};
use crate::talks::{Sent, ordinary, progress};
use crate::{Dice, Gateway, HOME_NET, numbered};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

const SETTINGS: &str = "
outputs:
  - eve-log: {enabled: yes, community-id: true,
      types: [{tls: {extended: yes, ja4: on}}, {drop: {flows: all}}]}
stream: {inline: yes, memcap: 64mb, prealloc-sessions: 64, reassembly: {depth: 1mb}}
flow: {hash-size: 256, prealloc: 128}
mpm-algo: ac
app-layer:
  protocols:
    http: {enabled: yes, libhtp: {default-config: {personality: IDS}}}
    http2: {enabled: yes}
    quic: {enabled: yes}
    tls: {enabled: yes, ja3-fingerprints: yes, ja4-fingerprints: yes, detection-ports: {dp: 443}}
unix-command: {enabled: no}
stats: {enabled: no}
";

/// Returns Suricata's events for these frames, or `None` if it refuses a rule.
fn judge(rules: &str, frames: &[Vec<Sent>]) -> Option<Vec<Value>> {
    let words = |all: &[u32]| Vec::from_iter(all.iter().flat_map(|it| it.to_le_bytes()));
    let mut capture = words(&[0xa1b2_c3d4, 4 << 16 | 2, 0, 0, 65_535, 1]);
    for (Sent { frame, .. }, number) in frames.iter().flatten().zip(0..) {
        capture.extend(words(&[1 << 30, number, frame.len() as u32, frame.len() as u32]));
        capture.extend(frame);
    }
    let groups = format!("{{HOME_NET: '{HOME_NET}', EXTERNAL_NET: '!$HOME_NET'}}");
    let settings = format!("%YAML 1.1\n---\nvars: {{address-groups: {groups}}}{SETTINGS}");
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in
        [("in", capture), ("yaml", settings.into()), ("rules", numbered(rules).into())]
    {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    let words = "-c yaml -S rules -r in -l . --simulate-ips --runmode single --init-errors-fatal";
    let ended = Command::new("suricata").args(words.split(' ')).current_dir(&directory).output();
    let ended = ended.unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    said.lines().find(|line| line.starts_with('E')).inspect(|line| println!("{line}"));
    ended.status.success().then(|| {
        let lines = fs::read_to_string(directory.path().join("eve.json")).unwrap();
        lines.lines().map(|line| line.parse().unwrap()).collect()
    })
}

/// How far one conversation has got.
#[derive(Debug)]
struct Outcome {
    name: String,
    nodes: usize,
    suricata: usize,
    whole: usize,
}

fn compare(rules: &str) -> Option<Vec<Outcome>> {
    let talks = ordinary();
    let frames = Vec::from_iter(talks.iter().zip(40_001..).map(|((_, it), port)| it.frames(port)));
    let events = judge(rules, &frames)?;
    let drops = events.iter().filter(|it| it["event_type"] == "drop");
    let dropped = BTreeSet::from_iter(drops.filter_map(|it| it["pcap_cnt"].as_u64()));
    let mut passes = (1..).map(|number| !dropped.contains(&number));
    let mut gateway = Gateway::with_ips(rules, "");
    let outcomes = talks.into_iter().zip(frames).map(|((name, talk), sent)| {
        let suricata = progress(&sent, &Vec::from_iter(passes.by_ref().take(sent.len())));
        Outcome { name, nodes: gateway.progress(&talk), suricata, whole: talk.len() }
    });
    Some(outcomes.collect())
}

/// Protocols with the tests that a rule may have for them.
const TESTS: [(&str, &str); 30] = [
    ("ip", ""),
    ("tcp", ""),
    ("tcp", ""),
    ("udp", ""),
    ("tls", ""),
    ("http", ""),
    ("quic", ""),
    ("dns", ""),
    ("ssh", ""),
    ("smtp", ""),
    ("tls", "tls.sni; NAME;"),
    ("tls", "ssl_state:client_hello; tls.sni; NAME;"),
    ("tls", r#"tls.sni; content:!".com"; endswith;"#),
    ("tls", "ssl_state:client_hello;"),
    ("tls", "ssl_state:server_hello;"),
    ("tls", "tls.version:1.3;"),
    ("quic", "quic.sni; NAME;"),
    ("http", "http.host; NAME;"),
    ("http", r#"http.host; content:!".com";"#),
    ("http", r#"http.host; NAME; http.uri; content:"/b";"#),
    ("http", r#"http.stat_code; content:"200";"#),
    ("dns", "dns.query; NAME;"),
    ("tcp", "app-layer-protocol:!tls;"),
    ("ip", "app-layer-protocol:!http; app-layer-protocol:!dns;"),
    ("ip", "app-layer-protocol:failed;"),
    ("tcp", "app-layer-protocol:tls;"),
    ("ip", r#"content:"example";"#),
    ("tcp", "dsize:0;"),
    ("tcp", "dsize:>1000;"),
    ("tcp", "flags:S;"),
];
const ENDS: [&str; 9] = [
    "OUT",
    "OUT",
    "any any -> any any",
    "$HOME_NET any <> $EXTERNAL_NET any",
    "$HOME_NET any -> any [443,53]",
    "$HOME_NET any -> any !443",
    "any any -> !10.0.0.0/8 any",
    "any any -> ::/0 any",
    "$EXTERNAL_NET any -> $HOME_NET any",
];
const FLOWS: [&str; 6] = [
    "",
    "",
    "flow:to_server;",
    "flow:established;",
    "flow:to_server,established;",
    "flow:not_established;",
];
const CONDITIONS: [&str; 5] = [
    "flowbits:isset,a;",
    "flowbits:isnotset,a;",
    "flowint:count,>,0;",
    "flowint:count,notset;",
    "priority:1;",
];
const EFFECTS: [&str; 4] =
    ["flowbits:set,a;", "flowbits:set,a; noalert;", "flowint:count,+,1;", "bypass;"];

fn draw_rule(dice: &mut Dice, action: &str) -> String {
    let (protocol, test) = TESTS[dice.below(TESTS.len())];
    let further = match action {
        "alert" => EFFECTS[dice.below(EFFECTS.len())],
        // Suricata tries such a rule on earlier requests again, and the nodes do not.
        "drop" if test.starts_with("http.") => "",
        _ => CONDITIONS.get(dice.below(3 * CONDITIONS.len())).unwrap_or(&""),
    };
    let [ends, flow] = [&ENDS[..], &FLOWS].map(|all| all[dice.below(all.len())]);
    let flow = if test.contains("stat_code") { "" } else { flow };
    format!("{action} {protocol} {ends} ({flow} {test} {further})\n")
}

#[test]
#[ignore = "long: .ci/long suricata"]
fn no_drawn_policy_passes_more_than_with_suricata() {
    let count = std::env::var("NEARSTATE_POLICIES").map_or(1000, |it| it.parse().unwrap());
    let [mut looser, mut stricter, mut all] = [0; 3];
    for seed in 0..count {
        let dice = &mut Dice(seed);
        let actions = &["drop", "pass", "pass", "alert", "drop", "pass"][..=dice.below(6)];
        let rules: String = actions.iter().map(|action| draw_rule(dice, action)).collect();
        let mut outcomes = compare(&rules).unwrap_or_default();
        all += outcomes.len();
        outcomes.retain(|it| it.nodes != it.suricata);
        for Outcome { name, nodes, suricata, .. } in &outcomes {
            *if nodes > suricata { &mut looser } else { &mut stricter } += 1;
            println!("seed {seed}: {name}: {nodes} packets, with Suricata {suricata}");
        }
        print!("{}", if outcomes.is_empty() { "" } else { &rules });
    }
    println!("of {all} conversations {looser} get further, and {stricter} less far");
    assert!(looser == 0 && stricter * 20 < all && all as u64 > 20 * count);
}

#[test]
#[ignore = "long: .ci/long suricata"]
fn the_usual_policies_allow_the_same_with_suricata() {
    for (rules, _) in POLICIES {
        for it in compare(rules).unwrap() {
            let is_same = (it.nodes == it.whole) == (it.suricata == it.whole);
            assert!(is_same && it.nodes <= it.suricata, "{it:?} {rules}");
        }
    }
}

#[test]
#[ignore = "long: .ci/long suricata"]
fn suricata_has_the_same_fingerprints_and_community_id() {
    let events = judge("alert tls OUT ()", &[ordinary()[0].1.frames(40_001)]).unwrap();
    let keys = ["/tls/ja3/hash", "/tls/ja3s/hash", "/tls/ja4", "/community_id"];
    assert_eq!(keys.map(|key| events[0].pointer(key).unwrap()), [JA3, JA3S, JA4, COMMUNITY_ID]);
}

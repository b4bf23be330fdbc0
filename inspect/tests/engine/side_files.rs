//! Datasets, `threshold.config` and `classification.config`, and the rules that a policy loses.

use crate::reassembler::{Flow, packet};
use nearstate_inspect::Direction::{ToClient, ToServer};
use nearstate_inspect::{Engine, RuleFile, RuleSet, SideFiles, Variables};

const DATASETS: [RuleFile<'_>; 4] = [
    RuleFile { name: "lists/names", text: "\u{feff}YS50ZXN0\r\n\r\nYmIudGVzdA==,200\r\n" },
    RuleFile { name: "hashes", text: "86564c7c410f437450097bf93f0734cf\n" },
    RuleFile { name: "hosts", text: "203.0.113.5\n2001:db8::1\n" },
    RuleFile { name: "plain", text: "a.test\n" },
];

fn load(options: &[&str], thresholds: &str, classes: &str) -> Engine {
    let rule = |(options, sid)| format!("drop tcp any any -> any any ({options} sid:{sid};)\n");
    let rules: String = options.iter().zip(1..).map(rule).collect();
    let [rules, thresholds, classes] =
        &[&rules, thresholds, classes].map(|text| [RuleFile { name: "file", text }]);
    let beside = SideFiles { datasets: &DATASETS, thresholds, classes };
    Engine::new(RuleSet::parse_with(rules, beside, &Variables::default()).unwrap())
}

#[test]
fn a_dataset_has_whole_buffers_hashes_or_addresses() {
    let rules = [
        "http.host; dataset:isset,n,type string,load /etc/names,memcap 1mb;",
        "http.host; dataset:isnotset,n;",
        "http.host; to_md5; dataset:isset,h,type md5,load hashes;",
        "ip.dst; dataset:isset,i,type ip,load hosts;",
        "ip.src; dataset:isset,i;",
    ];
    let engine = load(&rules, "", "");
    assert_eq!(engine.skipped(), []);
    for (host, sids) in [("A.test:80", &[1, 3, 4][..]), ("bb.test", &[1, 4]), ("aa.test", &[2, 4])]
    {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(Flow::new().send(&engine, ToServer, request.as_bytes()), sids);
    }
}

#[test]
fn a_skipped_drop_counts_and_says_why() {
    for (options, words) in [
        ("tls.sni; dataset:isset,n,type string,load plain;", "Base64 at plain:1"),
        ("tls.sni; dataset:isset,n,type string,load other;", "`dataset_file`"),
        ("tls.sni; dataset:isset,n;", "needs type and load"),
        ("tls.sni; dataset:set,n,type string,state names;", "not supported"),
        ("ip.src; content:\"a\";", "not supported"),
        ("ssl_state:!client_hello;", "not supported"),
        ("xbits:set,a;", "`track`"),
    ] {
        let engine = load(&[options], "", "");
        assert!(engine.skipped()[0].reason.contains(words), "{:?}", engine.skipped());
        assert_eq!(engine.skipped_verdicts(), 1);
    }
    assert_eq!(
        Engine::new(crate::parse("alert ip any any -> any any (lua:a; sid:1;)")).skipped_verdicts(),
        0
    );
}

#[test]
fn the_files_of_suricata_tune_alerts_and_leave_drops() {
    let thresholds = "suppress gen_id 1, sig_id 1 # noisy
        suppress gen_id 1, sig_id 2, track by_src, ip [192.0.2.1, $HOME_NET]
        threshold gen_id 1, sig_id 3, type both, track by_dst, count 5, seconds 60
        event_filter gen_id 0, sig_id 0, type limit, track by_src, count 1, seconds 9
        rate_filter gen_id 1, sig_id 3, track by_src, count 1, seconds 1, new_action drop, \
        timeout 9";
    let engine =
        load(&["classtype:own;"; 3], thresholds, "config classification: own,Mine, really, 2");
    assert_eq!(
        (engine.skipped()[0].line, engine.skipped_total(), engine.skipped_verdicts()),
        (5, 1, 1)
    );
    assert!(engine.rules().all(|rule| rule.category == "Mine, really" && rule.severity == 2));
    assert!(engine.rules().map(|rule| rule.threshold.unwrap().count).eq([1, 1, 5]));
    for (direction, silent) in [(ToServer, [true, true, false]), (ToClient, [true, false, false])] {
        let found =
            Flow::new().inspect(&engine, &mut engine.scratch(), &packet(6, direction, b""), None);
        assert!(found.iter().map(|it| it.is_silent).eq(silent));
    }
}

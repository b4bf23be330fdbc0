//! Imports of small files. `tests/network/nftables/imported.rs` compares verdicts with Linux.

use super::*;

struct Files;

impl Host for Files {
    fn included(&self, _: &str, pattern: &str) -> Result<Vec<Source>, String> {
        let text = match pattern {
            "ports" => "define web = { 80, 443 }",
            "loop" => "include \"loop\"",
            _ => return Err("no such file".to_owned()),
        };
        Ok(vec![Source::new(pattern, text.as_bytes())])
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn port(&self, _: &str) -> Option<u16> {
        None
    }
}

fn attempt(text: &str) -> Result<Import, ImportError> {
    let link = |name: &str, address: &str| {
        let addresses = vec![address.parse().unwrap()];
        vec![Link { name: name.to_owned(), addresses, routed: Vec::new() }]
    };
    let options = Options {
        inside: link("lan", "10.0.0.1/24"),
        outside: link("wan", "192.0.2.2/24"),
        source_nat: vec!["10.0.0.81".parse().unwrap()],
        ..Options::default()
    };
    import(&[Source::new("old", text.as_bytes())], &options, &Files)
}

fn forwarding(rules: &str) -> String {
    format!(
        "table ip t {{ chain f {{ type filter hook forward priority 0; policy drop\n\
         ct state established,related accept\n{rules}\n}}\n}}\n"
    )
}

/// Returns the rules of the settings without names and comments.
fn rules(text: &str) -> Vec<String> {
    let settings = attempt(text).unwrap().settings;
    let rules = settings.lines().filter_map(|it| it.trim().strip_prefix('"')?.split('"').next());
    let rules = Vec::from_iter(rules.map(|it| it.split(" name ").next().unwrap().to_owned()));
    assert!(!rules.is_empty(), "{settings}");
    rules
}

#[test]
fn a_refused_statement_never_opens_a_flow() {
    for (unclear, strictest) in [
        ("tcp dport 22 meta mark 1 accept", ""),
        ("tcp dport 22 meta mark 1 drop", "tcp dport 22 drop"),
        ("tcp dport 22 limit rate over 5/second drop", "tcp dport 22 drop"),
        ("tcp dport 22 meta mark 1 return", "tcp dport 22 return"),
        ("tcp dport 22 tcp dport set 23", "tcp dport 22 drop"),
        ("tcp dport 22 ipsec in ip saddr 10.0.0.5 drop", "tcp dport 22 drop"),
        ("tcp dport 22 queue", "tcp dport 22 drop"),
    ] {
        let [unclear, strictest] =
            [unclear, strictest].map(|it| forwarding(&format!("{it}\niifname lan accept")));
        assert_eq!(rules(&unclear), rules(&strictest), "{unclear}");
        let findings = attempt(&unclear).unwrap().findings;
        assert!(findings.iter().any(|it| it.outcome == Outcome::Refused && it.place.line == 3));
    }
}

#[test]
fn a_refused_translation_sends_no_inside_address_out() {
    let text = "table ip t { chain n { type nat hook postrouting priority 100\n\
        meta mark 1 oifname wan masquerade\n}\n}\n";
    assert_eq!(rules(text)[2..], ["deny out any", "allow in any"]);
}

#[test]
fn each_way_to_write_a_rule_gives_the_same() {
    let plain = forwarding("iifname lan tcp dport { 80, 443 } accept");
    for other in [
        format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        format!("include \"ports\"\n{}", forwarding("iif \"lan\" tcp dport $web counter accept")),
        "*filter\n:FORWARD DROP [0:0]\n:web - [0:0]\n\
         -A FORWARD -m state --state RELATED,ESTABLISHED -j ACCEPT\n-A FORWARD -i lan -j web\n\
         -A web -p tcp -m multiport --dports 80,443 -j ACCEPT\nCOMMIT\n"
            .to_owned(),
    ] {
        assert_eq!(rules(&other), rules(&plain), "{other}");
    }
}

#[test]
fn files_without_a_result_name_the_cause() {
    for (text, cause) in [
        (forwarding("jump a\n}\nchain a {\njump b\n}\nchain b {\njump a"), "loop"),
        (forwarding("").replace("ip t", "bridge t").replace("forward", "input"), "bridge"),
        ("include \"loop\"\n".to_owned(), "include"),
        (forwarding("tcp dport $none accept"), "none"),
        ("listen a\n  bind {{ address }}:80\n".to_owned(), "template"),
        ("#!/bin/sh\niptables -F\n".to_owned(), "iptables-save"),
    ] {
        let error = attempt(&text).unwrap_err().to_string();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn balancers_keep_names_comments_and_weights() {
    let haproxy =
        "# Orders\nlisten db\n bind 10.0.0.80:5432\n server one 10.0.0.21:5432 weight 3\n";
    let keepalived = "# Orders\nvirtual_server 10.0.0.80 5432 {\n lb_kind NAT\n protocol TCP\n\
        real_server 10.0.0.21 5432 {\n weight 3\n}\n}\n";
    for text in [haproxy, keepalived] {
        let settings = attempt(text).unwrap().settings;
        let kept = ["# Orders", "10.0.0.80:5432", "10.0.0.21:5432", "weight = 3"];
        assert!(kept.iter().all(|it| settings.contains(it)), "{settings}");
    }
    assert!(attempt(haproxy).unwrap().settings.contains("name = \"one\""));
}

#[test]
fn the_clients_that_haproxy_denies_get_a_rule() {
    let proxy = |rules: &str| {
        format!(
            "listen db\n bind 10.0.0.80:1\n acl own src 10.0.0.0/8\n{rules}\n server a \
             10.0.0.21:2\n"
        )
    };
    for (written, denied) in [
        ("content reject if ! own", "not 10.0.0.0/8"),
        ("content reject if own\nacl own src 11.0.0.0/8", "10.0.0.0/7"),
        ("connection reject unless own || { src 11.0.0.0/8 }", "not 10.0.0.0/7"),
        ("connection reject if own !{ src 10.0.0.0/9 }", "10.128.0.0/9"),
        ("connection accept if own\ntcp-request connection reject", "not 10.0.0.0/8"),
        ("connection accept if own\ntcp-request content reject", "0.0.0.0/0"),
    ] {
        let rule = format!("reject in tcp from {denied} to 0.0.0.0/0 port 2");
        assert_eq!(rules(&proxy(&format!("tcp-request {written}"))), [&rule, "allow in any"]);
    }
    let unclear = proxy("tcp-request content reject if own\nacl own dst_port 1");
    assert_eq!(attempt(&unclear).unwrap().settings, "");
}

#[test]
fn a_forward_keeps_its_clients_or_is_refused() {
    let nat = |rules: &str| {
        format!(
            "table ip t {{ chain n {{ type nat hook prerouting priority \
             -100\n{rules}\n}}\n}}\n"
        )
    };
    let refused = |text: &str| {
        let all = attempt(&nat(text)).unwrap().findings.into_iter();
        Vec::from_iter(all.filter(|it| it.outcome == Outcome::Refused).map(|it| it.place.line))
    };
    let open = "iifname wan tcp dport 443 dnat to 10.0.0.5:22";
    assert!(rules(&nat(open)).contains(&"deny out any to 192.0.2.2".to_owned()));
    let filter = forwarding("ip saddr 10.0.0.8 ip daddr 10.0.0.5 drop\naccept");
    let all = rules(&(nat(&open.replace("iifname wan", "ip daddr 192.0.2.2")) + &filter));
    assert!(
        all.iter().any(|it| it.starts_with("deny out tcp from 10.0.0.8 to 192.0.2.2")),
        "{all:?}"
    );
    let reflected = open.replace("wan", "lan ip daddr 192.0.2.2");
    assert_eq!(refused(&format!("{reflected}\n{open}")), [0; 0]);
    assert_eq!(refused(&format!("{open}\n{}", open.replace("443", "22 ip saddr 192.0.2.7"))), [2]);
}

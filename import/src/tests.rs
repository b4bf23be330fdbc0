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
    let refused = |text: &str| {
        let all = attempt(&prerouting(text)).unwrap().findings.into_iter();
        Vec::from_iter(all.filter(|it| it.outcome == Outcome::Refused).map(|it| it.place.line))
    };
    let open = FORWARD;
    assert!(rules(&prerouting(open)).contains(&"deny out any to 192.0.2.2".to_owned()));
    let filter = forwarding("ip saddr 10.0.0.8 ip daddr 10.0.0.5 drop\naccept");
    let all = rules(&(prerouting(&open.replace("iifname wan", "ip daddr 192.0.2.2")) + &filter));
    assert!(
        all.iter().any(|it| it.starts_with("deny out tcp from 10.0.0.8 to 192.0.2.2")),
        "{all:?}"
    );
    let reflected = open.replace("wan", "lan ip daddr 192.0.2.2");
    assert_eq!(refused(&format!("{reflected}\n{open}")), [0; 0]);
    assert_eq!(refused(&format!("{open}\n{}", open.replace("443", "22 ip saddr 192.0.2.7"))), [2]);
}

fn prerouting(rules: &str) -> String {
    format!("table ip n {{ chain n {{ type nat hook prerouting priority -100\n{rules}\n}}\n}}\n")
}

const FORWARD: &str = "iifname wan tcp dport 443 dnat to 10.0.0.5:22";

#[test]
fn direct_calls_of_a_forward_are_refused_if_the_original_denies_them() {
    let early = "table ip e { chain e { type filter hook prerouting priority -300\n\
        iifname wan ip daddr 10.0.0.0/24 drop\n}\n}\n";
    let by_address = forwarding("ip daddr 10.0.0.5 tcp dport 22 accept");
    for (rules, refuses, differs) in [
        (by_address.clone(), false, false),
        (forwarding("ct status dnat accept"), true, false),
        (by_address.clone() + early, true, false),
        (
            by_address + &prerouting("tcp dport 22 dnat to 10.0.0.6").replace(" n ", " m "),
            true,
            false,
        ),
        (forwarding("ct status dnat accept\nip saddr 192.0.2.7 accept"), true, true),
    ] {
        let import = attempt(&(prerouting(FORWARD) + &rules)).unwrap();
        assert_eq!(import.settings.contains("refuses_direct_calls"), refuses, "{rules}");
        let findings = format!("{:?}", import.findings);
        assert_eq!(findings.contains("all or none"), differs, "{findings}");
    }
}

#[test]
fn the_only_rule_for_a_forward_gets_its_name() {
    let settings = |nat, rules| attempt(&(prerouting(nat) + &forwarding(rules))).unwrap().settings;
    let own = settings(FORWARD, "ip saddr 192.0.2.0/28 ct status dnat accept");
    let name = own.lines().rfind(|it| it.starts_with("name")).unwrap().split('"').nth(1).unwrap();
    let rule = format!("\"allow in tcp from 192.0.2.0/28 to 10.0.0.5 port 22 name {name}\"");
    assert!(own.contains(&rule), "{own}");
    let two = format!("{FORWARD}\n{}", FORWARD.replace("443", "444"));
    for other in [settings(&two, "ct status dnat accept"), settings(FORWARD, "tcp dport 22 accept")]
    {
        assert!(!other.contains(&format!("name {name}\"")), "{other}");
    }
}

#[test]
fn no_denial_stays_behind_when_a_forward_moves() {
    let limited = prerouting(&FORWARD.replace("tcp", "ip saddr 192.0.2.9 tcp"));
    let about_port = |text: &str| {
        let settings = attempt(text).unwrap().settings;
        let name = settings.lines().rfind(|it| it.starts_with("name")).unwrap().split('"').nth(1);
        let own = format!("port 22 name {}\"", name.unwrap());
        (settings.matches("port 22 name").count(), settings.contains(&own))
    };
    assert_eq!(about_port(&(limited.clone() + &forwarding("ct status dnat accept"))), (1, true));
    // Here a last rule allows all, so the denial is needed, and a move must warn.
    assert_eq!(about_port(&limited), (2, false));
}

#[test]
fn a_gateway_with_a_dmz_judges_hairpins_and_names_the_zones_that_lose_one() {
    let link = |name: &str, address: &str| Link {
        name: name.to_owned(),
        addresses: vec![address.parse().unwrap()],
        routed: Vec::new(),
    };
    let options = Options {
        inside: vec![link("lan", "10.0.0.1/24"), link("dmz", "10.0.3.1/24")],
        outside: vec![link("wan", "192.0.2.2/24")],
        ..Options::default()
    };
    let text = forwarding("oifname wan accept")
        + "table ip m { chain m { type nat hook postrouting priority 100\n\
           oifname wan masquerade\n}\n}\n";
    let settings =
        import(&[Source::new("old", text.as_bytes())], &options, &Files).unwrap().settings;
    assert!(settings.contains("judges_hairpins = true"), "{settings}");
    for (rule, loses) in [("ct status dnat accept", true), ("accept", false)] {
        let text =
            prerouting("ip daddr 192.0.2.2 tcp dport 22 dnat to 10.0.0.5") + &forwarding(rule);
        let found = import(&[Source::new("old", text.as_bytes())], &options, &Files).unwrap();
        let findings = format!("{:?}", found.findings);
        assert_eq!(findings.contains("hosts in dmz no longer reach"), loses, "{findings}");
    }
}

#[test]
fn forwards_translate_their_answers_without_masquerading() {
    let settings = attempt(&prerouting(FORWARD)).unwrap().settings;
    assert!(settings.contains("nat = false") && !settings.contains("untranslated"), "{settings}");
    let findings = attempt(&prerouting(FORWARD)).unwrap().findings;
    assert!(format!("{findings:?}").contains("the server opens"), "{findings:?}");
}

#[test]
fn networks_without_translation_get_no_direct_call_that_the_original_denies() {
    let masquerade = "table ip m { chain m { type nat hook postrouting priority 100\n\
        oifname wan ip daddr != 172.16.0.0/12 masquerade\n}\n}\n";
    let text = prerouting(FORWARD) + masquerade + &forwarding("ct status dnat accept");
    let denial = "deny in tcp from 172.16.0.0/12 to 10.0.0.5 port 22".to_owned();
    assert!(rules(&text).contains(&denial), "{:?}", rules(&text));
    assert!(format!("{:?}", attempt(&text).unwrap().findings).contains("no answers through it"));
}

fn proxy(lines: &str) -> Import {
    attempt(&format!("listen db\n bind 10.0.0.80:1\n{lines}\n")).unwrap()
}

#[test]
fn the_first_server_gets_all_connections_and_the_others_stand_by() {
    let servers = "balance first\nserver c 10.0.0.23:1 check backup\n\
        server a 10.0.0.21:1 check\nserver b 10.0.0.22:1 check";
    let settings = proxy(servers).settings;
    let backends = settings.lines().filter(|it| it.contains("endpoint"));
    let order = backends.map(|it| (["21", "22", "23"].iter().position(|x| it.contains(x)), it));
    let order = Vec::from_iter(order.map(|(at, line)| (at.unwrap(), line.contains("backup"))));
    assert_eq!(order, [(0, false), (1, true), (2, true)], "{settings}");
    let limited = proxy(&format!("{servers} maxconn 9")).findings;
    assert!(limited.iter().any(|it| it.outcome == Outcome::Refused && it.place.line == 3));
}

#[test]
fn probes_of_mysql_and_ldap_log_in_and_expect_success() {
    // A header with the length 36 and the number 1, 32 bytes of terms, the user, and `COM_QUIT`.
    let login = format!(
        "24 00 00 01 00 82 00 00 00 00 00 01 21{} 68 61 00 00 01 00 00 00 01",
        " 00".repeat(23)
    );
    for (option, send, expect) in [
        ("mysql-check user ha", &*login, "07 00 00 02 00"),
        ("ldap-check", "30 0c 02 01 01 60 07 02 01 03 04 00 80 00", "0a 01 00"),
    ] {
        let settings = proxy(&format!("option {option}\nserver a 10.0.0.21:1 check")).settings;
        for key in [format!("send = \"hex: {send}\""), format!("expect = \"hex: {expect}\"")] {
            assert!(settings.contains(&key), "{key} is not in {settings}");
        }
    }
}

#[test]
fn no_answer_of_redis_stands_in_for_another_one() {
    let expected = |steps: &[(&str, &str)]| {
        let step = |(send, expect): &(&str, &str)| {
            format!(" tcp-check send {send}\\r\\n\n tcp-check expect string {expect}\n")
        };
        let steps = String::from_iter(steps.iter().map(step));
        let import = proxy(&format!(" option tcp-check\n{steps} server a 10.0.0.1:1 check"));
        let settings = import.settings.split("expect = ").nth(1)?.to_owned();
        settings.split('"').nth(1).map(str::to_owned)
    };
    let [set, quit] = [(r"SET\ k\ 1", "+OK"), ("QUIT", "+OK")];
    let role = ("INFO", "role:master");
    assert_eq!(expected(&[set, quit]).unwrap(), r"+OK\r\n+OK");
    assert_eq!(expected(&[(r"AUTH\ a", "+OK"), ("PING", "+PONG")]).unwrap(), r"+OK\r\n+PONG");
    assert_eq!(expected(&[("PING", "+PONG"), role, quit]).unwrap(), "role:master");
    assert_eq!(expected(&[set, (r"GET\ k\r\nQUIT", "+OK")]), None);
    assert_eq!([expected(&[set, role]), expected(&[role, set])], [None, None]);
}

//! Lists, negation, options, sets and files, as operators write them.

use super::tuple;
use crate::config::chain::{ChainConfig, SetConfig};
use crate::config::cluster_document::ClusterDocument;
use crate::config::dead_rules;
use crate::config::files::{FileContent, SettingsFile, digests_in, with_digests};
use crate::nf::rules::Action;

fn chain(rules: &[&str]) -> ChainConfig {
    let text = format!(
        "[chain]\nfunctions = ['firewall']\nfirewall.rules = {rules:?}\n\
         set = [{{ name = 'web', elements = [80, '443'] }}, {{ name = 'none' }},\n\
         {{ name = 'Office', elements = ['0.0.0.0/8', '192.0.2.0/24'] }}]"
    );
    ClusterDocument::parse(&text).unwrap().chain
}

fn file(text: &str) -> Option<SettingsFile> {
    Some(SettingsFile::new("list.txt", FileContent::decode(text.as_bytes()).unwrap()))
}

fn shown(set: &SetConfig) -> String {
    match set.content() {
        Ok(all) => all.elements().map(|it| it.to_string()).collect::<Vec<_>>().join(" "),
        Err(message) => message,
    }
}

#[test]
fn all_spellings_give_one_rule() {
    let clean = chain(&["reject in tcp,udp from not @office to any port 80,443 log name web"]);
    for text in [
        "REJECT In TCP, UDP From NOT @OFFICE To ANY Port 443 , 80 ,80 Log Name web\r",
        "reject in { tcp udp } from !@office to any port {80, 443,} name \"web\" log # why",
        "reject\tin proto 6,17 from ! 0.0.0.0/8, 192.0.2.0-192.0.2.255 \
         to any port @web log name web",
    ] {
        assert_eq!(chain(&[text]).rule_set().unwrap(), clean.rule_set().unwrap(), "{text}");
    }
}

#[test]
fn a_wrong_rule_gets_its_cause_and_a_remedy() {
    for (text, message) in [
        ("deny in tcp from @ofice", "did you mean @office?"),
        ("deny in tcp from office", "a set is written @office"),
        ("deny in tcp from @web", "has ports, and this place needs addresses"),
        ("deny in tcp port 80,!443", "a negation stands once"),
        ("deny in tcp port { 80", "'}' is missing"),
        ("deny in tcp port {}", "the list is empty"),
        ("deny in tcp port 80 443", "word 6, '443'"),
        ("deny in tcp,gre port 80", "only 'tcp' and 'udp'"),
        ("deny in tcp to 10.0.0.9-10.0.0.1", "not a range"),
        ("deny in udp type echo-reply", "only 'icmp' has types"),
        ("deny in icmp type redirect", "nodes forward no other type"),
        ("deny in any name first", "rule 1 has this name too"),
    ] {
        let error = chain(&["deny in gre name first", text]).rule_set().unwrap_err();
        assert!(error.to_string().contains(message), "{text}: {error}");
        assert_eq!(error.key(), "firewall.rules.1");
    }
}

#[test]
fn a_file_gives_the_clean_set_or_names_its_line() {
    let read = |text| shown(&SetConfig { file: file(text), ..SetConfig::default() });
    for text in [
        "\u{feff}# list\r\n10.0.0.0/24\r\n\r\n10.0.1.0/24 # two\r\n2001:DB8::1",
        "; 2026 list\r10.0.0.0/23 ; SBL1\r10.0.0.7\r2001:db8::1/128\r",
        "\"10.0.0.0-10.0.1.255\";\"2001:db8::1\",\n10.0.0.0/23",
    ] {
        assert_eq!(read(text), "10.0.0.0/23 2001:db8::1", "{text:?}");
    }
    for (text, message) in [
        ("\n10.0.0.1/8", "write the network's first address"),
        ("10.0.0.1\n80", "needs a set of ports"),
        ("\n10.0.0.0 255.0.0.0", "looks like a mask"),
        ("\n::ffff:10.0.0.1", "IPv4-mapped"),
        ("\n010.0.0.1", "not an IP address"),
    ] {
        let error = read(text);
        assert!(error.starts_with("list.txt, line 2: ") && error.contains(message), "{error}");
    }
}

#[test]
fn single_elements_come_and_go_whichever_prefix_has_them() {
    let mut set = SetConfig { file: file("10.0.0.0/30"), ..SetConfig::default() };
    for (adds, element, after) in [
        (true, "10.0.1.0/30", "10.0.0.0/30 10.0.1.0/30"),
        (false, "10.0.1.0", "10.0.0.0/30 10.0.1.1-10.0.1.3"),
        (false, "10.0.0.2/31, 10.0.1.0/24", "10.0.0.0/31"),
        (true, "10.0.0.3", "10.0.0.0/31 10.0.0.3"),
    ] {
        let change = if adds { SetConfig::add } else { SetConfig::remove };
        change(&mut set, &[element.to_owned()]).unwrap();
        let once = set.clone();
        change(&mut set, &[element.to_owned()]).unwrap();
        assert_eq!((shown(&set).as_str(), &set), (after, &once));
    }
}

#[test]
fn a_chain_needs_the_content_of_its_files() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("r"), "# head\n\ndeny in any\ndeny on any\n").unwrap();
    let text = "[chain]\nfunctions = ['firewall']\nfirewall.rules-file = 'r' # kept";
    let mut read = ClusterDocument::parse(text).unwrap().chain;
    read.read_files(&directory.path().join("settings.toml")).unwrap();
    let stored = with_digests(text, &read);
    assert!(digests_in(&stored).len() == 1 && stored.ends_with("# kept"), "{stored}");
    let mut chain = ClusterDocument::parse(&stored).unwrap().chain;
    let error = |chain: &ChainConfig| crate::Chain::new(chain, 64).unwrap_err().to_string();
    assert!(error(&chain).contains("the content of r is missing"));
    chain.supply_files(&read.file_contents());
    assert!(error(&chain).contains("r, line 4 ('deny on any'): word 2"));
}

#[test]
fn only_what_earlier_releases_read_is_of_level_1() {
    let needs = |text| ChainConfig { sets: vec![], ..chain(&[text]) }.needs_level_2().is_some();
    assert!(!needs("deny  in 6 to 2001:DB8::/32 port 1-2"));
    for text in ["Deny in any", "deny in {tcp}", "deny in !tcp", "deny in any #", "reject in any"] {
        assert!(needs(text), "{text}");
    }
}

#[test]
fn a_rule_for_some_sources_forbids_no_request_of_a_mapping() {
    for (source, is_denied) in [("@office", false), ("not 192.0.2.1", false), ("0.0.0.0/0", true)] {
        let rules = chain(&[&format!("deny in tcp from {source}")]).rule_set().unwrap();
        let decision = rules.decide_for_any_source(&tuple(6, "0.0.0.0:0", "10.0.0.1:80"));
        assert_eq!(decision == Some(Action::Deny), is_denied, "{source}");
    }
}

#[test]
fn dead_rules_are_found_through_lists_and_sets() {
    let warnings = dead_rules::warnings(&chain(&[
        "deny in any from @none",
        "deny in tcp,udp port not @web",
        "allow in udp port 22,443",
        "allow in tcp from @office to any port 22,23",
        "deny in any",
        "deny in icmp type time-exceeded",
    ]));
    assert!(warnings.len() == 1 && warnings[0].starts_with("firewall rule 4"), "{warnings:?}");
}

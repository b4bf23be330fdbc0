//! Edits of each kind of item, in each layout of a document.

use super::*;
use ItemKind::*;
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::cluster_document::ClusterDocument;

const TABLES: &str = "# edge\n[chain]\nfunctions = ['firewall', 'nat']\n\n[chain.nat]\n\
    addresses = ['192.0.2.2'] # ours\n\n[chain.firewall]\nrules = [\n  'allow out any', # all\n  \
    'deny in any',\n]\n";
const DOTTED: &str = "[chain]\nfunctions = ['firewall', 'nat']\nnat.addresses = ['192.0.2.2']\n\
    firewall.rules = ['allow out any', 'deny in any']\n";
const INLINE: &str = "chain = { functions = ['firewall', 'nat'], nat = { addresses = \
    ['192.0.2.2'] }, firewall = { rules = ['allow out any', 'deny in any'] } }\n";

fn attempt(
    document: &str,
    kind: ItemKind,
    order: fn(Keys) -> Order,
    words: &str,
) -> Result<String, Problem> {
    let mut words = words.split(" | ");
    let name = words.next().unwrap().to_owned();
    let order = order(kind.read(words.map(|it| it.split_once('=').unwrap())));
    ItemChange { kind, name, order }.apply_to(document)
}

#[track_caller]
fn edit(
    document: &mut String,
    kind: ItemKind,
    order: fn(Keys) -> Order,
    words: &str,
) -> Vec<String> {
    *document = attempt(document, kind, order, words).unwrap();
    let chain =
        ClusterDocument::parse(document).unwrap_or_else(|it| panic!("{document}{it}")).chain;
    Chain::new(&chain, 4).unwrap_or_else(|it| panic!("{document}{it}"));
    chain.firewall.unwrap().rules
}

const ALL: [(ItemKind, &str); 6] = [
    (Sets, "office | elements=198.51.100.0/24, 2001:db8::/32"),
    (Rules, "mail | rule=deny out tcp port 25"),
    (Forwards, "web | external=443 | inside=10.0.0.5 | from=@office"),
    (Services, "shop | address=192.0.2.80:80 | backends=a=10.0.0.11:81 | check.kind=http"),
    (Backends, "b@shop | endpoint=10.0.0.12:81 | weight=0"),
    (Pools, "out | addresses=192.0.2.25 | match=out tcp port 25,587; out udp"),
];

#[test]
fn each_kind_is_added_read_put_back_and_removed_in_each_layout() {
    for first in [TABLES, DOTTED, INLINE] {
        let mut document = first.to_owned();
        for (kind, words) in ALL {
            edit(&mut document, kind, Order::Add, words);
            assert_eq!(attempt(&document, kind, Order::Add, words).unwrap(), document);
            for Item { name, keys, .. } in Catalogue::read(&document).unwrap().items(kind) {
                assert_eq!(
                    ItemChange { kind, name, order: Order::Put(keys) }.apply_to(&document).unwrap(),
                    document
                );
            }
        }
        let rules = [
            "deny out tcp port 25 name mail",
            "allow out any",
            "allow in tcp from @office to 10.0.0.5 port 443 name web",
            "allow in tcp to 10.0.0.11,10.0.0.12 port 81 name shop",
            "deny in any",
        ];
        assert_eq!(edit(&mut document, Rules, |_| Order::Remove, "none"), rules);
        for (kind, words) in ALL.into_iter().rev() {
            edit(&mut document, kind, |_| Order::Remove, words);
        }
        assert_eq!(edit(&mut document, Sets, |_| Order::Remove, "office"), [rules[1], rules[4]]);
        assert!(!document.contains("name"), "{document}");
        assert_eq!(document.matches('#').count(), first.matches('#').count());
    }
}

#[test]
fn a_rule_follows_its_forward_and_keeps_its_clients() {
    let document = &mut TABLES.to_owned();
    edit(
        document,
        Forwards,
        Order::Add,
        "a | external=5000-5009 | inside=10.0.0.5:6000 | from=not 203.0.113.7",
    );
    let rules = edit(document, Forwards, Order::Change, "a | name=b | protocol=udp");
    assert_eq!(rules[1], "allow in udp from not 203.0.113.7 to 10.0.0.5 port 6000-6009 name b");
    assert_eq!(edit(document, Forwards, Order::Change, "b | from=none").len(), 2);
    // This rule only shares the name.
    edit(document, Rules, Order::Add, "b | rule=deny in udp | position=1");
    assert_eq!(
        attempt(document, Forwards, Order::Change, "b | from=any").unwrap_err().kind(),
        ProblemKind::Conflict
    );
    assert_eq!(edit(document, Forwards, |_| Order::Remove, "b")[0], "deny in udp name b");
}

#[test]
fn a_typed_list_of_backends_ends_no_drain() {
    let document = &mut TABLES.to_owned();
    ALL.into_iter().for_each(|(kind, words)| drop(edit(document, kind, Order::Add, words)));
    edit(
        document,
        Services,
        Order::Change,
        "shop | backends=10.0.0.12:81,10.0.0.13:81 | check.kind=",
    );
    assert_eq!(
        Catalogue::read(document).unwrap().find(Backends, "b@shop").unwrap().keys["weight"],
        0
    );
    assert!(!document.contains("check"));
    edit(document, Backends, Order::Change, "10.0.0.13:81@shop | name=c");
    assert!(Catalogue::read(document).unwrap().find(Backends, "c@shop").is_some());
}

#[test]
fn wrong_changes_name_their_cause() {
    for (kind, words, cause) in [
        (Rules, "1 | rule=deny in tcp", "exists with other keys"),
        (Rules, "7 | rule=deny in tcp", "with a letter"),
        (Rules, "a log | rule=deny in tcp", "letters, digits"),
        (Rules, "a | rule=deny in tcp | position=4", "from 1 to 3"),
        (Forwards, "a | external=443", "needs `external` and `inside`"),
        (Forwards, "a | external=443 | inside=10.0.0.5 | from=any #", "`from` is"),
        (Services, "a | address=192.0.2.9:80 | backends=web:80", "`from` to none"),
        (Backends, "a | endpoint=10.0.0.5:80", "web1@shop"),
    ] {
        let problem = attempt(TABLES, kind, Order::Add, words).unwrap_err();
        assert!(problem.detail().contains(cause), "{words}: {problem}");
    }
}

#[test]
fn no_item_admits_the_clients_that_another_one_shuts_out() {
    let document = &mut TABLES.to_owned();
    ALL.into_iter().for_each(|(kind, words)| drop(edit(document, kind, Order::Add, words)));
    for (kind, words) in [
        (Forwards, "open | external=444 | inside=10.0.0.5:443"),
        (Forwards, "open | external=540-549 | inside=10.0.0.5:440"),
        (Forwards, "open | external=192.0.2.9 | inside=10.0.0.5"),
        (Forwards, "closed | external=81 | inside=10.0.0.12 | from=@office"),
        (Services, "open | address=192.0.2.81:80 | backends=10.0.0.5:443"),
    ] {
        let problem = attempt(document, kind, Order::Add, words).unwrap_err();
        assert!(problem.detail().contains("the same inside port"), "{words}: {problem}");
    }
    edit(document, Forwards, Order::Add, "too | external=444 | inside=10.0.0.5:443 | from=none");
    edit(document, Forwards, Order::Change, "web | from=any");
    let rules = edit(document, Rules, Order::Add, "ban | rule=deny in any from 192.0.2.1");
    assert!(rules[0].ends_with("ban"), "{rules:?}");
}

#[test]
fn rules_follow_the_name_of_their_set() {
    let document = &mut TABLES.to_owned();
    ALL.into_iter().for_each(|(kind, words)| drop(edit(document, kind, Order::Add, words)));
    assert!(edit(document, Sets, Order::Change, "office | name=hq")[2].contains("from @hq to"));
    let problem = attempt(document, Sets, |_| Order::Remove, "hq").unwrap_err();
    assert!(problem.detail().ends_with("name web`"), "{problem}");
}

#[test]
fn an_item_without_its_own_rule_warns_when_its_flows_change() {
    let document = &mut TABLES.to_owned();
    edit(document, Forwards, Order::Add, "a | external=80 | inside=10.0.0.5 | from=none");
    edit(document, Forwards, Order::Add, "b | external=81 | inside=10.0.0.5");
    let warns = |name: &str, key| {
        let order = Order::Change(Forwards.read([key]));
        let change = ItemChange { kind: Forwards, name: name.to_owned(), order };
        !change.warnings(document, &change.apply_to(document).unwrap()).is_empty()
    };
    let keys = [("inside", "10.0.0.6"), ("from", "192.0.2.7"), ("external", "82")];
    assert_eq!(keys.map(|it| warns("a", it)), [true, true, false]);
    assert_eq!(keys.map(|it| warns("b", it)), [false; 3]);
}

#[test]
fn a_forward_with_swapped_ends_is_refused() {
    let zone = "[[chain.zone]]\nname = 'inside'\nnetworks = ['10.0.0.0/24']\n";
    for document in [format!("{TABLES}{zone}"), format!("{DOTTED}inside = ['10.0.0.0/8']\n")] {
        let add = |words| attempt(&document, Forwards, Order::Add, words);
        let problem = add("a | external=10.0.0.7:80 | inside=192.0.2.2").unwrap_err();
        assert!(problem.detail().starts_with("10.0.0.7 is an inside address"), "{problem}");
        assert!(add("a | external=192.0.2.3:80 | inside=10.0.0.7").is_ok());
    }
}

#[test]
fn a_new_forward_warns_of_the_imported_denial_of_hairpins() {
    let document = &mut TABLES.to_owned();
    edit(document, Rules, Order::Add, "no-hairpin | rule=deny out any to 192.0.2.2");
    let order = Order::Add(Forwards.read([("external", "8080"), ("inside", "10.0.0.6:80")]));
    let change = ItemChange { kind: Forwards, name: "a".to_owned(), order };
    let warns = |old: &str| !change.warnings(old, &change.apply_to(old).unwrap()).is_empty();
    assert_eq!([TABLES, document].map(warns), [false, true]);
}

#[test]
fn a_new_item_warns_if_zones_do_not_judge_its_hairpins() {
    let zones = "[[chain.zone]]\nname = 'inside'\n[[chain.zone]]\nname = 'dmz'\n";
    let judging = format!("judges_hairpins = true\n{zones}");
    let warned = |(kind, key): (ItemKind, &str), keys: &str| {
        let old = format!("{TABLES}{keys}");
        let server = if kind == Forwards { "inside" } else { "backends" };
        let order = Order::Add(kind.read([(key, "192.0.2.80:80"), (server, "10.0.0.5:80")]));
        let change = ItemChange { kind, name: "web".to_owned(), order };
        change.warnings(&old, &change.apply_to(&old).unwrap()).concat()
    };
    assert!(warned((Forwards, "external"), &judging).contains("call its server directly"));
    let warned = |item, keys| warned(item, keys).contains("between zones");
    let cases = ["", zones, &judging];
    assert_eq!(cases.map(|it| warned((Forwards, "external"), it)), [false, true, false]);
    assert_eq!(cases.map(|it| warned((Services, "address"), it)), [false, true, true]);
}

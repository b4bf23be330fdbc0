//! Files with firewall rules and with elements of sets, and the messages that carry files.

use crate::engine::Target;
use crate::seal;
use nearstate_import::{Host, Link, Options, Source, import};
use nearstate_nf_node::config::chain::{ChainConfig, JsonPath, SetConfig, Url};
use nearstate_nf_node::config::dead_rules;
use nearstate_nf_node::config::feeds::download::Download;
use nearstate_nf_node::config::files::{FileContent, SettingsFile};
use nearstate_nf_node::service::{FileMessage, FilePart};

const RULE_LINES: &str = "# head\n\
    reject in tcp,udp from not @a to ::/0 port { 1, 5-9 } log name x\n\
    deny out icmp type !echo-reply to 10.0.0.1-10.0.0.9\nallow in proto 47 from 10.0.0.0/8\n";
const ADDRESSES: &str = "10.0.0.0/8 ; one\r\n::/1, 192.0.2.1-192.0.2.9 # two\n";

pub(crate) const RULES: Target = Target {
    name: "rules",
    samples: || vec![("rules", RULE_LINES.into())],
    is_fresh: false,
    read: read_rules,
    seal: seal::nothing,
};

pub(crate) const SETS: Target = Target {
    name: "sets",
    samples: || vec![("addresses", ADDRESSES.into()), ("ports", "80;443\n1000-2000\n".into())],
    read: read_set,
    ..RULES
};

/// A redirection, a path, and the body.
const JSON: &str = r#"//b:8/c?d
$['a'][?@.k == 'v' && @.n == 1].e.*
{"a": [{"k": "v", "n": 1, "e": ["10.0.0.1"]}]}"#;

pub(crate) const DOWNLOADS: Target = Target {
    name: "downloads",
    samples: || vec![("json", JSON.into()), ("text", format!("e\n\n{ADDRESSES}").into())],
    read: read_download,
    ..RULES
};

fn read_download(bytes: &[u8]) -> bool {
    let mut parts = bytes.splitn(3, |it| *it == b'\n');
    let [location, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let next =
        Url::try_from("https://a/b".to_owned()).unwrap().join(&String::from_utf8_lossy(location));
    assert!(next.and_then(|it| it.join("/")).iter().all(Url::has_tls));
    Download::read(body, JsonPath::parse(&String::from_utf8_lossy(path)).as_slice()).is_ok()
}

pub(crate) const FILE_MESSAGES: Target =
    Target { name: "file-messages", samples: messages, read: read_message, ..RULES };

fn file(bytes: &[u8]) -> Option<SettingsFile> {
    FileContent::decode(bytes).ok().map(|content| SettingsFile::new("file", content))
}

fn set(bytes: &[u8]) -> SetConfig {
    let mut set = SetConfig::default();
    set.name = "a".to_owned();
    set.file = file(bytes);
    set
}

fn read_rules(bytes: &[u8]) -> bool {
    let mut chain = ChainConfig::named(&["firewall"]).unwrap();
    chain.sets.push(set(ADDRESSES.as_bytes()));
    chain.firewall.get_or_insert_default().rules_file = file(bytes);
    let Ok(rules) = chain.rule_set() else { return false };
    assert!(dead_rules::warnings(&chain).len() <= rules.all().len());
    !rules.all().is_empty()
}

fn read_set(bytes: &[u8]) -> bool {
    let shown = |bytes: &[u8]| -> Option<String> {
        Some(set(bytes).content().ok()?.elements().map(|it| it.to_string() + "\n").collect())
    };
    let Some(text) = shown(bytes) else { return false };
    assert_eq!(shown(text.as_bytes()).as_ref(), Some(&text));
    !text.is_empty()
}

fn messages() -> Vec<(&'static str, Vec<u8>)> {
    let content = FileContent::new(ADDRESSES);
    vec![
        ("get", FileMessage::Get(content.digest(), 7).encode()),
        ("part", FileMessage::Part(FilePart::of(&content, 7).unwrap()).encode()),
        ("hold", FileMessage::Hold(content.digest()).encode()),
    ]
}

fn read_message(bytes: &[u8]) -> bool {
    let Some(message) = FileMessage::decode(bytes) else { return false };
    assert_eq!(FileMessage::decode(&message.encode()), Some(message));
    true
}

const NFTABLES: &str = "define web = { 80, 440-443 }\ntable inet t {\n\
    set s { type ipv4_addr; flags interval; elements = { 10.0.0.0/28 } }\n\
    chain a { ip saddr != @s return; tcp dport $web accept comment \"web\"; }\n\
    chain f { type filter hook forward priority filter + 1; policy drop\n\
    ct state vmap { established : accept, invalid : drop } # first\niifname \"l*\" jump a\n}\n}\n";
const NFTABLES_JSON: &str = r#"{"nftables":[{"table":{"family":"ip","name":"t"}},
{"chain":{"family":"ip","table":"t","name":"f","type":"filter","hook":"forward","prio":0}},
{"rule":{"family":"ip","table":"t","chain":"f","expr":[{"match":{"op":"!=",
"left":{"payload":{"protocol":"tcp","field":"dport"}},"right":{"range":[1,9]}}},
{"drop":null}]}}]}"#;
const IPTABLES: &str = "*nat\n:PREROUTING ACCEPT [0:0]\n:POSTROUTING ACCEPT [0:0]\n\
    -A PREROUTING -i wan -p tcp --dport 80 -j DNAT --to-destination 10.0.0.5:81\n\
    -A POSTROUTING ! -d 10.0.0.0/8 -o wan -m comment --comment \"a b\" -j MASQUERADE\nCOMMIT\n";
const HAPROXY: &str = "defaults\n timeout client 30m\nfrontend a\n bind 10.0.0.80:80-81\n\
    default_backend b\nbackend b # web\n option httpchk GET /\n http-check expect status 200\n\
    default-server inter 3s fall 3\n server c 10.0.0.5:80 check port 81 weight 2\n";
const KEEPALIVED: &str = "vrrp_instance a {\ninterface lan\n\
    virtual_ipaddress {\n10.0.0.80/24\n}\n}\n\
    virtual_server 10.0.0.80 80 {\nlb_algo rr\nlb_kind NAT\nprotocol TCP\n\
    real_server 10.0.0.5 80 {\nweight 2\nTCP_CHECK {\nconnect_timeout 3\n}\n}\n}\n";

pub(crate) const IMPORTS: Target = Target {
    name: "imports",
    samples: || {
        let texts = [NFTABLES, NFTABLES_JSON, IPTABLES, HAPROXY, KEEPALIVED].map(Vec::from);
        ["nftables", "json", "iptables", "haproxy", "keepalived"].into_iter().zip(texts).collect()
    },
    is_fresh: false,
    read: read_import,
    seal: seal::nothing,
};

struct EmptyHost;

impl Host for EmptyHost {
    fn included(&self, _: &str, _: &str) -> Result<Vec<Source>, String> {
        Ok(Vec::new())
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn port(&self, _: &str) -> Option<u16> {
        None
    }
}

/// No name and no comment may break the written settings.
fn read_import(bytes: &[u8]) -> bool {
    let [inside, outside] = [["lan", "10.0.0.1/24"], ["wan", "192.0.2.2/24"]].map(|[name, own]| {
        let addresses = vec![own.parse().unwrap()];
        vec![Link { name: name.to_owned(), addresses, routed: Vec::new() }]
    });
    let source_nat = vec!["10.0.0.81".parse().unwrap()];
    let options = Options { inside, outside, source_nat, ..Options::default() };
    let read = import(&[Source::new("old", bytes)], &options, &EmptyHost);
    read.map(|it| it.settings.parse::<toml::Table>().unwrap()).is_ok()
}

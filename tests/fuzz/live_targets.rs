//! Fuzz targets of the questions about what nodes do now, and of filters and checks.

use crate::engine::{Recode, Target, read_each, read_twice};
use crate::seal;
use nearstate_control::{CounterKey, DropCursor, Filter, FlowCursor};
use nearstate_nf_node::config::chain::CheckConfig;
use nearstate_nf_node::service::live::{LiveAnswer, LiveQuestion};

type Samples = Vec<(&'static str, Vec<u8>)>;

/// The questions and their answers.
pub(crate) const LIVE_MESSAGES: Target = Target {
    name: "live-messages",
    samples: message_samples,
    is_fresh: false,
    read: |bytes| read_each(MESSAGE_DECODERS, bytes),
    seal: seal::nothing,
};

const MESSAGE_DECODERS: &[Recode] = &[
    |text| LiveQuestion::decode(text).map(|it| it.encode()),
    |text| LiveAnswer::decode(text).map(|it| it.encode()),
];

fn message_samples() -> Samples {
    let ends = r#""inside":true,"protocol":17,"source":"10.0.0.7:4000","destination":"[::2]:53""#;
    let counts = r#""packets":2,"bytes":120"#;
    let flow = format!(r#"{{"slot":3,{ends},"external":"198.19.0.1:9","state":"open",{counts}}}"#);
    let host = format!(r#"{{"address":"10.0.0.7","flows":1,{counts}}}"#);
    let drop = format!(r#"{{"ago_ms":5,{ends},"reason":"no-state"}}"#);
    let key = r#"{"function":"firewall","is_reason":false,"name":"hits","label":"web"}"#;
    let filter = r#""filter":{"function":"firewall","text":"web","zeros":true}"#;
    let of_flow = r#"{"tenant":0,"protocol":17,"ends":["10.0.0.1:22","192.0.2.9:4000"]}"#;
    let id = r#""6/203.0.113.80:80/10.0.1.1:8080""#;
    let texts = [
        ("ask-keys", format!(r#"{{"function-keys":{of_flow}}}"#)),
        (
            "ask-counters",
            format!(r#"{{"function-counts":{{{filter},"after":{key},"limit":100}}}}"#),
        ),
        ("counters", format!(r#"{{"function-counts":[{{"key":{key},"value":7}}]}}"#)),
        ("findings", format!(r#"{{"backend-findings":{{{id}:{{"Err":{{"status":503}}}}}}}}"#)),
        ("census", format!(r#"{{"backend-census":{{"connections":{{{id}:12}},"shards":[1]}}}}"#)),
        ("ask-load", r#"{"pipe-load":{}}"#.to_owned()),
        ("ask-drops", r#"{"recent-drops":{"filter":"udp","after_ns":7,"limit":9}}"#.to_owned()),
        ("ask-flows", r#"{"flows":{"filter":"port!=53","shard":1,"from":8,"limit":9}}"#.to_owned()),
        ("ask-top", r#"{"top-flows":{"filter":"","shard":1,"from":0}}"#.to_owned()),
        ("drops", format!(r#"{{"drops":{{"drops":[{drop}],"now_ns":9}}}}"#)),
        ("flows", format!(r#"{{"flows":{{"flows":[{flow}],"hosts":[{host}],"next":64}}}}"#)),
        (
            "load",
            r#"{"pipe-load":{"window_ns":9,"busy_ns":[4],"drops":{"no-state":1}}}"#.to_owned(),
        ),
    ];
    texts.map(|(name, text)| (name, text.into_bytes())).into()
}

/// The table of a health check, with its statuses and bytes.
pub(crate) const HEALTH_CHECKS: Target = Target {
    name: "health-checks",
    samples: check_samples,
    is_fresh: false,
    read: |bytes| read_twice(recode_check, bytes),
    seal: seal::nothing,
};

fn recode_check(bytes: &[u8]) -> Option<Vec<u8>> {
    let check: CheckConfig = toml::from_str(str::from_utf8(bytes).ok()?).ok()?;
    Some(toml::to_string(&check).expect("a check can be written").into_bytes())
}

fn check_samples() -> Samples {
    vec![
        ("http", "kind='HTTP'\nstatus=['2xx, 301-302', 401]\ninterval_ms='1s'".into()),
        ("udp", "kind='udp'\nsend='hex: 00 ff 1a2B'\nexpect='pong'".into()),
    ]
}

/// Filters and cursors, as operators and their programs write them.
pub(crate) const FILTERS: Target = Target {
    name: "filters",
    samples: filter_samples,
    is_fresh: false,
    read: |bytes| read_twice(recode_filter, bytes),
    seal: seal::nothing,
};

fn recode_filter(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(bytes).ok()?;
    let flows = text.parse::<FlowCursor>().ok().map(|cursor| cursor.to_string());
    let drops = || text.parse::<DropCursor>().ok().map(|cursor| cursor.to_string());
    let filter = text.parse::<Filter>().ok().map(|filter| filter.to_string());
    let counters = || text.parse::<CounterKey>().ok().map(|cursor| cursor.to_string());
    filter.or(flows).or_else(drops).or_else(counters).map(String::into_bytes)
}

fn filter_samples() -> Samples {
    let filter = "udp not 10.0.0.0/8,2001:db8::1 dport!=53,1024-2047 node=n1 state=open no-state";
    vec![
        ("filter", filter.into()),
        ("flows", "2.4096".into()),
        ("drops", "1.50-3.70".into()),
        ("counters", "firewall.0.hits.776562".into()),
    ]
}

//! Fuzz targets: written times, and the lines and messages of NAT records.

use crate::engine::Target;
use crate::seal;
use nearstate_nf_node::nat_records::{
    Judgement, NatQuestion, PortQuery, Testimony, is_record_line,
};
use nearstate_text::moment;

const NOW_MS: u64 = 1_798_376_580_000;

/// Times as people write them.
pub(crate) const TIMES: Target = Target {
    name: "times",
    samples: time_samples,
    is_fresh: false,
    read: read_time,
    seal: seal::nothing,
};

/// Lines of files, questions and answers.
pub(crate) const NAT_RECORDS: Target = Target {
    name: "nat-records",
    samples: record_samples,
    is_fresh: false,
    read: read_record,
    seal: seal::nothing,
};

fn time_samples() -> Vec<(&'static str, Vec<u8>)> {
    let samples = [
        ("rfc3339", "2026-12-27T14:03:00.25+01:00[Europe/Berlin]"),
        ("compact", "20261227T130300Z"),
        ("web-server", "[27/Dec/2026:14:03:00 +0100]"),
        ("mail", "Sun, 27 Dec 2026 14:03:00 +0100 (CET)"),
        ("american", "12/27/2026 8:03pm EST"),
        ("last-day", "9998-12-31 Pacific/Apia"),
        ("unix", "@1798376580.5"),
        ("age", "10 minutes ago"),
    ];
    samples.map(|(name, text)| (name, text.into())).into()
}

fn read_time(bytes: &[u8]) -> bool {
    let ms = moment::parse(&String::from_utf8_lossy(bytes), NOW_MS);
    ms.inspect(|ms| assert_eq!(moment::parse(&moment::utc(*ms), NOW_MS), Ok(*ms))).is_ok()
}

fn query() -> PortQuery {
    PortQuery::new([198, 51, 100, 7].into(), NOW_MS, NOW_MS)
}

fn record_samples() -> Vec<(&'static str, Vec<u8>)> {
    let at = r#""at":"2026-12-27T13:03:00.000Z""#;
    let holding = r#""address":"198.51.100.7","ports":[1024,1087],"kind":"block","#.to_owned()
        + r#""host":"10.0.0.9","tenant":"default","tenant_id":0"#;
    let tenure = format!(r#"{{"holding":{{{holding}}},"given_ms":5,"is_throughout":true}}"#);
    let account = format!(r#"{{"shard":1,"margin_ms":1000,"tenures":[{tenure}],"is_cut":false}}"#);
    vec![
        ("given", format!(r#"{{"given":{{{at},"shard":1,"index":7,{holding}}}}}"#).into()),
        ("begin", format!(r#"{{"begin":{{{at},"format":1,"follows":7}}}}"#).into()),
        ("question", NatQuestion::PortHolders(query()).encode()),
        ("testimony", format!(r#"{{"accounts":[{account}],"shard_count":2,"notes":[]}}"#).into()),
    ]
}

fn read_record(bytes: &[u8]) -> bool {
    let judgement = Testimony::decode(bytes).map(|it| Judgement::of(&query(), &[it]));
    judgement.is_some() || is_record_line(bytes) || NatQuestion::decode(bytes).is_some()
}

//! The fuzz targets of the settings of the rate limiter, and of the messages of the feedback.

use crate::engine::{Recode, Target, read_each, read_twice};
use crate::seal;
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::service::{FeedbackAnswer, FeedbackQuestion};

/// The name of a limit and its rate, with a colon between them.
pub(crate) const RATES: Target = Target {
    name: "rates",
    samples: || vec![("bits", "Web:2.5 Mbit/s".into()), ("packets", "dns_1:1_000kpps".into())],
    is_fresh: false,
    read: |bytes| read_twice(build, bytes),
    seal: seal::nothing,
};

fn build(bytes: &[u8]) -> Option<Vec<u8>> {
    let (name, rate) = str::from_utf8(bytes).ok()?.split_once(':')?;
    let limit = format!("rate_limiter.limit = [{{ name = {name:?}, rate = {rate:?} }}]");
    let document =
        ClusterDocument::parse(&format!("[chain]\nfunctions = ['rate-limiter']\n{limit}"));
    Chain::new(&document.ok()?.chain, 1).ok().map(|_| bytes.to_vec())
}

/// Orders, reports and decisions, with their subjects.
pub(crate) const FEEDBACK: Target = Target {
    name: "feedback",
    samples: feedback_samples,
    is_fresh: false,
    read: |bytes| read_each(FEEDBACK_DECODERS, bytes),
    seal: seal::nothing,
};

const FEEDBACK_DECODERS: &[Recode] = &[
    |text| FeedbackQuestion::decode(text).map(|it| it.encode()),
    |text| FeedbackAnswer::decode(text).map(|it| it.encode()),
];

fn feedback_samples() -> Vec<(&'static str, Vec<u8>)> {
    let texts = r#""by":"fail2ban-sshd","reason":"5 failures""#;
    let order = format!(r#"{{"subject":"2001:db8::/64","action":"block","lifetime_s":9,{texts}}}"#);
    let report = r#"{"subject":"10.0.1.1:80","good":90,"bad":3,"latency_us":20000}"#;
    let subject = r#""subject":{"backend":"6/203.0.113.80:80/10.0.1.1:80"}"#;
    let action = r#""action":{"weight":{"percent":50}},"measure":"answer-time""#;
    let decision = format!(r#"{{{subject},{action},{texts},"since_s":1,"until_s":2}}"#);
    vec![
        ("add", format!(r#"{{"add-decision":{{"tenant":"a","order":{order}}}}}"#).into()),
        ("report", format!(r#"{{"note-reports":{{"tenant":"a","reports":[{report}]}}}}"#).into()),
        ("list", format!(r#"{{"decisions":{{"mode":"act","decisions":[{decision}]}}}}"#).into()),
    ]
}

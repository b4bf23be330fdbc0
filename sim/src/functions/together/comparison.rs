//! Compares what `default` and another tenant have made of the same packets (I2).
//!
//! Each result becomes a fact: a subject with a value. External addresses, ports and backends are
//! free choices, so facts name only their kind.

use super::draw::{Draw, external};
use crate::functions::{Fate, Verdict};
use crate::traffic::alerts::WrittenAlert;
use crate::traffic::frame_view::{ETHERNET, IPV4};
use crate::traffic::reports::Report;
use crate::traffic::wires::Tenant;
use core::fmt::Debug;
use core::net::SocketAddr;
use nearstate_nf_node::MeterReading;
use nearstate_store::{Entry, Key};
use std::collections::{BTreeMap, BTreeSet};

/// Facts in which the tenants may differ.
struct AllowedDifference {
    /// The beginning of their subjects.
    subject: &'static str,
    applies: fn(&Draw) -> bool,
    #[expect(dead_code, reason = "it is for the reader of the list")]
    why: &'static str,
}

const ALLOWED_DIFFERENCES: &[AllowedDifference] = &[
    AllowedDifference {
        subject: "uplink of",
        applies: |draw| draw.has_uplinks,
        why: "only `default` has uplinks",
    },
    AllowedDifference {
        subject: "counter rate-limiter draws",
        applies: |draw| draw.has("rate-limiter"),
        why: "how often a pipe draws tokens depends on the times of packets and commits",
    },
    AllowedDifference {
        subject: "bytes",
        applies: |draw| draw.has("ftp") && draw.has("nat"),
        why: "a line of FTP names an external port, which has four or five digits",
    },
];

/// The facts of one tenant.
#[derive(Debug, Default)]
pub(super) struct Facts {
    texts: BTreeMap<String, String>,
    sums: BTreeMap<String, u64>,
}

impl Facts {
    fn note(&mut self, subject: String, value: &dyn Debug) {
        self.texts.insert(subject, format!("{value:?}"));
    }

    fn add(&mut self, subject: String, count: u64) {
        *self.sums.entry(subject).or_default() += count;
    }

    /// Notes the end of a packet. The talk has checked all bytes behind the IP header.
    pub(super) fn note_packet(&mut self, packet: &str, verdict: &Verdict) {
        let Fate::Left(side, frame) = &verdict.fate else {
            return self.note(format!("drop of {packet}"), &verdict.fate);
        };
        let ip = &frame[ETHERNET..];
        // All but length, checksum and addresses. A NAT64 chooses the identification.
        let header = match ip[0] >> 4 {
            4 => [&ip[..2], &ip[6..IPV4 / 2]].concat(),
            _ => [&ip[..4], &ip[6..8]].concat(),
        };
        self.note(format!("frame of {packet}"), &(side, header));
        let attachment = verdict.wire.map(|wire| wire.attachment.name());
        let is_uplink = attachment == Some("uplink");
        self.note(format!("uplink of {packet}"), &is_uplink);
        self.note(
            format!("zone of {packet}"),
            &if is_uplink { Some("outside") } else { attachment },
        );
    }

    /// Notes what a node has reported at the end.
    pub(super) fn note_report(&mut self, report: &Report) {
        let Report { functions, counters, signatures, flows, status } = report;
        self.note("functions".to_owned(), functions);
        self.note("signatures".to_owned(), signatures);
        for counter in counters {
            let key = &counter.key;
            let mut label = key.label.clone();
            for (other, own) in external(Tenant::Other).into_iter().zip(external(Tenant::Default)) {
                label = label.replace(other, own);
            }
            let kind = if key.name.contains("bytes") { "bytes of " } else { "" };
            self.add(format!("{kind}counter {} {} {label}", key.function, key.name), counter.value);
        }
        for (reason, packets) in &status.drops {
            self.add(format!("drops as {reason}"), *packets);
        }
        let usage = status.usage;
        self.note("usage".to_owned(), &[usage.packets_out, usage.packets_in, usage.flows]);
        self.note("bytes of the usage".to_owned(), &[usage.bytes_out, usage.bytes_in]);
        for flow in flows {
            let ends = [Some(flow.source), flow.destination, flow.external, flow.backend];
            let ends = ends.map(|end| end.map_or_else(|| "-".to_owned(), kind_of)).join(" ");
            let name = format!("{} {} {ends} {}", flow.protocol, flow.inside, flow.state);
            self.add(format!("flow {name}"), 1);
            self.add(format!("packets of flow {name}"), flow.packets);
            self.add(format!("bytes of flow {name}"), flow.bytes);
        }
    }

    pub(super) fn note_alert(&mut self, alert: &WrittenAlert) {
        self.add(format!("alerts {} of port {}", alert.sid, alert.client_port), 1);
    }

    pub(super) fn note_entry(&mut self, key: &Key, entry: &Entry) {
        if let Some(MeterReading { class, side, packets, bytes, .. }) =
            MeterReading::of(key, &entry.value)
        {
            self.add(format!("metered packets of {class} from {side:?}"), packets);
            self.add(format!("bytes of {class} from {side:?}"), bytes);
        }
    }

    fn value(&self, subject: &str) -> String {
        let sum = || self.sums.get(subject).map(u64::to_string);
        self.texts.get(subject).cloned().or_else(sum).unwrap_or_else(|| "none".to_owned())
    }
}

/// Returns an endpoint, or its kind if the chain has chosen it.
fn kind_of(end: SocketAddr) -> String {
    let address = end.ip().to_string();
    let is_in = |networks: &[&str]| networks.iter().any(|it| address.starts_with(it));
    if is_in(Tenant::BOTH.map(external).as_flattened()) || is_in(&["10.0.9."]) {
        "external".to_owned()
    } else if is_in(&["10.0.1.", "10.0.2.", "2001:db8:1:1:"]) {
        "backend".to_owned()
    } else {
        end.to_string()
    }
}

/// Describes each difference that the list does not allow.
pub(super) fn differences(draw: &Draw, facts: &[Facts; 2]) -> Vec<String> {
    let subjects: BTreeSet<_> =
        facts.iter().flat_map(|it| it.texts.keys().chain(it.sums.keys())).collect();
    let is_allowed = |subject: &str| {
        ALLOWED_DIFFERENCES.iter().any(|it| subject.starts_with(it.subject) && (it.applies)(draw))
    };
    let differs = |subject: &String| {
        let [own, other] = facts.each_ref().map(|it| it.value(subject));
        let text =
            format!("{subject}: {} has {own}, and {} has {other}", Tenant::Default, Tenant::Other);
        (own != other && !is_allowed(subject)).then_some(text)
    };
    subjects.into_iter().filter_map(differs).collect()
}

//! Writes lines as messages of RFC 5424. Over TCP each one follows its length (RFC 6587).
//!
//! The values are in the text of the message: an element of structured data would need an
//! enterprise number.

use super::Batch;
use crate::config::nat_records::ExportTransport;
use crate::nat_records::files::Archive;
use crate::nat_records::line::{Line, Record};
use crate::nat_records::search::cause_words;

/// The facility local0, with the severities informational and warning.
const RECORD_PRIORITY: u8 = 16 * 8 + 6;
const GAP_PRIORITY: u8 = 16 * 8 + 4;

pub(super) fn encode(lines: &[Line], archive: &Archive, transport: ExportTransport) -> Batch {
    let mut batch = Batch::default();
    let node = word(&archive.node);
    let cluster = word(&archive.cluster);
    for line in lines {
        let (priority, at, kind, text) = match line {
            Line::Given(it) | Line::Freed(it) if it.is_transfer => continue,
            Line::Given(it) => (RECORD_PRIORITY, it.at, "given", fields(it)),
            Line::Freed(it) => (RECORD_PRIORITY, it.at, "freed", fields(it)),
            Line::Held(it) => (RECORD_PRIORITY, it.at, "held", fields(it)),
            Line::Gap { at, shard, cause } => (
                GAP_PRIORITY,
                *at,
                "gap",
                format!("shard={shard} cause=\"{}\"", cause_words(*cause)),
            ),
            Line::Jump { at, by_ms } => (GAP_PRIORITY, *at, "clock-jump", format!("by_ms={by_ms}")),
            Line::Begin { .. } | Line::List { .. } | Line::Mark(_) => continue,
        };
        let message =
            format!("<{priority}>1 {at} {node} nearstate - {kind} - cluster={cluster} {text}");
        batch.records += u64::from(priority == RECORD_PRIORITY);
        batch.messages.push(match transport {
            ExportTransport::Tcp => format!("{} {message}", message.len()).into_bytes(),
            _ => message.into_bytes(),
        });
    }
    batch
}

fn fields(record: &Record) -> String {
    let Record { shard, index, holding, is_vague, .. } = record;
    let mut text = format!("kind={} address={}", holding.kind.name(), holding.address);
    text.extend(holding.ports.map(|[first, last]| format!(" ports={first}-{last}")));
    text.extend(holding.protocol.map(|protocol| format!(" protocol={protocol}")));
    text.extend(holding.remote.map(|remote| format!(" remote={remote}")));
    text.extend(holding.remote_port.map(|port| format!(" remote-port={port}")));
    let host = holding.subscriber();
    let tenant = word(&holding.tenant);
    text += &format!(" host={host} tenant={tenant} shard={shard} index={index}");
    text.extend(is_vague.then_some(" time=vague"));
    text
}

/// Keeps a name from ending its field or its message.
fn word(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.#".contains(c), "_")
}

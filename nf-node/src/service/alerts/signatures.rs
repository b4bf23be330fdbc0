//! Describes the loaded and the skipped rules of a chain.

use crate::config::chain::ChainConfig;
use crate::functions::ips::settings::engine_of;
use crate::service::messages::alerts::{Signatures, SkippedSignature};

/// Most skipped rules in a report.
const SKIPPED_MAX: usize = 500;
/// Most bytes of a path or a reason. The report must fit into one message.
const TEXT_BYTES_MAX: usize = 200;

/// Returns the rules of a chain that inspects packets. This takes seconds, unless a chain with the
/// same rules was built shortly before.
#[must_use]
pub fn signatures_of(chain: &ChainConfig) -> Option<Signatures> {
    let engine = engine_of(chain)?;
    let skipped = engine.skipped().iter().take(SKIPPED_MAX).map(|rule| SkippedSignature {
        file: short(&rule.file),
        line: rule.line as u64,
        column: rule.column as u64,
        sid: rule.sid,
        reason: short(&rule.reason),
    });
    Some(Signatures {
        loaded: engine.rules().len() as u64,
        skipped: engine.skipped_total() as u64,
        first_skipped: skipped.collect(),
        memory_bytes: engine.memory_bytes() as u64,
    })
}

fn short(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ")
}

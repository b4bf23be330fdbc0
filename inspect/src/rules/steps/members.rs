//! The keywords that look a whole buffer up in a set: datasets, and states and versions of TLS.

use super::{Entry, Steps, Subject};
use crate::alert::Target;
use crate::buffer::Buffer;
use crate::byte_set::ByteSet;
use crate::rules::problem::{Parsed, Problem, quoted};
use crate::rules::rule::{Check, Step};
use crate::rules::values::{negation, number, parts};
use std::sync::Arc;

fn version(word: &str) -> Parsed<[u8; 2]> {
    Ok(match word.to_ascii_lowercase().trim_start_matches("tls") {
        "sslv2" => [0, 2],
        "sslv3" => [3, 0],
        "1.0" => [3, 1],
        "1.1" => [3, 2],
        "1.2" => [3, 3],
        "1.3" => [3, 4],
        raw if raw.starts_with("0x") => number::<u16>(raw)?.to_be_bytes(),
        _ => return Err(Problem::unsupported(format!("the version {}", quoted(word)))),
    })
}

impl Steps<'_> {
    pub(in crate::rules) fn push_member(
        &mut self,
        set: Arc<ByteSet>,
        is_negated: bool,
    ) -> Parsed<()> {
        self.sticky.buffer.ok_or_else(|| Problem::syntax("this dataset needs a sticky buffer"))?;
        self.push(Step::new(Check::In(set), is_negated, false));
        Ok(())
    }

    pub(super) fn choose_address(&mut self, end: Target) -> Parsed<()> {
        self.choose(None)?;
        self.sticky.address = Some(end);
        self.is_sticky_unused = true;
        Ok(())
    }

    pub(in crate::rules) fn use_address(&mut self) -> Parsed<Target> {
        self.is_sticky_unused = false;
        self.sticky.address.ok_or_else(|| Problem::syntax("this dataset needs ip.src or ip.dst"))
    }

    pub(super) fn tls_states(&mut self, value: &str) -> Parsed<()> {
        let states = value.split(['|', ',']).map(|state| match state.trim() {
            state @ ("client_hello" | "server_hello" | "client_keyx" | "server_keyx") => Ok(state),
            other => Err(Problem::unsupported(format!("the state {}", quoted(other)))),
        });
        self.prepend(Buffer::TlsState, states.collect::<Parsed<_>>()?, false);
        Ok(())
    }

    pub(super) fn tls_versions(&mut self, value: &str) -> Parsed<()> {
        let value = value.trim_matches('"');
        let is_negated = value.starts_with('!');
        let versions = parts(value).map(|part| match negation(part) {
            (negates, word) if negates == is_negated => version(word),
            _ => Err(Problem::syntax("negate all versions, or none")),
        });
        self.prepend(Buffer::TlsVersion, versions.collect::<Parsed<_>>()?, is_negated);
        Ok(())
    }

    /// At the front, the step cannot come between a content and a relative step.
    fn prepend(&mut self, buffer: Buffer, set: ByteSet, is_negated: bool) {
        let step = Step::new(Check::In(set.into()), is_negated, false);
        self.entries.insert(0, Entry { subject: Subject::of(buffer), step });
    }
}

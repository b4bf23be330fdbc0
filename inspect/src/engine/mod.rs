//! Tries the rules on a packet, on the stream around it, and on the messages that it completes.
//!
//! The result depends only on the rules, the [`FlowState`], the stream's bytes and the packet.
//! One search for literals in each buffer names the few rules that are worth a full test.

mod candidates;
mod expressions;
mod flow;
mod groups;
mod index;
mod limits;
mod matcher;
mod messages;
mod numbers;
mod patterns;
mod payload;
mod report;
mod transforms;
mod view;

pub use flow::FlowState;
pub use limits::LIMIT_NAMES;
pub use report::Match;

use crate::alert::RuleInfo;
use crate::input::{Arrival, Packet, Stream};
use crate::protocols::{Message, ProtocolScratch};
use crate::rules::rule::{Rule, traits};
use crate::rules::{RuleSet, Skipped};
use candidates::Candidates;
use core::fmt;
use flow::Marks;
use index::Index;
use matcher::Matcher;
use messages::Pending;
use report::Report;
use std::sync::Arc;
use view::View;

/// How many bytes of the stream a rule sees on each side of new bytes.
pub const CONTEXT_BYTES: usize = 1 << 10;

/// A rule set, prepared for the search. Threads share it, and each has its own [`Scratch`].
pub struct Engine {
    set: RuleSet,
    index: Index,
    /// Tells the scratches of this engine from those of others.
    identity: Arc<()>,
}

/// The memory of one thread: caches, and the result for the last packet.
pub struct Scratch {
    identity: Arc<()>,
    protocols: ProtocolScratch,
    work: Work,
}

/// The part of a scratch that the rules use.
struct Work {
    candidates: Candidates,
    matcher: Matcher,
    pending: Pending,
    report: Report,
}

/// The inspection of one packet.
struct Inspection<'a> {
    engine: &'a Engine,
    view: View<'a>,
    marks: &'a mut Marks,
    work: &'a mut Work,
}

impl Engine {
    /// Builds the tables for the search.
    #[must_use]
    pub fn new(mut set: RuleSet) -> Self {
        set.rules.sort_by_key(rank);
        Self { index: Index::new(&set), set, identity: Arc::new(()) }
    }

    /// Returns the loaded rules.
    pub fn rules(&self) -> impl ExactSizeIterator<Item = &Arc<RuleInfo>> {
        self.set.rules.iter().map(|rule| &rule.info)
    }

    /// Describes the first 10,000 skipped rules.
    #[must_use]
    pub fn skipped(&self) -> &[Skipped] {
        self.set.skipped()
    }

    /// Returns the number of all skipped rules.
    #[must_use]
    pub fn skipped_total(&self) -> usize {
        self.set.skipped_total()
    }

    /// Returns the size of the rules and their tables, without scratches.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.set.memory_bytes() + self.index.memory_bytes()
    }

    /// Reserves the memory for one thread. Later only the caches of expressions grow, to a bound.
    #[must_use]
    pub fn scratch(&self) -> Scratch {
        let work = Work {
            candidates: Candidates::new(self.set.len()),
            matcher: Matcher::new(self.set.expressions.len()),
            pending: Pending::new(),
            report: Report::new(),
        };
        Scratch { identity: Arc::clone(&self.identity), protocols: ProtocolScratch::new(), work }
    }

    /// Inspects one packet, and leaves the result in the scratch.
    ///
    /// A segment of TCP with new bytes or a FIN comes with its `stream`. Without one, the rules see
    /// only the payload. The scratch of another engine is replaced, which allocates.
    pub fn inspect(
        &self,
        scratch: &mut Scratch,
        state: &mut FlowState,
        packet: &Packet<'_>,
        mut stream: Option<(&Arrival, &mut dyn Stream)>,
    ) {
        if !Arc::ptr_eq(&scratch.identity, &self.identity) {
            *scratch = self.scratch();
        }
        let Scratch { protocols, work, .. } = scratch;
        work.report.clear();
        work.matcher.limits = Default::default();
        if state.is_passed() {
            return;
        }
        let FlowState { protocol, marks } = state;
        let view = View::new(packet, stream.as_ref().map(|(arrival, _)| *arrival), &self.set.sets);
        let is_datagram = view.traits & traits::UDP != 0;
        let mut inspection = Inspection { engine: self, view, marks, work };
        let mut visit = |message: &mut Message<'_>| inspection.try_message(message);
        if let Some((arrival, stream)) = &mut stream {
            protocol.on_stream(protocols, packet, arrival, *stream, &mut visit);
        } else if is_datagram {
            protocol.on_datagram(protocols, packet, &mut visit);
        }
        if stream.is_some() || is_datagram {
            inspection.work.matcher.limits.add_of_parsers(protocols.limits_reached());
        }
        // As in Suricata, the rules for messages see the flowbits that the other rules have set.
        match stream {
            Some((arrival, stream)) => {
                inspection.try_segment(protocol.application(), arrival, stream);
                inspection.report_pending(Some(stream));
            }
            None => {
                inspection.try_packet(protocol.application());
                inspection.report_pending(None);
            }
        }
        work.report.finish(marks);
    }

    fn rule(&self, index: u32) -> &Rule {
        &self.set.rules[index as usize]
    }
}

/// Orders the rules so that those that set flowbits come before those that test them.
fn rank(rule: &Rule) -> [u8; 2] {
    let stage = match (rule.flowbit_changes.is_empty(), rule.flowbit_tests.is_empty()) {
        (false, true) => 0,
        (false, false) => 1,
        (true, _) => 2,
    };
    [stage, rule.info.severity]
}

impl Scratch {
    /// Returns the matches of the last packet, with drops first. A `pass` hides all others.
    #[must_use]
    pub fn matches(&self) -> &[Match] {
        self.work.report.matches()
    }

    /// Returns those of the [`LIMIT_NAMES`] that the last packet has reached.
    pub fn limits_reached(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.work.matcher.limits.names()
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Engine").field(&self.set).finish()
    }
}

impl fmt::Debug for Scratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scratch").field("matches", &self.matches()).finish_non_exhaustive()
    }
}

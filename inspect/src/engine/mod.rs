//! Tries the rules on a packet, on the stream around it, and on the messages that it completes.
//!
//! The result depends only on the rules, the [`FlowState`], the stream's bytes and the packet.
//! One search for literals in each buffer names the few rules that are worth a full test.

mod candidates;
mod conditions;
mod expressions;
mod flow;
mod groups;
mod index;
mod limits;
mod log;
mod matcher;
mod messages;
mod numbers;
mod order;
mod patterns;
mod payload;
mod report;
mod transforms;
mod view;
mod xbits;

pub use flow::FlowState;
pub use limits::LIMIT_NAMES;
pub use report::Match;
pub use xbits::{XbitKey, XbitUse, Xbits};

use crate::alert::RuleInfo;
use crate::buffer::Application;
use crate::input::{Arrival, Packet, Stream};
use crate::protocols::{Message, Notes, ProtocolScratch, ProtocolState, Unknown};
use crate::rules::rule::{Rule, UNKNOWN_CLIENT, UNKNOWN_FLOW, application_bit, traits};
use crate::rules::{RuleSet, Skipped};
use candidates::Candidates;
use core::fmt;
use flow::Marks;
use index::Index;
use log::Log;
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
    xbits: Xbits,
    log: Log,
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
        set.rules.sort_by_cached_key(order::rank);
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

    /// Returns how many of them may drop or pass, and so change the policy.
    #[doc(hidden)]
    pub fn skipped_verdicts(&self) -> usize {
        self.set.skipped_verdicts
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
            xbits: Xbits::default(),
            log: Log::default(),
        };
        let mut protocols = ProtocolScratch::new();
        protocols.reads_quic = self.index.needs_quic;
        Scratch { identity: Arc::clone(&self.identity), protocols, work }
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
        protocols.notes.begin();
        work.report.clear();
        work.log.messages.clear();
        work.pending.last = None;
        if !work.xbits.are_stored {
            work.xbits.uses.clear();
        }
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
        inspection.note_protocol(protocol);
        // As in Suricata, the rules for messages see the flowbits that the other rules have set.
        match stream {
            Some((arrival, stream)) => {
                inspection.try_segment(arrival, stream);
                inspection.report_pending(Some(stream));
            }
            None => {
                inspection.try_packet();
                inspection.report_pending(None);
            }
        }
        inspection.finish();
    }

    fn rule(&self, index: u32) -> &Rule {
        &self.set.rules[index as usize]
    }
}

impl Inspection<'_> {
    /// Tells the rules for the packet what the detection has found.
    fn note_protocol(&mut self, protocol: &ProtocolState) {
        self.view.application = application_bit(protocol.application());
        if self.engine.index.needs_failures {
            if protocol.has_only_greeting() {
                self.view.application = application_bit(None);
            }
            let unknown = protocol.unknown(self.view.packet, self.view.arrival);
            self.marks.later.has_unknown_start |= unknown != Unknown::Nothing;
            // Suricata has no signature for the answers of SMTP.
            let is_unsigned = self.view.application == application_bit(Some(Application::Smtp))
                && self.view.traits & traits::TO_CLIENT != 0;
            if self.marks.later.has_unknown_start || is_unsigned {
                self.view.application |= UNKNOWN_CLIENT;
            }
            if unknown == Unknown::Flow {
                self.view.application |= UNKNOWN_FLOW;
            }
        }
    }
}

impl Scratch {
    #[doc(hidden)]
    pub fn notes(&mut self) -> &mut Notes {
        &mut self.protocols.notes
    }

    #[doc(hidden)]
    pub fn xbits(&mut self) -> &mut Xbits {
        &mut self.work.xbits
    }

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

//! Tries the rules that test the buffers of messages.
//!
//! Their matches wait until the rules for the packet have set their flowbits, and until the parser
//! has given back the stream.

use super::Inspection;
use super::candidates::Source;
use super::flow::mix;
use super::index::{Stage, Table};
use super::matcher::{Text, Window};
use super::report::Place;
use crate::alert::Detail;
use crate::buffer::{Application, Buffer};
use crate::input::{Direction, STREAM_READ_BYTES_MAX, Stream};
use crate::protocols::{BodyWindow, Message};
use crate::rules::rule::{Rule, Section, application_bit};

/// Most matches, and most messages with matches, that wait. With more, all are reported at once.
const MATCHES_MAX: usize = 256;
const MESSAGES_MAX: usize = 32;
/// A rule that more bytes could undo waits for the end of a body, or for this many bytes.
const BODY_WAIT_BYTES: u64 = 4 << 10;

struct PendingMessage {
    offset: u64,
    /// The state of the body, if the message is a piece of one.
    body: Option<BodyWindow>,
    detail: Detail,
}

#[derive(Clone, Copy)]
struct PendingMatch {
    rule: u32,
    message: usize,
}

pub(super) struct Pending {
    messages: Vec<PendingMessage>,
    matches: Vec<PendingMatch>,
    /// The names in the packet's last message, for the alerts of rules without a buffer.
    pub(super) last: Option<Detail>,
}

impl Pending {
    pub(super) fn new() -> Self {
        Self {
            messages: Vec::with_capacity(MESSAGES_MAX),
            matches: Vec::with_capacity(MATCHES_MAX),
            last: None,
        }
    }

    pub(super) fn detail(&self, message: Option<usize>) -> Detail {
        let message = message.and_then(|index| self.messages.get(index));
        message.map(|it| &it.detail).or(self.last.as_ref()).cloned().unwrap_or_default()
    }
}

fn has(message: &Message<'_>, buffer: Buffer) -> bool {
    message.present() >> buffer as u32 & 1 == 1
}

fn instances<'a>(message: &'a Message<'_>, buffer: Buffer) -> impl Iterator<Item = &'a [u8]> {
    (0..).map_while(move |instance| message.get(buffer, instance))
}

pub(super) fn detail_of(message: &mut Message<'_>) -> Detail {
    type Setter = fn(&mut Detail, &[u8]);
    let parts: &[(Buffer, Setter)] = match message.application() {
        Application::Dns => &[(Buffer::DnsQuery, Detail::set_dns_rrname)],
        Application::Tls => &[(Buffer::TlsSni, Detail::set_tls_sni)],
        Application::Quic => &[(Buffer::QuicSni, Detail::set_quic_sni)],
        _ => &[
            (Buffer::HttpHost, Detail::set_http_hostname),
            (Buffer::HttpUriRaw, Detail::set_http_url),
            (Buffer::HttpMethod, Detail::set_http_method),
            (Buffer::HttpUserAgent, Detail::set_http_user_agent),
            (Buffer::HttpStatCode, Detail::set_http_status),
        ],
    };
    let mut detail = Detail::default();
    for &(buffer, set) in parts {
        message.prepare(buffer);
        if let Some(bytes) = message.get(buffer, 0) {
            set(&mut detail, bytes);
        }
    }
    detail
}

impl Inspection<'_> {
    pub(super) fn try_message(&mut self, message: &mut Message<'_>) {
        if message.present() == 0 {
            return;
        }
        let engine = self.engine;
        self.log(message);
        if engine.index.needs_names && !message.is_sequel() {
            self.work.pending.last = Some(detail_of(message));
        }
        self.view.application = application_bit(Some(message.application()));
        let stage = if message.is_body() { Stage::Body } else { Stage::Head };
        let shelf = engine.index.shelf(stage, &self.view);
        self.work.candidates.begin(&shelf.groups, &self.view, &engine.set.rules);
        for table in &shelf.tables {
            self.search_buffer(table, message);
        }
        let indices = self.work.candidates.take();
        let mut is_pending = false;
        for &index in &indices {
            if !self.matches_message(engine.rule(index), message) {
                continue;
            }
            let Pending { messages, matches, .. } = &self.work.pending;
            if matches.len() == MATCHES_MAX || (!is_pending && messages.len() == MESSAGES_MAX) {
                self.report_pending(None);
                is_pending = false;
            }
            let Pending { messages, matches, .. } = &mut self.work.pending;
            if !core::mem::replace(&mut is_pending, true) {
                let offset = self.view.offset_of(message);
                let body = message.is_body().then(|| message.window());
                messages.push(PendingMessage { offset, body, detail: detail_of(message) });
            }
            matches.push(PendingMatch { rule: index, message: messages.len() - 1 });
        }
        self.work.candidates.give_back(indices);
    }

    fn search_buffer(&mut self, table: &Table, message: &mut Message<'_>) {
        let Some(buffer) = table.buffer.filter(|&buffer| has(message, buffer)) else { return };
        let candidates = &mut self.work.candidates;
        let view = &self.view;
        let direction = view.packet.direction;
        let source = view.arrival.map(|arrival| Source {
            cache_id: arrival.cache_id,
            direction: direction as u8,
            message: Some(message.offset()),
        });
        let head = source.filter(|_| message.repeats(buffer));
        if head.is_some_and(|head| candidates.recall_head(table, head, view)) {
            return;
        }
        message.prepare(buffer);
        // The files of an upload share their message, so the cache could not tell them apart.
        let body = match direction {
            Direction::ToServer => Buffer::HttpRequestBody,
            Direction::ToClient => Buffer::FileData,
        };
        match (source, message.get(buffer, 0)) {
            (Some(source), Some(bytes)) if buffer == body => {
                let piece = message.window();
                let start = if piece.is_review() { 0 } else { piece.seen_bytes.min(bytes.len()) };
                let window = Window { bytes, offset: piece.offset, fresh: start..bytes.len() };
                candidates.search_window(table, source, &window, view);
            }
            _ => candidates.search(table, instances(message, buffer), view),
        }
        if let Some(head) = head {
            candidates.remember_head(table, head);
        }
    }

    /// Tests all but the flowbits and the payload.
    fn matches_message(&mut self, rule: &Rule, message: &mut Message<'_>) -> bool {
        let buffers = || rule.sections.iter().filter_map(|it| Some((it, it.buffer?)));
        if !buffers().all(|(_, buffer)| has(message, buffer)) || !self.view.has_fields_of(rule) {
            return false;
        }
        let bodies = || buffers().filter(|(section, _)| section.is_body());
        let is_only = bodies().count() == 1;
        let matches_bodies = |this: &mut Self, message: &Message<'_>| {
            bodies().all(|(section, buffer)| {
                let bytes = message.get(buffer, 0).unwrap_or_default();
                this.matches_body(section, bytes, message.window(), is_only)
            })
        };
        // A head may have left its cache, and few pieces are worth parsing a large one again.
        let is_body_first = message.has_large_head();
        if (message.is_body() && self.has_matched_body(rule, message.offset()))
            || (is_body_first && !matches_bodies(self, message))
        {
            return false;
        }
        let matches_head = buffers().filter(|(it, _)| !it.is_body()).all(|(section, buffer)| {
            message.prepare(buffer);
            let matcher = &mut self.work.matcher;
            let expressions = &self.engine.set.expressions;
            instances(message, buffer)
                .any(|it| matcher.find(expressions, section, Text::whole(it)).is_some())
        });
        matches_head && (is_body_first || matches_bodies(self, message))
    }

    /// Tests a piece. The only section for the body must also match anew.
    fn matches_body(
        &mut self,
        section: &Section,
        bytes: &[u8],
        piece: BodyWindow,
        is_only: bool,
    ) -> bool {
        let is_waiting =
            |length: usize| section.needs_end && piece.offset + length as u64 <= BODY_WAIT_BYTES;
        if !piece.is_complete && is_waiting(bytes.len()) {
            return false;
        }
        let text = Text { bytes, missing_bytes: piece.offset, has_end: piece.is_complete };
        let matcher = &mut self.work.matcher;
        let expressions = &self.engine.set.expressions;
        let may_be_unseen = is_waiting(piece.seen_bytes)
            || (piece.is_review() && section.plain_content().is_none());
        if !is_only || !section.transforms.is_empty() || may_be_unseen {
            return matcher.find(expressions, section, text).is_some();
        }
        let seen = bytes.get(..piece.seen_bytes).unwrap_or(bytes);
        let before = Text { bytes: seen, has_end: false, ..text };
        matcher.find_new(expressions, section, [before, text], bytes.len()).is_some()
    }

    /// Tests the rest of each waiting rule, and reports it.
    pub(super) fn report_pending(&mut self, mut stream: Option<&mut dyn Stream>) {
        for index in 0..self.work.pending.matches.len() {
            let PendingMatch { rule: index, message } = self.work.pending.matches[index];
            let PendingMessage { offset, body, .. } = self.work.pending.messages[message];
            let rule = self.engine.rule(index);
            if self.marks.has_flowbits_of(rule)
                && rule
                    .payload()
                    .is_none_or(|section| self.matches_raw(section, offset, &mut stream))
                && self.has_conditions_of(rule)
                && body.is_none_or(|body| self.is_first_in_body(rule, offset, body))
            {
                self.report(index, Place { offset, is_of_flow: true, message: Some(message) });
            }
        }
        self.work.pending.matches.clear();
        self.work.pending.messages.clear();
    }

    /// Tests the stream from the start of a message on, or else the payload.
    fn matches_raw(
        &mut self,
        section: &Section,
        offset: u64,
        stream: &mut Option<&mut dyn Stream>,
    ) -> bool {
        let bytes = match (stream, self.view.arrival) {
            (Some(stream), Some(arrival)) => {
                let start = offset.max(arrival.run.start).min(arrival.run.end);
                let most = start.saturating_add(STREAM_READ_BYTES_MAX as u64);
                stream.bytes(start..arrival.ordered.end.min(arrival.run.end).clamp(start, most))
            }
            _ => self.view.packet.payload,
        };
        self.work.matcher.find(&self.engine.set.expressions, section, Text::whole(bytes)).is_some()
    }

    fn body_hash(&self, rule: &Rule, offset: u64) -> u32 {
        let direction = self.view.packet.direction as u64;
        mix([rule.info.gid.into(), rule.info.sid.into(), direction, offset]) as u32
    }

    fn has_matched_body(&self, rule: &Rule, offset: u64) -> bool {
        let known = &self.marks.body_matches;
        !known.is_empty() && known.contains(&self.body_hash(rule, offset))
    }

    /// Returns whether the rule has not matched in an earlier piece, and notes that it has now.
    fn is_first_in_body(&mut self, rule: &Rule, offset: u64, body: BodyWindow) -> bool {
        let hash = self.body_hash(rule, offset);
        let known = &mut self.marks.body_matches;
        if known.contains(&hash) {
            return false;
        }
        if !body.is_complete {
            if known.is_full() {
                known.remove(0);
            }
            known.push(hash);
        }
        true
    }
}

//! Notes the hellos, requests and queries of clients, whatever the rules say.

use super::limits::Limit;
use super::messages::detail_of;
use super::report::MATCHES_MAX;
use super::{Inspection, Match, Scratch};
use crate::alert::{Detail, RuleInfo};
use crate::buffer::{Application, Buffer};
use crate::input::Direction;
use crate::protocols::Message;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Log {
    wanted: Vec<Application>,
    no_rule: Arc<RuleInfo>,
    pub(super) messages: Vec<Match>,
}

#[doc(hidden)]
impl Scratch {
    /// Chooses the protocols of [`Self::logged`]. HTTP stands for both versions.
    pub fn set_logged(&mut self, wanted: &[Application]) {
        self.protocols.reads_quic |= wanted.contains(&Application::Quic);
        self.work.log.wanted = wanted.into();
        self.work.log.messages.reserve(MATCHES_MAX);
    }

    /// Returns the messages of the last packet.
    pub fn logged(&self) -> &[Match] {
        &self.work.log.messages
    }
}

/// Adds what would cost too much for each alert.
fn full_detail_of(message: &mut Message<'_>) -> Detail {
    let mut detail = detail_of(message);
    detail.question_type = message.question_type();
    for (print, buffer) in [(&mut detail.ja3, Buffer::Ja3Hash), (&mut detail.ja4, Buffer::Ja4Hash)]
    {
        message.prepare(buffer);
        *print = message.get(buffer, 0).and_then(|it| it.try_into().ok()).unwrap_or_default();
    }
    detail
}

impl Inspection<'_> {
    pub(super) fn log(&mut self, message: &mut Message<'_>) {
        let log = &mut self.work.log;
        let application = match message.application() {
            Application::Http2 => Application::Http,
            other => other,
        };
        let is_of_client = self.view.packet.direction == Direction::ToServer;
        if !log.wanted.contains(&application) || !is_of_client || message.is_sequel() {
            return;
        }
        if log.messages.len() == MATCHES_MAX {
            return self.work.matcher.limits.reach(Limit::Matches);
        }
        log.messages.push(Match {
            rule: Arc::clone(&log.no_rule),
            offset: self.view.offset_of(message),
            is_of_flow: false,
            is_silent: false,
            detail: full_detail_of(message),
            logged: Some(application),
        });
    }
}

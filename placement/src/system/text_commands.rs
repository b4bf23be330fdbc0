//! Executes the system shard's commands in text form: changes of the settings, records and pages.
//! Also appends to the routing log.

use super::pages::{PageRefusal, Pages};
use super::records::{RECORDS_LEVEL, RecordChange, RecordRefusal};
use super::routing_log::{Append, Appended, RoutingLog};
use super::settings::{SettingsCommand, SettingsReply};
use super::{PublishRecords, SystemMachine, SystemReply};
use crate::map::Map;
use nearstate_store::Reply;
use std::sync::Arc;
use tokio::sync::watch;

impl SystemMachine {
    /// Publishes changes of the cluster's records as well.
    #[must_use]
    pub fn with_records(self, publish_records: PublishRecords) -> Self {
        Self { publish_records, ..self }
    }

    /// Keeps the pages where other tasks can read them.
    #[must_use]
    pub fn with_pages(self, pages: watch::Sender<Pages>) -> Self {
        Self { pages, ..self }
    }

    /// Keeps the routing log where other tasks can read it.
    #[must_use]
    pub fn with_routing_log(self, routing_log: watch::Sender<RoutingLog>) -> Self {
        Self { routing_log, ..self }
    }

    /// An edge is a page, so a cluster without pages has none, and is perhaps below level 2.
    pub(super) fn append(&self, order: Append<'_>) -> Reply {
        let mut reply = Appended::Refused;
        if self.pages.borrow().revision() > 0 {
            self.routing_log.send_modify(|log| reply = log.append(order));
        }
        Reply::System([reply as u8].into())
    }

    pub(super) fn change_pages(
        &self,
        change: impl FnOnce(&mut Pages, &Map) -> Result<u64, PageRefusal>,
    ) -> Reply {
        let mut reply = Err(PageRefusal::LevelTooLow);
        if self.settings.level >= RECORDS_LEVEL {
            self.pages.send_modify(|pages| reply = change(pages, &self.state.map));
        }
        Reply::System(serde_json::to_vec(&reply).expect("a reply can be written as JSON").into())
    }

    /// Executes a command in text form. Returns the encoded reply.
    pub(super) fn execute_text(&mut self, command: SettingsCommand) -> Vec<u8> {
        match command {
            SettingsCommand::Join(joining) => {
                self.join(joining).unwrap_or_else(SystemReply::Refused).encode()
            }
            command => self.execute_settings(command).encode(),
        }
    }

    fn execute_settings(&mut self, command: SettingsCommand) -> SettingsReply {
        let before = self.settings.mark();
        let epoch = self.state.map.epoch;
        if let Err(refusal) = self.settings.execute(command, &mut self.state.map) {
            return SettingsReply::Refused(refusal);
        }
        if self.state.map.epoch != epoch {
            self.publish_map();
        }
        if self.settings.mark() != before {
            self.publish_all_settings();
        }
        let (level, version) = self.settings.mark();
        SettingsReply::Done { version, level }
    }

    pub(super) fn publish_all_settings(&self) {
        if let Some(publish) = &self.publish_settings {
            publish(Arc::new(self.settings.clone()));
        }
    }

    pub(super) fn change_records(&mut self, change: &RecordChange) -> Result<u64, RecordRefusal> {
        if self.settings.level < RECORDS_LEVEL {
            return Err(RecordRefusal::LevelTooLow);
        }
        let revision = self.records.apply(change)?;
        self.publish_all_records();
        Ok(revision)
    }

    pub(super) fn publish_all_records(&self) {
        (self.publish_records)(Arc::new(self.records.clone()));
    }
}

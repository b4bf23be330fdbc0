//! The system machine as the store sees it: the kinds of log entries, snapshots and the hash.

use super::pages::{PageChange, PageWriter};
use super::records::RecordChange;
use super::routing_log::{Append, LogWriter};
use super::settings::{Settings, SettingsCommand};
use super::usage::UsageReport;
use super::{SystemCommand, SystemMachine, SystemReply, snapshot};
use crate::archive::{self, DecodeError};
use nearstate_store::flow::machine::{PayloadError, SnapshotBegun, SnapshotError};
use nearstate_store::{LogIndex, Machine, Reply};

impl Machine for SystemMachine {
    fn check(payload: &[u8]) -> Result<(), PayloadError> {
        let checked = if Append::decode(payload).is_some() {
            Ok(())
        } else if RecordChange::is_one(payload) {
            RecordChange::decode(payload).map(drop)
        } else if PageChange::is_one(payload) {
            PageChange::decode(payload).map(drop)
        } else if UsageReport::is_one(payload) {
            UsageReport::decode(payload).map(drop)
        } else if SettingsCommand::is_one(payload) {
            SettingsCommand::decode(payload).map(drop)
        } else {
            SystemCommand::decode(payload).map(drop)
        };
        checked.map_err(|error| match error {
            DecodeError::Limit { count, limit, .. } => PayloadError::TooMany { count, limit },
            DecodeError::Version { found, expected } => PayloadError::Version { found, expected },
            other => PayloadError::Archive(other.to_string()),
        })
    }

    fn apply(&mut self, _index: LogIndex, payload: &[u8]) -> Reply {
        const CHECKED: &str = "payloads are checked before the log";
        if let Some(order) = Append::decode(payload) {
            return self.append(order);
        }
        if RecordChange::is_one(payload) {
            let reply = self.change_records(&RecordChange::decode(payload).expect(CHECKED));
            return Reply::System(RecordChange::encode_reply(&reply).into_boxed_slice());
        }
        if PageChange::is_one(payload) {
            let change = PageChange::decode(payload).expect(CHECKED);
            return self.change_pages(|pages, _| pages.apply(&change));
        }
        if UsageReport::is_one(payload) {
            let report = UsageReport::decode(payload).expect(CHECKED);
            return self.change_pages(|pages, map| Ok(pages.add_usage(&report, map)));
        }
        if SettingsCommand::is_one(payload) {
            let reply = self.execute_text(SettingsCommand::decode(payload).expect(CHECKED));
            return Reply::System(reply.into_boxed_slice());
        }
        let command = SystemCommand::decode(payload).expect(CHECKED);
        let before = self.state.map.epoch;
        let reply = self.execute(command).unwrap_or_else(SystemReply::Refused);
        assert!(self.state.map.epoch >= before, "the epoch never falls");
        Reply::System(reply.encode().into_boxed_slice())
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        let front = snapshot::encode(self);
        let pages = self.pages.borrow();
        if pages.revision() == 0 {
            return SnapshotBegun::Whole(front);
        }
        let log = self.routing_log.borrow();
        let pages = PageWriter::new(&pages);
        let bytes = front.len() + usize::from(log.is_used()) * log.snapshot_bytes() + pages.bytes;
        self.snapshot = Some((LogWriter::new(front, &log), pages));
        SnapshotBegun::InPieces(bytes)
    }

    fn snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let (log, pages) = self.snapshot.as_mut().expect("a snapshot is in progress");
        let has_more = log.piece(out) || pages.piece(out);
        self.snapshot.take_if(|_| !has_more);
        has_more
    }

    fn snapshot_bytes(&self) -> usize {
        self.pages.borrow().bytes_under("") + self.routing_log.borrow().bytes()
    }

    fn give_up_snapshot(&mut self) {
        self.snapshot = None;
    }

    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        let snapshot::Contents { state, settings, records, pages, routing_log } =
            snapshot::decode(snapshot)?;
        (self.state, self.settings, self.records) = (state, settings, records);
        self.pages.send_replace(pages);
        self.routing_log.send_replace(routing_log);
        self.publish_map();
        self.publish_all_settings();
        self.publish_all_records();
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        let mut bytes = archive::encode(&self.state);
        if self.settings != Settings::default() {
            bytes.extend(self.settings.to_hash());
        }
        if self.records.revision() > 0 {
            bytes.extend(self.records.encode());
        }
        let pages = self.pages.borrow();
        for (key, page) in pages.under("") {
            bytes.extend(key.bytes().chain(crc32fast::hash(page.text.as_bytes()).to_le_bytes()));
        }
        let log = self.routing_log.borrow();
        if let Some(last) = log.from(log.end() - 1).next() {
            let sums = [log.first(), log.end(), log.bytes() as u64, crc32fast::hash(last).into()];
            bytes.extend(sums.map(u64::to_le_bytes).as_flattened());
        }
        nearstate_store::fnv::fnv(bytes)
    }
}

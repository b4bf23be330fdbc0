//! The format of the system shard's snapshots.
//!
//! ```text
//! magic     4 "NSSY"
//! version   4 3 at level 0, 4 without records, 5 without pages, 6 without a routing log, else 7
//! checksum  4 of the rest, without log and pages
//! length    from version 6 on: 4 of the rest, without log and pages
//! settings  from version 4 on: length 4, JSON text
//! records   from version 5 on: length 4, JSON text
//! state     map, members and ids, as an archive
//! log       in version 7, as in `routing_log.rs`
//! pages     from version 6 on, as in `pages/format.rs`
//! ```
//!
//! Release 0.1.0 reads version 3. So a cluster writes version 4 only after its level has risen.
//! Only clusters at level 2 have records and pages.

use super::{State, SystemMachine};
use crate::archive;
use crate::limits;
use crate::map::Map;
use crate::system::pages::{PAGES_BYTES_MAX, Pages};
use crate::system::records::{RECORDS_LEVEL, Records};
use crate::system::routing_log::{LOG_BYTES_MAX, RoutingLog};
use crate::system::settings::Settings;
use crate::system::usage::USAGE_BYTES_MAX;
use nearstate_store::Machine as _;
use nearstate_store::consensus::SNAPSHOT_BYTES_MAX;
use nearstate_store::flow::machine::SnapshotError;
use std::sync::Arc;

const MAGIC: [u8; 4] = *b"NSSY";
/// The version of release 0.1.0.
const WITHOUT_SETTINGS: u32 = 3;
const WITH_SETTINGS: u32 = 4;
const WITH_RECORDS: u32 = 5;
const WITH_PAGES: u32 = 6;
const WITH_LOG: u32 = 7;
/// Magic number, version, and checksum of the rest.
const HEADER_BYTES: usize = 12;
// All other parts together are smaller than the pages.
const _: () =
    assert!(LOG_BYTES_MAX + 2 * (PAGES_BYTES_MAX + USAGE_BYTES_MAX) <= SNAPSHOT_BYTES_MAX);

/// What a snapshot holds.
pub(super) struct Contents {
    pub(super) state: State,
    pub(super) settings: Settings,
    pub(super) records: Records,
    pub(super) pages: Pages,
    pub(super) routing_log: RoutingLog,
}

/// Encodes everything before the routing log and the pages.
pub(super) fn encode(machine: &SystemMachine) -> Vec<u8> {
    let SystemMachine { state, settings, records, .. } = machine;
    let (version, texts) = match (settings.level, records.revision()) {
        (0, _) => (WITHOUT_SETTINGS, Vec::new()),
        _ if machine.pages.borrow().revision() > 0 => {
            let has_log = machine.routing_log.borrow().is_used();
            (if has_log { WITH_LOG } else { WITH_PAGES }, vec![settings.encode(), records.encode()])
        }
        (_, 0) => (WITH_SETTINGS, vec![settings.encode()]),
        _ => (WITH_RECORDS, vec![settings.encode(), records.encode()]),
    };
    let mut body = Vec::new();
    for text in texts {
        body.extend_from_slice(&(text.len() as u32).to_le_bytes());
        body.extend_from_slice(&text);
    }
    body.extend_from_slice(&archive::encode(state));
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    if version >= WITH_PAGES {
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    }
    out.extend_from_slice(&body);
    out
}

pub(super) fn decode(snapshot: &[u8]) -> Result<Contents, SnapshotError> {
    let (header, body) = snapshot
        .split_first_chunk::<HEADER_BYTES>()
        .ok_or(SnapshotError::Damaged("it is shorter than its header"))?;
    let word = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i]));
    if header[..4] != MAGIC {
        return Err(SnapshotError::Damaged("it is not a snapshot of a system shard"));
    }
    let version = word(4);
    if !(WITHOUT_SETTINGS..=WITH_LOG).contains(&version) {
        return Err(SnapshotError::Version { found: version, expected: WITH_LOG });
    }
    let mut body = body;
    let mut pages = Pages::default();
    let mut routing_log = RoutingLog::default();
    if version >= WITH_PAGES {
        let mut rest;
        (body, rest) = split_text(body).ok_or("its pages are invalid")?;
        if version == WITH_LOG {
            routing_log = RoutingLog::decode(&mut rest).ok_or("its routing log is invalid")?;
        }
        pages =
            Pages::decode(rest).filter(|it| it.revision() > 0).ok_or("its pages are invalid")?;
    }
    if word(8) != crc32fast::hash(body) {
        return Err(SnapshotError::Damaged("its checksum is wrong"));
    }
    if version == WITHOUT_SETTINGS {
        let (settings, records) = Default::default();
        return Ok(Contents { state: decode_state(body)?, settings, records, pages, routing_log });
    }
    let (settings, rest) =
        split_text(body).ok_or(SnapshotError::Damaged("it is shorter than its settings"))?;
    let settings = Settings::decode(settings)
        .map_err(|_| SnapshotError::Damaged("its settings are invalid"))?;
    if settings.level == 0 {
        return Err(SnapshotError::Damaged("a cluster of level 0 has no settings"));
    }
    if version == WITH_SETTINGS {
        return Ok(Contents {
            state: decode_state(rest)?,
            settings,
            records: Records::default(),
            pages,
            routing_log,
        });
    }
    let (records, state) =
        split_text(rest).ok_or(SnapshotError::Damaged("it is shorter than its records"))?;
    let records = Records::decode(records).ok().filter(|_| settings.level >= RECORDS_LEVEL);
    let records = records.ok_or(SnapshotError::Damaged("its records are invalid"))?;
    Ok(Contents { state: decode_state(state)?, settings, records, pages, routing_log })
}

impl SystemMachine {
    /// Returns the state of a cluster with these settings that is not formed yet, as a snapshot.
    /// The settings are not empty.
    #[must_use]
    pub fn unformed_with(settings: Settings) -> Vec<u8> {
        Self::unformed_with_records(settings, Records::default())
    }

    /// The same with records, if the level of the settings has them.
    #[must_use]
    pub fn unformed_with_records(settings: Settings, records: Records) -> Vec<u8> {
        Self::unformed_with_pages(settings, records, Pages::default())
    }

    /// The same with records and pages.
    #[must_use]
    pub fn unformed_with_pages(settings: Settings, records: Records, pages: Pages) -> Vec<u8> {
        let has_them = settings.level >= RECORDS_LEVEL;
        let (records, pages) = if has_them { (records, pages) } else { Default::default() };
        Self {
            settings,
            records,
            pages: tokio::sync::watch::Sender::new(pages),
            ..Self::new(Arc::new(drop))
        }
        .snapshot()
    }

    /// Reads the map and the settings of a snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged or of a later version.
    pub fn read_snapshot(snapshot: &[u8]) -> Result<(Map, Settings), SnapshotError> {
        decode(snapshot).map(|contents| (contents.state.map, contents.settings))
    }

    /// Reads the records of a snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged or of a later version.
    pub fn read_records(snapshot: &[u8]) -> Result<Records, SnapshotError> {
        decode(snapshot).map(|contents| contents.records)
    }

    /// Reads the pages of a snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged or of a later version.
    pub fn read_pages(snapshot: &[u8]) -> Result<Pages, SnapshotError> {
        decode(snapshot).map(|contents| contents.pages)
    }
}

fn split_text(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = body.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

fn decode_state(body: &[u8]) -> Result<State, SnapshotError> {
    let state: State = archive::decode(body, limits::SNAPSHOT_BYTES_MAX)
        .map_err(|_| SnapshotError::Damaged("its archive is not valid"))?;
    if state.joins.len() > limits::JOINS_KEPT_MAX || state.map.validate().is_err() {
        return Err(SnapshotError::Damaged("its map is not valid"));
    }
    let highest = state.map.members.last().map_or(0, |member| member.id.0);
    if state.map.moves.last().is_some_and(|last| last.number >= state.next_move) {
        return Err(SnapshotError::Damaged("it would give two moves one number"));
    }
    if state.next_id <= highest {
        return Err(SnapshotError::Damaged("it would give out an id twice"));
    }
    if state.next_id.max(state.next_move).max(state.map.epoch.0) > limits::COUNTED_MAX {
        return Err(SnapshotError::Damaged("a counter is higher than any cluster reaches"));
    }
    Ok(state)
}

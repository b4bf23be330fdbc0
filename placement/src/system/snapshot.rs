//! The format of the system shard's snapshots.
//!
//! ```text
//! magic     4 "NSSY"
//! version   4 3 at level 0, else 4
//! checksum  4 of the rest
//! settings  only in version 4: length 4, JSON text
//! state     map, members and ids, as an archive
//! ```
//!
//! Release 0.1.0 reads version 3. So a cluster writes version 4 only after its level has risen.

use super::{State, SystemMachine};
use crate::archive;
use crate::limits;
use crate::map::Map;
use crate::system::settings::Settings;
use nearstate_store::Machine as _;
use nearstate_store::flow::machine::SnapshotError;
use std::sync::Arc;

const MAGIC: [u8; 4] = *b"NSSY";
/// The version of release 0.1.0.
const WITHOUT_SETTINGS: u32 = 3;
const WITH_SETTINGS: u32 = 4;
/// Magic number, version, and checksum of the rest.
const HEADER_BYTES: usize = 12;

pub(super) fn encode(state: &State, settings: &Settings) -> Vec<u8> {
    let state = archive::encode(state);
    let (version, settings) = match settings.level {
        0 => (WITHOUT_SETTINGS, None),
        _ => (WITH_SETTINGS, Some(settings.encode())),
    };
    let mut body = Vec::with_capacity(state.len() + 4 + settings.as_ref().map_or(0, Vec::len));
    if let Some(settings) = settings {
        body.extend_from_slice(&(settings.len() as u32).to_le_bytes());
        body.extend_from_slice(&settings);
    }
    body.extend_from_slice(&state);
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    out.extend_from_slice(&body);
    out
}

pub(super) fn decode(snapshot: &[u8]) -> Result<(State, Settings), SnapshotError> {
    let (header, body) = snapshot
        .split_first_chunk::<HEADER_BYTES>()
        .ok_or(SnapshotError::Damaged("it is shorter than its header"))?;
    let word = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i]));
    if header[..4] != MAGIC {
        return Err(SnapshotError::Damaged("it is not a snapshot of a system shard"));
    }
    let version = word(4);
    if ![WITHOUT_SETTINGS, WITH_SETTINGS].contains(&version) {
        return Err(SnapshotError::Version { found: version, expected: WITH_SETTINGS });
    }
    if word(8) != crc32fast::hash(body) {
        return Err(SnapshotError::Damaged("its checksum is wrong"));
    }
    if version == WITHOUT_SETTINGS {
        return Ok((decode_state(body)?, Settings::default()));
    }
    let (settings, state) =
        split_settings(body).ok_or(SnapshotError::Damaged("it is shorter than its settings"))?;
    let settings = Settings::decode(settings)
        .map_err(|_| SnapshotError::Damaged("its settings are invalid"))?;
    if settings.level == 0 {
        return Err(SnapshotError::Damaged("a cluster of level 0 has no settings"));
    }
    Ok((decode_state(state)?, settings))
}

impl SystemMachine {
    /// Returns the state of a cluster with these settings that is not formed yet, as a snapshot.
    /// The settings are not empty.
    #[must_use]
    pub fn unformed_with(settings: Settings) -> Vec<u8> {
        Self { settings, ..Self::new(Arc::new(drop)) }.snapshot()
    }

    /// Reads the map and the settings of a snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged or of a later version.
    pub fn read_snapshot(snapshot: &[u8]) -> Result<(Map, Settings), SnapshotError> {
        decode(snapshot).map(|(state, settings)| (state.map, settings))
    }
}

fn split_settings(body: &[u8]) -> Option<(&[u8], &[u8])> {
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

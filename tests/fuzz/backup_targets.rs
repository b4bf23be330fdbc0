//! Fuzz targets of backups: the file, the states in it, and the messages that fetch them.

use crate::engine::Target;
use crate::{seal, store_targets};
use nearstate_placement::messages::backup::{BackupAnswer, BackupRequest, CopiedShard};
use nearstate_placement::messages::backup_file::{
    BackupFacts, BackupReader, BackupWriter, ShardFacts,
};
use nearstate_placement::system::settings::{Settings, SettingsVersion};
use nearstate_store::flow::first_state::{CopyFacts, FirstState};
use nearstate_store::{LogIndex, Machine, SlotSet, encode_batch};
use std::collections::BTreeMap;
use std::io::Cursor;

type Samples = Vec<(&'static str, Vec<u8>)>;

/// A backup's file.
pub(crate) const BACKUPS: Target = Target {
    name: "backups",
    samples: backup_samples,
    is_fresh: false,
    read: read_backup,
    seal: seal::backup,
};

fn state() -> Vec<u8> {
    let mut machine = store_targets::machine();
    machine.apply(LogIndex(1), &encode_batch(&store_targets::batch()));
    machine.snapshot()
}

fn backup_samples() -> Samples {
    let versions = vec![SettingsVersion::default()];
    let settings = Settings { level: 1, versions, ..Settings::default() };
    let facts = BackupFacts { cluster: "c".into(), slots: 16, settings, ..BackupFacts::default() };
    let empty = BackupWriter::begin(Vec::new()).unwrap().finish(facts.clone()).unwrap().0;
    let mut one = BackupWriter::begin(Vec::new()).unwrap();
    let shard = ShardFacts { shard: 1, slots: (0..16).collect(), ..ShardFacts::default() };
    one.add(shard, &state()).unwrap();
    vec![("empty", empty), ("one", one.finish(facts).unwrap().0)]
}

fn read_backup(bytes: &[u8]) -> bool {
    let Ok(mut file) = BackupReader::open(Cursor::new(bytes)) else { return false };
    for place in 0..file.facts().shards.len() {
        if let Ok(state) = file.state(place) {
            assert_eq!(state.len() as u64, file.facts().shards[place].bytes);
        }
    }
    true
}

/// The copy of a shard, with which a shard of a new cluster starts.
pub(crate) const STATE_COPIES: Target = Target {
    name: "state-copies",
    samples: || vec![("five", state())],
    is_fresh: false,
    read: read_copy,
    seal: seal::snapshot,
};

fn read_copy(bytes: &[u8]) -> bool {
    let facts = CopyFacts::read(bytes);
    let mut first = FirstState::new(SlotSet::all(16), 64, &[], 1_000);
    if first.add(bytes).is_err() {
        return false;
    }
    let entries = first.entries();
    assert!(facts.is_ok_and(|facts| facts.entries == entries));
    let Ok(state) = first.finish() else { return false };
    // The machine refuses keys that occur twice.
    store_targets::machine().install(&state).is_ok()
}

/// Requests of a backup, and the answers of nodes. The first byte of an input says which it is.
pub(crate) const BACKUP_MESSAGES: Target = Target {
    name: "backup-messages",
    samples: message_samples,
    is_fresh: false,
    read: |bytes| match bytes.split_first() {
        Some((b'?', message)) => BackupRequest::decode(message)
            .is_ok_and(|request| BackupRequest::decode(&request.encode()) == Ok(request)),
        Some((b'!', message)) => BackupAnswer::decode(message.to_vec())
            .is_ok_and(|answer| BackupAnswer::decode(answer.clone().encode()) == Ok(answer)),
        _ => false,
    },
    seal: seal::nothing,
};

fn message_samples() -> Samples {
    let request = |request: BackupRequest| [b"?", &*request.encode()].concat();
    let answer = |answer: BackupAnswer| [b"!", &*answer.encode()].concat();
    let first_values = BTreeMap::from([("steer-seed".to_owned(), u64::MAX)]);
    let copied = CopiedShard { copy: 5, bytes: 9, log_index: 4, first_values };
    vec![
        ("copy", request(BackupRequest::CopyShard { shard: 1 })),
        ("next", request(BackupRequest::CopyPart { copy: 5, from: 7 })),
        ("copied", answer(BackupAnswer::Copied(copied))),
        ("part", answer(BackupAnswer::Part(vec![1, 2, 3]))),
        ("refused", answer(BackupAnswer::Refused("not the owner".to_owned()))),
    ]
}

//! The files of the settings that this node has, in its memory and on its disk. The edge.
//!
//! **Invariant:** A file from the disk is used only if it has its digest. Test:
//! `files_survive_a_restart_unless_they_are_damaged_or_unused`.

use crate::config::files::{Digest, FILE_BYTES_MAX, FileContent};
use crate::service::messages::file_transfer::{FileMessage, FilePart, PartialFile};
use nearstate_store::Time;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::files::Files as _;
use nearstate_store::host::world;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// How long a file that no version names waits for its version.
const UNUSED_MS_MAX: u64 = 120_000;
/// Most files in memory besides those in force. The oldest one makes room.
const SPARE_FILES_MAX: usize = 8192;
/// Most bytes of these files.
const SPARE_BYTES_MAX: usize = 4 * FILE_BYTES_MAX;
/// Most unfinished files from clients. The oldest one makes room.
const UPLOADS_MAX: usize = 4;

/// The files of one node. All methods but [`Shelf::in_memory`] may take long.
#[derive(Debug, Default)]
pub(crate) struct Shelf {
    /// A simulated node has none. The lock lets one thread at a time change it.
    directory: OnceLock<Mutex<PathBuf>>,
    memory: Mutex<Memory>,
    uploads: Mutex<VecDeque<PartialFile>>,
}

#[derive(Debug, Default)]
struct Memory {
    files: BTreeMap<Digest, Held>,
    in_force: BTreeSet<Digest>,
}

#[derive(Debug)]
struct Held {
    content: FileContent,
    used: Time,
    is_saved: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values are complete after every statement.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Memory {
    fn insert(&mut self, content: FileContent, is_saved: bool) {
        let mut bytes = content.text().len();
        let spare = self.files.iter().filter(|(digest, _)| !self.in_force.contains(digest));
        let mut spare: Vec<_> = spare.map(|(digest, held)| (held.used, *digest)).collect();
        spare.sort_unstable();
        for (count, (_, digest)) in spare.iter().rev().enumerate() {
            bytes += self.files[digest].content.text().len();
            if count >= SPARE_FILES_MAX || bytes > SPARE_BYTES_MAX {
                self.files.remove(digest);
            }
        }
        self.files.insert(content.digest(), Held { content, used: boot_now(), is_saved });
    }
}

impl Shelf {
    /// Names the directory, which is created with its first file.
    pub(crate) fn place_in(&self, directory: PathBuf) {
        self.directory.get_or_init(|| Mutex::new(directory));
    }

    pub(crate) fn in_memory(&self, digest: Digest) -> Option<FileContent> {
        let mut memory = lock(&self.memory);
        let held = memory.files.get_mut(&digest)?;
        held.used = boot_now();
        Some(held.content.clone())
    }

    /// Returns a file from the memory or the disk.
    pub(crate) fn get(&self, digest: Digest) -> Option<FileContent> {
        self.in_memory(digest).or_else(|| {
            let directory = lock(self.directory.get()?);
            let read = world::files(&directory, false)
                .and_then(|mut files| files.read(&digest.to_string(), FILE_BYTES_MAX as u64));
            let content = FileContent::verified(digest, &read.ok()?)?;
            lock(&self.memory).insert(content.clone(), true);
            Some(content)
        })
    }

    /// Keeps a file in memory.
    pub(crate) fn put(&self, content: FileContent) {
        if self.in_memory(content.digest()).is_none() {
            lock(&self.memory).insert(content, false);
        }
    }

    /// Takes a part from a client, and returns the answer. `None` if the digest turns out wrong.
    pub(crate) fn receive(&self, part: &FilePart) -> Option<FileMessage> {
        if self.in_memory(part.digest).is_none() {
            let mut uploads = lock(&self.uploads);
            let begun = uploads.iter().position(|file| file.digest == part.digest);
            let begun = begun.and_then(|at| uploads.remove(at));
            let mut file = begun.unwrap_or_else(|| PartialFile::new(part.digest));
            file.add(part);
            if let Some(question) = file.question() {
                uploads.push_front(file);
                uploads.truncate(UPLOADS_MAX);
                return Some(question);
            }
            self.put(file.finish()?);
        }
        Some(FileMessage::Held(part.digest))
    }

    /// Writes a file to the disk, unless it is there.
    pub(crate) fn save(&self, content: &FileContent) -> Result<(), String> {
        let Some(directory) = self.directory.get().map(lock) else { return Ok(()) };
        if lock(&self.memory).files.get(&content.digest()).is_some_and(|held| held.is_saved) {
            return Ok(());
        }
        let name = content.digest().to_string();
        let write = || -> io::Result<()> {
            let mut files = world::files(&directory, true)?;
            files.create("unfinished", 0)?;
            files.write("unfinished", 0, content.text().as_bytes())?;
            files.sync("unfinished")?;
            files.rename("unfinished", &name)?;
            files.sync_names()
        };
        write().map_err(|error| format!("{}: {error}", directory.display()))?;
        lock(&self.memory).insert(content.clone(), true);
        Ok(())
    }

    /// Forgets the files that were not used lately. Those in force stay, and `kept` on the disk.
    pub(crate) fn sweep(&self, now: Time, in_force: BTreeSet<Digest>, mut kept: BTreeSet<Digest>) {
        let directory = self.directory.get().map(lock);
        let mut memory = lock(&self.memory);
        let is_recent = |held: &Held| now < held.used.plus_ms(UNUSED_MS_MAX);
        memory.files.retain(|digest, held| in_force.contains(digest) || is_recent(held));
        kept.extend(memory.files.keys().chain(&in_force));
        memory.in_force = in_force;
        drop(memory);
        let Some(directory) = directory else { return };
        for name in world::names(&directory).unwrap_or_default() {
            if name.parse().is_ok_and(|digest: Digest| !kept.contains(&digest)) {
                // The next sweep tries again.
                let _ = world::files(&directory, false).and_then(|mut all| all.remove(&name));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_survive_a_restart_unless_they_are_damaged_or_unused() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().join("files");
        let start = || {
            let shelf = Shelf::default();
            shelf.place_in(directory.clone());
            shelf
        };
        let all = ["in force", "earlier", "unused", "damaged"].map(FileContent::new);
        let digests @ [in_force, earlier, _, damaged] = all.each_ref().map(FileContent::digest);
        let shelf = start();
        all.iter().for_each(|content| shelf.save(content).unwrap());
        std::fs::write(directory.join(damaged.to_string()), "other").unwrap();
        for (wait_ms, has_unused) in [(0, true), (UNUSED_MS_MAX, false)] {
            shelf.sweep(boot_now().plus_ms(wait_ms), [in_force].into(), [earlier, damaged].into());
            let found = digests.map(|digest| start().get(digest).is_some());
            assert_eq!(found, [true, true, has_unused, false]);
        }
    }
}

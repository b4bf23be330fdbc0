//! A model of a disk with a page cache, for tests and simulations.
//!
//! A crash loses unsynced data, in part and out of order. A failed sync loses its data, and the
//! next sync succeeds. The disk can be full.

use crate::host::files::{Files, ReadFiles};
use crate::splitmix::splitmix64;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bytes that are written atomically.
const SECTOR: usize = 512;

/// A small random number generator. Equal seeds give equal runs.
#[derive(Clone, Debug)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        splitmix64(&mut self.0)
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Cut(usize),
}

impl Change {
    fn make(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Cut(length) => bytes.resize(*length, 0),
            Self::Write(at, new) => put(bytes, *at, new),
        }
    }
}

fn put(bytes: &mut Vec<u8>, at: usize, new: &[u8]) {
    if bytes.len() < at + new.len() {
        bytes.resize(at + new.len(), 0);
    }
    bytes[at..at + new.len()].copy_from_slice(new);
}

#[derive(Clone, Debug, Default)]
struct Node {
    cache: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
    reserved: usize,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String, u64),
}

impl NameChange {
    fn make(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Link(name, id) => drop(names.insert(name.clone(), *id)),
            Self::Unlink(name) => drop(names.remove(name)),
            Self::Rename(from, to, id) => {
                names.remove(from);
                names.insert(to.clone(), *id);
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Inner {
    random: Random,
    nodes: BTreeMap<u64, Node>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    name_changes: Vec<NameChange>,
    /// Operations until all operations fail.
    pub(crate) budget: Option<u64>,
    /// Probability in percent that a sync fails.
    pub(crate) sync_failures: u64,
    /// Capacity in bytes.
    pub(crate) room: usize,
    /// Whether syncs report success without writing anything.
    pub(crate) ignores_syncs: bool,
    /// Whether room can be reserved.
    pub(crate) reserves: bool,
}

/// One directory on a modelled disk. Clones refer to the same disk.
#[derive(Clone, Debug)]
pub struct ModelDisk(Arc<Mutex<Inner>>);

impl ModelDisk {
    /// Returns an empty disk without a size limit. The seed decides which data a crash leaves.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            random: Random(seed),
            nodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            name_changes: Vec::new(),
            budget: None,
            sync_failures: 0,
            room: usize::MAX,
            reserves: true,
            ignores_syncs: false,
        })))
    }

    /// Returns an independent disk with the same files, synced or not.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    /// Sets the capacity in bytes, and the percentage of syncs that fail.
    pub fn limit(&self, room: usize, sync_failures: u64) {
        let mut inner = self.lock();
        (inner.room, inner.sync_failures) = (room, sync_failures);
    }

    /// Flips a random bit in a file. Returns `false` if all files are empty.
    pub fn damage(&self) -> bool {
        let mut inner = self.lock();
        let inner = &mut *inner;
        let full: Vec<u64> = inner
            .names
            .values()
            .copied()
            .filter(|id| !inner.nodes[id].durable.is_empty())
            .collect();
        if full.is_empty() {
            return false;
        }
        let id = full[inner.random.below(full.len() as u64) as usize];
        let Some(node) = inner.nodes.get_mut(&id) else { return false };
        let at = inner.random.below(node.durable.len() as u64) as usize;
        node.durable[at] ^= 1 << inner.random.below(8);
        node.cache = node.durable.clone();
        true
    }

    /// Returns a disk with these files.
    #[cfg(test)]
    pub(crate) fn with(files: &BTreeMap<String, Vec<u8>>) -> Self {
        let disk = Self::new(0);
        {
            let mut inner = disk.lock();
            for (id, (name, bytes)) in (0..).zip(files) {
                let cache = bytes.clone();
                let durable = bytes.clone();
                inner.nodes.insert(id, Node { cache, durable, ..Node::default() });
                inner.names.insert(name.clone(), id);
                inner.durable_names.insert(name.clone(), id);
            }
        }
        disk
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all files as a process sees them.
    #[cfg(test)]
    pub(crate) fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let inner = self.lock();
        let file = |(name, id): (&String, &u64)| (name.clone(), inner.nodes[id].cache.clone());
        inner.names.iter().map(file).collect()
    }

    /// Simulates a power failure and a restart of the host.
    pub fn crash(&self) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        inner.budget = None;
        let random = &mut inner.random;
        for node in inner.nodes.values_mut() {
            let keep = [0, 50, 100][random.below(3) as usize];
            let longer = random.percent(30);
            for change in core::mem::take(&mut node.pending) {
                match change {
                    Change::Cut(_) if !random.percent(50) => {}
                    Change::Cut(_) => change.make(&mut node.durable),
                    Change::Write(at, bytes) => {
                        let mut from = 0;
                        while from < bytes.len() {
                            let to = bytes.len().min(from + SECTOR - (at + from) % SECTOR);
                            if random.percent(keep) {
                                put(&mut node.durable, at + from, &bytes[from..to]);
                            } else if longer && node.durable.len() < at + to {
                                node.durable.resize(at + to, 0);
                            }
                            from = to;
                        }
                    }
                }
            }
            node.cache = node.durable.clone();
        }
        // Renames reach the disk either in order or independently. Both cases occur.
        let prefix = random.percent(50).then(|| random.below(inner.name_changes.len() as u64 + 1));
        for (place, change) in (0..).zip(core::mem::take(&mut inner.name_changes)) {
            if prefix.map_or_else(|| random.percent(50), |end| place < end) {
                change.make(&mut inner.durable_names);
            }
        }
        inner.names = inner.durable_names.clone();
    }

    /// Simulates a restart of the process only. The page cache survives.
    pub fn restart(&self) {
        self.lock().budget = None;
    }
}

impl Inner {
    fn spend(&mut self) -> io::Result<()> {
        match &mut self.budget {
            Some(0) => Err(io::Error::other("the power is gone")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn node(&mut self, name: &str) -> io::Result<&mut Node> {
        let id = self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.nodes.get_mut(id).expect("names lead to files"))
    }

    fn used(&self) -> usize {
        let used = |id: &u64| self.nodes[id].cache.len().max(self.nodes[id].reserved);
        self.names.values().map(used).sum()
    }

    fn name(&mut self, change: NameChange) {
        change.make(&mut self.names);
        self.name_changes.push(change);
    }
}

impl ReadFiles for ModelDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let mut inner = self.lock();
        inner.spend()?;
        Ok(inner.names.keys().cloned().collect())
    }

    fn read(&mut self, name: &str, most: u64) -> io::Result<Vec<u8>> {
        let mut inner = self.lock();
        inner.spend()?;
        let bytes = inner.node(name)?.cache.clone();
        if bytes.len() as u64 > most { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
    }
}

impl Files for ModelDisk {
    fn create(&mut self, name: &str, room: u64) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        let id = inner.nodes.len() as u64;
        inner.nodes.insert(id, Node::default());
        inner.name(NameChange::Link(name.to_owned(), id));
        drop(inner);
        self.reserve(name, room)
    }

    fn reserve(&mut self, name: &str, room: u64) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        if !inner.reserves {
            return Ok(());
        }
        let used = inner.used();
        let all = inner.room;
        let node = inner.node(name)?;
        let has = node.cache.len().max(node.reserved);
        if (room as usize).saturating_sub(has) > all.saturating_sub(used) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        node.reserved = node.reserved.max(room as usize);
        Ok(())
    }

    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        let used = inner.used();
        let all = inner.room;
        let node = inner.node(name)?;
        let has = node.cache.len().max(node.reserved);
        let fits = has.saturating_add(all.saturating_sub(used)).saturating_sub(at as usize);
        let whole = bytes.len() <= fits;
        let bytes = &bytes[..bytes.len().min(fits)];
        let change = Change::Write(at as usize, bytes.to_vec());
        change.make(&mut node.cache);
        node.pending.push(change);
        if whole { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn cut(&mut self, name: &str, length: u64) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        let node = inner.node(name)?;
        let change = Change::Cut(length as usize);
        change.make(&mut node.cache);
        node.pending.push(change);
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        if inner.ignores_syncs {
            return Ok(());
        }
        let chance = inner.sync_failures;
        let fails = inner.random.percent(chance);
        let node = inner.node(name)?;
        let pending = core::mem::take(&mut node.pending);
        if fails {
            // The unsynced data is lost, but the cache still contains it.
            return Err(io::Error::other("a sync failed"));
        }
        pending.iter().for_each(|change| change.make(&mut node.durable));
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        let id = *inner.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        inner.name(NameChange::Rename(from.to_owned(), to.to_owned(), id));
        Ok(())
    }

    fn link(&mut self, name: &str, second: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        let id = *inner.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        if inner.names.contains_key(second) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        inner.name(NameChange::Link(second.to_owned(), id));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        if inner.names.contains_key(name) {
            inner.name(NameChange::Unlink(name.to_owned()));
        }
        Ok(())
    }

    fn sync_names(&mut self) -> io::Result<()> {
        let mut inner = self.lock();
        inner.spend()?;
        for change in core::mem::take(&mut inner.name_changes) {
            change.make(&mut inner.durable_names);
        }
        Ok(())
    }
}

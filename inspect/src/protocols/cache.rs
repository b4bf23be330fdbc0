//! A few reusable values, each derived from one message. The least recently used one gives way.

use crate::input::Direction;

/// Names a message among all flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) cache_id: u64,
    pub(super) direction: Direction,
    pub(super) offset: u64,
    pub(super) head_bytes: u32,
}

#[derive(Clone, Copy, Default)]
struct Tag {
    key: Option<Key>,
    used_at: u64,
}

pub(super) struct Cache<T> {
    tags: Box<[Tag]>,
    values: Box<[T]>,
    clock: u64,
}

/// A place in a [`Cache`].
pub(super) struct Place {
    pub(super) index: usize,
    /// Whether the value is that of the key. Otherwise the caller must fill it.
    pub(super) is_hit: bool,
}

impl<T> Cache<T> {
    pub(super) fn new(count: usize, new: impl Fn() -> T) -> Self {
        let values = (0..count).map(|_| new()).collect();
        Self { tags: vec![Tag::default(); count].into(), values, clock: 0 }
    }

    /// Finds the place of a key, or gives it one.
    pub(super) fn claim(&mut self, key: Key) -> Place {
        let hit = self.tags.iter().position(|tag| tag.key == Some(key));
        let oldest = || (0..self.tags.len()).min_by_key(|&index| self.tags[index].used_at);
        let index = hit.or_else(oldest).unwrap_or(0);
        self.clock += 1;
        self.tags[index] = Tag { key: Some(key), used_at: self.clock };
        Place { index, is_hit: hit.is_some() }
    }

    /// Makes a place the next to give way, so that finished messages displace no others.
    pub(super) fn release(&mut self, index: usize) {
        self.tags[index] = Tag::default();
    }

    pub(super) fn get(&self, index: usize) -> &T {
        &self.values[index]
    }

    pub(super) fn get_mut(&mut self, index: usize) -> &mut T {
        &mut self.values[index]
    }
}

//! Doubly linked lists that share one allocation. Each change takes constant time.

use core::ops::{Index, IndexMut};

/// The place of a value. It stays the same until the value is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place(usize);

/// The ends of one list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct List {
    first: Option<Place>,
    last: Option<Place>,
    len: usize,
}

impl List {
    pub(super) const fn first(&self) -> Option<Place> {
        self.first
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }
}

#[derive(Debug)]
struct Node<T> {
    /// `None` if the place is free.
    value: Option<T>,
    before: Option<Place>,
    after: Option<Place>,
}

/// The values of several lists.
#[derive(Debug)]
pub(super) struct Lists<T> {
    nodes: Vec<Node<T>>,
    free: Vec<Place>,
}

impl<T> Lists<T> {
    /// Allocates room for this number of values. The caller keeps to it.
    pub(super) fn with_capacity(values: usize) -> Self {
        Self { nodes: Vec::with_capacity(values), free: Vec::with_capacity(values) }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.nodes.iter_mut().filter_map(|node| node.value.as_mut())
    }

    /// Returns the number of values in all lists.
    pub(super) const fn len(&self) -> usize {
        self.nodes.len() - self.free.len()
    }

    /// Adds a value to the end of a list.
    pub(super) fn push(&mut self, list: &mut List, value: T) -> Place {
        let place = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node { value: None, before: None, after: None });
            Place(self.nodes.len() - 1)
        });
        self.nodes[place.0].value = Some(value);
        self.link(list, place);
        place
    }

    /// Removes a value from its list.
    pub(super) fn remove(&mut self, list: &mut List, place: Place) -> Option<T> {
        self.unlink(list, place);
        self.free.push(place);
        self.nodes[place.0].value.take()
    }

    /// Removes the first value of a list.
    pub(super) fn pop(&mut self, list: &mut List) -> Option<T> {
        self.remove(list, list.first?)
    }

    /// Iterates over the places of a list.
    pub(super) fn places(&self, list: &List) -> impl Iterator<Item = Place> {
        core::iter::successors(list.first, |place| self.after(*place))
    }

    /// Returns the next place in the same list.
    pub(super) fn after(&self, place: Place) -> Option<Place> {
        self.nodes[place.0].after
    }

    /// Adds a value that is in no list to the end of a list.
    pub(super) fn link(&mut self, list: &mut List, place: Place) {
        let node = &mut self.nodes[place.0];
        (node.before, node.after) = (list.last, None);
        match list.last.replace(place) {
            Some(before) => self.nodes[before.0].after = Some(place),
            None => list.first = Some(place),
        }
        list.len += 1;
    }

    /// Takes a value out of its list. It keeps its place.
    pub(super) fn unlink(&mut self, list: &mut List, place: Place) {
        let Node { before, after, .. } = self.nodes[place.0];
        match before {
            Some(before) => self.nodes[before.0].after = after,
            None => list.first = after,
        }
        match after {
            Some(after) => self.nodes[after.0].before = before,
            None => list.last = before,
        }
        list.len -= 1;
    }
}

impl<T> Index<Place> for Lists<T> {
    type Output = T;

    fn index(&self, place: Place) -> &T {
        self.nodes[place.0].value.as_ref().expect("a place is not used after its removal")
    }
}

impl<T> IndexMut<Place> for Lists<T> {
    fn index_mut(&mut self, place: Place) -> &mut T {
        self.nodes[place.0].value.as_mut().expect("a place is not used after its removal")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_behave_like_vectors_and_reuse_their_places() {
        let mut values = Lists::with_capacity(16);
        let mut lists = [List::default(); 2];
        let mut models: [Vec<(Place, u64)>; 2] = Default::default();
        for step in 0..2000 {
            let random = nearstate_store::fnv::fnv(format!("{step} of many")) as usize >> 8;
            let list = &mut lists[random % 2];
            let model = &mut models[random % 2];
            if values.len() < 16 && (random >> 1) % 5 < 3 {
                model.push((values.push(list, step), step));
            } else if !model.is_empty() {
                let (place, value) = model.remove((random >> 8) % model.len());
                assert_eq!(values.remove(list, place), Some(value));
            }
            let found: Vec<_> = values.places(list).map(|place| (place, values[place])).collect();
            assert_eq!((&found, list.len()), (&*model, model.len()));
        }
        assert_eq!(values.nodes.len(), 16);
    }
}

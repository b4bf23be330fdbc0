//! The place of a watch in the lists of drops or alerts that the nodes keep.

use super::{Gaps, Watch};
use nearstate_control::{DropCursor, LIST_MAX};
use nearstate_store::host::clock::wall_ms;

/// The place up to which items have been printed.
pub(super) struct Place {
    cursor: Option<DropCursor>,
    /// When the watch began, in milliseconds since 1970.
    began_ms: u64,
    /// The nodes without an answer in the last round. The cursor may have no place for them.
    silent: Vec<String>,
}

impl Place {
    pub(super) fn begin() -> Self {
        Self { cursor: None, began_ms: wall_ms(), silent: Vec::new() }
    }

    pub(super) const fn is_first(&self) -> bool {
        self.cursor.is_none()
    }

    pub(super) fn cursor(&self) -> DropCursor {
        self.cursor.clone().unwrap_or_default()
    }

    /// Returns the number of items to ask for. A script that waits must not get one of yesterday.
    pub(super) const fn limit(&self, watch: &Watch<'_>) -> usize {
        if self.is_first() && !watch.options.once { 0 } else { LIST_MAX }
    }

    /// Whether a listed item is from before the watch.
    pub(super) fn is_old(&self, node: &String, at_ms: u64) -> bool {
        self.silent.contains(node) && at_ms < self.began_ms
    }

    /// Moves behind a list. Returns the nodes that the list lacks.
    pub(super) fn advance(
        &mut self,
        next: DropCursor,
        silent: Vec<String>,
        old: &[String],
    ) -> Gaps {
        let mut gaps = Gaps::default();
        gaps.add(&silent, old);
        (self.cursor, self.silent) = (Some(next), silent);
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_silent_adds_only_items_since_the_start_of_the_watch() {
        let [silent, heard] = ["n1", "n2"].map(str::to_owned);
        let view = Place { cursor: None, began_ms: 5_000, silent: vec![silent.clone()] };
        assert!(view.is_old(&silent, 4_999) && !view.is_old(&silent, 5_000));
        assert!(!view.is_old(&heard, 4_999), "the cursor decides, even if the clock was set back");
    }
}

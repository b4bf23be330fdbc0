//! Writes the lines in which two documents differ.
//!
//! It calls one algorithm directly, because `similar::TextDiff` links all of them many times over.

use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::group_diff_ops;
use similar::udiff::UnifiedHunkHeader;
use std::time::{Duration, Instant};

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;

/// Returns the difference of an old and a new text in the unified format, or nothing if they have
/// the same lines. After the timeout it settles for a longer difference.
#[must_use]
pub fn unified_diff(names: [&str; 2], texts: [&str; 2], timeout: Option<Duration>) -> String {
    let [old, new] = texts.map(|text| text.lines().collect::<Vec<_>>());
    let mut steps = Compact::new(Replace::new(Capture::new()), &old, &new);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    let Ok(()) = myers::diff_deadline(&mut steps, &old, 0..old.len(), &new, 0..new.len(), deadline);
    let mut text = String::new();
    for hunk in group_diff_ops(steps.into_inner().into_inner().into_ops(), CONTEXT_LINES) {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        for line in hunk.iter().flat_map(|step| step.iter_changes(&old, &new)) {
            text += &format!("{}{}\n", line.tag(), line.value());
        }
    }
    if text.is_empty() { text } else { format!("--- {}\n+++ {}\n{text}", names[0], names[1]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_that_of_the_library() {
        let old: String = (0..30).map(|line| format!("line {line}\n")).collect();
        for new in [&*old, "", &old.replace("7\n", "7\nmore\n"), &old.replace("e 2", "e two")] {
            let expected = similar::TextDiff::from_lines(&*old, new);
            let expected = expected.unified_diff().header("a", "b").to_string();
            assert_eq!(unified_diff(["a", "b"], [&old, new], None), expected);
        }
    }
}

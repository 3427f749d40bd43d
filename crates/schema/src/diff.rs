//! Compares two schemas line by line.

use std::time::{Duration, Instant};

use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};

/// After this time, the rest of the result is correct but not minimal.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The unchanged lines around a change, which must reach the name of its field.
const CONTEXT_LINES: usize = 6;

/// A line of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiffLine {
    /// `-`, `+` or a blank.
    pub sign: char,
    /// Its number in the old text, from 1.
    pub old: Option<usize>,
    /// Its number in the new text.
    pub new: Option<usize>,
    /// Without the line ending.
    pub text: String,
}

/// The hunks of changed lines with their context. Empty if the texts have the same lines.
pub fn diff(old: &str, new: &str) -> Vec<Vec<DiffLine>> {
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());
    let operations = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + TIMEOUT));
    let hunks = group_diff_ops(operations, CONTEXT_LINES).into_iter().map(|hunk| {
        let changes = hunk.iter().flat_map(|operation| operation.iter_changes(&old, &new));
        Vec::from_iter(changes.map(|change| DiffLine {
            sign: match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            },
            old: change.old_index().map(|index| index + 1),
            new: change.new_index().map(|index| index + 1),
            text: change.value().to_owned(),
        }))
    });
    hunks.collect()
}

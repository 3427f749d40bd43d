//! Keeps the repository's generated files equal to what the code says.

use std::fs;

use crate::cache;

/// With this environment variable, a test writes its generated file or recording before it compares.
pub const SWITCH: &str = "MILENA_REGENERATE";

/// Whether [`SWITCH`] is set.
#[must_use]
pub fn is_regenerating() -> bool {
    std::env::var_os(SWITCH).is_some()
}

/// Compares a file of the repository with `text`.
///
/// # Panics
/// When the file is out of date.
#[track_caller]
pub fn assert_current(file: &str, text: &str) {
    let path = cache::repository().join(file);
    if is_regenerating() {
        fs::write(&path, text).expect("the file can be written");
    }

    let committed = fs::read_to_string(&path).unwrap_or_default();
    let difference = committed.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(committed == text, "{file} is out of date; run `cargo xtask regenerate`: {difference:?}");
}

/// Text as the cell of a Markdown table. Outside of code, the signs that Markdown would act on are escaped.
#[must_use]
pub fn cell(text: &str) -> String {
    let mut cell = String::new();
    let mut is_code = false;
    for c in text.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        is_code ^= c == '`';
        if c == '|' || (!is_code && "*<[\\".contains(c)) {
            cell.push('\\');
        }
        cell.push(c);
    }
    cell
}

//! Keeps a generated page of the manual equal to what the code says.

use std::fs;

use crate::cache;

/// Compares a file of the repository with `text`. With `UPDATE_REFERENCE=1`, it writes the file instead.
///
/// # Panics
/// When the file is out of date.
#[track_caller]
pub fn assert_current(file: &str, text: &str) {
    let path = cache::repository().join(file);
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, text).expect("the page can be written");
    }

    let committed = fs::read_to_string(&path).unwrap_or_default();
    let difference = committed.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(committed == text, "{file} is out of date; regenerate it with UPDATE_REFERENCE=1: {difference:?}");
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

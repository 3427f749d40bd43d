//! The part of a plan that shows what each pattern matches.

use milena_cli::output::{Output, Table};
use milena_operations::abbreviate;
use milena_operations::mirror::PatternMatch;
use serde_json::{Value, json};

/// Prints a table if there are patterns. Returns the value for the command's document, which has all names.
pub(super) fn show(output: Output, patterns: &[PatternMatch]) -> Value {
    let mut table = Table::new(["flag", "pattern", "matches", "names"]);
    for PatternMatch { flag, pattern, names, .. } in patterns {
        let shown = if output.is_table() { json!(abbreviate(names)) } else { json!(names) };
        table.row([json!(flag), json!(pattern), json!(names.len()), shown]);
    }

    if output.is_table() && !patterns.is_empty() {
        output.table(&table);
    }
    table.value()
}

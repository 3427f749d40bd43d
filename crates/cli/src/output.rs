//! Command output as a table, JSON or YAML.
//!
//! A command supplies rows of JSON values under named columns, or a single value, and all three formats render the same
//! data. The keys and types in JSON and YAML are stable; the table layout may change.

mod cell;
mod progress;
mod records;
mod yaml;

use std::io::{self, IsTerminal, Write as _};
use std::sync::OnceLock;

use comfy_table::CellAlignment;
use milena_config::secrets::redact;
pub use milena_operations::escape::{escape, escape_except_layout, needs_escape};
use milena_operations::time;
use serde_json::{Map, Value};

pub use self::cell::{Cell, column_width};
pub use self::progress::Progress;
pub use self::records::RecordOutput;
use self::yaml::yaml;
pub use self::yaml::yaml_file;

/// The start of a warning.
pub const WARNING_PREFIX: &str = "milena: warning: ";
/// Turns each message on standard error into a line of a structured log.
pub static ERROR_FORMAT: OnceLock<fn(&str) -> String> = OnceLock::new();

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// A human-readable table.
    #[default]
    Table,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
}

/// Prints a command's results in the selected format.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
    colours: bool,
}

/// Rows of values under named columns.
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    columns: Vec<&'static str>,
    /// Number of leading columns in the text table. JSON and YAML have all columns.
    shown: usize,
    rows: Vec<Vec<Value>>,
    byte_columns: &'static [&'static str],
    /// The headings of these two kinds leave out the `_ms` of their names.
    age_columns: &'static [&'static str],
    time_columns: &'static [&'static str],
}

impl Table {
    /// An empty table. A column's name is its key in JSON; its heading is the name in capitals.
    pub fn new(columns: impl Into<Vec<&'static str>>) -> Self {
        let columns = columns.into();
        Self { shown: columns.len(), columns, rows: Vec::new(), byte_columns: &[], age_columns: &[], time_columns: &[] }
    }

    /// Adds columns that appear only in JSON and YAML.
    #[must_use]
    pub fn with_hidden_columns(mut self, columns: &[&'static str]) -> Self {
        self.columns.extend(columns);
        self
    }

    /// Shows these columns with binary units in the text table.
    #[must_use]
    pub fn with_byte_columns(self, byte_columns: &'static [&'static str]) -> Self {
        Self { byte_columns, ..self }
    }

    /// Shows these columns of milliseconds as ages, such as `6d`, in the text table.
    #[must_use]
    pub fn with_age_columns(self, age_columns: &'static [&'static str]) -> Self {
        Self { age_columns, ..self }
    }

    /// Shows these columns of timestamps relative to now, such as `6d ago`, in the text table.
    #[must_use]
    pub fn with_time_columns(self, time_columns: &'static [&'static str]) -> Self {
        Self { time_columns, ..self }
    }

    /// Sorts the rows by a numeric column, with nulls last.
    #[must_use]
    pub fn sorted_descending(mut self, column: &str) -> Self {
        let index = self.columns.iter().position(|name| *name == column).expect("the caller has defined the column");
        let key = |row: &[Value]| row[index].as_f64().unwrap_or(f64::MIN);
        self.rows.sort_by(|one, other| key(other).total_cmp(&key(one)));
        self
    }

    /// Adds a row with a value for each column.
    pub fn row(&mut self, values: impl Into<Vec<Value>>) {
        let values = values.into();
        assert_eq!(values.len(), self.columns.len(), "a row has a value for each of {:?}", self.columns);
        self.rows.push(values);
    }

    /// The values of a column.
    pub fn column(&self, name: &str) -> impl Iterator<Item = &Value> {
        let index = self.columns.iter().position(|column| *column == name);
        self.rows.iter().filter_map(move |row| row.get(index?))
    }

    /// The rows as a JSON array of objects.
    pub fn value(&self) -> Value {
        let object = |row: &Vec<Value>| -> Map<String, Value> {
            self.columns.iter().map(|name| (*name).to_owned()).zip(row.iter().cloned()).collect()
        };
        self.rows.iter().map(|row| Value::Object(object(row))).collect()
    }

    /// Renders the text table with numbers right-aligned. Ends with a line feed.
    pub fn text(&self, colours: bool) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        let heading = |name: &&'static str| {
            let has_units = self.age_columns.contains(name) || self.time_columns.contains(name);
            name.strip_suffix("_ms").filter(|_| has_units).unwrap_or(name).replace('_', "-").to_uppercase()
        };
        table.set_header(self.columns[..self.shown].iter().map(heading));
        let cell = |(value, column): (&Value, &&'static str)| match value.as_u64() {
            Some(bytes) if self.byte_columns.contains(column) => indicatif::HumanBytes(bytes).to_string(),
            Some(ms) if self.age_columns.contains(column) => time::age(ms.cast_signed()),
            Some(ms) if self.time_columns.contains(column) => time::relative(ms.cast_signed()),
            _ => plain(value),
        };
        table.add_rows(self.rows.iter().map(|row| row[..self.shown].iter().zip(&self.columns).map(cell)));
        for (index, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            if self.rows.iter().all(|row| row[index].is_number() || row[index].is_null()) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let line = |(index, line): (usize, String)| match line.trim_end() {
            heading if colours && index == 0 => format!("\x1b[1m{heading}\x1b[0m\n"),
            line => format!("{line}\n"),
        };
        table.lines().enumerate().map(line).collect()
    }
}

/// Formats a value unquoted and escaped. Null and empty values become a dash, and lists are comma-separated.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => escape(text).into_owned(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), plain(value)))
            .collect::<Vec<_>>()
            .join(","),
        other => other.to_string(),
    }
}

impl Output {
    /// Colours are used only on a terminal, and only if `NO_COLOR` is unset or empty.
    pub fn new(format: Format) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { format, colours: !no_color && io::stdout().is_terminal() }
    }

    /// Whether the format is the human-readable table.
    pub fn is_table(self) -> bool {
        self.format == Format::Table
    }

    /// Whether the output may be coloured.
    pub fn has_colours(self) -> bool {
        self.colours
    }

    /// Prints a table in the selected format.
    pub fn table(self, table: &Table) {
        match self.format {
            Format::Table => print_raw(&table.text(self.colours)),
            _ => self.value(&table.value()),
        }
    }

    /// Prints a value. In table format, an object becomes two columns of names and values.
    pub fn value(self, value: &Value) {
        match (self.format, value) {
            (Format::Table, Value::Object(fields)) => print(&names_and_values(fields)),
            (Format::Table, other) => print(&format!("{}\n", plain(other))),
            (Format::Json, value) => print(&format!("{value:#}\n")),
            (Format::Yaml, value) => print(&yaml(value)),
        }
    }

    /// Prints a line in table format only.
    pub fn note(self, line: &str) {
        if self.is_table() {
            print(&format!("{}\n", escape(line)));
        }
    }
}

/// One field per line.
fn names_and_values(fields: &Map<String, Value>) -> String {
    let width = fields.keys().map(String::len).max().unwrap_or(0);
    fields
        .iter()
        .map(|(name, value)| format!("{:<width$}  {}\n", escape(&name.replace('_', " ")), plain(value)))
        .collect()
}

/// Text on standard output, escaped except for line feeds and tabs. Callers [`escape`] names and values that may hold those.
pub fn print(text: &str) {
    print_raw(&escape_except_layout(text));
}

/// Text that a program must read back unchanged. It is escaped only for a terminal.
pub fn print_data(text: &str) {
    if io::stdout().is_terminal() { print(text) } else { print_raw(text) }
}

/// Text that is already escaped. A closed pipe is ignored; any other write error ends the process.
pub fn print_raw(text: &str) {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            print_error(&format!("milena: standard output: {error}\n"));
            std::process::exit(1);
        }
        _ => {}
    }
}

/// As [`print()`], on standard error and without secrets.
pub fn print_error(text: &str) {
    let mut text = redact(text);
    if let Some(format) = ERROR_FORMAT.get() {
        text = format(&text).into();
    }
    let _ = io::stderr().lock().write_all(escape_except_layout(&text).as_bytes());
}

/// Prints a warning to standard error, ignoring write errors.
pub fn warn(message: &str) {
    print_error(&format!("{WARNING_PREFIX}{}\n", escape(message)));
}

/// A count with its singular or plural noun.
pub fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn topics() -> Table {
        let mut table = Table::new(["topic", "partitions", "in_sync"]);
        table.row([json!("orders"), json!(12), json!([1, 2])]);
        table.row([json!("a"), json!(1), Value::Null]);
        table
    }

    #[test]
    fn a_table_has_upper_case_headings_and_right_aligned_numbers() {
        let expected = "TOPIC   PARTITIONS  IN-SYNC\norders          12  1,2\na                1  -\n";
        assert_eq!(topics().text(false), expected);
        assert_eq!(topics().text(true).lines().next(), Some("\x1b[1mTOPIC   PARTITIONS  IN-SYNC\x1b[0m"));
        assert_eq!(Table::new(["topic"]).text(false), "TOPIC\n");
    }

    #[test]
    fn rows_become_json_objects() {
        let expected = json!([
            { "topic": "orders", "partitions": 12, "in_sync": [1, 2] },
            { "topic": "a", "partitions": 1, "in_sync": null },
        ]);
        assert_eq!(topics().value(), expected);
    }

    #[test]
    fn cells_are_escaped_and_wide_characters_align() {
        let mut table = Table::new(["group", "lag"]);
        table.row([json!("注文注文"), json!(1)]);
        table.row([json!(["a\n\x1b"]), json!(20)]);
        assert_eq!(table.text(false), "GROUP      LAG\n注文注文     1\na\\n\\u001b   20\n");
    }

    #[test]
    fn the_longest_name_loses_no_character() {
        let mut table = Table::new(["group", "state"]);
        table.row([json!("\x07".repeat(32_767)), json!("Empty")]);
        assert_eq!(table.text(false).matches('7').count(), 32_767);
    }

    #[test]
    fn a_single_object_is_printed_as_names_and_values() {
        let value = json!({ "cluster_id": "abc", "controller": 1 });
        let Value::Object(fields) = &value else { unreachable!("it is an object") };
        assert_eq!(names_and_values(fields), "cluster id  abc\ncontroller  1\n");
    }
}

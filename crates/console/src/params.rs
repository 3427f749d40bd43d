//! Query strings and forms.

use std::str::FromStr;

use jiff::Timestamp;
use jiff::tz::Offset;
use milena_operations::position::Position;

use crate::error::{PageError, Result};

/// Enough for an offset reset with one field per partition.
const MAX_FIELDS: usize = 100_000;
/// A produced value is in the form, the draft, the record and the batch.
const COPIES: usize = 4;
/// The two strings of a field, beside their text.
const FIELD_BYTES: usize = 160;

/// The fields of a query string or form. An empty field counts as absent.
#[derive(Debug, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// The memory for the fields, and for their copies until a broker has them.
    pub(crate) fn memory(encoded: &[u8]) -> usize {
        let fields = encoded.split(|byte| *byte == b'&').take(MAX_FIELDS).count();
        COPIES * encoded.len() + FIELD_BYTES * fields
    }

    /// Parses the fields that were sent to `path`, and trims those that are not [verbatim](is_verbatim).
    pub(crate) fn parse(path: &str, encoded: &[u8]) -> Result<Self> {
        let fields = form_urlencoded::parse(encoded).take(MAX_FIELDS + 1).map(|(name, value)| {
            let value = if is_verbatim(path, &name) { value.into_owned() } else { trim(&value).to_owned() };
            (name.into_owned(), value)
        });
        let fields: Vec<_> = fields.collect();
        if fields.len() > MAX_FIELDS {
            return Err(PageError::invalid(format!("The form has more than {MAX_FIELDS} fields.")));
        }
        Ok(Self(fields))
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value)).filter(|(_, value)| !value.is_empty())
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs().filter(move |(key, _)| *key == name).map(|(_, value)| value)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether a field with this name has this value.
    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.all(name).any(|given| given == value)
    }

    pub(crate) fn required(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| PageError::invalid(format!("The field `{name}` is required.")))
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.has(name).then(|| self.required_number(name)).transpose()
    }

    pub(crate) fn required_number<T: FromStr>(&self, name: &str) -> Result<T> {
        self.parsed(name, |text| text.parse().ok())
    }

    pub(crate) fn parsed<T>(&self, name: &str, parse: fn(&str) -> Option<T>) -> Result<T> {
        let text = self.required(name)?;
        parse(text).ok_or_else(|| PageError::invalid(format!("`{text}` is not valid in the field `{name}`.")))
    }

    /// The `name=value` lines of a text area.
    pub(crate) fn assignments(&self, name: &str) -> Result<Vec<(&str, &str)>> {
        let lines = self.text(name).lines().filter(|line| !trim(line).is_empty());
        let invalid = |line| PageError::invalid(format!("`{line}` in the field `{name}` is not name=value."));
        lines
            .map(|line| line.split_once('=').map(|(key, value)| (trim(key), value)).ok_or_else(|| invalid(line)))
            .collect()
    }
}

/// Whether blanks around a field's value are part of it.
fn is_verbatim(path: &str, name: &str) -> bool {
    match (path, name) {
        // The console fills these in with the names of existing resources, which other tools can create with blanks.
        ("/acls/delete" | "/quotas/delete" | "/users/delete", _) | (_, "id" | "subject") => true,
        // The contents of a record.
        ("/produce" | "/messages" | "/export" | "/dead-letters", "key" | "value" | "header" | "headers") => true,
        _ => name == "password",
    }
}

/// Removes the white space and the zero-width characters that surround pasted text.
pub(crate) fn trim(text: &str) -> &str {
    let is_invisible =
        |c: char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c))
}

/// A path with a query string, without empty fields.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Parses a position in a partition. A time without a zone is in UTC, like the times on the pages.
pub(crate) fn position(text: &str) -> Result<Position> {
    let in_utc = || Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    // Eight digits are an offset and not a date.
    match text.parse::<Timestamp>().ok().or_else(in_utc).filter(|_| text.contains('-')) {
        Some(time) => Ok(Position::Time(time.as_millisecond().max(0))),
        None => text.parse().map_err(PageError::invalid),
    }
}

//! A JSON value that keeps the order of its keys and the digits of its numbers. It prints as Java's Jackson does,
//! because a schema's identity is the hash of its text.

mod parse;
mod surrogates;

use std::cmp::Ordering;
use std::fmt::{self, Display, Formatter, Write};

use indexmap::IndexMap;

pub use parse::compact;
pub(crate) use parse::{Comments, parse_documents};
pub(crate) use surrogates::escape_surrogates;
pub use surrogates::replace_lone_surrogates;

pub(crate) type Object = IndexMap<String, Json>;

/// Displays without spaces, or with `{:#}` indented.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// The number as it was written.
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Object),
}

/// Indents JSON, keeping the order of keys and all digits. `None` if the text is not JSON, or is so long and deep
/// that the result could take tens of megabytes.
pub fn indent_json(text: &str) -> Option<String> {
    const MAX_BYTES_TIMES_NESTING: usize = 32 << 20;
    Json::parse(text)
        .ok()
        .filter(|json| text.len() * json.nesting() <= MAX_BYTES_TIMES_NESTING)
        .map(|json| escape_surrogates(format!("{json:#}")))
}

/// The order of Java's strings.
pub(crate) fn java_order(left: &str, right: &str) -> Ordering {
    left.encode_utf16().cmp(right.encode_utf16())
}

impl Json {
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.as_object()?.get(key)
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(items) = self { Some(items) } else { None }
    }

    pub(crate) fn as_strings(&self) -> Option<Vec<&str>> {
        self.as_array()?.iter().map(Self::as_str).collect()
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        if let Self::Object(object) = self { Some(object) } else { None }
    }

    pub(crate) fn as_number(&self) -> Option<&str> {
        if let Self::Number(digits) = self { Some(digits) } else { None }
    }

    /// `None` for a number with a fraction or an exponent.
    pub(crate) fn as_i64(&self) -> Option<i64> {
        self.as_number()?.parse().ok()
    }

    pub(crate) fn as_f64(&self) -> Option<f64> {
        self.as_number()?.parse().ok()
    }

    /// Rounds numbers to 64 bits.
    pub(crate) fn to_serde(&self) -> serde_json::Value {
        match self {
            Self::Null => serde_json::Value::Null,
            Self::Bool(value) => (*value).into(),
            Self::Number(digits) => {
                digits.parse().unwrap_or_else(|_| self.as_f64().map(|huge| huge.clamp(f64::MIN, f64::MAX)).into())
            }
            Self::String(text) => text.as_str().into(),
            Self::Array(items) => items.iter().map(Self::to_serde).collect(),
            Self::Object(object) => object.iter().map(|(key, value)| (key.as_str(), value.to_serde())).collect(),
        }
    }

    /// The number of nested arrays and objects.
    pub(crate) fn nesting(&self) -> usize {
        match self {
            Self::Array(items) => 1 + items.iter().map(Self::nesting).max().unwrap_or(0),
            Self::Object(object) => 1 + object.values().map(Self::nesting).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// The keys and indexes that lead to `part`, each after a slash. `None` if it is not within this value.
    pub(crate) fn path_to(&self, part: &Self) -> Option<String> {
        let through = |key: &dyn Display, value: &Self| Some(format!("/{key}{}", value.path_to(part)?));
        match self {
            _ if std::ptr::eq(self, part) => Some(String::new()),
            Self::Array(items) => items.iter().enumerate().find_map(|(at, item)| through(&at, item)),
            Self::Object(object) => object.iter().find_map(|(key, value)| through(key, value)),
            _ => None,
        }
    }

    /// Visits this value and all values in it.
    pub(crate) fn visit_mut(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        visit(self);
        match self {
            Self::Array(items) => items.iter_mut().for_each(|item| item.visit_mut(visit)),
            Self::Object(object) => object.values_mut().for_each(|value| value.visit_mut(visit)),
            _ => {}
        }
    }

    /// Sorts the keys of all objects.
    pub(crate) fn sorted(mut self) -> Self {
        self.visit_mut(&mut |value| {
            if let Self::Object(object) = value {
                object.sort_unstable_by(|left, _, right, _| java_order(left, right));
            }
        });
        self
    }

    fn write(&self, out: &mut Formatter<'_>, level: usize) -> fmt::Result {
        match self {
            Self::Null => out.write_str("null"),
            Self::Bool(value) => write!(out, "{value}"),
            Self::Number(digits) => out.write_str(digits),
            Self::String(text) => write_string(out, text),
            Self::Array(items) => write_members(out, level, ['[', ']'], &mut items.iter().map(|item| (None, item))),
            Self::Object(object) => {
                write_members(out, level, ['{', '}'], &mut object.iter().map(|(key, value)| (Some(key), value)))
            }
        }
    }
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl Display for Json {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.write(out, 0)
    }
}

fn write_members(
    out: &mut Formatter<'_>,
    level: usize,
    [open, close]: [char; 2],
    members: &mut dyn Iterator<Item = (Option<&String>, &Json)>,
) -> fmt::Result {
    let is_indented = out.alternate();
    let mut separator = "";
    out.write_char(open)?;
    for (key, value) in members {
        out.write_str(separator)?;
        separator = ",";
        if is_indented {
            write!(out, "\n{}", "  ".repeat(level + 1))?;
        }
        if let Some(key) = key {
            write_string(out, key)?;
            out.write_str(if is_indented { ": " } else { ":" })?;
        }
        value.write(out, level + 1)?;
    }
    if is_indented && !separator.is_empty() {
        write!(out, "\n{}", "  ".repeat(level))?;
    }
    out.write_char(close)
}

/// Unlike serde_json, Jackson escapes with upper-case digits.
fn write_string(out: &mut Formatter<'_>, mut text: &str) -> fmt::Result {
    out.write_char('"')?;
    while let Some(at) = text.bytes().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        out.write_str(&text[..at])?;
        match text.as_bytes()[at] {
            b'"' => out.write_str("\\\""),
            b'\\' => out.write_str("\\\\"),
            b'\x08' => out.write_str("\\b"),
            b'\t' => out.write_str("\\t"),
            b'\n' => out.write_str("\\n"),
            b'\x0c' => out.write_str("\\f"),
            b'\r' => out.write_str("\\r"),
            control => write!(out, "\\u{control:04X}"),
        }?;
        text = &text[at + 1..];
    }
    write!(out, "{text}\"")
}

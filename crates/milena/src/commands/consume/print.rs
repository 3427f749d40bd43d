//! Record output of `milena consume`: a kcat-style format string, or JSON.

use std::io::Write as _;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_client::{ConsumerRecord, ConsumerRecords};
use serde_json::{Value, json};

use crate::failure::usage;
use crate::input::unescape;

/// The output format of records.
pub enum Printer {
    /// JSON objects, one a line.
    Json,
    /// A parsed format string.
    Format(Vec<Piece>),
}

/// A literal or a placeholder of a format string.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    Text(String),
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    KeyLength,
    Value,
    ValueLength,
    /// As 4 big-endian bytes.
    ValueLengthBytes,
    Headers,
}

impl Printer {
    /// Creates a JSON printer.
    pub fn json() -> Self {
        Self::Json
    }

    /// Parses a format string.
    ///
    /// # Errors
    /// A percent sign is not followed by a known placeholder.
    pub fn new(format: &str) -> Result<Self> {
        let mut pieces = Vec::new();
        let mut parts = format.split('%');
        let text = |text: &str| (!text.is_empty()).then(|| Piece::Text(unescape(text)));
        pieces.extend(parts.next().and_then(text));
        while let Some(part) = parts.next() {
            let mut letters = part.chars();
            let piece = match letters.next() {
                Some('t') => Piece::Topic,
                Some('p') => Piece::Partition,
                Some('o') => Piece::Offset,
                Some('T') => Piece::Time,
                Some('k') => Piece::Key,
                Some('K') => Piece::KeyLength,
                Some('s') => Piece::Value,
                Some('S') => Piece::ValueLength,
                Some('R') => Piece::ValueLengthBytes,
                Some('h') => Piece::Headers,
                Some(other) => {
                    return Err(usage!("--format: unknown placeholder %{other}; --help lists the placeholders"));
                }
                // `%%` is a literal percent sign, and the next part is plain text.
                None => {
                    pieces.push(Piece::Text("%".to_owned()));
                    match parts.next() {
                        Some(rest) => pieces.extend(text(rest)),
                        None => return Err(usage!("--format: missing placeholder after the last %")),
                    }
                    continue;
                }
            };
            pieces.push(piece);
            pieces.extend(text(letters.as_str()));
        }
        Ok(Self::Format(pieces))
    }

    /// Appends a record, one of `records`, to `out`.
    pub fn print(&self, records: &ConsumerRecords, record: &ConsumerRecord<'_>, out: &mut Vec<u8>) {
        match self {
            Self::Json => print_json(records, record, out),
            Self::Format(pieces) => pieces.iter().for_each(|piece| piece.print(records, record, out)),
        }
    }
}

impl Piece {
    fn print(&self, records: &ConsumerRecords, record: &ConsumerRecord<'_>, out: &mut Vec<u8>) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        let mut number = |number: i64| {
            // Writing to a `Vec` cannot fail.
            let _ = write!(out, "{number}");
        };
        match self {
            Self::Text(text) => out.extend_from_slice(text.as_bytes()),
            Self::Topic => out.extend_from_slice(records.topic().as_bytes()),
            Self::Partition => number(records.partition().into()),
            Self::Offset => number(record.offset),
            Self::Time => number(record.timestamp),
            Self::KeyLength => number(length(record.key)),
            Self::ValueLength => number(length(record.value)),
            Self::Key => out.extend_from_slice(record.key.unwrap_or_default()),
            Self::Value => out.extend_from_slice(record.value.unwrap_or_default()),
            Self::ValueLengthBytes => out.extend_from_slice(&(length(record.value) as i32).to_be_bytes()),
            Self::Headers => print_headers(record, out),
        }
    }
}

/// `name=value,name=value`.
fn print_headers(record: &ConsumerRecord<'_>, out: &mut Vec<u8>) {
    for (index, header) in record.headers.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(header.key);
        out.push(b'=');
        out.extend_from_slice(header.value.unwrap_or(b"NULL"));
    }
}

fn print_json(records: &ConsumerRecords, record: &ConsumerRecord<'_>, out: &mut Vec<u8>) {
    let mut object = json!({
        "topic": records.topic(),
        "partition": records.partition(),
        "offset": record.offset,
        "timestamp": record.timestamp,
    });
    let headers = record.headers.iter().map(|header| {
        let mut object = json!({ "key": String::from_utf8_lossy(header.key) });
        put(&mut object, "value", header.value);
        object
    });
    object["headers"] = headers.collect();
    put(&mut object, "key", record.key);
    put(&mut object, "value", record.value);
    let _ = writeln!(out, "{object}");
}

/// Stores valid UTF-8 as a string under `name`, and other bytes as base64 under `{name}_base64`.
fn put(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(std::str::from_utf8) {
        None => object[name] = Value::Null,
        Some(Ok(text)) => object[name] = text.into(),
        Some(Err(_)) => object[format!("{name}_base64")] = STANDARD.encode(bytes.unwrap_or_default()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces(format: &str) -> Result<Vec<Piece>, String> {
        match Printer::new(format).map_err(|error| error.to_string())? {
            Printer::Format(pieces) => Ok(pieces),
            Printer::Json => unreachable!("`Printer::new` returns a format"),
        }
    }

    #[test]
    fn a_format_string_is_parsed_into_text_and_placeholders() {
        let text = |text: &str| Piece::Text(text.to_owned());
        assert_eq!(pieces(r"%s\n").unwrap(), [Piece::Value, text("\n")]);
        assert_eq!(pieces("a%t[%p]").unwrap(), [text("a"), Piece::Topic, text("["), Piece::Partition, text("]")]);
        assert_eq!(pieces("100%%s%%%k").unwrap(), [text("100"), text("%"), text("s"), text("%"), Piece::Key]);
        assert_eq!(pieces("").unwrap(), []);
    }

    #[test]
    fn unknown_and_missing_placeholders_are_rejected() {
        assert!(pieces("%x").unwrap_err().contains("unknown placeholder %x"));
        assert!(pieces("a%").unwrap_err().contains("missing placeholder after the last %"));
    }

    #[test]
    fn non_utf8_bytes_use_base64() {
        let mut object = json!({});
        put(&mut object, "key", None);
        put(&mut object, "value", Some(b"\xff"));
        assert_eq!(object, json!({ "key": null, "value_base64": "/w==" }));
    }
}

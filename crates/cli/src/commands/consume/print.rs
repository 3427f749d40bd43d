//! Record output of `milena consume`: a kcat-style format string, or JSON.

use std::io::Write as _;

use anyhow::Result;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use milena_client::{ConsumerRecord, ConsumerRecords};
use milena_operations::record_json::{JsonPart, JsonRecord};
use milena_operations::time;

use crate::failure::usage;
use crate::input::unescape;

/// The output format of records.
pub(crate) enum Printer {
    /// JSON objects, one a line.
    Json,
    /// A parsed format string.
    Format(Vec<Piece>),
}

/// A literal or a placeholder of a format string.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece {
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
    KeyHex,
    ValueHex,
    HeadersHex,
    TimeUtc,
    TimeLocal(TimeZone),
}

impl Printer {
    /// Creates a JSON printer.
    pub(crate) fn json() -> Self {
        Self::Json
    }

    /// Parses a format string.
    ///
    /// # Errors
    /// A percent sign is not followed by a known placeholder.
    pub(crate) fn new(format: &str) -> Result<Self> {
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
                Some('{') => {
                    let (name, rest) =
                        letters.as_str().split_once('}').ok_or_else(|| usage!("--format: unclosed %{{"))?;
                    letters = rest.chars();
                    Piece::named(name)?
                }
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

    /// Appends a record, one of `records`, to `out`. `decoded` has its key and value where a schema applies.
    pub(crate) fn print(
        &self,
        records: &ConsumerRecords,
        record: ConsumerRecord<'_>,
        decoded: &[JsonPart; 2],
        out: &mut Vec<u8>,
    ) {
        let Self::Format(pieces) = self else { return print_json(records, &record, decoded, out) };
        let [key, value] = decoded.each_ref().map(JsonPart::json);
        let mut shown = record;
        shown.key = key.or(record.key);
        shown.value = value.or(record.value);
        for piece in pieces {
            let is_raw = matches!(piece, Piece::KeyHex | Piece::ValueHex);
            piece.print(records, if is_raw { &record } else { &shown }, out);
        }
    }
}

impl Piece {
    fn named(name: &str) -> Result<Self> {
        Ok(match name {
            "k:hex" => Self::KeyHex,
            "s:hex" => Self::ValueHex,
            "h:hex" => Self::HeadersHex,
            "T:utc" => Self::TimeUtc,
            "T:local" => Self::TimeLocal(TimeZone::system()),
            _ => return Err(usage!("--format: unknown placeholder %{{{name}}}; --help lists the placeholders")),
        })
    }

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
            Self::Headers => print_headers(record, Vec::extend_from_slice, out),
            Self::KeyHex => print_hex(out, record.key.unwrap_or_default()),
            Self::ValueHex => print_hex(out, record.value.unwrap_or_default()),
            Self::HeadersHex => print_headers(record, print_hex, out),
            Self::TimeUtc => out.extend_from_slice(time::format(record.timestamp).as_bytes()),
            Self::TimeLocal(zone) => match Timestamp::from_millisecond(record.timestamp) {
                Ok(time) if record.timestamp >= 0 => {
                    drop(write!(out, "{:.3}", time.display_with_offset(zone.to_offset(time))))
                }
                _ => number(record.timestamp),
            },
        }
    }
}

fn print_hex(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(
        bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|digit| b"0123456789abcdef"[usize::from(digit)]),
    );
}

/// `name=value,name=value`.
fn print_headers(record: &ConsumerRecord<'_>, print_value: fn(&mut Vec<u8>, &[u8]), out: &mut Vec<u8>) {
    for (index, header) in record.headers.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(header.key);
        out.push(b'=');
        match header.value {
            Some(value) => print_value(out, value),
            None => out.extend_from_slice(b"NULL"),
        }
    }
}

fn print_json(records: &ConsumerRecords, record: &ConsumerRecord<'_>, decoded: &[JsonPart; 2], out: &mut Vec<u8>) {
    let ConsumerRecord { offset, timestamp, key, value, headers, .. } = *record;
    let record =
        JsonRecord { topic: records.topic(), partition: records.partition(), offset, timestamp, headers, key, value };
    record.write_line(decoded, out);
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
}

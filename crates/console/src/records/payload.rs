//! Shows a key, value or header as JSON, text, a number or hex.

use std::fmt::Write;

use askama::Template;
use askama::filters::HtmlSafe;
use milena_operations::json_text::Tokens;
use milena_operations::numbers::NumberType;

use crate::error::{PageError, Result};

/// Deeper JSON is not indented further, so that the output stays proportional to the input.
const MAX_INDENT: usize = 16;
const HEX_LINE_BYTES: usize = 16;

/// The visitor's choice of format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// A schema if one applies, or else JSON, text, a number or hex, whichever fits first.
    Auto,
    Text,
    Hex,
    Number(NumberType),
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self> {
        let unknown =
            |_| PageError::invalid(format!("The format `{name}` is not text, hex or a number type such as int64."));
        match name {
            "" => Ok(Self::Auto),
            "text" => Ok(Self::Text),
            "hex" => Ok(Self::Hex),
            _ => name.parse().map(Self::Number).map_err(unknown),
        }
    }

    /// The default for the key and the headers, given the format of the value.
    pub(crate) fn for_other_parts(self) -> Self {
        if matches!(self, Self::Number(_)) { Self::Auto } else { self }
    }

    /// The number that the bytes are in this format.
    pub(crate) fn number(self, bytes: &[u8]) -> Option<(NumberType, String)> {
        match self {
            Self::Auto => NumberType::guess(bytes),
            Self::Number(number) => Some((number, number.decode(bytes).ok()?)),
            Self::Text | Self::Hex => None,
        }
    }
}

/// The values and labels of a menu of formats: `named`, and then the number types.
pub(crate) fn choices(named: &[(&str, &str)]) -> Vec<(String, String)> {
    let numbers = NumberType::all().into_iter().map(|number| (number.to_string(), number.to_string()));
    named.iter().map(|&(value, label)| (value.to_owned(), label.to_owned())).chain(numbers).collect()
}

pub(crate) fn format_choices() -> Vec<(String, String)> {
    choices(&[("text", "Text"), ("hex", "Hex")])
}

/// How much of a payload is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Its beginning, on one line.
    Preview,
    Full,
}

impl Detail {
    fn max_bytes(self) -> usize {
        if self == Self::Preview { 240 } else { 128 << 10 }
    }
}

/// The visible part of a payload. It renders as escaped text with syntax classes.
#[derive(Template)]
#[template(path = "parts/payload.html")]
pub(crate) struct Payload {
    text: String,
    is_json: bool,
    /// The stored bytes of a binary number.
    number_hex: Option<String>,
    detail: Detail,
    pub(crate) is_cut: bool,
    /// The name of the format that is shown.
    pub(crate) label: String,
    /// The stored size; `None` for null.
    pub(crate) size: Option<usize>,
    /// The page of its schema in the registry.
    pub(crate) schema_link: Option<String>,
    /// Why it was not decoded.
    pub(crate) problem: Option<String>,
}

impl HtmlSafe for Payload {}

impl Payload {
    pub(crate) fn new(stored: Option<&[u8]>, format: Format, detail: Detail) -> Self {
        let bytes = stored.unwrap_or_default();
        if let Some((number, text)) = format.number(bytes) {
            let shown = Self::new(Some(text.as_bytes()), Format::Auto, detail);
            return Self { number_hex: Some(hex(bytes)), label: number.to_string(), size: Some(bytes.len()), ..shown };
        }
        let shown = &bytes[..bytes.len().min(detail.max_bytes())];
        let (label, text) = match std::str::from_utf8(bytes) {
            Ok(text) if format == Format::Auto && is_printable(text) => {
                let is_json = serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
                (if is_json { "JSON" } else { "text" }, text[..text.floor_char_boundary(shown.len())].to_owned())
            }
            _ if format == Format::Text => ("text", String::from_utf8_lossy(shown).chars().map(visible).collect()),
            _ if detail == Detail::Full => ("hex", hex_dump(shown)),
            _ => ("hex", hex(shown)),
        };
        let (is_json, is_cut) = (label == "JSON", shown.len() < bytes.len());
        Self {
            text,
            is_json,
            number_hex: None,
            detail,
            is_cut,
            label: label.to_owned(),
            size: stored.map(<[u8]>::len),
            schema_link: None,
            problem: None,
        }
    }

    /// Splits JSON into CSS classes and texts. Parsing it would round large numbers and drop repeated keys.
    fn tokens(&self) -> Vec<(&'static str, String)> {
        let (mut tokens, mut depth, mut rest) = (Vec::new(), 0, Tokens(&self.text).peekable());
        let line_break = |depth: usize, inline: &str| match self.detail {
            Detail::Full => format!("\n{}", "  ".repeat(depth.min(MAX_INDENT))),
            Detail::Preview => inline.to_owned(),
        };
        while let Some(token) = rest.next() {
            tokens.push(match token {
                "{" | "[" if rest.next_if(|next| matches!(*next, "}" | "]")).is_some() => {
                    ("json-literal", if token == "{" { "{}" } else { "[]" }.to_owned())
                }
                "{" | "[" => {
                    depth += 1;
                    ("", format!("{token}{}", line_break(depth, "")))
                }
                "}" | "]" => {
                    depth = depth.saturating_sub(1);
                    ("", line_break(depth, "") + token)
                }
                "," => ("", format!(",{}", line_break(depth, " "))),
                ":" => ("", ": ".to_owned()),
                _ if rest.peek() == Some(&":") => ("json-key", readable(token)),
                _ if token.starts_with('"') => ("json-string", readable(token)),
                _ => ("json-literal", token.to_owned()),
            });
        }
        tokens
    }
}

/// A JSON string with letters in place of their escapes, unless it has an invisible character.
fn readable(token: &str) -> String {
    let text = token.contains("\\u").then(|| serde_json::from_str::<String>(token).ok()).flatten();
    let text = text.filter(|text| !text.escape_debug().to_string().contains("\\u{"));
    text.map_or_else(|| token.to_owned(), |text| serde_json::Value::from(text).to_string())
}

pub(super) fn is_printable(text: &str) -> bool {
    text.chars().all(|c| visible(c) == c)
}

/// Replaces a control character with its symbol, such as `␀`.
fn visible(c: char) -> char {
    if c < ' ' && !matches!(c, '\t' | '\n' | '\r') { char::from_u32(0x2400 + u32::from(c)).unwrap_or(c) } else { c }
}

/// Such as `00 ff`.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 3);
    bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x} "));
    text.pop();
    text
}

/// The inverse of [`hex`]. Blanks are optional.
pub(crate) fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> =
        text.chars().filter(|c| !c.is_whitespace()).map(|c| Some(c.to_digit(16)? as u8)).collect::<Option<_>>()?;
    digits.chunks(2).map(|pair| Some(pair[0] * 16 + pair.get(1)?)).collect()
}

fn hex_dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, line) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let ascii: String =
            line.iter().map(|&byte| if matches!(byte, b' '..=b'~') { byte.into() } else { '.' }).collect();
        _ = writeln!(text, "{:06x}  {:47}  {ascii}", index * HEX_LINE_BYTES, hex(line));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(json: &str, detail: Detail) -> String {
        Payload::new(Some(json.as_bytes()), Format::Auto, detail).tokens().into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn json_keeps_its_digits_and_repeated_keys() {
        let json = r#"{"a":123456789012345678901.10 ,"a":["\\",",\"",{}]}"#;
        assert_eq!(shown(json, Detail::Preview), r#"{"a": 123456789012345678901.10, "a": ["\\", ",\"", {}]}"#);
        assert_eq!(shown("[1,[2]]", Detail::Full), "[\n  1,\n  [\n    2\n  ]\n]");
    }

    #[test]
    fn escaped_letters_are_shown_and_invisible_characters_are_not() {
        let json = r#"{"\u00fc":["\ud83d\ude00\n","\u202e","\ud83d"]}"#;
        assert_eq!(shown(json, Detail::Preview), r#"{"ü": ["😀\n", "\u202e", "\ud83d"]}"#);
    }

    #[test]
    fn a_preview_can_end_anywhere() {
        for padding in 200..245 {
            let json = format!(r#"["{}", {{"é\"한": [true, -1.5]}}]"#, "x".repeat(padding));
            assert!(json.starts_with(&shown(&json, Detail::Preview)), "{padding}");
        }
    }

    #[test]
    fn the_format_follows_the_content() {
        let label = |bytes: &[u8]| Payload::new(Some(bytes), Format::Auto, Detail::Preview).label;
        assert_eq!([label(b"{}"), label(b"{\n"), label(b"\0a"), label(b"\xff")], ["JSON", "text", "hex", "hex"]);
        assert_eq!(["00 fF", "0", "0g"].map(parse_hex), [Some(vec![0, 255]), None, None]);
    }
}

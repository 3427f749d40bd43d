//! The spelling of valid JSON.

use std::borrow::Cow;
use std::io::Write;

/// The content of a string, or `None` for any other value.
pub(crate) fn unquote(json: &str) -> Option<serde_json::Result<Cow<'_, str>>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    Some(if content.contains('\\') { serde_json::from_str::<String>(json).map(Cow::from) } else { Ok(content.into()) })
}

/// Appends a key as [`compact`] does, and with the one spelling of its strings that Jackson gives them in Confluent's proxy.
/// Otherwise its partition would depend on its sender's library.
pub(crate) fn compact_key(json: &str, out: &mut Vec<u8>) {
    // A character beyond the first plane has four bytes.
    if !json.bytes().any(|byte| matches!(byte, b'\\' | 0xf0..)) {
        return compact(json.as_bytes(), out);
    }

    let mut spelled = Vec::with_capacity(json.len());
    let mut rest = json.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => match rest.next().expect("an escape is whole") {
                'u' => {
                    let (digits, after) = rest.as_str().split_at(4);
                    spell(u16::from_str_radix(digits, 16).expect("the parser has checked the digits"), &mut spelled);
                    rest = after.chars();
                }
                '/' => spelled.push(b'/'),
                short => spelled.extend([b'\\', short as u8]),
            },
            ..='\x7f' => spelled.push(c as u8),
            _ => c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| spell(*unit, &mut spelled)),
        }
    }
    compact(&spelled, out);
}

/// Jackson escapes each half of a surrogate pair, and with upper-case digits.
fn spell(unit: u16, out: &mut Vec<u8>) {
    // Writing to a Vec cannot fail.
    let _ = match char::from_u32(unit.into()) {
        Some(c @ ('"' | '\\' | '\t' | '\n' | '\r')) => write!(out, "{}", c.escape_default()),
        Some('\x08') => write!(out, "\\b"),
        Some('\x0c') => write!(out, "\\f"),
        Some(c @ ' '..) => write!(out, "{c}"),
        _ => write!(out, "\\u{unit:04X}"),
    };
}

/// Appends valid JSON without the whitespace between its tokens.
pub(crate) fn compact(json: &[u8], out: &mut Vec<u8>) {
    let mut copied = 0;
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        if byte.is_ascii_whitespace() {
            out.extend_from_slice(&json[copied..at]);
            copied = at + 1;
        }
        at += if byte == b'"' { string_length(&json[at..]) } else { 1 };
    }
    out.extend_from_slice(&json[copied..]);
}

/// The length of the valid string that `json` begins with, with both quotes.
fn string_length(json: &[u8]) -> usize {
    let mut at = 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', &json[at..]).expect("the parser has found the end of the string");
        if json[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spellings are those of `ObjectMapper.writeValueAsBytes` in Jackson 2.20.
    #[test]
    fn equal_keys_have_one_spelling() {
        for (json, expected) in [
            (r#""M\u00fcller R\u0026D eu\/1 ü""#, r#""Müller R&D eu/1 ü""#),
            (r#"{ "\u0061": [1.50, "\u0020"] }"#, r#"{"a":[1.50," "]}"#),
            (r#""\u0022 \u005c\u000a\u0008\u000c\u001f \"\\u\n""#, r#""\" \\\n\b\f\u001F \"\\u\n""#),
            (r#""😀\ud83d\ude00 \ud83d""#, r#""\uD83D\uDE00\uD83D\uDE00 \uD83D""#),
        ] {
            let mut key = Vec::new();
            compact_key(json, &mut key);
            assert_eq!(String::from_utf8(key).unwrap(), expected);
        }
    }
}

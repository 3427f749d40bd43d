//! Reads JSON as tokens, without validating it. A parser would round large numbers, drop repeated keys, and reject a
//! part of a document: a search text, a preview or a damaged record.

use std::borrow::Cow;
use std::cmp::Ordering;

use bigdecimal::BigDecimal;
use serde_json::value::RawValue;

/// Longer numbers count as text, since an exact comparison takes quadratic time.
const MAX_NUMBER_BYTES: usize = 400;

/// The punctuation, strings and other words of a text, without the blanks between them.
#[derive(Debug, Clone)]
pub struct Tokens<'a>(pub &'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.0.trim_ascii_start();
        let ends_word = |byte: u8| matches!(byte, b'{' | b'}' | b'[' | b']' | b',' | b':' | b'"' | ..=b' ');
        let length = match text.as_bytes().first()? {
            b'"' => string_length(text),
            _ => text.bytes().position(ends_word),
        };
        let (token, rest) = text.split_at(length.unwrap_or(text.len()).max(1));
        self.0 = rest;
        Some(token)
    }
}

impl<'a> Tokens<'a> {
    /// The next name or whole value inside an object or array. `None` at its end.
    pub(crate) fn next_value(&mut self) -> Option<&'a str> {
        self.0 = self.0.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']);
        let start = self.0;
        let mut depth = 0_usize;
        for token in self.by_ref() {
            match token {
                "{" | "[" => depth += 1,
                "}" | "]" => depth = depth.checked_sub(1)?,
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
        Some(&start[..start.len() - self.0.len()]).filter(|value| !value.is_empty())
    }
}

/// The length, with both quotes, of the string that a text starts with. `None` if it is not closed.
pub(crate) fn string_length(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map(|end| end + 2)
}

/// The text that a string token stands for. `None` for any other token.
pub(crate) fn string(token: &str) -> Option<Cow<'_, str>> {
    let content = token.strip_prefix('"')?;
    Some(unescape(content.strip_suffix('"').unwrap_or(content)))
}

/// Replaces the valid escape sequences.
pub(crate) fn unescape(mut text: &str) -> Cow<'_, str> {
    let mut plain = String::new();
    while let Some(at) = text.find('\\') {
        // A short escape, a code unit, or a surrogate pair.
        let lengths: &[usize] = if text[at..].starts_with("\\u") { &[6, 12] } else { &[2] };
        let parse = |&length: &usize| {
            let sequence = text.get(at..at + length)?;
            Some((serde_json::from_str::<char>(&["\"", sequence, "\""].concat()).ok()?, length))
        };
        let (character, length) = lengths.iter().find_map(parse).unwrap_or(('\\', 1));
        plain.push_str(&text[..at]);
        plain.push(character);
        text = &text[at + length..];
    }
    if plain.is_empty() { text.into() } else { (plain + text).into() }
}

/// Whether a text starts like an object, an array or a string.
pub(crate) fn is_structured(text: &str) -> bool {
    text.trim_ascii_start().starts_with(['{', '[', '"'])
}

/// A number that compares by its exact value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Number<'a> {
    text: &'a str,
    rounded: f64,
}

impl<'a> Number<'a> {
    /// Accepts only JSON's syntax, so `007` is not 7.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let rounded = text.parse().ok().filter(|_| text.len() <= MAX_NUMBER_BYTES)?;
        let has_short_exponent = text.split_once(['e', 'E']).is_none_or(|(_, exponent)| exponent.len() <= 4);
        (has_short_exponent && serde_json::from_str::<&RawValue>(text).is_ok()).then_some(Self { text, rounded })
    }
}

impl PartialEq for Number<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

impl PartialOrd for Number<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        if self.rounded != other.rounded || self.text == other.text {
            return self.rounded.partial_cmp(&other.rounded);
        }
        Some(self.text.parse::<BigDecimal>().ok()?.cmp(&other.text.parse().ok()?))
    }
}

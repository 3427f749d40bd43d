//! Splits text into words, strings and punctuation.

use std::ops::RangeInclusive;

use super::literal;
use crate::protobuf::{MAX_NAME_BYTES, invalid};
use crate::{Result, SchemaError};

#[derive(Clone, Copy)]
pub(super) struct Lexer<'t> {
    text: &'t str,
    /// The next token, which is empty at the end.
    pub(super) token: &'t str,
    rest: &'t str,
}

/// A word includes dots and signs, so that a qualified name or a number is one token.
fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-' | b'+')
}

fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        if text.starts_with("//") || text.starts_with('#') {
            text = text.split_once('\n').unwrap_or_default().1;
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|comment| comment.split_once("*/")) {
            text = rest;
        } else {
            return text;
        }
    }
}

/// Includes both quotes. The token of an unclosed string is its quote.
fn string_length(quote: u8, body: &[u8]) -> usize {
    let mut is_escaped = false;
    let closes = |&byte: &u8| {
        let closes = !is_escaped && byte == quote;
        is_escaped = !is_escaped && byte == b'\\';
        closes
    };
    body.iter().position(closes).map_or(1, |at| at + 2)
}

impl<'t> Lexer<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        let mut lexer = Self { text, token: "", rest: text.trim_start_matches('\u{feff}') };
        lexer.advance();
        lexer
    }

    /// Consumes and returns the next token.
    pub(super) fn advance(&mut self) -> &'t str {
        let text = skip_comments(self.rest);
        let length = match text.as_bytes() {
            [quote @ (b'"' | b'\''), body @ ..] => string_length(*quote, body),
            // Formatters remove the space between a label and a qualified name.
            _ if ["optional.", "required.", "repeated."].iter().any(|label| text.starts_with(label)) => {
                "optional".len()
            }
            [first, ..] if is_word_byte(first) => text.bytes().take_while(is_word_byte).count(),
            _ => text.chars().next().map_or(0, char::len_utf8),
        };
        self.rest = &text[length..];
        std::mem::replace(&mut self.token, &text[..length])
    }

    /// The token after the next.
    pub(super) fn second(mut self) -> &'t str {
        self.advance();
        self.token
    }

    pub(super) fn eat(&mut self, token: &str) -> bool {
        let is_next = self.token == token;
        if is_next {
            self.advance();
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    pub(super) fn expected(&self, expected: &str) -> SchemaError {
        let before = &self.text[..self.text.len() - self.rest.len() - self.token.len()];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|&character| character != '\n').count() + 1;
        let found = if self.token.is_empty() { "the end".to_owned() } else { format!("'{:.40}'", self.token) };
        invalid(format!("line {line}:{column}: expected {expected}, but found {found}"))
    }

    fn at_word(&self) -> bool {
        self.token.as_bytes().first().is_some_and(is_word_byte)
    }

    pub(super) fn at_string(&self) -> bool {
        self.token.len() > 1 && self.token.starts_with(['"', '\''])
    }

    /// A name or a number. There can be spaces around a dot and after a sign.
    pub(super) fn word(&mut self, expected: &str) -> Result<String> {
        let mut word = String::new();
        loop {
            if !self.at_word() {
                return Err(self.expected(expected));
            }
            // A qualified name has a leading dot.
            if word.len() + self.token.len() > MAX_NAME_BYTES + 1 {
                return Err(self.expected(&format!("{expected} within the limit of {MAX_NAME_BYTES} bytes")));
            }
            word.push_str(self.advance());
            let is_unfinished = word == "-" || word.ends_with('.') && word.parse::<f64>().is_err();
            if !is_unfinished && !self.token.starts_with('.') {
                return Ok(word);
            }
        }
    }

    pub(super) fn integer(&mut self, range: RangeInclusive<i32>) -> Result<i32> {
        let start = *self;
        let number = literal::integer(&self.word("a number")?).and_then(|number| i32::try_from(number).ok());
        let number = number.filter(|number| range.contains(number));
        number.ok_or_else(|| start.expected(&format!("a number from {} to {}", range.start(), range.end())))
    }

    /// Adjacent strings are joined.
    pub(super) fn bytes(&mut self) -> Result<Vec<u8>> {
        if !self.at_string() {
            return Err(self.expected("a string"));
        }
        let mut bytes = Vec::new();
        while self.at_string() {
            let body = &self.token.as_bytes()[1..self.token.len() - 1];
            bytes.extend(literal::unescape(body).ok_or_else(|| self.expected("a string with valid escapes"))?);
            self.advance();
        }
        Ok(bytes)
    }

    pub(super) fn string(&mut self) -> Result<String> {
        let start = *self;
        String::from_utf8(self.bytes()?).map_err(|_| start.expected("UTF-8"))
    }
}

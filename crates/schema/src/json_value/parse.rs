//! Parses JSON. serde_json reads only the strings, since it would round numbers and reject comments.

use std::fmt::Write;

use serde_json::Deserializer;

use super::{Json, Object, surrogates};
use crate::limits::{MAX_NESTING, MAX_VALUES};
use crate::references::Document;
use crate::{References, Result, SchemaError};

/// Whether `/* … */` and `// …` count as spaces.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Comments {
    Allowed,
    Rejected,
}

impl Json {
    /// Of a repeated key, the first position and the last value count.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Self::parse_at_most(text, usize::MAX)
    }

    /// The number of values limits the memory.
    pub(crate) fn parse_at_most(text: &str, max_values: usize) -> Result<Self> {
        Parser::new(text, max_values).document()
    }

    /// For a format whose strings are UTF-8, which has no form for half a surrogate pair.
    pub(crate) fn parse_unicode(text: &str) -> Result<Self> {
        let mut parser = Parser::new(text, usize::MAX);
        let json = parser.document()?;
        if parser.has_lone_surrogate {
            Err(SchemaError::schema("a string has half a surrogate pair"))
        } else {
            Ok(json)
        }
    }
}

/// Removes spaces and needless escapes. It builds no tree, which could take 50 times the memory of the text.
///
/// # Errors
/// The text is not JSON, or is too deeply nested.
pub fn compact(text: &str) -> Result<String> {
    let mut parser = Parser::new(text, usize::MAX);
    let mut out = String::with_capacity(text.len());
    parser.copy(0, &mut out)?;
    parser.end().map(|()| out)
}

/// Parses the references of a schema, and as the last document the schema.
pub(crate) fn parse_documents(text: &str, references: &References, comments: Comments) -> Result<Vec<Json>> {
    let mut documents = Vec::new();
    let mut parser = Parser { comments, ..Parser::new(text, MAX_VALUES) };
    let schema = parser.document()?;
    for Document { reference, text, .. } in &references.documents {
        let name = &reference.name;
        parser = Parser { text, rest: text, ..parser };
        documents.push(parser.document().map_err(|error| error.within(format_args!("reference {name}")))?);
    }
    documents.push(schema);
    Ok(documents)
}

struct Parser<'t> {
    text: &'t str,
    rest: &'t str,
    comments: Comments,
    values: usize,
    max_values: usize,
    has_lone_surrogate: bool,
}

impl<'t> Parser<'t> {
    fn new(text: &'t str, max_values: usize) -> Self {
        Self { text, rest: text, comments: Comments::Rejected, values: 0, max_values, has_lone_surrogate: false }
    }

    fn error(&self, cause: &str) -> SchemaError {
        let read = &self.text[..self.text.len() - self.rest.len()];
        let line = read.split('\n').count();
        let column = read.chars().rev().take_while(|c| *c != '\n').count() + 1;
        SchemaError::Schema(format!("{cause} at line {line}, column {column}"))
    }

    fn skip_spaces(&mut self) {
        loop {
            self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
            let after_comment = match self.rest.split_at_checked(2).filter(|_| self.comments == Comments::Allowed) {
                Some(("//", comment)) => Some(comment.trim_start_matches(|c| c != '\n' && c != '\r')),
                Some(("/*", comment)) => comment.split_once("*/").map(|(_, rest)| rest),
                _ => None,
            };
            let Some(rest) = after_comment else { return };
            self.rest = rest;
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.skip_spaces();
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn document(&mut self) -> Result<Json> {
        let value = self.value(0)?;
        self.end().map(|()| value)
    }

    fn end(&mut self) -> Result<()> {
        self.skip_spaces();
        if self.rest.is_empty() { Ok(()) } else { Err(self.error("text follows the JSON value")) }
    }

    fn copy(&mut self, nesting: usize, out: &mut String) -> Result<()> {
        let brackets = [("{", "}"), ("[", "]")].into_iter().find(|(open, _)| nesting < MAX_NESTING && self.eat(open));
        let Some((open, close)) = brackets else { return self.copy_scalar(out, |parser| parser.value(nesting)) };
        out.push_str(open);
        let start = out.len();
        while !self.eat(close) {
            if out.len() > start {
                self.eat(",")
                    .then(|| out.push(','))
                    .ok_or_else(|| self.error(&format!("expected ',' or '{close}'")))?;
            }
            if open == "{" {
                self.copy_scalar(out, |parser| parser.string().map(Json::String))?;
                self.eat(":").then(|| out.push(':')).ok_or_else(|| self.error("expected ':'"))?;
            }
            self.copy(nesting + 1, out)?;
        }
        out.push_str(close);
        Ok(())
    }

    fn copy_scalar(&mut self, out: &mut String, read: impl Fn(&mut Self) -> Result<Json>) -> Result<()> {
        self.skip_spaces();
        let start = self.rest;
        let scalar = read(self)?;
        if std::mem::take(&mut self.has_lone_surrogate) {
            out.push_str(&start[..start.len() - self.rest.len()]);
        } else {
            write!(out, "{scalar}").expect("a String grows as needed");
        }
        Ok(())
    }

    fn value(&mut self, nesting: usize) -> Result<Json> {
        if self.values == self.max_values {
            return Err(self.error(&format!("the limit of {} JSON values is exceeded", self.max_values)));
        }
        self.values += 1;
        self.skip_spaces();
        match self.rest.as_bytes().first() {
            Some(b'[' | b'{') if nesting == MAX_NESTING => {
                Err(self.error(&format!("the JSON is nested deeper than {MAX_NESTING} levels")))
            }
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.eat("{") => self.object(nesting + 1),
            _ if self.eat("[") => self.array(nesting + 1),
            _ if self.eat("null") => Ok(Json::Null),
            _ if self.eat("true") => Ok(Json::Bool(true)),
            _ if self.eat("false") => Ok(Json::Bool(false)),
            Some(b'/') if self.comments == Comments::Rejected => {
                Err(self.error("expected a JSON value, not a comment"))
            }
            _ => Err(self.error("expected a JSON value")),
        }
    }

    fn array(&mut self, nesting: usize) -> Result<Json> {
        let mut items = Vec::new();
        while !self.eat("]") {
            if !items.is_empty() && !self.eat(",") {
                return Err(self.error("expected ',' or ']'"));
            }
            items.push(self.value(nesting)?);
        }
        Ok(Json::Array(items))
    }

    fn object(&mut self, nesting: usize) -> Result<Json> {
        let mut object = Object::new();
        while !self.eat("}") {
            if !object.is_empty() && !self.eat(",") {
                return Err(self.error("expected ',' or '}'"));
            }
            self.skip_spaces();
            let key = self.string()?;
            if !self.eat(":") {
                return Err(self.error("expected ':'"));
            }
            object.insert(key, self.value(nesting)?);
        }
        Ok(Json::Object(object))
    }

    fn string(&mut self) -> Result<String> {
        let mut strings = Deserializer::from_str(self.rest).into_iter::<String>();
        let (text, length) = if let Some(Ok(text)) = strings.next() {
            (text, strings.byte_offset())
        } else {
            self.has_lone_surrogate = true;
            surrogates::read_string(self.rest).ok_or_else(|| self.error("expected a valid JSON string"))?
        };
        self.rest = &self.rest[length..];
        Ok(text)
    }

    fn number(&mut self) -> Result<Json> {
        let rest = self.rest.trim_start_matches(|c| matches!(c, '0'..='9' | '+' | '-' | '.' | 'e' | 'E'));
        let number = &self.rest[..self.rest.len() - rest.len()];
        let unsigned = number.strip_prefix('-').unwrap_or(number);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let parts = [whole, fraction, exponent.strip_prefix(['+', '-']).unwrap_or(exponent)];
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !parts.into_iter().all(is_digits) || (whole.len() > 1 && whole.starts_with('0')) {
            return Err(self.error("expected a valid JSON number"));
        }
        self.rest = rest;
        Ok(Json::Number(number.to_owned()))
    }
}

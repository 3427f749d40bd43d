//! Selects records by their keys, values and headers, for `milena consume` and the console.

mod field;
mod phrase;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use milena_client::Headers;

use crate::ParseError;
use crate::json_text::{Number, is_structured};
use crate::numbers::NumberType;
use field::{Expression, Source};
use phrase::{Phrase, lowercase};

/// Conditions that a record must all meet. An empty text adds no condition.
#[derive(Debug, Default)]
pub struct Filter {
    key: Vec<Phrase>,
    value: Vec<Phrase>,
    headers: Vec<HeaderPhrase>,
    fields: Vec<Expression>,
}

impl Filter {
    /// Requires a text in the key.
    pub fn add_key(&mut self, text: &str) {
        self.key.extend((!text.is_empty()).then(|| Phrase::new(text)));
    }

    /// Requires a text in the value.
    pub fn add_value(&mut self, text: &str) {
        self.value.extend((!text.is_empty()).then(|| Phrase::new(text)));
    }

    /// Requires a text in one header, written as `name=value`.
    pub fn add_header(&mut self, text: &str) {
        let named = text.split_once('=').map(|(name, value)| (lowercase(name), Phrase::new(value)));
        self.headers.extend((!text.is_empty()).then(|| HeaderPhrase { whole: Phrase::new(text), named }));
    }

    /// Requires comparisons of fields, such as `customer.name=Ada and total>100`.
    pub fn add_field(&mut self, text: &str) -> Result<(), ParseError> {
        self.fields.extend((!text.is_empty()).then(|| Expression::parse(text)).transpose()?);
        Ok(())
    }

    /// Whether every record matches.
    pub fn is_empty(&self) -> bool {
        self.key.is_empty() && self.value.is_empty() && self.headers.is_empty() && self.fields.is_empty()
    }

    /// Whether the key matters, and so must be decoded.
    pub fn reads_key(&self) -> bool {
        !self.key.is_empty() || self.fields.iter().any(|it| it.reads(Source::Key))
    }

    /// Whether the value matters.
    pub fn reads_value(&self) -> bool {
        !self.value.is_empty() || self.fields.iter().any(|it| it.reads(Source::Value))
    }

    /// `key` and `value` are the forms in which each can be found, such as stored and decoded. Null has no form.
    pub fn matches(&self, key: &[Cow<'_, [u8]>], value: &[Cow<'_, [u8]>], headers: Headers<'_>) -> bool {
        let mut record = Texts {
            key: key.iter().filter(|_| self.reads_key()).map(|form| text(form)).collect(),
            value: value.iter().filter(|_| self.reads_value()).map(|form| text(form)).collect(),
            headers,
        };
        let has_all = |phrases: &[Phrase], forms: &[Cow<'_, str>]| {
            phrases.iter().all(|phrase| forms.iter().any(|form| phrase.is_in(form)))
        };
        if !has_all(&self.key, &record.key) || !has_all(&self.value, &record.value) {
            return false;
        }
        // `@value=null` finds tombstones, and the text "null" does not.
        for forms in [&mut record.key, &mut record.value].into_iter().filter(|forms| forms.is_empty()) {
            forms.push("null".into());
        }
        self.headers.iter().all(|phrase| record.headers("").any(|(name, value)| phrase.is_in(&name, &value)))
            && self.fields.iter().all(|expression| expression.matches(&record))
    }
}

/// A record as text.
struct Texts<'a> {
    key: Vec<Cow<'a, str>>,
    value: Vec<Cow<'a, str>>,
    headers: Headers<'a>,
}

impl<'a> Texts<'a> {
    /// The names and values. A binary number is listed again in decimal.
    fn headers(&self, null: &'a str) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        self.headers.iter().flat_map(move |header| {
            let number = header.value.and_then(NumberType::guess).map(|(_, number)| number.into());
            let forms = [header.value.map_or(null.into(), text)].into_iter().chain(number);
            forms.map(move |form| (String::from_utf8_lossy(header.key), form))
        })
    }
}

/// Leaves out a byte order mark, and a schema id before JSON.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => rest,
        [0, 0, _, _, _, b'{' | b'[', ..] => &bytes[5..],
        _ => bytes,
    })
}

#[derive(Debug)]
struct HeaderPhrase {
    whole: Phrase,
    /// The two sides of `name=value`.
    named: Option<(String, Phrase)>,
}

impl HeaderPhrase {
    fn is_in(&self, name: &str, value: &str) -> bool {
        let is_in_json = |(wanted_name, wanted): &(String, Phrase)| {
            let is_same_number = Number::parse(value).is_some_and(|it| Some(it) == Number::parse(&wanted.text));
            lowercase(name).ends_with(wanted_name) && (is_same_number || (is_structured(value) && wanted.is_in(value)))
        };
        self.whole.is_in(&format!("{name}={value}")) || self.whole.is_in(value) || self.named.iter().any(is_in_json)
    }
}

//! Finds a text, ignoring case. In JSON, it also ignores escapes, the blanks between tokens and the spelling of numbers:
//! both sides are brought into one normal form.

use std::fmt::Write;

use crate::json_text::{Number, Tokens, is_structured, string, unescape};

/// Stands between the tokens of the normal form, so that punctuation does not match inside a string.
const SEPARATOR: char = '\x1f';
/// How often JSON inside a JSON string is unwrapped.
const MAX_WRAPPINGS: usize = 2;

/// A text to find.
#[derive(Debug)]
pub(super) struct Phrase {
    /// In lower case.
    pub(super) text: String,
    /// Its normal forms, where they differ from the text.
    forms: Vec<String>,
    numbers: Vec<String>,
}

impl Phrase {
    pub(super) fn new(typed: &str) -> Self {
        // A part of a document can start inside a string or outside of one.
        let inside = format!("\"{typed}");
        let tokens = Tokens(typed).chain(Tokens(&inside));
        let numbers: Vec<_> = tokens.filter(|token| Number::parse(token).is_some()).map(str::to_owned).collect();
        let mut forms = Vec::new();
        for numbers in [&[][..], &numbers] {
            forms.push(normalize(&inside, numbers).split_off(1));
            // The blanks around a single word are part of the search.
            forms.extend(Some(normalize(typed, numbers)).filter(|form| form.contains([SEPARATOR, '"'])));
        }
        let text = lowercase(typed);
        forms.retain(|form| *form != text);
        forms.sort();
        forms.dedup();
        Self { text, forms, numbers }
    }

    pub(super) fn is_in(&self, text: &str) -> bool {
        lowercase(text).contains(&self.text) || self.is_in_json(text, MAX_WRAPPINGS)
    }

    fn is_in_json(&self, json: &str, wrappings: usize) -> bool {
        let has_escapes = json.contains('\\');
        let is_json = is_structured(json) || Number::parse(json.trim_ascii()).is_some();
        if !is_json || (self.forms.is_empty() && !has_escapes) {
            return false;
        }
        let is_in = |normal: String| self.forms.iter().chain([&self.text]).any(|form| normal.contains(form));
        let mut wrapped = Tokens(json).filter_map(string).filter(|content| is_structured(content));
        is_in(normalize(json, &[]))
            || (!self.numbers.is_empty() && is_in(normalize(json, &self.numbers)))
            || (has_escapes && wrappings > 0 && wrapped.any(|content| self.is_in_json(&content, wrappings - 1)))
    }
}

/// A number that equals one of `numbers` gets its spelling and two more separators, so `1.0` finds `1` but not `12`.
fn normalize(json: &str, numbers: &[String]) -> String {
    let parsed: Vec<_> = numbers.iter().filter_map(|text| Number::parse(text)).collect();
    let mut normal = String::with_capacity(2 * json.len());
    for token in Tokens(json) {
        let number = numbers.first().and_then(|_| Number::parse(token));
        match number.and_then(|number| parsed.iter().position(|it| *it == number)).map(|index| &numbers[index]) {
            Some(number) => _ = write!(normal, "{SEPARATOR}{number}{SEPARATOR}"),
            None => normal.push_str(&unescape(token)),
        }
        normal.push(SEPARATOR);
    }
    normal.pop();
    lowercase(&normal)
}

/// The lower case of a sigma depends on its place in the word, which a part of the word does not show.
pub(super) fn lowercase(text: &str) -> String {
    let lower = text.to_lowercase();
    if lower.contains('ς') { lower.replace('ς', "σ") } else { lower }
}

//! Comparisons of JSON fields, such as `items.price>=10 and @key.region=eu`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::iter::from_fn;

use super::Texts;
use super::phrase::Phrase;
use crate::ParseError;
use crate::json_text::{Number, Tokens, is_structured, string, string_length, unescape};

/// Deeper fields are not found. This bounds the stack, and how often a byte is read.
const MAX_DEPTH: usize = 32;
const OPERATOR_SIGNS: [char; 5] = ['=', '!', '<', '>', '~'];

/// The part of a record that has the field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Key,
    Value,
    Headers,
}

/// Alternatives, each of which is a list of comparisons that must all hold.
#[derive(Debug)]
pub(super) struct Expression(Vec<Vec<Comparison>>);

#[derive(Debug)]
struct Comparison {
    source: Source,
    /// Such as `.items[0].price`. It is not split, because a name can have dots.
    path: String,
    operator: Operator,
    /// As typed, with its quotes.
    operand: String,
}

#[derive(Debug)]
enum Operator {
    Equal,
    NotEqual,
    Order(fn(Ordering) -> bool),
    Contains(Phrase),
}

impl Expression {
    pub(super) fn parse(text: &str) -> Result<Self, ParseError> {
        let all = |text| split(text, &[" and ", " AND ", "&&"]).into_iter().map(Comparison::parse).collect();
        split(text, &[" or ", " OR ", "||"]).into_iter().map(all).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn reads(&self, source: Source) -> bool {
        self.0.iter().flatten().any(|comparison| comparison.source == source)
    }

    pub(super) fn matches(&self, record: &Texts<'_>) -> bool {
        self.0.iter().any(|all| all.iter().all(|comparison| comparison.matches(record)))
    }
}

impl Comparison {
    fn parse(text: &str) -> Result<Self, ParseError> {
        let invalid = || {
            ParseError(format!(
                "`{text}` is not a field, one of = != < <= > >= ~, and a value, such as customer.name=Ada; put double \
                 quotes around a value with these signs, `and` or `or`"
            ))
        };
        let at = unquoted(text).find(|at| text[*at..].starts_with(OPERATOR_SIGNS)).ok_or_else(invalid)?;
        let (path, rest) = text.split_at(at);
        let (sign, operand) = rest.split_at(rest.find(|c| !OPERATOR_SIGNS.contains(&c)).unwrap_or(rest.len()));
        let operand = match operand.trim().strip_prefix('\'').and_then(|it| it.strip_suffix('\'')) {
            Some(content) => serde_json::Value::from(content).to_string(),
            None => operand.trim().to_owned(),
        };
        let operator = match sign {
            "=" | "==" => Operator::Equal,
            "!=" => Operator::NotEqual,
            "~" => Operator::Contains(Phrase::new(&content(&operand))),
            _ if operand.is_empty() => return Err(invalid()),
            "<" => Operator::Order(Ordering::is_lt),
            "<=" => Operator::Order(Ordering::is_le),
            ">" => Operator::Order(Ordering::is_gt),
            ">=" => Operator::Order(Ordering::is_ge),
            _ => return Err(invalid()),
        };
        let path = path.trim();
        let has_stray_quote = operand.starts_with('"') && string_length(&operand) != Some(operand.len());
        let has_stray_start = ["(", "and ", "or "].iter().any(|it| path.to_lowercase().starts_with(it));
        if path.is_empty() || has_stray_start || has_stray_quote {
            return Err(invalid());
        }
        let (source, path) = parse_path(path);
        Ok(Self { source, path, operator, operand })
    }

    fn matches(&self, record: &Texts<'_>) -> bool {
        let is_equal = |field: &str| is_equal(field, &self.operand, MAX_DEPTH);
        match &self.operator {
            Operator::Equal => self.any(record, &is_equal),
            Operator::NotEqual => self.any(record, &|_| true) && !self.any(record, &is_equal),
            Operator::Order(accepts) => self.any(record, &|field| order(field, &self.operand).is_some_and(accepts)),
            Operator::Contains(phrase) => self.any(record, &|field| phrase.is_in(&content(field))),
        }
    }

    fn any(&self, record: &Texts<'_>, test: &dyn Fn(&str) -> bool) -> bool {
        let has = |text: &str, path: &str| {
            let json = text.trim_ascii();
            if is_structured(json) || json == "null" || Number::parse(json).is_some() {
                // The key `7` is a text as much as a number.
                let is_same_text = path.is_empty() && string(&self.operand).is_some_and(|it| it == text);
                any_field(if is_same_text { &self.operand } else { json }, path, test, MAX_DEPTH)
            } else {
                path.is_empty() && test(&serde_json::Value::from(text).to_string())
            }
        };
        match self.source {
            Source::Key => record.key.iter().any(|form| has(form, &self.path)),
            Source::Value => record.value.iter().any(|form| has(form, &self.path)),
            Source::Headers => {
                record.headers("null").any(|(name, value)| below(&self.path, &name).is_some_and(|it| has(&value, it)))
            }
        }
    }
}

/// Also accepts the spellings of jq and JSONPath: `.items[].price` and `$.items[*].price`.
fn parse_path(typed: &str) -> (Source, String) {
    let path = if typed.starts_with(['.', '[']) { typed.to_owned() } else { format!(".{typed}") };
    let roots = [("@key", Source::Key), ("@value", Source::Value), ("@header", Source::Headers), ("$", Source::Value)];
    let rooted = roots.into_iter().find_map(|(name, source)| Some((source, below(&path, name)?)));
    let (source, path) = rooted.unwrap_or((Source::Value, &path));
    let path = path.replace(".[", "[").replace("[]", "").replace("[*]", "");
    (source, unescape(&path.trim_end_matches('.').replace('"', "")).into_owned())
}

/// The positions of the characters outside of double quotes.
fn unquoted(text: &str) -> impl Iterator<Item = usize> {
    let mut end = 0;
    text.char_indices().filter_map(move |(at, character)| {
        if at >= end && character == '"' {
            end = at + string_length(&text[at..]).unwrap_or(0);
        }
        (at >= end).then_some(at)
    })
}

fn split<'t>(text: &'t str, separators: &[&str]) -> Vec<&'t str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for at in unquoted(text) {
        if let Some(separator) = separators.iter().find(|it| at >= start && text[at..].starts_with(**it)) {
            parts.push(&text[start..at]);
            start = at + separator.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

/// The rest of a path that starts with this name.
fn below<'p>(path: &'p str, name: &str) -> Option<&'p str> {
    path.strip_prefix('.')?.strip_prefix(name).filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Whether a value at `path` passes `test`. An array without an index stands for each of its elements.
fn any_field(json: &str, path: &str, test: &dyn Fn(&str) -> bool, depth: usize) -> bool {
    if path.is_empty() && test(json) {
        return true;
    }
    let descend = |json: &str, path: &str| depth > 0 && any_field(json, path, test, depth - 1);
    let mut tokens = Tokens(json);
    match tokens.next() {
        Some("{") => from_fn(|| Some((tokens.next_value()?, tokens.next_value()?)))
            .any(|(name, value)| below(path, &content(name)).is_some_and(|rest| descend(value, rest))),
        Some("[") => {
            let mut elements = from_fn(|| tokens.next_value());
            match path.strip_prefix('[').and_then(|it| it.split_once(']')) {
                Some((index, rest)) => {
                    index.parse().ok().and_then(|it| elements.nth(it)).is_some_and(|it| descend(it, rest))
                }
                None => elements.any(|element| descend(element, path)),
            }
        }
        // A string can hold JSON.
        token => !path.is_empty() && token.and_then(string).is_some_and(|wrapped| descend(&wrapped, path)),
    }
}

/// The text of a string, or any other value as it is.
fn content(json: &str) -> Cow<'_, str> {
    string(json).unwrap_or(json.into())
}

/// The first `limit` members of an object by name, or elements of an array in order.
fn children(json: &str, limit: usize) -> Option<Vec<(Cow<'_, str>, &str)>> {
    let mut tokens = Tokens(json);
    let is_object = tokens.next().filter(|token| matches!(*token, "{" | "["))? == "{";
    let next = || Some((if is_object { content(tokens.next_value()?) } else { "".into() }, tokens.next_value()?));
    let mut children: Vec<_> = from_fn(next).take(limit).collect();
    children.sort_by(|one, other| one.0.cmp(&other.0));
    Some(children)
}

fn is_equal(field: &str, operand: &str, depth: usize) -> bool {
    fn meaning(token: &str) -> Result<Number<'_>, Cow<'_, str>> {
        Number::parse(token).ok_or_else(|| unescape(token))
    }
    if depth > 0
        && Tokens(field).next() == Tokens(operand).next()
        && let Some(wanted) = children(operand, usize::MAX)
        && let Some(found) = children(field, wanted.len() + 1)
    {
        return found.len() == wanted.len()
            && found.iter().zip(&wanted).all(|(one, other)| one.0 == other.0 && is_equal(one.1, other.1, depth - 1));
    }
    order(field, operand).map_or_else(|| Tokens(field).map(meaning).eq(Tokens(operand).map(meaning)), Ordering::is_eq)
}

/// A number also compares with a string that holds one, as Avro's decimals and Protobuf's 64-bit integers do.
fn order(field: &str, operand: &str) -> Option<Ordering> {
    match Number::parse(operand) {
        Some(number) => Number::parse(&content(field))?.partial_cmp(&number),
        None if operand == "null" => None,
        None => Some(string(field)?.cmp(&content(operand))),
    }
}

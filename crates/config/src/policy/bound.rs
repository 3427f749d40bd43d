//! The values that `config.KEY` allows.

use std::ops::RangeInclusive;

use super::keys::{invalid, list};
use crate::definition::{ConfigType, Definition};
use crate::error::ConfigError;
use crate::value::Value;

/// A config's value for comparisons. All of one key have the same variant.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Number {
    Integer(i64),
    Real(f64),
}

impl Number {
    pub(super) fn of(config: &str, value: &Value) -> Option<Self> {
        if let Value::Double(real) = value {
            return Some(Self::Real(*real));
        }

        // A negative retention sets no limit.
        let integer = value.integer()?;
        Some(Self::Integer(if integer < 0 && config.contains("retention.") { i64::MAX } else { integer }))
    }
}

#[derive(Debug, Clone)]
pub(super) enum Bound {
    Range(RangeInclusive<Number>),
    /// As brokers print them. For a list, they are its allowed entries.
    Values(Vec<String>),
}

impl Bound {
    /// `key` is the policy's key for `config`.
    pub(super) fn parse(key: &str, config: &Definition, text: &str) -> Result<Self, ConfigError> {
        let Some((low, high)) = text.split_once("..") else {
            let parse = |entry: &String| config.parse(entry).map(|value| value.text().unwrap_or_default());
            let values: Result<_, _> = list(key, text)?.iter().map(parse).collect();
            return values.map(Self::Values).map_err(|error| error.with_name(key));
        };

        let (lowest, highest) = match config.kind {
            ConfigType::Int | ConfigType::Long => (Number::Integer(i64::MIN), Number::Integer(i64::MAX)),
            ConfigType::Double => (Number::Real(f64::MIN), Number::Real(f64::MAX)),
            _ => return Err(invalid(key, text, "Only a number has a range; list the allowed values")),
        };
        let end = |end: &str, open: Number| match end.trim() {
            "" => Some(open),
            end => Number::of(config.name, &Value::parse(key, config.kind, end).ok()?),
        };
        match end(low, lowest).zip(end(high, highest)) {
            Some((low, high)) if low <= high && text.trim() != ".." => Ok(Self::Range(low..=high)),
            _ => Err(invalid(key, text, "Expected LOW..HIGH, LOW.. or ..HIGH, with plain numbers in ascending order")),
        }
    }

    /// Whether `after` is out of bounds, and further than `before` or in another way.
    pub(super) fn is_worsened(&self, config: &str, before: Option<&Value>, after: &Value) -> bool {
        match self {
            Self::Range(range) => {
                let Some(after) = Number::of(config, after) else { return false };
                let before = before.and_then(|before| Number::of(config, before));
                let is_no_further =
                    |before| (before <= after && after < *range.start()) || (*range.end() < after && after <= before);
                !(range.contains(&after) || before.is_some_and(is_no_further))
            }
            Self::Values(allowed) => {
                let before = before.and_then(Value::text);
                let is_tolerated = |entry: &str| {
                    allowed.iter().any(|it| it == entry)
                        || before.as_ref().is_some_and(|before| before.split(',').any(|it| it == entry))
                };
                after.text().is_some_and(|after| !after.split(',').all(is_tolerated))
            }
        }
    }
}

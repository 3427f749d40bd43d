//! Parsers for Kafka property values, shared by all builders.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use crate::error::Error;

/// A number within bounds.
pub(crate) fn number<T>(key: &str, text: &str, allowed: RangeInclusive<T>) -> Result<T, Error>
where
    T: FromStr + PartialOrd + Display,
{
    let value = text.trim().parse().ok().filter(|value| allowed.contains(value));
    value.ok_or_else(|| {
        Error::config(key, format!("`{text}` is not a number from {} to {}", allowed.start(), allowed.end()))
    })
}

/// Milliseconds.
pub(crate) fn millis(key: &str, text: &str) -> Result<Duration, Error> {
    number(key, text, 0..=i64::MAX as u64).map(Duration::from_millis)
}

/// `true` or `false`, in any letter case.
pub(crate) fn boolean(key: &str, text: &str) -> Result<bool, Error> {
    either(key, text, ["true", "false"])
}

/// Whether the text is the first of two words, in any letter case.
pub(crate) fn either(key: &str, text: &str, [first, second]: [&str; 2]) -> Result<bool, Error> {
    match text.trim() {
        word if word.eq_ignore_ascii_case(first) => Ok(true),
        word if word.eq_ignore_ascii_case(second) => Ok(false),
        _ => Err(Error::config(key, format!("`{text}` is neither {first} nor {second}"))),
    }
}

/// Defines a builder's `set` and `properties` methods on top of its `property` method.
macro_rules! set_by_name {
    ($what:literal, $others:literal) => {
        /// Sets one property by Kafka's name.
        ///
        /// # Errors
        #[doc = concat!("[`Error::Config`] for a value that the property can't have, and for one that is not a ", $what, "'s.")]
        pub fn set(mut self, key: &str, value: &str) -> Result<Self, Error> {
            let known = self.property(key, value)?;
            if known { Ok(self) } else { Err(Error::config(key, concat!("is not a setting of a ", $what))) }
        }

        #[doc = concat!("Sets those of the properties that are a ", $what, "'s; others, such as ", $others, ", are left alone.")]
        ///
        /// # Errors
        /// [`Error::Config`] for an invalid value.
        pub fn properties<K: AsRef<str>, V: AsRef<str>>(
            mut self,
            properties: impl IntoIterator<Item = (K, V)>,
        ) -> Result<Self, Error> {
            for (key, value) in properties {
                self.property(key.as_ref(), value.as_ref())?;
            }
            Ok(self)
        }
    };
}
pub(crate) use set_by_name;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_invalid_value_names_its_key() {
        assert_eq!(millis("linger.ms", " 5 ").unwrap(), Duration::from_millis(5));
        let error = number("batch.size", "-1", 0..=9).unwrap_err();
        assert_eq!(error.to_string(), "batch.size: `-1` is not a number from 0 to 9");
        assert!(boolean("enable.idempotence", "yes").is_err());
    }
}

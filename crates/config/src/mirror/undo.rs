//! Lets a protected copy follow its source back after a slip.
//!
//! A protected copy takes only the changes with which it keeps more, so a slip at the source would last for good: a
//! retention that was raised by mistake, or the empty policy that `compact` and `delete` have in common. The controller
//! therefore stores the value from before such a change, and lets the copy return to exactly that one.

use std::collections::BTreeSet;
use std::fmt;

use crate::Overrides;

const PREFIX: &str = "milena.mirror.undo.";
/// After this time a change counts as intended, and a return to the earlier value as the slip. The two look alike,
/// and a wrong return deletes the records that the change has kept since, so the time is short.
const WINDOW_MS: i64 = 3_600_000;

/// The last change of a config with which a protected copy keeps more records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Undo<'a> {
    /// When it was made.
    pub time_ms: i64,
    /// The value that it has replaced.
    pub before: &'a str,
    /// The value that it has set.
    pub after: &'a str,
}

impl<'a> Undo<'a> {
    /// The topic's key with the last such change of `config`.
    pub fn key(config: &str) -> String {
        format!("{PREFIX}{config}")
    }

    /// Whether `value` takes back the last change of a topic's config in time.
    pub fn allows(topic: &'a Overrides, config: &str, value: &str, now_ms: i64) -> bool {
        let Some(undo) = topic.get(&Self::key(config)).and_then(|text| Self::parse(text)) else { return false };

        // An operator may have set another value since, during a halt or after a promotion.
        let is_last = topic.get(config).is_some_and(|current| current == undo.after);
        // No operator has chosen the empty policy, so it never counts as intended.
        let is_timely = undo.after.is_empty() || now_ms.saturating_sub(undo.time_ms) <= WINDOW_MS;
        is_last && is_timely && is_same(value, undo.before)
    }

    fn parse(text: &'a str) -> Option<Self> {
        let (time_ms, values) = text.split_once(':')?;
        let (before, after) = values.split_once('>')?;
        Some(Self { time_ms: time_ms.parse().ok()?, before, after })
    }
}

impl fmt::Display for Undo<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}>{}", self.time_ms, self.before, self.after)
    }
}

/// The entries of a policy have no order.
fn is_same(one: &str, other: &str) -> bool {
    one.split(',').map(str::trim).collect::<BTreeSet<_>>() == other.split(',').map(str::trim).collect::<BTreeSet<_>>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timely_return_to_the_value_before_the_last_change_is_allowed() {
        const POLICY: &str = "cleanup.policy";
        let cases = [
            ("compact", "compact", "compact,delete", 5, true),
            ("compact", "compact", "delete, compact", 5 + WINDOW_MS, true),
            ("compact", "compact", "compact,delete", 6 + WINDOW_MS, false),
            ("", "", "compact,delete", 6 + WINDOW_MS, true),
            ("", "", "delete", 5, false),
            ("", "compact", "compact,delete", 5, false),
        ];
        for (after, current, value, now_ms, expected) in cases {
            let undo = Undo { time_ms: 5, before: "compact,delete", after };
            let topic = [(POLICY.to_owned(), current.to_owned()), (Undo::key(POLICY), undo.to_string())].into();
            assert_eq!(Undo::allows(&topic, POLICY, value, now_ms), expected, "{current}, {value}, {now_ms}");
        }
    }
}

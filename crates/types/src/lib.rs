//! Offsets, epochs and broker ids as distinct types, so that one cannot be passed for another; the conditions of replicas;
//! the routes of replication; the characters that output must escape; the keys of the ISR's minimum.
//!
//! The wire and disk formats hold plain integers, with -1 for "none". Convert at that boundary, with `from_wire` and
//! `to_wire` where the value may be absent.

mod condition;
pub mod min_isr;
mod route;
mod text;

use std::fmt;
use std::num::ParseIntError;
use std::ops::{Add, AddAssign, Sub};
use std::str::FromStr;
use std::sync::atomic::{AtomicI64, Ordering};

use bytemuck::TransparentWrapper;

pub use condition::Condition;
pub use route::Route;
pub use text::needs_escape;

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, TransparentWrapper)]
        #[repr(transparent)]
        pub struct $name(pub $int);

        impl $name {
            /// Reads a field in which a negative value means "none".
            #[inline]
            pub fn from_wire(value: $int) -> Option<Self> {
                (value >= 0).then_some(Self(value))
            }

            /// The value of a field in which -1 means "none".
            #[inline]
            pub fn to_wire(value: Option<Self>) -> $int {
                value.map_or(-1, |value| value.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

newtype! {
    /// A position in a log, counted in records.
    Offset(i64)
}

newtype! {
    /// Counts the leaderships of a partition, or of the metadata quorum.
    LeaderEpoch(i32)
}

newtype! {
    /// Counts all changes to a partition's metadata, including those of its ISR.
    PartitionEpoch(i32)
}

newtype! {
    /// Identifies one registration of a broker. It is the offset of the registration's record in the metadata log.
    BrokerEpoch(i64)
}

newtype! {
    /// The `node.id` of a broker or controller.
    BrokerId(i32)
}

impl Offset {
    /// The offset of a log's first record.
    pub const ZERO: Self = Self(0);
    /// An offset that no log reaches.
    pub const MAX: Self = Self(i64::MAX);
    /// A lower bound for all offsets, including invalid ones.
    pub const MIN: Self = Self(i64::MIN);

    /// Advances by `records`, stopping at the bounds. For offsets from untrusted input.
    #[inline]
    #[must_use]
    pub fn saturating_add(self, records: i64) -> Self {
        Self(self.0.saturating_add(records))
    }

    /// The distance from `earlier` in records, stopping at the bounds. For offsets from untrusted input.
    #[inline]
    pub fn saturating_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl LeaderEpoch {
    /// The following epoch. It wraps around, as in Kafka.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

impl PartitionEpoch {
    /// The following epoch. It wraps around, as in Kafka.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

impl BrokerId {
    /// Views a list from a message as broker ids, without a copy.
    #[inline]
    pub fn list_from_wire(ids: &[i32]) -> &[Self] {
        Self::wrap_slice(ids)
    }

    /// Views broker ids as a list for a message, without a copy.
    #[inline]
    pub fn list_to_wire(ids: &[Self]) -> &[i32] {
        Self::peel_slice(ids)
    }
}

impl Add<i64> for Offset {
    type Output = Self;

    #[inline]
    fn add(self, records: i64) -> Self {
        Self(self.0 + records)
    }
}

impl AddAssign<i64> for Offset {
    #[inline]
    fn add_assign(&mut self, records: i64) {
        self.0 += records;
    }
}

impl Sub<i64> for Offset {
    type Output = Self;

    #[inline]
    fn sub(self, records: i64) -> Self {
        Self(self.0 - records)
    }
}

/// The distance between two offsets, in records.
impl Sub for Offset {
    type Output = i64;

    #[inline]
    fn sub(self, earlier: Self) -> i64 {
        self.0 - earlier.0
    }
}

/// An offset that threads share. The methods are those of [`AtomicI64`].
#[derive(Debug, Default)]
pub struct AtomicOffset(AtomicI64);

impl AtomicOffset {
    /// Raises it to at least `offset`.
    #[inline]
    pub fn fetch_max(&self, offset: Offset, order: Ordering) {
        self.0.fetch_max(offset.0, order);
    }

    /// Starts at `offset`.
    pub const fn new(offset: Offset) -> Self {
        Self(AtomicI64::new(offset.0))
    }

    /// The current offset.
    #[inline]
    pub fn load(&self, order: Ordering) -> Offset {
        Offset(self.0.load(order))
    }

    /// Replaces the offset.
    #[inline]
    pub fn store(&self, offset: Offset, order: Ordering) {
        self.0.store(offset.0, order);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_wire_values_mean_none() {
        assert_eq!([-2, -1, 0].map(Offset::from_wire), [None, None, Some(Offset::ZERO)]);
        assert_eq!([None, Some(BrokerId(0))].map(BrokerId::to_wire), [-1, 0]);
    }

    #[test]
    fn values_are_printed_and_parsed_as_plain_integers() {
        assert_eq!(format!("{:04} {:?}", Offset(42), [BrokerId(1)]), "0042 [1]");
        assert_eq!("7".parse(), Ok(LeaderEpoch(7)));
    }

    #[test]
    fn arithmetic_for_untrusted_values_does_not_overflow() {
        assert_eq!(Offset::MAX.saturating_add(1), Offset::MAX);
        assert_eq!(Offset::MAX.saturating_since(Offset::MIN), i64::MAX);
        assert_eq!(LeaderEpoch(i32::MAX).next(), LeaderEpoch(i32::MIN));
    }

    #[test]
    fn broker_lists_are_converted_in_place() {
        let wire = [3, 1];
        let ids = BrokerId::list_from_wire(&wire);
        assert_eq!(ids, [BrokerId(3), BrokerId(1)]);
        assert!(std::ptr::eq(BrokerId::list_to_wire(ids), &wire[..]));
    }
}

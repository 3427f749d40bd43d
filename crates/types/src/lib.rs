//! Offsets, epochs and broker ids as distinct types, so that one cannot be passed for another.
//!
//! The wire and disk formats hold plain integers, with -1 for "none". Convert at that boundary, with `from_wire` and
//! `to_wire` where the value may be absent.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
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

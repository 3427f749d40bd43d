//! Avro's logical types as text. No conversion rounds: a value that has no exact text, or the reverse, gives `None`.

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};

use super::model::{Kind, Type};
use super::{read_bytes, read_long, write_bytes, write_long};
use crate::json_value::Json;
use crate::wire::{format_uuid, parse_uuid};

/// Maximum digits and scale of a decimal, whose conversion takes quadratic time.
pub(super) const MAX_DIGITS: u64 = 1000;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const MICROSECOND: i64 = 1000;
const MILLISECOND: i64 = 1000 * MICROSECOND;
const SECOND: i64 = 1000 * MILLISECOND;
const DAY: i64 = 86_400 * SECOND;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Logical {
    Decimal {
        precision: i64,
        scale: i64,
    },
    /// Each value has its own scale.
    BigDecimal,
    Uuid,
    /// With the unit in nanoseconds.
    Temporal(Temporal, i64),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Temporal {
    Date,
    Time,
    Timestamp,
    LocalTimestamp,
}

impl Logical {
    /// An invalid logical type is ignored, as the specification requires. Debezium names its own in `connect.name`.
    pub(super) fn of(definition: &Type) -> Option<Self> {
        let property = |name: &str| definition.properties.get(name);
        let debezium = || property("connect.name")?.as_str()?.strip_prefix("io.debezium.time.");
        let name = property("logicalType").and_then(Json::as_str).or_else(debezium)?;
        Some(match (&definition.kind, name) {
            (Kind::Bytes | Kind::Fixed(_), "decimal") => {
                let precision = property("precision")?.as_i64().filter(|precision| *precision > 0)?;
                let scale = property("scale").map_or(Some(0), Json::as_i64)?;
                (0..=precision).contains(&scale).then_some(Self::Decimal { precision, scale })?
            }
            (Kind::Bytes, "big-decimal") => Self::BigDecimal,
            (Kind::Fixed(16), "uuid") => Self::Uuid,
            (Kind::Int, "date" | "Date") => Self::Temporal(Temporal::Date, DAY),
            (Kind::Int, "time-millis" | "Time") => Self::Temporal(Temporal::Time, MILLISECOND),
            (Kind::Long, "time-micros" | "MicroTime") => Self::Temporal(Temporal::Time, MICROSECOND),
            (Kind::Long, "NanoTime") => Self::Temporal(Temporal::Time, 1),
            (Kind::Long, "timestamp-millis") => Self::Temporal(Temporal::Timestamp, MILLISECOND),
            (Kind::Long, "timestamp-micros") => Self::Temporal(Temporal::Timestamp, MICROSECOND),
            (Kind::Long, "timestamp-nanos") => Self::Temporal(Temporal::Timestamp, 1),
            (Kind::Long, "local-timestamp-millis" | "Timestamp") => {
                Self::Temporal(Temporal::LocalTimestamp, MILLISECOND)
            }
            (Kind::Long, "local-timestamp-micros" | "MicroTimestamp") => {
                Self::Temporal(Temporal::LocalTimestamp, MICROSECOND)
            }
            (Kind::Long, "local-timestamp-nanos" | "NanoTimestamp") => Self::Temporal(Temporal::LocalTimestamp, 1),
            _ => return None,
        })
    }

    /// Whether the same bytes are another value under the other type. A decimal's precision changes none.
    pub(super) fn changes_values(self, other: Self) -> bool {
        match (self, other) {
            (Self::Decimal { scale, .. }, Self::Decimal { scale: other, .. }) => scale != other,
            _ => self != other,
        }
    }

    /// For a message.
    pub(super) fn describe(self) -> String {
        let (temporal, unit) = match self {
            Self::Decimal { scale, .. } => return format!("a decimal with the scale {scale}"),
            Self::BigDecimal => return "a big-decimal".to_owned(),
            Self::Uuid => return "a UUID".to_owned(),
            Self::Temporal(temporal, unit) => (temporal, unit),
        };
        let kind = match temporal {
            Temporal::Date => return "a date".to_owned(),
            Temporal::Time => "time",
            Temporal::Timestamp => "timestamp",
            Temporal::LocalTimestamp => "local timestamp",
        };
        let unit = match unit {
            MILLISECOND => "milliseconds",
            MICROSECOND => "microseconds",
            _ => "nanoseconds",
        };
        format!("a {kind} in {unit}")
    }

    pub(super) fn format_integer(self, count: i64) -> Option<String> {
        let Self::Temporal(temporal, unit) = self else { return None };
        let nanos = i128::from(count) * i128::from(unit);
        let seconds = i64::try_from(nanos / i128::from(SECOND)).ok()?;
        let time = EPOCH.checked_add(SignedDuration::new(seconds, (nanos % i128::from(SECOND)) as i32)).ok()?;
        match temporal {
            Temporal::Date => Some(time.date().to_string()),
            Temporal::Time => (time.date() == EPOCH.date()).then(|| time.time().to_string()),
            Temporal::Timestamp => Some(format!("{time}Z")),
            Temporal::LocalTimestamp => Some(time.to_string()),
        }
    }

    pub(super) fn parse_integer(self, text: &str) -> Option<i64> {
        let Self::Temporal(temporal, unit) = self else { return None };
        // The parser would drop an offset, and take a bare number as a date or an hour.
        let local = |text: &str| match text.parse::<Timestamp>() {
            Err(_) if text.contains('-') => Some(text.parse::<DateTime>().ok()?.duration_since(EPOCH)),
            _ => None,
        };
        let elapsed = match temporal {
            Temporal::Date | Temporal::LocalTimestamp => local(text)?,
            Temporal::Time if text.contains(':') => local(&format!("{}T{text}", EPOCH.date()))?,
            Temporal::Time => return None,
            // A `Timestamp` cannot hold 9999-12-31, which is a common stand-in for "never".
            Temporal::Timestamp => match text.strip_suffix('Z') {
                Some(utc) => local(utc)?,
                None => text.parse::<Timestamp>().ok()?.as_duration(),
            },
        };
        let nanos = Some(elapsed.as_nanos()).filter(|nanos| nanos % i128::from(unit) == 0)?;
        (nanos / i128::from(unit)).try_into().ok()
    }

    pub(super) fn format_bytes(self, mut bytes: &[u8]) -> Option<String> {
        match self {
            Self::Decimal { scale, .. } => Some(decimal(bytes, scale)?.to_plain_string()),
            Self::BigDecimal => {
                let unscaled = read_bytes(&mut bytes)?;
                let scale = read_long(&mut bytes).filter(|_| bytes.is_empty())?;
                let number = decimal(unscaled, scale)?;
                Some(if scale < 0 {
                    format!("{}E+{}", number.into_bigint_and_exponent().0, -scale)
                } else {
                    number.to_plain_string()
                })
            }
            Self::Uuid => Some(format_uuid(bytes.try_into().ok()?)),
            Self::Temporal(..) => None,
        }
    }

    pub(super) fn parse_bytes(self, text: &str) -> Option<Vec<u8>> {
        match self {
            Self::Decimal { precision, scale } => {
                let number = parse_decimal(text).filter(|_| scale as u64 <= MAX_DIGITS)?;
                let scaled =
                    Some(number.with_scale(scale)).filter(|it| *it == number && it.digits() <= precision as u64)?;
                Some(scaled.into_bigint_and_exponent().0.to_signed_bytes_be())
            }
            Self::BigDecimal => {
                let (unscaled, scale) = parse_decimal(text)?.into_bigint_and_exponent();
                let mut bytes = Vec::new();
                write_bytes(&unscaled.to_signed_bytes_be(), &mut bytes);
                write_long(scale, &mut bytes);
                Some(bytes)
            }
            Self::Uuid => parse_uuid(text).map(Vec::from),
            Self::Temporal(..) => None,
        }
    }
}

/// Pads a decimal to the size of its fixed type.
pub(super) fn sign_extend(unscaled: &[u8], size: usize) -> Option<Vec<u8>> {
    let count = size.checked_sub(unscaled.len()).filter(|count| *count as u64 <= MAX_DIGITS)?;
    let padding = if matches!(unscaled, [0x80..=0xff, ..]) { 0xff } else { 0 };
    Some([&vec![padding; count], unscaled].concat())
}

fn decimal(unscaled: &[u8], scale: i64) -> Option<BigDecimal> {
    let unscaled = BigInt::from_signed_bytes_be(unscaled);
    (unscaled.bits() <= 4 * MAX_DIGITS && scale.unsigned_abs() <= MAX_DIGITS).then(|| BigDecimal::new(unscaled, scale))
}

pub(super) fn parse_decimal(text: &str) -> Option<BigDecimal> {
    let number: BigDecimal = Some(text).filter(|text| text.len() as u64 <= 2 * MAX_DIGITS)?.parse().ok()?;
    (number.fractional_digit_count().unsigned_abs() <= MAX_DIGITS).then_some(number)
}

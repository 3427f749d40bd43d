//! The exact value of a JSON number. As doubles, 19.99 is no multiple of 0.01.

use std::cmp::Ordering;
use std::fmt;

use bigdecimal::num_bigint::BigUint;

/// The number `sign` × 0.`digits` × 10^`exponent`. Parsing and comparing take linear time, whatever the exponent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Decimal {
    sign: i8,
    exponent: i64,
    /// Without leading and trailing zeros.
    digits: String,
}

impl Decimal {
    /// `number` must have JSON's syntax.
    pub(crate) fn new(number: &str) -> Self {
        let (sign, unsigned) = number.strip_prefix('-').map_or((1, number), |unsigned| (-1, unsigned));
        let (mantissa, power) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let power = power.parse().unwrap_or(if power.starts_with('-') { i32::MIN } else { i32::MAX });
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        match [whole, fraction].concat().trim_start_matches('0') {
            "" => Self::default(),
            digits => Self {
                sign,
                exponent: i64::from(power) + digits.len() as i64 - fraction.len() as i64,
                digits: digits.trim_end_matches('0').to_owned(),
            },
        }
    }

    /// The power of ten of the last digit.
    fn last_place(&self) -> i64 {
        self.exponent - self.digits.len() as i64
    }

    pub(super) fn is_integer(&self) -> bool {
        self.last_place() >= 0
    }

    /// Takes quadratic time in the number of digits.
    pub(super) fn is_multiple_of(&self, divisor: &Self) -> bool {
        let (Ok(digits), Ok(modulus)) = (self.digits.parse::<BigUint>(), divisor.digits.parse::<BigUint>()) else {
            return self.sign == 0;
        };
        // The modulus has fewer factors 2 and 5 than bits, so more zeros make no difference.
        let zeros = u32::try_from((self.last_place() - divisor.last_place()).min(modulus.bits() as i64));
        zeros.is_ok_and(|zeros| digits * BigUint::from(10u8).pow(zeros) % modulus == BigUint::ZERO)
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let magnitude = self.exponent.cmp(&other.exponent).then_with(|| self.digits.cmp(&other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { magnitude.reverse() } else { magnitude })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}0.{}0e{}", if self.sign < 0 { "-" } else { "" }, self.digits, self.exponent)
    }
}

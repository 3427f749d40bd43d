//! The numbers of a JSON Schema as registries store them.

use crate::json_value::Json;
use crate::{Result, SchemaError};

/// Maximum digits and exponent of a number. Jackson reads no longer numbers.
const MAX_DIGITS: usize = 1000;

/// Writes all numbers as Java's `BigDecimal.toString()` does.
pub(crate) fn rewrite_numbers(schema: &mut Json) -> Result<()> {
    let mut outcome = Ok(());
    schema.visit_mut(&mut |value| {
        let Json::Number(number) = value else { return };
        match big_decimal(number) {
            Some(rewritten) => *number = rewritten,
            None => {
                outcome = Err(SchemaError::Schema(format!("the number {number:.40} has more than {MAX_DIGITS} digits")))
            }
        }
    });
    outcome
}

fn big_decimal(number: &str) -> Option<String> {
    let (mantissa, power) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{:0>1}", [whole, fraction].concat().trim_start_matches(['-', '0']));
    let sign = if number.starts_with('-') && digits != "0" { "-" } else { "" };
    let scale = fraction.len() as i64 - i64::from(power.parse::<i32>().ok()?);
    let exponent = digits.len() as i64 - 1 - scale;
    if digits.len().max(exponent.unsigned_abs() as usize) > MAX_DIGITS {
        return None;
    }
    let (places, suffix) = match usize::try_from(scale) {
        Ok(scale) if exponent >= -6 => (scale, String::new()),
        _ => (digits.len() - 1, format!("E{exponent:+}")),
    };
    let mut digits = format!("{digits:0>width$}", width = places + 1);
    if places > 0 {
        digits.insert(digits.len() - places, '.');
    }
    Some(format!("{sign}{digits}{suffix}"))
}

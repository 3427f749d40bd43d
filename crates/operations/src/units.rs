//! Config values with units, such as `7d` and `100MiB`.

use crate::ParseError;
use crate::time::duration_ms;

/// The last word of a config's name, and that unit in milliseconds.
const TIME_UNITS: [(&str, i64); 5] =
    [("ms", 1), ("millis", 1), ("seconds", 1000), ("minutes", 60_000), ("hours", 3_600_000)];
/// Parts of the names of configs and quotas that count bytes.
const SIZE_NAMES: [&str; 7] =
    ["bytes", "byte_rate", "buffer.size", "batch.size", "request.size", "memory", "throttled.rate"];

/// Converts a value with a unit to the number that the config expects. The config's name tells whether it is a duration
/// or a size. Any other value is returned unchanged.
///
/// # Errors
/// The unit is unknown, or does not fit the config.
pub fn config_value(name: &str, value: &str) -> Result<String, ParseError> {
    // A policy's bound is a range or a list of the values of a topic config.
    if milena_config::policy::is_key(name) {
        let Some((_, config)) = name.rsplit_once(".config.") else { return Ok(value.to_owned()) };
        let separator = if value.contains("..") { ".." } else { "," };
        let parts: Result<Vec<_>, _> = value.split(separator).map(|part| config_value(config, part)).collect();
        return Ok(parts?.join(separator));
    }

    if name == milena_config::group_key::SHARE_RETRY_BACKOFF_MS.name && value.contains(',') {
        let waits: Result<Vec<_>, _> = value.split(',').map(|wait| config_value(name, wait)).collect();
        return Ok(waits?.join(","));
    }

    let text = value.trim();
    // Kafka takes this duration only in the form of ISO 8601.
    if name.ends_with("auto.offset.reset")
        && let Some(age) = text.strip_prefix("by_duration:").filter(|age| age.starts_with(|c: char| c.is_ascii_digit()))
        && let Some(ms) = duration_ms(age)
    {
        return Ok(format!("by_duration:{}", jiff::SignedDuration::from_millis(ms)));
    }

    if !(text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(char::is_alphabetic)) {
        return Ok(value.to_owned());
    }
    let expected = |form: &str| ParseError(format!("{name}={value}: expected {form}"));
    if let Some((unit, length)) = TIME_UNITS.into_iter().find(|(unit, _)| name.rsplit('.').next() == Some(unit)) {
        let ms = duration_ms(text).ok_or_else(|| expected("a duration in ms, s, m, h, d or w, such as 7d or 1h30m"))?;
        (ms % length == 0).then(|| (ms / length).to_string()).ok_or_else(|| expected(&format!("whole {unit}")))
    } else if SIZE_NAMES.iter().any(|part| name.contains(part)) {
        bytes(text).map(|bytes| bytes.to_string()).ok_or_else(|| expected("a size such as 100MiB or 1.5GB"))
    } else {
        Ok(value.to_owned())
    }
}

/// Parses a size, and rounds it down to bytes. A bare `M` is rejected, because it could mean MB or MiB.
fn bytes(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let power = |units: [&str; 6]| (0..).zip(units).find(|(_, it)| it.eq_ignore_ascii_case(unit)).map(|it| it.0);
    let binary = power(["B", "KiB", "MiB", "GiB", "TiB", "PiB"]).map(|power| 1024u128.pow(power));
    let factor = binary.or_else(|| Some(1000u128.pow(power(["B", "kB", "MB", "GB", "TB", "PB"])?)))?;
    let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(factor)?;
    (scaled / 10u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_converted_to_the_unit_of_its_config() {
        for (name, value, expected) in [
            ("retention.ms", "7d", "604800000"),
            ("segment.ms", " 1h 30m", "5400000"),
            ("log.retention.hours", "2w", "336"),
            ("segment.bytes", "100MiB", "104857600"),
            ("retention.bytes", "4.1 gb", "4100000000"),
            ("retention.ms", "-1", "-1"),
            ("share.auto.offset.reset", "by_duration:90m", "by_duration:PT1H30M"),
            ("auto.offset.reset", "by_duration:P1D", "by_duration:P1D"),
            ("client.id", "7d", "7d"),
            ("milena.policy.p.config.retention.ms", "1s..1m", "1000..60000"),
            ("milena.policy.p.config.segment.bytes", "..1MiB", "..1048576"),
            ("milena.policy.p.config.retention.ms", "1s,-1", "1000,-1"),
            ("milena.policy.bytes.topics", "1kb", "1kb"),
        ] {
            assert_eq!(config_value(name, value).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn wrong_ambiguous_and_oversized_units_are_rejected() {
        for value in ["7d", "100M", "1,5GB", "1.2.3GB", "9000PiB"] {
            assert!(config_value("retention.bytes", value).is_err(), "{value}");
        }
        for value in ["1GiB", "1M", "1mo", "90m", "1d ago", "99999999999999999999d"] {
            assert!(config_value("log.roll.hours", value).is_err(), "{value}");
        }
    }
}

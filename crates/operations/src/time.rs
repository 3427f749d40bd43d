//! Times and durations, as users write them.

use std::time::Duration;

use crate::ParseError;

pub(crate) const TIME_FORMS: &str =
    "a date or time such as 2026-12-01T10:15:30Z, a duration such as 15m, or @ and epoch milliseconds";
/// A longer wait is as good as endless, and would overflow a deadline.
const MAX_WAIT_SECONDS: f64 = u32::MAX as f64;

/// Parses a time to milliseconds since the epoch: a date with an optional time and zone, a duration before now (`15m`,
/// `PT15M`), or `@` and the number itself.
///
/// # Errors
/// The text has none of these forms.
pub fn instant(text: &str) -> Result<i64, ParseError> {
    let text = text.trim();
    let number = text.strip_prefix('@').and_then(|digits| digits.parse().ok()).filter(|ms| *ms >= 0);
    let time = number
        .or_else(|| ago(text).ok())
        .or_else(|| Some(now_ms() - duration_ms(text)?))
        .or_else(|| datetime(&text.replacen(' ', "T", 1)).ok())
        .or_else(|| datetime(&format!("{text}T00:00")).ok().filter(|_| text.contains('-')));
    // ListOffsets gives negative timestamps other meanings.
    time.map(|ms| ms.max(0)).ok_or_else(|| ParseError(format!("`{text}` is not {TIME_FORMS}")))
}

/// Parses a duration such as `7d` or `1h30m`. Months and years have no fixed length, and `10:15` looks like a time of day.
pub fn duration_ms(text: &str) -> Option<i64> {
    let span: jiff::Span = text.parse().ok().filter(|_| !text.contains([':', ',', '+']))?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
    duration.as_millis().try_into().ok().filter(|ms| *ms >= 0 && duration.subsec_nanos() % 1_000_000 == 0)
}

/// Parses the value of a flag that takes a duration. A bare number counts seconds.
///
/// # Errors
/// The text is neither a duration nor a number from zero.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    let parsed = match text.trim().parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => Duration::try_from_secs_f64(seconds.min(MAX_WAIT_SECONDS)).ok(),
        _ => duration_ms(text.trim()).map(|ms| Duration::from_millis(ms.unsigned_abs())),
    };
    parsed.ok_or_else(|| ParseError("expected seconds, or a duration such as 500ms, 30s or 5m".to_owned()))
}

/// As [`duration`], for a flag whose bare number counts milliseconds.
///
/// # Errors
/// The text is neither a duration nor a whole number.
pub fn milliseconds(text: &str) -> Result<i64, ParseError> {
    let parsed = text.trim().parse().ok().or_else(|| duration_ms(text.trim()));
    parsed.ok_or_else(|| ParseError("expected milliseconds, or a duration such as 30s or 5m".to_owned()))
}

/// Formats a timestamp as `2026-12-01T10:15:30.000Z`. One that is not a time, such as -1, stays a number.
pub fn format(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) if ms >= 0 => format!("{time:.3}"),
        _ => ms.to_string(),
    }
}

/// Formats an age in its largest whole unit, such as `40s` or `6d`. Hours go up to two days.
pub fn age(ms: i64) -> String {
    match ms.max(0) / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m", seconds / 60),
        seconds @ ..7200 => format!("1h{:02}m", seconds / 60 % 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Formats a timestamp as `6d ago`, or as `in 2h` if a wrong clock has put it far ahead.
pub fn relative(ms: i64) -> String {
    match now_ms().saturating_sub(ms) {
        ago @ ..-60_000 => format!("in {}", age(ago.saturating_neg())),
        ago => format!("{} ago", age(ago)),
    }
}

/// The current time in milliseconds since the epoch.
pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Parses `2026-12-01T10:15:30.000` to milliseconds since the epoch. Without a zone suffix it uses the system time
/// zone.
///
/// # Errors
/// The text is not a valid time.
pub fn datetime(text: &str) -> Result<i64, ParseError> {
    let bad = || ParseError(format!("`{text}` is not a time such as 2026-12-01T10:15:30.000 or 2026-12-01T10:15:30Z"));
    let (date, time) = text.split_once('T').ok_or_else(bad)?;
    let zone_at = time.find(['Z', '+', '-']).unwrap_or(time.len());
    let (time, zone) = time.split_at(zone_at);
    let civil: jiff::civil::DateTime = format!("{date}T{time}").parse().map_err(|_| bad())?;
    let zoned = match zone {
        "" => civil.to_zoned(jiff::tz::TimeZone::system()),
        "Z" => civil.to_zoned(jiff::tz::TimeZone::UTC),
        offset => civil.to_zoned(offset_zone(offset).ok_or_else(bad)?),
    };
    Ok(zoned.map_err(|_| bad())?.timestamp().as_millisecond())
}

/// Parses `+02`, `+0230` or `-02:30`.
fn offset_zone(text: &str) -> Option<jiff::tz::TimeZone> {
    let (sign, digits) = (text.starts_with('-'), text[1..].replace(':', ""));
    let number = |range: std::ops::Range<usize>| digits.get(range).map_or(Some(0), |text| text.parse::<i32>().ok());
    if digits.len() != 2 && digits.len() != 4 {
        return None;
    }
    let seconds = number(0..2)? * 3600 + number(2..4)? * 60;
    let offset = jiff::tz::Offset::from_seconds(if sign { -seconds } else { seconds }).ok()?;
    Some(jiff::tz::TimeZone::fixed(offset))
}

/// The current time minus a duration such as `P1DT2H3M4.5S`, in milliseconds since the epoch.
///
/// # Errors
/// The text is not a valid duration.
pub fn ago(text: &str) -> Result<i64, ParseError> {
    let duration = iso_duration(text)
        .ok_or_else(|| ParseError(format!("`{text}` is not a duration such as P1DT2H30M or PT15M")))?;
    Ok(now_ms().saturating_sub(duration))
}

/// Parses an ISO 8601 duration of days, hours, minutes and seconds to milliseconds.
fn iso_duration(text: &str) -> Option<i64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let text = text.strip_prefix(['P', 'p'])?;
    let (days, time) = text.split_once(['T', 't']).map_or((text, None), |(days, time)| (days, Some(time)));
    let mut total = units(days, &[('D', 86_400_000)])?;
    if let Some(time) = time {
        total = total.checked_add(units(time, &[('H', 3_600_000), ('M', 60_000), ('S', 1000)])?)?;
    }
    let has_unit = !days.is_empty() || time.is_some_and(|time| !time.is_empty());
    has_unit.then_some(sign * total)
}

/// Sums numbers with unit suffixes, which must appear in the order of `units`.
fn units(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let mut total = 0i64;
    for (unit, millis) in units {
        let Some(at) = text.find(|c: char| c.eq_ignore_ascii_case(unit)) else { continue };
        let number: f64 = text[..at].parse().ok()?;
        if *unit != 'S' && number.fract() != 0.0 || !number.is_finite() {
            return None;
        }
        // The cast saturates if the product is too large, which is beyond any real timestamp.
        total = total.checked_add((number * *millis as f64) as i64)?;
        text = &text[at + 1..];
    }
    text.is_empty().then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_with_their_zone() {
        let expected = 1_796_119_200_000;
        for text in ["2026-12-01T10:00:00.000Z", "2026-12-01T12:00:00+02", "2026-12-01T07:30:00.000-0230"] {
            assert_eq!(datetime(text), Ok(expected), "{text}");
        }
        assert_eq!(datetime("2026-12-01T12:00:00+02:00"), Ok(expected));
        for text in ["", "yesterday", "2026-12-01", "2026-13-01T00:00:00", "2026-12-01T12:00:00+2"] {
            assert!(datetime(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_flag() {
        for (text, ms) in [("5m", 300_000), ("PT1M", 60_000), ("5", 5000), ("0.25", 250), ("0", 0)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(duration("1e30"), Ok(Duration::from_secs(u32::MAX.into())));
        assert_eq!(["5m", "5"].map(milliseconds), [Ok(300_000), Ok(5)]);

        for text in ["", "-1", "-5m", "nan", "inf", "5x", "1mo"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_age_is_rounded_down() {
        let ages = [-5, 119, 120, 3599, 3900, 7200, 172_799, 172_800].map(|seconds| age(seconds * 1000));
        assert_eq!(ages, ["0s", "119s", "2m", "59m", "1h05m", "2h", "47h", "2d"]);
    }

    #[test]
    fn durations_follow_iso_8601() {
        assert_eq!(iso_duration("P1DT2H3M4.5S"), Some(((26 * 60 + 3) * 60 + 4) * 1000 + 500));
        assert_eq!(iso_duration("PT15M"), Some(900_000));
        assert_eq!(iso_duration("-PT1S"), Some(-1000));
        for text in ["", "P", "PT", "1D", "P1H", "PT1.5H", "PT1S1M", "PTxS", "PTNaNS"] {
            assert_eq!(iso_duration(text), None, "{text}");
        }
    }
}

//! Times, durations and positions in a partition, as users write them.

use crate::ParseError;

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
    let duration =
        duration(text).ok_or_else(|| ParseError(format!("`{text}` is not a duration such as P1DT2H30M or PT15M")))?;
    Ok(now_ms().saturating_sub(duration))
}

/// Parses an ISO 8601 duration of days, hours, minutes and seconds to milliseconds.
fn duration(text: &str) -> Option<i64> {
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
    fn durations_follow_iso_8601() {
        assert_eq!(duration("P1DT2H3M4.5S"), Some(((26 * 60 + 3) * 60 + 4) * 1000 + 500));
        assert_eq!(duration("PT15M"), Some(900_000));
        assert_eq!(duration("-PT1S"), Some(-1000));
        for text in ["", "P", "PT", "1D", "P1H", "PT1.5H", "PT1S1M", "PTxS", "PTNaNS"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}

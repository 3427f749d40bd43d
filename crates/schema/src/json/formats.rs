//! The `format` keyword, which is an assertion up to draft 7.

use std::net::{Ipv4Addr, Ipv6Addr};

use jiff::civil::{Date, Time};

use crate::wire::parse_uuid;

/// An unknown format accepts every text.
pub(super) fn is_valid(format: &str, text: &str) -> bool {
    match format {
        "date" => is_date(text),
        "time" => is_time(text),
        "date-time" => text.split_once(['T', 't']).is_some_and(|(date, time)| is_date(date) && is_time(time)),
        "duration" => text.starts_with('P') && text.parse::<jiff::Span>().is_ok(),
        "email" => text.rsplit_once('@').is_some_and(|(mailbox, host)| is_mailbox(mailbox) && is_mail_host(host)),
        "hostname" => is_hostname(text),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "uri" => is_uri_text(text) && text.split_once(':').is_some_and(|(scheme, _)| is_scheme(scheme)),
        "uri-reference" => is_uri_text(text),
        "uuid" => parse_uuid(text).is_some(),
        "json-pointer" => is_pointer(text),
        "relative-json-pointer" => {
            let rest = text.strip_prefix('0').unwrap_or_else(|| text.trim_start_matches(|c: char| c.is_ascii_digit()));
            rest != text && (rest == "#" || is_pointer(rest))
        }
        _ => true,
    }
}

/// Whether the text is `shape` with any digit for each 0.
fn has_shape(text: &str, shape: &str) -> bool {
    text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte }).eq(shape.bytes())
}

fn is_date(text: &str) -> bool {
    has_shape(text, "0000-00-00") && text.parse::<Date>().is_ok()
}

fn is_time(text: &str) -> bool {
    let is_clock = |text: &str, shape| has_shape(text, shape) && text.parse::<Time>().is_ok();
    let zoned = text.strip_suffix(['Z', 'z']).map(|time| (time, "00:00")).or_else(|| text.split_once(['+', '-']));
    let Some((time, offset)) = zoned else { return false };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let has_digits = !fraction.is_empty() && fraction.bytes().all(|byte| byte.is_ascii_digit());
    is_clock(time, "00:00:00") && has_digits && is_clock(offset, "00:00")
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn is_mailbox(text: &str) -> bool {
    let is_quoted = text.len() > 1 && text.starts_with('"') && text.ends_with('"');
    is_quoted || text.split('.').all(|atom| !atom.is_empty() && consists_of(atom, "!#$%&'*+-/=?^_`{|}~"))
}

fn is_mail_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.strip_prefix("IPv6:").map_or(is_valid("ipv4", address), |it| is_valid("ipv6", it)),
        None => is_hostname(text),
    }
}

fn is_hostname(text: &str) -> bool {
    let is_label = |it: &str| (1..=63).contains(&it.len()) && consists_of(it, "-") && it.trim_matches('-') == it;
    text.len() <= 253 && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(text, "+-.")
}

fn is_uri_text(text: &str) -> bool {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    consists_of(text, "-._~:/?#[]@!$&'()*+,;=%") && text.split('%').skip(1).all(is_escape)
}

fn is_pointer(text: &str) -> bool {
    (text.is_empty() || text.starts_with('/')) && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']))
}

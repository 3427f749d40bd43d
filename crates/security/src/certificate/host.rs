//! Host names and wildcards, by the rules of Java 17 for HTTPS.

use std::net::{IpAddr, Ipv4Addr};

const MAX_LABEL_BYTES: usize = 63;

/// The host without a final dot, or without the brackets and the zone of an IPv6 address.
pub(crate) fn normalize(host: &str) -> &str {
    if !host.contains(':') {
        return host.strip_suffix('.').filter(|it| !it.ends_with('.')).unwrap_or(host);
    }
    let host = host.trim_matches(['[', ']']);
    host.split_once('%').map_or(host, |(address, _)| address)
}

/// The address, if the host is one. The last number of a short form such as `127.1` fills the remaining bytes.
pub(crate) fn address(host: &str) -> Option<IpAddr> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }
    let numbers: Vec<_> = host.split('.').collect();
    let (last, leading) = numbers.split_last().filter(|_| numbers.len() <= 4 && !host.contains('+'))?;
    let mut bytes = last.parse::<u32>().ok()?.to_be_bytes();
    for (byte, number) in bytes.iter_mut().zip(leading) {
        *byte = number.parse().ok().filter(|_| *byte == 0)?;
    }
    Some(Ipv4Addr::from(bytes).into())
}

/// Whether every label has only letters, digits and inner hyphens. Java verifies and indicates no other name.
pub(crate) fn is_legal(name: &str) -> bool {
    name.split('.').all(|label| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    })
}

/// A `*` stands for any part of one label. Every label but the last may have several.
pub(super) fn matches(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let host = host.to_ascii_lowercase();
    is_legal(&pattern.replace('*', "a"))
        && pattern.rfind('*').is_none_or(|at| pattern[at..].contains('.'))
        && pattern.split('.').count() == host.split('.').count()
        && pattern.split('.').zip(host.split('.')).all(|(pattern, label)| matches_label(pattern, label))
}

fn matches_label(pattern: &str, label: &str) -> bool {
    let [prefix, ref inner @ .., suffix] = Vec::from_iter(pattern.split('*'))[..] else { return pattern == label };
    // A part of Punycode is not a part of the name that it encodes.
    if label.starts_with("xn--") {
        return pattern == "*";
    }
    let middle = label.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    middle.and_then(|middle| inner.iter().try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

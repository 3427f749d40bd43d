//! The lists of encryption types in krb5.conf, with the names of Java and the operators of MIT Kerberos.

use super::crypto::TYPES;

/// The names of each supported type.
const NAMES: [(i64, &[&str]); 4] = [
    (17, &["aes128-cts-hmac-sha1-96", "aes128-cts", "aes128-sha1"]),
    (18, &["aes256-cts-hmac-sha1-96", "aes256-cts", "aes256-sha1"]),
    (19, &["aes128-cts-hmac-sha256-128", "aes128-sha2"]),
    (20, &["aes256-cts-hmac-sha384-192", "aes256-sha2"]),
];

/// The supported types in a list, in its order. If it has none, all are returned: a KDC may well have AES, although
/// an old file names only RC4.
pub(super) fn parse(list: &str) -> Vec<i64> {
    let mut types = Vec::new();
    for word in list.to_ascii_lowercase().split([',', ' ', '\t']) {
        for id in named(word.trim_start_matches(['+', '-'])) {
            if word.starts_with('-') {
                types.retain(|listed| *listed != id);
            } else if !types.contains(&id) {
                types.push(id);
            }
        }
    }
    if types.is_empty() { all() } else { types }
}

/// The supported types, the preferred one first.
pub(super) fn all() -> Vec<i64> {
    TYPES.iter().map(|kind| kind.id).collect()
}

fn named(name: &str) -> Vec<i64> {
    match name {
        "default" | "aes" => all(),
        _ => NAMES.iter().filter(|(_, names)| names.contains(&name)).map(|(id, _)| *id).collect(),
    }
}

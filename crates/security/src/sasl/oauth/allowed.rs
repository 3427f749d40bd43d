//! The system properties that list the URLs and files which OAuth settings may name. Unlike in Kafka, no list allows all.

use std::path::{Path, absolute};

use crate::jvm::system_property;
use crate::properties::{Properties, SecurityError};

pub(super) fn check_url(properties: &Properties, key: &str) -> Result<(), SecurityError> {
    check(properties, key, "urls", "URL", |url, entry| url == entry)
}

pub(super) fn check_file(properties: &Properties, key: &str) -> Result<(), SecurityError> {
    check(properties, key, "files", "absolute path", |path, entry| {
        absolute(path).is_ok_and(|it| it == Path::new(entry))
    })
}

/// The error omits the value, which may have a secret.
fn check(
    properties: &Properties,
    key: &str,
    list: &str,
    noun: &str,
    matches: fn(&str, &str) -> bool,
) -> Result<(), SecurityError> {
    let name = format!("org.apache.kafka.sasl.oauthbearer.allowed.{list}");
    match properties.get(key).zip(system_property(&name)) {
        Some((value, entries)) if !entries.split(',').any(|entry| matches(value, entry.trim())) => {
            Err(properties.error(key, format!("it is not allowed; add the {noun} to -D{name}")))
        }
        _ => Ok(()),
    }
}

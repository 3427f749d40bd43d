//! Security settings by Kafka's names, and the error that names one.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, Read};
use std::str::FromStr;

/// Maximum size of a store or a JAAS file.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A setting that cannot be used. The reason contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SecurityError {
    /// The setting's name, with the prefix that it was written with.
    pub key: String,
    /// The cause.
    pub reason: String,
}

/// The layers of a security protocol.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Protocol {
    /// SSL or SASL_SSL.
    pub tls: bool,
    /// SASL_PLAINTEXT or SASL_SSL.
    pub sasl: bool,
}

impl Protocol {
    /// Parses Kafka's name, in any letter case.
    pub fn from_name(name: &str) -> Option<Self> {
        let (tls, sasl) = match &*name.to_ascii_uppercase() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => return None,
        };
        Some(Self { tls, sasl })
    }
}

/// Settings as text. `Debug` shows only their names.
#[derive(Clone, Default)]
pub struct Properties(BTreeMap<String, Property>);

#[derive(Clone)]
struct Property {
    /// The name as it was written.
    name: String,
    value: String,
}

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl<K: AsRef<str>, V: AsRef<str>> FromIterator<(K, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut properties = Self::default();
        entries.into_iter().for_each(|(key, value)| properties.set(key.as_ref(), value.as_ref()));
        properties
    }
}

impl Properties {
    /// Sets a value. As in Kafka, it is trimmed.
    pub fn set(&mut self, key: &str, value: &str) {
        self.0.insert(key.to_owned(), Property { name: key.to_owned(), value: value.trim_ascii().to_owned() });
    }

    /// A copy in which each `{prefix}.{key}` replaces `key`. The prefix is written in lower case.
    pub(crate) fn scoped(&self, prefix: &str) -> Self {
        let (prefix, mut scoped) = (prefix.to_lowercase() + ".", self.clone());
        scoped
            .0
            .extend(self.0.iter().filter_map(|(key, it)| Some((key.strip_prefix(&prefix)?.to_owned(), it.clone()))));
        scoped
    }

    /// A copy that has `keys` as `other` has them.
    pub(crate) fn with_keys_of(&self, other: &Self, keys: &[&str]) -> Self {
        let kept = self.0.iter().filter(|(key, _)| !keys.contains(&key.as_str()));
        let taken = keys.iter().filter_map(|key| other.0.get_key_value(*key));
        Self(kept.chain(taken).map(|(key, it)| (key.clone(), it.clone())).collect::<BTreeMap<_, _>>())
    }

    /// The value, which may be empty.
    pub(crate) fn raw(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|it| it.value.as_str())
    }

    /// The value, unless it is empty.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.raw(key).filter(|value| !value.is_empty())
    }

    pub(crate) fn list(&self, key: &str) -> Vec<&str> {
        self.get(key).unwrap_or_default().split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect()
    }

    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(crate) fn number<T: FromStr>(&self, key: &str, default: T) -> Result<T, SecurityError> {
        let parse = |text: &str| text.parse().map_err(|_| self.error(key, format!("{text:?} is not a valid number")));
        self.get(key).map_or(Ok(default), parse)
    }

    /// The name that the setting was written with.
    pub(crate) fn name<'a>(&'a self, key: &'a str) -> &'a str {
        self.0.get(key).map_or(key, |it| &it.name)
    }

    pub(crate) fn error(&self, key: &str, reason: impl Display) -> SecurityError {
        SecurityError { key: self.name(key).to_owned(), reason: reason.to_string() }
    }

    /// Rejects a plugin, unless it is one of these classes below Kafka's security package.
    pub(crate) fn check_class(&self, key: &str, built_in: &[&str]) -> Result<(), SecurityError> {
        let is_built_in = |class: &&str| kafka_class(class).is_some_and(|class| built_in.contains(&class));
        match self.get(key).filter(|class| !is_built_in(class)) {
            Some(class) => {
                Err(self.error(key, format!("{class:?} is not built in, and Java classes cannot be loaded")))
            }
            None => Ok(()),
        }
    }
}

/// A class name relative to Kafka's security package.
pub(crate) fn kafka_class(class: &str) -> Option<&str> {
    class.strip_prefix("org.apache.kafka.common.security.")
}

/// Reads a store or a secret. Text with a byte order mark becomes plain UTF-8. No binary store or keytab starts with one.
///
/// # Errors
/// The file cannot be read, is not regular, or is too large.
pub fn read_file(path: &str) -> io::Result<Vec<u8>> {
    // Opening a pipe could block for good.
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("not a regular file of at most {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    let from_utf16 = |text: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(text.as_chunks().0.iter().copied().map(unit))).into_bytes()
    };
    Ok(match &bytes[..] {
        [0xef, 0xbb, 0xbf, text @ ..] => text.to_vec(),
        [0xff, 0xfe, text @ ..] => from_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => from_utf16(text, u16::from_be_bytes),
        _ => bytes,
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_file_with_a_byte_order_mark_is_read_as_utf8() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"\xef\xbb\xbf\xc3\xa9"[..], b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9", b"\xc3\xa9"] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(super::read_file(file.path().to_str().unwrap()).unwrap(), "é".as_bytes());
        }
    }
}

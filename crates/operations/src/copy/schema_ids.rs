//! Finds and replaces the schema ids of the Confluent wire format: a zero byte and an id of 4 bytes, or in a header also a
//! one and a GUID of 16 bytes. The caller knows the registries.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use super::cursors::Entry;
use super::{CopyError, Result};

/// Gets the bytes of a schema id, with the leading zero or one. A run calls it once for each id of a part.
pub type Lookup<'a, T> = &'a mut dyn FnMut(Part, &[u8]) -> Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The key or the value of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// The key and the value.
    pub const BOTH: [Self; 2] = [Self::Key, Self::Value];

    /// `key` or `value`.
    pub fn name(self) -> &'static str {
        if self == Self::Key { "key" } else { "value" }
    }

    fn header(self, entry: &Entry) -> Option<&[u8]> {
        let name: &[u8] = if self == Self::Key { b"__key_schema_id" } else { b"__value_schema_id" };
        entry.record().headers.iter().filter(|header| header.key == name).last()?.value
    }

    /// The schema id of this part. As in a deserializer, a header takes precedence.
    pub(super) fn id(self, entry: &Entry) -> Option<&[u8]> {
        let header = self.header(entry);
        let bytes = header.or(if self == Self::Key { entry.key.as_deref() } else { entry.value.as_deref() })?;
        match *bytes {
            // Ids start at 1, so a small big-endian long is not mistaken for one.
            [0, a, b, c, d, ..] if i32::from_be_bytes([a, b, c, d]) > 0 => bytes.get(..5),
            [1, ..] if header.is_some() => bytes.get(..17),
            _ => None,
        }
    }
}

/// Gives records the ids of the target's registry.
pub(super) struct Translator<'a> {
    lookup: Lookup<'a, Vec<u8>>,
    /// By part, the new id of each old one.
    known: [FxHashMap<Vec<u8>, Vec<u8>>; 2],
}

impl<'a> Translator<'a> {
    pub(super) fn new(lookup: Lookup<'a, Vec<u8>>) -> Self {
        Self { lookup, known: Default::default() }
    }

    /// Returns whether the bytes of the key or value have changed.
    pub(super) fn translate(&mut self, part: Part, entry: &mut Entry) -> Result<bool> {
        let Some(old) = part.id(entry) else { return Ok(false) };
        let known = &mut self.known[part as usize];
        if !known.contains_key(old) {
            known.insert(old.to_vec(), (self.lookup)(part, old).map_err(CopyError::Schema)?);
        }
        let new = &known[old];
        if new == old {
            return Ok(false);
        }

        if part.header(entry).is_some() {
            let at = old.as_ptr().addr() - entry.headers.as_ptr().addr();
            entry.headers = replace(&entry.headers, at, new);
            return Ok(false);
        }
        let field = if part == Part::Key { &mut entry.key } else { &mut entry.value };
        *field = field.as_ref().map(|bytes| replace(bytes, 0, new));
        Ok(true)
    }
}

fn replace(bytes: &[u8], at: usize, new: &[u8]) -> Bytes {
    let mut copy = bytes.to_vec();
    copy[at..at + new.len()].copy_from_slice(new);
    copy.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEVEN: &[u8] = b"\0\0\0\0\x07data";

    fn translated(mut entry: Entry) -> Entry {
        let lookup: Lookup<'_, Vec<u8>> = &mut |_, id| Ok(vec![0, 0, 0, 0, id[4] + 1]);
        Translator::new(lookup).translate(Part::Value, &mut entry).unwrap();
        entry
    }

    #[test]
    fn only_the_id_of_the_translated_part_changes() {
        let entry = translated(Entry { key: Some(SEVEN.into()), value: Some(SEVEN.into()), ..Entry::default() });
        assert_eq!((entry.key.unwrap(), entry.value.unwrap()), (SEVEN.into(), b"\0\0\0\0\x08data"[..].into()));

        for value in [&b"text"[..], b"\0\0\0\x07", &7_i64.to_be_bytes(), &[1; 17]] {
            let value = Some(Bytes::copy_from_slice(value));
            assert_eq!(translated(Entry { value: value.clone(), ..Entry::default() }).value, value);
        }
    }

    #[test]
    fn an_id_in_a_header_is_translated_in_place_of_the_payload() {
        let headers = |id: u8| Bytes::from([&b"\x22__value_schema_id\x0c\0\0\0\0"[..], &[id, 0]].concat());
        let entry = Entry { value: Some(SEVEN.into()), header_count: 1, headers: headers(3), ..Entry::default() };
        let entry = translated(entry);
        assert_eq!((entry.headers, entry.value.unwrap()), (headers(4), SEVEN.into()));
    }
}

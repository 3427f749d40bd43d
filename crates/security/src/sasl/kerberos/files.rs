//! MIT's file formats: keytabs in version 2, and ticket caches in versions 3 and 4. Entries with an unsupported
//! encryption type are skipped.

use std::cmp::Reverse;

use super::crypto::Key;
use super::ticket::Ticket;
use super::{KerberosError, Name};
use crate::properties::read_file;

pub(super) struct KeytabEntry {
    pub(super) name: Name,
    pub(super) version: usize,
    pub(super) key: Key,
}

/// The keys of a principal, or of all. There is at least one. Those in the same letter case come first, and then the newest.
pub(super) fn read_keytab(path: &str, principal: Option<&Name>) -> Result<Vec<KeytabEntry>, KerberosError> {
    let mut entries = parse_keytab(&read(path)?).ok_or_else(|| KerberosError::file(path, "not a keytab"))?;
    entries.retain(|entry| principal.is_none_or(|name| name.matches(&entry.name)));
    entries.sort_by_key(|entry| (principal != Some(&entry.name), Reverse(entry.version)));
    if entries.is_empty() {
        let name = principal.map_or("any principal".to_owned(), Name::to_string);
        return Err(KerberosError::file(path, format!("it has no AES key for {name}")));
    }
    Ok(entries)
}

/// The tickets of a cache's default principal.
pub(super) fn read_cache(path: &str) -> Result<Vec<Ticket>, KerberosError> {
    parse_cache(&read(path)?).ok_or_else(|| KerberosError::file(path, "not a ticket cache"))
}

fn read(name: &str) -> Result<Vec<u8>, KerberosError> {
    let path = match name.split_once(':').filter(|(kind, _)| kind.bytes().all(|byte| byte.is_ascii_alphabetic())) {
        Some((kind, path)) if matches!(&*kind.to_ascii_uppercase(), "FILE" | "WRFILE") => path,
        Some(("ANY", rest)) if rest.starts_with("FILE:") => return read(rest),
        Some(_) => return Err(KerberosError::file(name, "only the type FILE is supported")),
        None => name,
    };
    read_file(path).map_err(|error| KerberosError::file(name, error))
}

pub(super) fn parse_keytab(bytes: &[u8]) -> Option<Vec<KeytabEntry>> {
    let (mut file, mut entries) = (Reader(bytes.strip_prefix(&[5, 2])?), Vec::new());
    while let Some(size) = file.number(4).map(|size| size as i32).filter(|size| *size != 0) {
        let mut entry = Reader(file.take(size.unsigned_abs() as usize)?);
        // A negative size marks a removed entry.
        if size > 0 {
            let (name, _type_and_time) = (entry.name(2)?, entry.take(8)?);
            let (short_version, kind, key) = (entry.number(1)?, entry.number(2)?, entry.bytes(2)?);
            let version = entry.number(4).filter(|version| *version != 0).unwrap_or(short_version);
            entries.extend(Key::new(kind as i64, key).map(|key| KeytabEntry { name, version, key }));
        }
    }
    Some(entries)
}

pub(super) fn parse_cache(bytes: &[u8]) -> Option<Vec<Ticket>> {
    let (mut file, mut tickets) = (Reader(bytes.strip_prefix(&[5])?), Vec::new());
    let version = file.number(1).filter(|version| matches!(version, 3 | 4))?;
    if version == 4 {
        let _header = file.bytes(2)?;
    }
    let owner = file.typed_name()?;
    while !file.0.is_empty() {
        let (client, server, kind) = (file.typed_name()?, file.typed_name()?, file.number(2)?);
        if version == 3 {
            let _repeated_kind = file.take(2)?;
        }
        let key = Key::new(kind as i64, file.bytes(4)?).filter(|_| client == owner);
        let [authenticated, start, end, renew_until] = [(); 4].map(|()| file.number(4).map(|time| time as i64));
        let (start, end, renew_until, _flags) = (start.max(authenticated)?, end?, renew_until?, file.take(5)?);
        // The addresses and the authorization data.
        for _ in 0..2 {
            (0..file.number(4)?).try_for_each(|_| file.take(2).and(file.bytes(4)).map(drop))?;
        }
        let (encoded, _second_ticket) = (file.bytes(4)?, file.bytes(4)?);
        tickets.extend(key.map(|session_key| Ticket { client, server, session_key, start, end, renew_until, encoded }));
    }
    Some(tickets)
}

/// Reads big-endian values. `width` is the size of a number or of a length prefix, in bytes.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self, width: usize) -> Option<usize> {
        Some(self.take(width)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    fn bytes(&mut self, width: usize) -> Option<Vec<u8>> {
        self.number(width).and_then(|length| self.take(length)).map(Vec::from)
    }

    fn name(&mut self, width: usize) -> Option<Name> {
        let count = self.number(width)?;
        let mut text = || Some(String::from_utf8_lossy(&self.bytes(width)?).into_owned());
        Some(Name { realm: text()?, components: (0..count).map(|_| text()).collect::<Option<_>>()? })
    }

    fn typed_name(&mut self) -> Option<Name> {
        self.take(4).and_then(|_| self.name(4))
    }
}

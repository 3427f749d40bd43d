//! Java's JKS format, version 2: a list of entries, followed by a SHA-1 hash of the password and the list.

use subtle::ConstantTimeEq;

use super::pbe::{SHA1_BYTES, sha1, utf16};
use super::{Key, KeyEntry, Store, StoreError};
use crate::certificate::Certificate;

const VERSION: usize = 2;
const KEY_ENTRY: usize = 1;
const CERTIFICATE_ENTRY: usize = 2;
/// The format hashes this text after the password.
const HASH_SALT: &[u8] = b"Mighty Aphrodite";

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let (content, hash) = bytes.split_last_chunk::<SHA1_BYTES>().ok_or(StoreError::Malformed)?;
    if password.is_some_and(|password| sha1(&[&utf16(password), HASH_SALT, content]).ct_ne(hash).into()) {
        return Err(StoreError::Password);
    }
    let (mut reader, mut store) = (Reader(content), Store::default());
    let (_magic, VERSION) = (reader.take(4)?, reader.number(4)?) else { return Err(StoreError::Malformed) };
    for _ in 0..reader.number(4)? {
        let kind = reader.number(4)?;
        let alias = String::from_utf8_lossy(reader.prefixed(2)?).into_owned();
        let _created = reader.take(8)?;
        match kind {
            KEY_ENTRY => {
                let key = Key::Encrypted(reader.prefixed(4)?.to_vec());
                let chain = (0..reader.number(4)?).map(|_| reader.certificate()).collect::<Result<_, _>>()?;
                store.keys.push(KeyEntry { alias, key, chain });
            }
            CERTIFICATE_ENTRY => store.trusted.push(reader.certificate()?),
            _ => return Err(StoreError::Malformed),
        }
    }
    Ok(store)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        self.0.split_off(..len).ok_or(StoreError::Malformed)
    }

    fn certificate(&mut self) -> Result<Certificate, StoreError> {
        let _type = self.prefixed(2)?;
        Ok(Certificate::parse(self.prefixed(4)?)?)
    }

    /// A big-endian number of `width` bytes.
    fn number(&mut self, width: usize) -> Result<usize, StoreError> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Bytes after a length of `width` bytes.
    fn prefixed(&mut self, width: usize) -> Result<&'a [u8], StoreError> {
        let len = self.number(width)?;
        self.take(len)
    }
}

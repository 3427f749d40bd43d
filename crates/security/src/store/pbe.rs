//! The password-based encryption of stores and keys: PBES2 (RFC 8018), the schemes of PKCS#12 (RFC 7292), and that of
//! JKS. Nothing is ever encrypted with these.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use subtle::ConstantTimeEq;

use super::StoreError;
use crate::asn1::{Element, SEQUENCE};

pub(super) const SHA1_BYTES: usize = 20;
/// Java's limit.
const MAX_ITERATIONS: u32 = 5_000_000;
const JKS: &str = "1.3.6.1.4.1.42.2.17.1.1";
const PBES2: &str = "1.2.840.113549.1.5.13";
const PBKDF2: &str = "1.2.840.113549.1.5.12";

/// Decrypts data with a key and an IV.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

/// What the key derivation of PKCS#12 is asked for.
#[derive(Clone, Copy)]
enum Purpose {
    Key = 1,
    Iv = 2,
    Mac = 3,
}

/// Decrypts an ASN.1 sequence. Returns `None` if the password is wrong.
pub(super) fn decrypt(algorithm: Element<'_>, data: &[u8], password: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let parameters = algorithm.fields().map(|[_, parameters]| parameters);
    let pkcs12 = |cipher: Cipher, key_bytes| {
        let [salt, count] = parameters?.fields()?;
        let (salt, count) = (salt.octets()?, iterations(count)?);
        let derive = |purpose, len| derive(&digest::SHA1_FOR_LEGACY_USE_ONLY, purpose, password, &salt, count, len);
        Ok::<_, StoreError>(cipher(&derive(Purpose::Key, key_bytes), &derive(Purpose::Iv, 8), data))
    };
    let plain = match &*algorithm.first()?.oid()? {
        JKS => jks(data, password),
        PBES2 => pbes2(parameters?, data, password)?,
        "1.2.840.113549.1.12.1.3" => pkcs12(cbc::<des::TdesEde3>, 24)?,
        "1.2.840.113549.1.12.1.5" => pkcs12(cbc::<rc2::Rc2>, 16)?,
        "1.2.840.113549.1.12.1.6" => pkcs12(cbc::<rc2::Rc2>, 5)?,
        other => return Err(unsupported(other)),
    };
    // One wrong password in 256 gives a valid padding.
    Ok(plain.filter(|plain| Element(plain).children().is_ok()))
}

fn pbes2(parameters: Element<'_>, data: &[u8], password: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let [derivation, encryption] = parameters.fields()?;
    let ([function, parameters], [cipher, iv]) = (derivation.fields()?, encryption.fields()?);
    if function.oid()? != PBKDF2 {
        return Err(unsupported(&function.oid()?));
    }
    let hash = parameters.children()?.into_iter().skip(2).find(|field| field.tag() == SEQUENCE);
    let hash = match hash.map(|hash| hash.first()?.oid()).transpose()?.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(unsupported(other)),
    };
    let (cipher, key_bytes): (Cipher, _) = match &*cipher.oid()? {
        "2.16.840.1.101.3.4.1.2" => (cbc::<aes::Aes128Dec>, 16),
        "2.16.840.1.101.3.4.1.22" => (cbc::<aes::Aes192Dec>, 24),
        "2.16.840.1.101.3.4.1.42" => (cbc::<aes::Aes256Dec>, 32),
        "1.2.840.113549.3.7" => (cbc::<des::TdesEde3>, 24),
        other => return Err(unsupported(other)),
    };
    let ([salt, count], mut key) = (parameters.fields()?, vec![0; key_bytes]);
    pbkdf2::derive(hash, iterations(count)?, &salt.octets()?, password.as_bytes(), &mut key);
    Ok(cipher(&key, &iv.octets()?, data))
}

fn cbc<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?.decrypt_padded_vec::<Pkcs7>(data).ok()
}

/// A salt, the key XORed with a chain of hashes, and a hash of the key.
fn jks(data: &[u8], password: &str) -> Option<Vec<u8>> {
    let (salt, rest) = data.split_first_chunk::<SHA1_BYTES>()?;
    let ((encrypted, hash), password) = (rest.split_last_chunk::<SHA1_BYTES>()?, utf16(password));
    let stream = std::iter::successors(Some(salt.to_vec()), |last| Some(sha1(&[&password, last]))).skip(1).flatten();
    let key: Vec<u8> = encrypted.iter().zip(stream).map(|(byte, mask)| byte ^ mask).collect();
    bool::from(sha1(&[&password, &key]).ct_eq(hash)).then_some(key)
}

/// Checks the MacData of a PKCS#12 store.
pub(super) fn verify_mac(mac: Element<'_>, content: &[u8], password: &str) -> Result<(), StoreError> {
    let [info, salt] = mac.fields()?;
    let [algorithm, expected] = info.fields()?;
    let count = mac.children()?.get(2).copied().map_or(Ok(NonZeroU32::MIN), iterations)?;
    let algorithm = match &*algorithm.first()?.oid()? {
        "1.3.14.3.2.26" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "2.16.840.1.101.3.4.2.1" => hmac::HMAC_SHA256,
        "2.16.840.1.101.3.4.2.2" => hmac::HMAC_SHA384,
        "2.16.840.1.101.3.4.2.3" => hmac::HMAC_SHA512,
        other => return Err(unsupported(other)),
    };
    let hash = algorithm.digest_algorithm();
    let key = derive(hash, Purpose::Mac, password, &salt.octets()?, count, hash.output_len());
    hmac::verify(&hmac::Key::new(algorithm, &key), content, &expected.octets()?).map_err(|_| StoreError::Password)
}

/// The key derivation of RFC 7292, appendix B.2.
fn derive(
    hash: &'static digest::Algorithm,
    purpose: Purpose,
    password: &str,
    salt: &[u8],
    count: NonZeroU32,
    len: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let fill =
        |bytes: &[u8]| bytes.iter().copied().cycle().take(bytes.len().next_multiple_of(block)).collect::<Vec<_>>();
    let mut input = [vec![purpose as u8; block], fill(salt), fill(&utf16(&format!("{password}\0")))].concat();
    let mut output = Vec::new();
    while output.len() < len {
        let hashed = (1..count.get()).fold(digest::digest(hash, &input), |last, _| digest::digest(hash, last.as_ref()));
        output.extend(hashed.as_ref());
        for chunk in input[block..].chunks_mut(block) {
            let mut carry = 1;
            for (byte, addend) in chunk.iter_mut().zip(fill(hashed.as_ref())).rev() {
                [carry, *byte] = (u16::from(*byte) + u16::from(addend) + u16::from(carry)).to_be_bytes();
            }
        }
    }
    output.truncate(len);
    output
}

fn iterations(count: Element<'_>) -> Result<NonZeroU32, StoreError> {
    NonZeroU32::new(count.integer()?).filter(|count| count.get() <= MAX_ITERATIONS).ok_or(StoreError::Malformed)
}

fn unsupported(oid: &str) -> StoreError {
    StoreError::Unsupported(format!("the algorithm {oid}"))
}

pub(super) fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &parts.concat()).as_ref().to_vec()
}

pub(super) fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

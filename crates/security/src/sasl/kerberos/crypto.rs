//! The AES encryption types: with SHA-1 (RFC 3962) and with SHA-2 (RFC 8009).

use aes::{Aes128, Aes256};
use aws_lc_rs::hmac::{self, HMAC_SHA1_FOR_LEGACY_USE_ONLY as HMAC_SHA1, HMAC_SHA256, HMAC_SHA384};
use aws_lc_rs::rand;
use cts::{CbcCs3, Decrypt, Encrypt, KeyIvInit};
use subtle::ConstantTimeEq;

use super::derivation::derive_key;

const BLOCK_BYTES: usize = 16;
const IV: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

pub(super) struct EncryptionType {
    pub(super) id: i64,
    pub(super) checksum_id: i64,
    key_bytes: usize,
    pub(super) mac_bytes: usize,
    hmac: &'static hmac::Algorithm,
}

/// In MIT Kerberos's order of preference.
pub(super) static TYPES: [EncryptionType; 4] = [
    EncryptionType { id: 18, checksum_id: 16, key_bytes: 32, mac_bytes: 12, hmac: &HMAC_SHA1 },
    EncryptionType { id: 17, checksum_id: 15, key_bytes: 16, mac_bytes: 12, hmac: &HMAC_SHA1 },
    EncryptionType { id: 20, checksum_id: 20, key_bytes: 32, mac_bytes: 24, hmac: &HMAC_SHA384 },
    EncryptionType { id: 19, checksum_id: 19, key_bytes: 16, mac_bytes: 16, hmac: &HMAC_SHA256 },
];

/// The key usage numbers of RFC 4120, section 7.5.1, and RFC 4121, section 2.
#[derive(Clone, Copy)]
pub(super) enum Usage {
    Timestamp = 1,
    Ticket = 2,
    AsReply = 3,
    TgsChecksum = 6,
    TgsAuthenticator = 7,
    TgsReply = 8,
    Authenticator = 11,
    ApReply = 12,
    AcceptorWrap = 22,
    InitiatorWrap = 24,
}

/// The three keys that are derived for a usage.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Checksum = 0x99,
    Encryption = 0xaa,
    Integrity = 0x55,
}

#[derive(Clone)]
pub(super) struct Key {
    pub(super) kind: &'static EncryptionType,
    bytes: Vec<u8>,
}

pub(super) fn random<const N: usize>() -> [u8; N] {
    rand::generate::<[u8; N]>(&rand::SystemRandom::new()).expect("the kernel provides random numbers").expose()
}

/// For nonces and sequence numbers, which some implementations read as signed.
pub(super) fn random_number() -> u32 {
    u32::from_be_bytes(random()) >> 2
}

impl Key {
    /// `None` for an unsupported type or a wrong length.
    pub(super) fn new(type_id: i64, bytes: Vec<u8>) -> Option<Self> {
        Some(Self { kind: TYPES.iter().find(|it| it.id == type_id && it.key_bytes == bytes.len())?, bytes })
    }

    pub(super) fn random(kind: &'static EncryptionType) -> Self {
        Self { kind, bytes: random::<32>()[..kind.key_bytes].to_vec() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn encrypt(&self, usage: Usage, message: &[u8]) -> Vec<u8> {
        let plain = [&random::<BLOCK_BYTES>(), message].concat();
        let key = self.derive(usage, Purpose::Encryption);
        let mut cipher = plain.clone();
        let encrypted = CbcCs3::<Aes128>::new_from_slices(&key, &IV)
            .map(|mode| mode.encrypt(&mut cipher))
            .or_else(|_| CbcCs3::<Aes256>::new_from_slices(&key, &IV).map(|mode| mode.encrypt(&mut cipher)));
        encrypted.expect("the key has one of the two lengths").expect("the confounder fills a block");
        cipher.extend(self.integrity_tag(usage, &plain, &cipher));
        cipher
    }

    /// `None` if the message was changed, or is for another key.
    pub(super) fn decrypt(&self, usage: Usage, message: &[u8]) -> Option<Vec<u8>> {
        let (cipher, tag) = message.split_at(message.len().checked_sub(self.kind.mac_bytes)?);
        let key = self.derive(usage, Purpose::Encryption);
        let mut plain = cipher.to_vec();
        let decrypted = CbcCs3::<Aes128>::new_from_slices(&key, &IV)
            .map(|mode| mode.decrypt(&mut plain))
            .or_else(|_| CbcCs3::<Aes256>::new_from_slices(&key, &IV).map(|mode| mode.decrypt(&mut plain)));
        decrypted.ok()?.ok()?;
        bool::from(self.integrity_tag(usage, &plain, cipher).ct_eq(tag)).then(|| plain.split_off(BLOCK_BYTES))
    }

    pub(super) fn checksum(&self, usage: Usage, message: &[u8]) -> Vec<u8> {
        self.hmac(&self.derive(usage, Purpose::Checksum), message, self.kind.mac_bytes)
    }

    fn integrity_tag(&self, usage: Usage, plain: &[u8], cipher: &[u8]) -> Vec<u8> {
        let signed = if *self.kind.hmac == HMAC_SHA1 { plain } else { &[&IV, cipher].concat() };
        self.hmac(&self.derive(usage, Purpose::Integrity), signed, self.kind.mac_bytes)
    }

    fn derive(&self, usage: Usage, purpose: Purpose) -> Vec<u8> {
        let label = [0, 0, 0, usage as u8, purpose as u8];
        if *self.kind.hmac == HMAC_SHA1 {
            return derive_key(&self.bytes, &label);
        }
        let length = if purpose == Purpose::Encryption { self.kind.key_bytes } else { self.kind.mac_bytes };
        let input = [&1_u32.to_be_bytes()[..], &label, &[0], &(8 * length as u32).to_be_bytes()].concat();
        self.hmac(&self.bytes, &input, length)
    }

    fn hmac(&self, key: &[u8], message: &[u8], length: usize) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(*self.kind.hmac, key), message).as_ref()[..length].to_vec()
    }
}

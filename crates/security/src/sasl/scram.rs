//! The computations and message parts of SCRAM that both sides use. As in Kafka, passwords are not normalized.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use aws_lc_rs::{digest, hmac, pbkdf2, rand};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// A hash function that SCRAM is used with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

/// The values that a server stores for a password.
pub struct ScramCredential {
    /// Random salt.
    pub salt: Vec<u8>,
    /// Hash of the client key.
    pub stored_key: Vec<u8>,
    /// Key for the server's signature.
    pub server_key: Vec<u8>,
    /// PBKDF2 rounds.
    pub iterations: i32,
}

impl ScramMechanism {
    /// Both mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];
    /// The iteration counts that Kafka allows.
    pub const ITERATIONS: RangeInclusive<i32> = 4096..=16_384;

    /// The mechanism of a SASL name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The mechanism of an id.
    pub fn from_id(id: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.id() == id)
    }

    /// The SASL name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The numeric id in records and requests.
    pub fn id(self) -> i8 {
        self as i8
    }

    /// 144 random bits from the kernel as text, for a nonce or a salt.
    pub fn random_text() -> String {
        let bytes = rand::generate::<[u8; 18]>(&rand::SystemRandom::new());
        bytes.expect("the kernel provides random numbers").expose().map(|byte| format!("{byte:02x}")).concat()
    }

    /// The password, salted and hashed `iterations` times.
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, mut salted) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; digest::SHA256_OUTPUT_LEN]),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; digest::SHA512_OUTPUT_LEN]),
        };
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    /// Derives the stored key and the server key from a salted password.
    pub fn server_keys(self, salted_password: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.hash(&self.client_key(salted_password)), self.sign(salted_password, "Server Key"))
    }

    pub(super) fn client_key(self, salted_password: &[u8]) -> Vec<u8> {
        self.sign(salted_password, "Client Key")
    }

    /// Turns the client key into the proof, and back. `None` if `value` has the wrong length.
    pub(super) fn mask(self, value: &[u8], stored_key: &[u8], transcript: &str) -> Option<Vec<u8>> {
        let signature = self.sign(stored_key, transcript);
        (value.len() == signature.len()).then(|| value.iter().zip(signature).map(|(a, b)| a ^ b).collect())
    }

    /// The server's last message.
    pub(super) fn verifier(self, server_key: &[u8], transcript: &str) -> String {
        format!("v={}", STANDARD.encode(self.sign(server_key, transcript)))
    }

    pub(super) fn hash(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac().digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn sign(self, key: &[u8], message: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message.as_bytes()).as_ref().to_vec()
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// The values of a message's first attributes, which must have these prefixes and must not be empty.
pub(super) fn attributes<'a, const N: usize>(message: &'a str, prefixes: [&str; N]) -> Option<[&'a str; N]> {
    let values = message.split(',').zip(prefixes).filter_map(|(part, prefix)| part.strip_prefix(prefix));
    values.filter(|value| !value.is_empty()).collect::<Vec<_>>().try_into().ok()
}

pub(super) fn escape(user: &str) -> String {
    user.replace('=', "=3D").replace(',', "=2C")
}

pub(super) fn unescape(name: &str) -> Option<String> {
    Some(name.replace("=2C", ",").replace("=3D", "=")).filter(|user| escape(user) == name)
}

//! The secrets of delegation tokens (KIP-48). A token logs in with SCRAM: its id is the user, and its HMAC the password.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;

use super::scram::ScramMechanism;

pub(super) const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");
const MAX_CACHED_KEYS: usize = 4096;

/// The key from which the HMACs of all tokens are derived.
pub struct TokenSecret(hmac::Key);

impl TokenSecret {
    /// Takes the value of `delegation.token.secret.key`. `None` if that disables tokens.
    pub fn new(value: Option<&str>) -> Option<Self> {
        value.filter(|it| !it.is_empty()).map(|it| Self(hmac::Key::new(hmac::HMAC_SHA512, it.as_bytes())))
    }

    /// The HMAC of a token.
    pub fn hmac(&self, token_id: &str) -> Vec<u8> {
        hmac::sign(&self.0, token_id.as_bytes()).as_ref().to_vec()
    }

    /// Whether a token has this HMAC, compared in constant time.
    pub fn verifies(&self, token_id: &str, tag: &[u8]) -> bool {
        hmac::verify(&self.0, token_id.as_bytes(), tag).is_ok()
    }
}

/// The SCRAM password of the token with this HMAC.
pub fn token_password(hmac: &[u8]) -> String {
    STANDARD.encode(hmac)
}

/// SCRAM's stored key and server key.
type Keys = (Vec<u8>, Vec<u8>);
pub(super) type LazyKeys = Arc<LazyLock<Keys, Box<dyn FnOnce() -> Keys + Send>>>;

/// The keys of recently used tokens, by mechanism and password. Deriving them takes milliseconds.
#[derive(Default)]
pub(super) struct KeyCache(Mutex<BTreeMap<(i8, String), LazyKeys>>);

impl KeyCache {
    pub(super) fn get(&self, scram: ScramMechanism, hmac: &[u8], salt: Vec<u8>) -> LazyKeys {
        let (mut cache, password) = (self.0.lock(), token_password(hmac));
        if cache.len() > MAX_CACHED_KEYS {
            cache.clear();
        }
        let entry = cache.entry((scram.id(), password.clone()));
        let derive = move || scram.server_keys(&scram.salted_password(&password, &salt, ITERATIONS));
        Arc::clone(entry.or_insert_with(|| lazy(derive)))
    }
}

pub(super) fn lazy(keys: impl FnOnce() -> Keys + Send + 'static) -> LazyKeys {
    Arc::new(LazyLock::new(Box::new(keys)))
}

//! HTTP Basic authentication against a listener's SASL accounts. The client sends its password with every request.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::LazyLock;

use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::{SaslServer, ScramAccount, ScramName};
use crate::sasl::{Mechanism, ScramCredential, ScramMechanism, token_password};

const MAX_VERIFIED_PASSWORDS: usize = 16_384;

/// The fingerprints of verified passwords, by SCRAM's stored key. A changed credential has another key, so no entry can
/// become stale.
pub(super) type VerifiedPasswords = Mutex<BTreeMap<Vec<u8>, Vec<u8>>>;

impl SaslServer {
    /// The user that a PLAIN password, a delegation token or an already verified SCRAM password logs in as. It is quick.
    pub fn recognize_password(&self, name: &str, password: &str) -> Option<String> {
        if self.check_plain(&mut String::new(), &format!("\0{name}\0{password}")).is_ok() {
            return Some(name.to_owned());
        }
        let sent = fingerprint(password);
        let matches = |expected: &Vec<u8>| bool::from(sent.ct_eq(expected));
        let mut accounts = self.accounts(ScramName::User(name)).chain(self.accounts(ScramName::Token(name)));
        accounts.find_map(|(_, account)| match account {
            ScramAccount::User(credential) => {
                self.verified.lock().get(&credential.stored_key).is_some_and(matches).then(|| name.to_owned())
            }
            ScramAccount::Token { owner, hmac, .. } => matches(&fingerprint(&token_password(&hmac))).then_some(owner),
        })
    }

    /// Like [`recognize_password`](Self::recognize_password), but also derives SCRAM's keys, which takes milliseconds.
    pub fn verify_password(&self, name: &str, password: &str) -> Option<String> {
        if let Some(user) = self.recognize_password(name, password) {
            return Some(user);
        }
        let stored_key = self.accounts(ScramName::User(name)).find_map(|(scram, account)| {
            let ScramAccount::User(ScramCredential { salt, stored_key, iterations, .. }) = account else { return None };
            let iterations = NonZeroU32::new(iterations.try_into().ok()?)?;
            let (derived, _) = scram.server_keys(&scram.salted_password(password, &salt, iterations));
            bool::from(derived.ct_eq(&stored_key)).then_some(stored_key)
        })?;
        let mut verified = self.verified.lock();
        if verified.len() >= MAX_VERIFIED_PASSWORDS {
            verified.clear();
        }
        verified.insert(stored_key, fingerprint(password));
        Some(name.to_owned())
    }

    /// The current accounts of this name, for the enabled SCRAM mechanisms.
    fn accounts(&self, name: ScramName<'_>) -> impl Iterator<Item = (ScramMechanism, ScramAccount)> {
        self.mechanisms().filter_map(move |mechanism| {
            let Mechanism::Scram(scram) = mechanism else { return None };
            Some((scram, self.accounts.find(scram, name)?))
        })
    }
}

fn fingerprint(password: &str) -> Vec<u8> {
    static SALT: LazyLock<String> = LazyLock::new(ScramMechanism::random_text);
    super::hash(&format!("{}{password}", *SALT))
}

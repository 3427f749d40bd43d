//! The client's side of SASL.

use std::num::NonZeroU32;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::oauth::{SEPARATOR, TokenError, TokenSource};
use super::scram::{ScramMechanism, attributes, escape};
use super::{Mechanism, SaslError, jaas};
use crate::properties::{Properties, SecurityError};

/// A client's mechanism and credentials.
pub struct Login {
    /// The mechanism.
    pub mechanism: Mechanism,
    secret: Secret,
}

enum Secret {
    Password(Arc<Account>),
    Token(Box<TokenSource>),
}

struct Account {
    user: String,
    password: String,
    is_delegation_token: bool,
    /// Hashing takes milliseconds, and all brokers have the same salt.
    last_hashed: Mutex<Option<Hashed>>,
}

struct Hashed {
    salt: Vec<u8>,
    iterations: NonZeroU32,
    password: Vec<u8>,
}

/// An authentication in progress.
pub struct ClientExchange(Expected);

/// The server's next token.
enum Expected {
    Anything,
    /// Nothing, or the error of OAUTHBEARER.
    TokenStatus,
    Challenge {
        account: Arc<Account>,
        scram: ScramMechanism,
        nonce: String,
    },
    Verifier(String),
}

impl Login {
    /// The login with the mechanism in the setting `key`: a client's, or that of a node at its peers' `listener`.
    pub(crate) fn new(properties: &Properties, key: &str, listener: Option<&str>) -> Result<Self, SecurityError> {
        let mechanism = Mechanism::parse(properties, key, properties.get(key))?;
        let scoped = properties.scoped(mechanism.name());
        scoped.check_class("sasl.client.callback.handler.class", &["authenticator.SaslClientCallbackHandler"])?;
        let jaas::Context { source, modules } = jaas::load(&scoped, listener, mechanism)?;
        if mechanism == Mechanism::OAuthBearer {
            return Ok(Self {
                mechanism,
                secret: Secret::Token(TokenSource::new(&scoped, &modules[0].options)?.into()),
            });
        }
        let account = modules.into_iter().find_map(|jaas::Module { mut options, .. }| {
            let is_delegation_token = options.get("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let (user, password) = (options.remove("username")?, options.remove("password")?);
            Some(Account { user, password, is_delegation_token, last_hashed: Mutex::default() })
        });
        let account = account.ok_or_else(|| scoped.error(source, "a login needs the options username and password"))?;
        Ok(Self { mechanism, secret: Secret::Password(account.into()) })
    }

    /// Begins an exchange, and returns the first message. With OAUTHBEARER it blocks.
    ///
    /// # Errors
    /// When OAUTHBEARER gets no token.
    pub fn begin(&self) -> Result<(ClientExchange, Vec<u8>), TokenError> {
        let (message, expected) = match (&self.secret, self.mechanism) {
            (Secret::Token(source), _) => (source.message()?, Expected::TokenStatus),
            (Secret::Password(account), Mechanism::Scram(scram)) => {
                let (account, nonce) = (Arc::clone(account), ScramMechanism::random_text());
                (format!("n,,{}", account.first_bare(&nonce)), Expected::Challenge { account, scram, nonce })
            }
            (Secret::Password(account), _) => (format!("\0{}\0{}", account.user, account.password), Expected::Anything),
        };
        Ok((ClientExchange(expected), message.into()))
    }
}

impl ClientExchange {
    /// Evaluates the server's token. Returns the next message, or `None` when the exchange has succeeded.
    ///
    /// # Errors
    /// When the server's token is invalid.
    pub fn step(&mut self, token: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        match &self.0 {
            Expected::Anything => Ok(None),
            Expected::TokenStatus => Ok((!token.is_empty()).then(|| SEPARATOR.into())),
            Expected::Challenge { account, scram, nonce } => {
                let (message, verifier) = account.prove(*scram, nonce, token).ok_or(SaslError::Challenge)?;
                self.0 = Expected::Verifier(verifier);
                Ok(Some(message.into()))
            }
            Expected::Verifier(expected) => {
                let verifier = token.split(|byte| *byte == b',').next().unwrap_or_default();
                if verifier.ct_eq(expected.as_bytes()).into() { Ok(None) } else { Err(SaslError::Signature) }
            }
        }
    }
}

impl Account {
    fn salted_password(&self, scram: ScramMechanism, salt: Vec<u8>, iterations: NonZeroU32) -> Vec<u8> {
        let mut last = self.last_hashed.lock();
        last.take_if(|last| last.salt != salt || last.iterations != iterations);
        let hash = || Hashed { password: scram.salted_password(&self.password, &salt, iterations), salt, iterations };
        last.get_or_insert_with(hash).password.clone()
    }

    fn first_bare(&self, nonce: &str) -> String {
        let extension = if self.is_delegation_token { ",tokenauth=true" } else { "" };
        format!("n={},r={nonce}{extension}", escape(&self.user))
    }

    /// The client's last message, and the one that the server must respond with.
    fn prove(&self, scram: ScramMechanism, own_nonce: &str, challenge: &[u8]) -> Option<(String, String)> {
        let challenge = str::from_utf8(challenge).ok()?;
        let [nonce, salt, iterations] = attributes(challenge, ["r=", "s=", "i="])?;
        if !nonce.starts_with(own_nonce) || !ScramMechanism::ITERATIONS.contains(&iterations.parse().ok()?) {
            return None;
        }
        let salted = self.salted_password(scram, STANDARD.decode(salt).ok()?, iterations.parse().ok()?);
        let ((stored_key, server_key), signed) = (scram.server_keys(&salted), format!("c=biws,r={nonce}"));
        let transcript = format!("{},{challenge},{signed}", self.first_bare(own_nonce));
        let proof = scram.mask(&scram.client_key(&salted), &stored_key, &transcript)?;
        Some((format!("{signed},p={}", STANDARD.encode(proof)), scram.verifier(&server_key, &transcript)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_7677_is_reproduced() {
        let jaas = "org.apache.kafka.common.security.scram.ScramLoginModule required username=user password=pencil;";
        let properties = Properties::from_iter([("m", "SCRAM-SHA-256"), ("sasl.jaas.config", jaas)]);
        let login = Login::new(&properties, "m", None).unwrap();
        let Secret::Password(account) = login.secret else { panic!("SCRAM has a password") };
        let (scram, nonce) = (ScramMechanism::Sha256, "rOprNGfwEbeRWgbNEkqO".into());
        let mut exchange = ClientExchange(Expected::Challenge { account, scram, nonce });
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        for (from, to) in [("4096", "4095"), ("4096", "16385"), ("rOpr", "xOpr")] {
            assert_eq!(exchange.step(challenge.replace(from, to).as_bytes()), Err(SaslError::Challenge));
        }
        let proof = exchange.step(challenge.as_bytes()).unwrap().unwrap();
        assert!(proof.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(exchange.step(b""), Err(SaslError::Signature));
        assert_eq!(exchange.step(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Err(SaslError::Signature));
        assert_eq!(exchange.step(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(None));
    }
}

//! The client's side of SASL.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::scram::{ScramMechanism, attributes, escape};
use super::{Mechanism, SaslError, jaas};
use crate::properties::{Properties, SecurityError};

/// A client's mechanism and credentials.
pub struct Login {
    /// The mechanism.
    pub mechanism: Mechanism,
    user: String,
    password: String,
    /// Whether the credentials are those of a delegation token.
    is_token: bool,
    /// Hashing takes milliseconds, and all brokers have the same salt.
    last_hashed: Mutex<Option<Hashed>>,
}

struct Hashed {
    salt: Vec<u8>,
    iterations: NonZeroU32,
    password: Vec<u8>,
}

/// An authentication in progress.
pub struct ClientExchange<'a> {
    login: &'a Login,
    nonce: String,
    /// The last message that a SCRAM server must send.
    verifier: Option<String>,
}

impl Login {
    /// The login with the mechanism in the setting `key`: a client's, or that of a node at its peers' `listener`.
    pub(crate) fn new(properties: &Properties, key: &str, listener: Option<&str>) -> Result<Self, SecurityError> {
        let mechanism = Mechanism::parse(properties, key, properties.get(key))?;
        let scoped = properties.scoped(mechanism.name());
        scoped.check_class("sasl.client.callback.handler.class", &["authenticator.SaslClientCallbackHandler"])?;
        let jaas::Context { source, mut modules } = jaas::load(&scoped, listener, mechanism)?;
        modules.sort_by_key(|module| !module.is_for(mechanism));
        let login = modules.into_iter().find_map(|jaas::Module { mut options, .. }| {
            let is_token = options.get("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let (user, password) = (options.remove("username")?, options.remove("password")?);
            Some(Self { mechanism, user, password, is_token, last_hashed: Mutex::default() })
        });
        login.ok_or_else(|| scoped.error(source, "the options username and password are needed to log in"))
    }

    /// Begins an exchange, and returns the first message.
    pub fn begin(&self) -> (ClientExchange<'_>, Vec<u8>) {
        let exchange = ClientExchange { login: self, nonce: ScramMechanism::random_text(), verifier: None };
        let message = match self.mechanism {
            Mechanism::Plain => format!("\0{}\0{}", self.user, self.password),
            Mechanism::Scram(_) => format!("n,,{}", exchange.first_bare()),
        };
        (exchange, message.into())
    }

    fn salted_password(&self, scram: ScramMechanism, salt: Vec<u8>, iterations: NonZeroU32) -> Vec<u8> {
        let mut last = self.last_hashed.lock();
        last.take_if(|last| last.salt != salt || last.iterations != iterations);
        let hash = || Hashed { password: scram.salted_password(&self.password, &salt, iterations), salt, iterations };
        last.get_or_insert_with(hash).password.clone()
    }
}

impl ClientExchange<'_> {
    /// Evaluates the server's token. Returns the next message, or `None` when the exchange has succeeded.
    ///
    /// # Errors
    /// When the server's token is invalid.
    pub fn step(&mut self, token: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        match (self.login.mechanism, &self.verifier) {
            (Mechanism::Plain, _) => Ok(None),
            (Mechanism::Scram(scram), None) => self.prove(scram, token).map(Some).ok_or(SaslError::Challenge),
            (Mechanism::Scram(_), Some(expected)) => {
                let verifier = token.split(|byte| *byte == b',').next().unwrap_or_default();
                if verifier.ct_eq(expected.as_bytes()).into() { Ok(None) } else { Err(SaslError::Signature) }
            }
        }
    }

    fn first_bare(&self) -> String {
        let extension = if self.login.is_token { ",tokenauth=true" } else { "" };
        format!("n={},r={}{extension}", escape(&self.login.user), self.nonce)
    }

    fn prove(&mut self, scram: ScramMechanism, challenge: &[u8]) -> Option<Vec<u8>> {
        let challenge = str::from_utf8(challenge).ok()?;
        let [nonce, salt, iterations] = attributes(challenge, ["r=", "s=", "i="])?;
        if !nonce.starts_with(&self.nonce) || !ScramMechanism::ITERATIONS.contains(&iterations.parse().ok()?) {
            return None;
        }
        let salted = self.login.salted_password(scram, STANDARD.decode(salt).ok()?, iterations.parse().ok()?);
        let ((stored_key, server_key), signed) = (scram.server_keys(&salted), format!("c=biws,r={nonce}"));
        let transcript = format!("{},{challenge},{signed}", self.first_bare());
        let proof = scram.mask(&scram.client_key(&salted), &stored_key, &transcript)?;
        self.verifier = Some(scram.verifier(&server_key, &transcript));
        Some(format!("{signed},p={}", STANDARD.encode(proof)).into())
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
        let mut exchange = ClientExchange { login: &login, nonce: "rOprNGfwEbeRWgbNEkqO".into(), verifier: None };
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

//! The server's side of SASL. No step blocks or derives a key, so all run on a reactor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq;

use super::oauth::{self, Validator};
use super::scram::{ScramCredential, ScramMechanism, attributes, unescape};
use super::{Mechanism, SaslError, jaas};
use crate::properties::{Properties, SecurityError};

/// Limit on a SCRAM message, part of which is kept until the next one arrives.
const MAX_SCRAM_BYTES: usize = 4096;

/// Finds a user's SCRAM credential.
pub type ScramLookup = dyn Fn(ScramMechanism, &str) -> Option<ScramCredential> + Send + Sync;

/// The SASL settings of one listener.
pub struct SaslServer {
    /// `sasl.server.max.receive.size`.
    pub max_frame_bytes: usize,
    /// `connection.failed.authentication.delay.ms`.
    pub failure_delay: Duration,
    /// Each with its `connections.max.reauth.ms`.
    mechanisms: Vec<(Mechanism, Option<Duration>)>,
    /// Hashes of the PLAIN passwords, so that the time of a comparison does not show their length.
    passwords: BTreeMap<String, Vec<u8>>,
    credentials: Arc<ScramLookup>,
    validator: Option<Validator>,
}

/// An authentication in progress.
pub struct ServerExchange {
    /// The mechanism that the client has chosen.
    pub mechanism: Mechanism,
    lifetime: Option<Duration>,
    challenge: Option<Challenge>,
    /// The error that an OAUTHBEARER client has yet to acknowledge.
    rejection: Option<SaslError>,
}

/// The state between the two messages of a SCRAM client.
struct Challenge {
    user: String,
    credential: ScramCredential,
    /// The header of the first message, in base64.
    binding: String,
    client_nonce: String,
    nonce: String,
    transcript: String,
}

/// The result of a valid message.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The client must respond to this token.
    Continue(Vec<u8>),
    /// The client is authenticated.
    Done {
        /// The server's last token.
        token: Vec<u8>,
        /// The name of the principal.
        user: String,
        /// The time until the client must authenticate again (KIP-368).
        lifetime: Option<Duration>,
    },
}

impl SaslServer {
    pub(crate) fn new(
        properties: &Properties,
        listener: &str,
        credentials: Arc<ScramLookup>,
    ) -> Result<Self, SecurityError> {
        const ENABLED: &str = "sasl.enabled.mechanisms";
        let (names, mut mechanisms, mut passwords) = (properties.list(ENABLED), Vec::new(), BTreeMap::new());
        Mechanism::parse(properties, ENABLED, names.first().copied())?;
        let mut validator = None;
        for name in names {
            let (mechanism, scoped) = (Mechanism::parse(properties, ENABLED, Some(name))?, properties.scoped(name));
            let modules = jaas::load(&scoped, Some(listener), mechanism)?.modules;
            if mechanism == Mechanism::OAuthBearer {
                validator = Some(Validator::new(&scoped, &modules[0].options.iter().collect())?);
            } else {
                let handlers =
                    ["plain.internals.PlainServerCallbackHandler", "scram.internals.ScramServerCallbackHandler"];
                scoped.check_class("sasl.server.callback.handler.class", &handlers)?;
            }
            let plain = modules.iter().filter(|module| mechanism == Mechanism::Plain && module.is_for(mechanism));
            for (option, password) in plain.flat_map(|module| &module.options) {
                if let Some(user) = option.strip_prefix("user_") {
                    passwords.entry(user.to_owned()).or_insert_with(|| hash(password));
                }
            }
            let lifetime = u64::try_from(scoped.number("connections.max.reauth.ms", 0_i64)?).ok();
            mechanisms.push((mechanism, lifetime.filter(|ms| *ms > 0).map(Duration::from_millis)));
        }
        Ok(Self {
            max_frame_bytes: properties.number("sasl.server.max.receive.size", 512 << 10)?,
            failure_delay: Duration::from_millis(properties.number("connection.failed.authentication.delay.ms", 100)?),
            mechanisms,
            passwords,
            credentials,
            validator,
        })
    }

    /// The enabled mechanisms.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.mechanisms.iter().map(|(mechanism, _)| *mechanism)
    }

    /// Begins an exchange, if the mechanism of this name is enabled.
    pub fn begin(&self, name: &str) -> Option<ServerExchange> {
        let &(mechanism, lifetime) = self.mechanisms.iter().find(|(mechanism, _)| mechanism.name() == name)?;
        Some(ServerExchange { mechanism, lifetime, challenge: None, rejection: None })
    }

    /// Evaluates the client's next message.
    ///
    /// # Errors
    /// [`SaslError`], which ends the exchange.
    pub fn step(&self, exchange: &mut ServerExchange, message: &[u8]) -> Result<Step, SaslError> {
        let invalid = SaslError::Credentials(exchange.mechanism);
        let Ok(message) = str::from_utf8(message) else { return Err(invalid) };
        let (token, user) = match (exchange.mechanism, exchange.challenge.take()) {
            (Mechanism::Plain, _) => (String::new(), self.check_plain(message)?.to_owned()),
            (Mechanism::OAuthBearer, _) => return self.check_token(exchange, message),
            (Mechanism::Scram(_), _) if message.len() > MAX_SCRAM_BYTES => return Err(invalid),
            (Mechanism::Scram(scram), Some(sent)) => (sent.verify(scram, message).ok_or(invalid)?, sent.user),
            (Mechanism::Scram(scram), None) => {
                let (challenge, token) = self.challenge(scram, message)?;
                exchange.challenge = Some(challenge);
                return Ok(Step::Continue(token.into()));
            }
        };
        Ok(Step::Done { token: token.into(), user, lifetime: exchange.lifetime })
    }

    /// Fetches the keys for OAUTHBEARER if that is due. It blocks.
    pub(crate) fn refresh_keys(&self) -> Result<(), SecurityError> {
        self.validator.as_ref().map_or(Ok(()), Validator::refresh)
    }

    fn check_token(&self, exchange: &mut ServerExchange, message: &str) -> Result<Step, SaslError> {
        exchange.rejection.clone().map_or(Ok(()), Err)?;
        let parsed = self.validator.as_ref().zip(oauth::parse_message(message));
        let (validator, (acts_as, token)) = parsed.ok_or(SaslError::Credentials(exchange.mechanism))?;
        match validator.validate(token) {
            Ok((user, _)) if !acts_as.is_empty() && unescape(acts_as).as_ref() != Some(&user) => {
                Err(SaslError::AuthorizationId)
            }
            Ok((user, remaining)) => {
                let lifetime = Some(exchange.lifetime.map_or(remaining, |limit| limit.min(remaining)));
                Ok(Step::Done { token: Vec::new(), user, lifetime })
            }
            Err(part) => {
                exchange.rejection = Some(SaslError::Token(part));
                Ok(Step::Continue(br#"{"status":"invalid_token"}"#.into()))
            }
        }
    }

    fn check_plain<'a>(&self, message: &'a str) -> Result<&'a str, SaslError> {
        let parts: Vec<_> = message.splitn(4, '\0').collect();
        let is_right = |user: &str, password: &str| {
            let expected = self.passwords.get(user).map_or(&[0; 32][..], Vec::as_slice);
            bool::from(hash(password).ct_eq(expected))
        };
        match parts[..] {
            [_, "", _] => Err(SaslError::Empty("username")),
            [_, _, ""] => Err(SaslError::Empty("password")),
            [_, user, password] if !is_right(user, password) => Err(SaslError::Password),
            [acts_as, user, _] if acts_as.is_empty() || acts_as == user => Ok(user),
            [_, _, _] => Err(SaslError::AuthorizationId),
            _ => Err(SaslError::PlainParts(parts.len())),
        }
    }

    fn challenge(&self, scram: ScramMechanism, message: &str) -> Result<(Challenge, String), SaslError> {
        let invalid = || SaslError::Credentials(Mechanism::Scram(scram));
        let (acts_as, bare) = message.strip_prefix("n,").and_then(|rest| rest.split_once(',')).ok_or_else(invalid)?;
        let [name, client_nonce] = attributes(bare, ["n=", "r="]).ok_or_else(invalid)?;
        // With this extension, the name is that of a delegation token.
        let is_token = bare.split(',').any(|part| part.eq_ignore_ascii_case("tokenauth=true"));
        let user = unescape(name).filter(|_| !is_token).ok_or_else(invalid)?;
        let credential = (self.credentials)(scram, &user).ok_or_else(invalid)?;
        if !acts_as.is_empty() && acts_as.strip_prefix("a=") != Some(name) {
            return Err(SaslError::AuthorizationId);
        }
        let nonce = format!("{client_nonce}{}", ScramMechanism::random_text());
        let token = format!("r={nonce},s={},i={}", STANDARD.encode(&credential.salt), credential.iterations);
        let (binding, transcript) = (STANDARD.encode(format!("n,{acts_as},")), format!("{bare},{token}"));
        Ok((Challenge { user, credential, binding, client_nonce: client_nonce.to_owned(), nonce, transcript }, token))
    }
}

impl Challenge {
    /// Checks the client's proof, and returns the server's.
    fn verify(&self, scram: ScramMechanism, message: &str) -> Option<String> {
        let (signed, proof) = message.rsplit_once(",p=")?;
        let [binding, nonce] = attributes(signed, ["c=", "r="])?;
        // librdkafka before 2.6.1 repeats its own nonce in front.
        let is_fresh = nonce.strip_suffix(&self.nonce).is_some_and(|it| it.is_empty() || it == self.client_nonce);
        // Kafka does not check the binding, and some clients always send that of `n,,`.
        let is_bound = binding == self.binding || binding == "biws";
        let (transcript, stored_key) = (format!("{},{signed}", self.transcript), &self.credential.stored_key);
        let client_key = scram.mask(&STANDARD.decode(proof).ok()?, stored_key, &transcript)?;
        let is_proved = bool::from(scram.hash(&client_key).ct_eq(stored_key));
        (is_fresh && is_bound && is_proved).then(|| scram.verifier(&self.credential.server_key, &transcript))
    }
}

fn hash(password: &str) -> Vec<u8> {
    ScramMechanism::Sha256.hash(password.as_bytes())
}

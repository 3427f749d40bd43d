//! The server's side of SASL. A step may hash, decrypt or verify a signature, so none runs on a reactor.

mod http;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq;

use super::delegation::{self, KeyCache, LazyKeys};
use super::kerberos::{Accepted, Acceptor};
use super::oauth::{self, UnsecuredValidator, Validator};
use super::scram::{ScramCredential, ScramMechanism, attributes, unescape};
use super::{Accounts, Login, Mechanism, Revocation, SaslError, jaas, unusable_default};
use crate::properties::{Properties, SecurityError};

/// Limit on a SCRAM message, part of which is kept until the next one arrives.
const MAX_SCRAM_BYTES: usize = 4096;

/// Finds the account that a SCRAM client names.
pub type ScramLookup = dyn Fn(ScramMechanism, ScramName<'_>) -> Option<ScramAccount> + Send + Sync;

/// The name in a SCRAM client's first message.
#[derive(Clone, Copy)]
pub enum ScramName<'a> {
    /// A user.
    User(&'a str),
    /// The id of a delegation token.
    Token(&'a str),
}

/// The secret that a SCRAM client must prove.
pub enum ScramAccount {
    /// A user's password.
    User(ScramCredential),
    /// A delegation token.
    Token {
        /// The user that it logs in as.
        owner: String,
        /// Its secret.
        hmac: Vec<u8>,
        /// The time until it expires.
        remaining: Duration,
    },
}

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
    accounts: Arc<Accounts>,
    /// The SCRAM user with which this node logs in at the same listener of other nodes.
    own_user: Option<String>,
    /// The JAAS options of OAUTHBEARER, which have the stores for the identity provider.
    pub(crate) provider_options: Option<Properties>,
    token_keys: KeyCache,
    verified: http::VerifiedPasswords,
    validator: Option<Validator>,
    unsecured: Option<UnsecuredValidator>,
    has_warned: AtomicBool,
    acceptor: Option<Acceptor>,
}

/// An authentication in progress.
pub struct ServerExchange {
    /// The mechanism that the client has chosen.
    pub mechanism: Mechanism,
    /// The user or the token id in a well-formed message of PLAIN or SCRAM, whether it is authentic or not.
    pub claimed_name: String,
    /// After a failed step, the [known user](SaslServer::known_user) of that name.
    pub known_user: Option<String>,
    /// Ends the session. Only a SCRAM user and a delegation token have one, and the nodes' own user has none.
    pub revocation: Option<Revocation>,
    /// When the delegation token expires, if the client uses one.
    token_expiry: Option<Instant>,
    lifetime: Option<Duration>,
    challenge: Option<Challenge>,
    /// The error that an OAUTHBEARER client has yet to acknowledge.
    rejection: Option<SaslError>,
    kerberos: Option<Accepted>,
}

impl ServerExchange {
    /// Whether the client logs in with a delegation token.
    pub fn uses_token(&self) -> bool {
        self.token_expiry.is_some()
    }

    /// The error that an OAUTHBEARER client has been sent, and has yet to acknowledge.
    pub fn rejection(&self) -> Option<&SaslError> {
        self.rejection.as_ref()
    }
}

/// The state between the two messages of a SCRAM client.
struct Challenge {
    user: String,
    keys: LazyKeys,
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
    pub(crate) fn new(properties: &Properties, listener: &str, accounts: Arc<Accounts>) -> Result<Self, SecurityError> {
        const ENABLED: &str = "sasl.enabled.mechanisms";
        let mut server = Self {
            max_frame_bytes: properties.number("sasl.server.max.receive.size", 512 << 10)?,
            failure_delay: Duration::from_millis(properties.number("connection.failed.authentication.delay.ms", 100)?),
            mechanisms: Vec::new(),
            passwords: BTreeMap::new(),
            accounts,
            own_user: None,
            provider_options: None,
            token_keys: KeyCache::default(),
            verified: http::VerifiedPasswords::default(),
            validator: None,
            unsecured: None,
            has_warned: AtomicBool::new(false),
            acceptor: None,
        };
        for name in properties.list(ENABLED) {
            server.enable(Mechanism::parse(properties, ENABLED, name)?, properties, listener)?;
        }
        if server.mechanisms.is_empty() {
            let enabled = server.enable(Mechanism::Gssapi, properties, listener);
            enabled.map_err(|cause| unusable_default(properties, ENABLED, &cause))?;
        }
        Ok(server)
    }

    /// Spares the connections of the node's own user from a revocation, which would stop replication and the quorum.
    pub(crate) fn with_own_login(self, login: Option<&Login>) -> Self {
        let login = login.filter(|login| matches!(login.mechanism, Mechanism::Scram(_)));
        Self { own_user: login.and_then(Login::user_and_password).map(|(user, _)| user.to_owned()), ..self }
    }

    fn enable(&mut self, mechanism: Mechanism, properties: &Properties, listener: &str) -> Result<(), SecurityError> {
        const HANDLERS: [&str; 3] = [
            "authenticator.SaslServerCallbackHandler",
            "plain.internals.PlainServerCallbackHandler",
            "scram.internals.ScramServerCallbackHandler",
        ];
        let scoped = properties.scoped(mechanism.name());
        let jaas::Context { source, modules } = jaas::load(&scoped, Some(listener), mechanism)?;
        let options: Properties = modules[0].options.iter().collect();
        if mechanism != Mechanism::OAuthBearer {
            scoped.check_class(oauth::HANDLER, &HANDLERS)?;
        }
        match mechanism {
            Mechanism::OAuthBearer if UnsecuredValidator::is_selected(&scoped) => {
                if !modules[0].is_for(mechanism) {
                    return Err(scoped.error(source, "OAUTHBEARER needs OAuthBearerLoginModule"));
                }
                self.unsecured = Some(UnsecuredValidator::new(&scoped, &modules[0].options)?)
            }
            Mechanism::OAuthBearer => {
                self.validator = Some(Validator::new(&scoped, &options)?);
                self.provider_options = Some(options);
            }
            Mechanism::Gssapi => self.acceptor = Some(Acceptor::new(&scoped, source, &options)?),
            Mechanism::Plain => {
                for (option, password) in modules.iter().filter(|it| it.is_for(mechanism)).flat_map(|it| &it.options) {
                    if let Some(user) = option.strip_prefix("user_") {
                        self.passwords.entry(user.to_owned()).or_insert_with(|| hash(password));
                    }
                }
            }
            Mechanism::Scram(_) => {}
        }
        let lifetime = u64::try_from(scoped.number("connections.max.reauth.ms", 0_i64)?).ok();
        self.mechanisms.push((mechanism, lifetime.filter(|ms| *ms > 0).map(Duration::from_millis)));
        Ok(())
    }

    /// Whether OAUTHBEARER takes tokens without a signature, so that a client can be any user.
    pub fn accepts_unsigned_tokens(&self) -> bool {
        self.unsecured.is_some()
    }

    /// Whether the identity provider's JWKS has no key that can verify a token.
    pub fn has_empty_jwks(&self) -> bool {
        self.validator.as_ref().is_some_and(|validator| validator.jwks.count() == Some(0))
    }

    /// A warning for the log. It is returned once each time that its cause arises.
    pub fn take_warning(&self) -> Option<&'static str> {
        const UNSIGNED: &str = "OAUTHBEARER accepts unsigned tokens, so any client can log in as any user";
        const EMPTY: &str = "the JWKS at sasl.oauthbearer.jwks.endpoint.url has no usable signing key, so OAUTHBEARER rejects \
                             every token; publish RSA with 2048 bits or more, P-256, P-384, P-521 or Ed25519";
        let warning = self.accepts_unsigned_tokens().then_some(UNSIGNED).or(self.has_empty_jwks().then_some(EMPTY));
        if self.has_warned.swap(warning.is_some(), Ordering::Relaxed) { None } else { warning }
    }

    /// The enabled mechanisms.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.mechanisms.iter().map(|(mechanism, _)| *mechanism)
    }

    /// Begins an exchange, if the mechanism of this name is enabled.
    pub fn begin(&self, name: &str) -> Option<ServerExchange> {
        let &(mechanism, lifetime) = self.mechanisms.iter().find(|(mechanism, _)| mechanism.name() == name)?;
        Some(ServerExchange {
            mechanism,
            claimed_name: String::new(),
            known_user: None,
            revocation: None,
            lifetime,
            challenge: None,
            rejection: None,
            token_expiry: None,
            kerberos: None,
        })
    }

    /// Evaluates the client's next message.
    ///
    /// # Errors
    /// [`SaslError`], which ends the exchange.
    pub fn step(&self, exchange: &mut ServerExchange, message: &[u8]) -> Result<Step, SaslError> {
        let step = self.evaluate(exchange, message);
        if step.is_err() {
            exchange.known_user = self.known_user(&exchange.claimed_name);
        }
        step
    }

    /// The PLAIN or SCRAM user of this name, or the owner of the token with this id. Any other name may be a password in the
    /// wrong field, and must not be shown.
    pub fn known_user(&self, name: &str) -> Option<String> {
        let is_user = self.passwords.contains_key(name)
            || ScramMechanism::ALL.into_iter().any(|scram| self.accounts.find(scram, ScramName::User(name)).is_some());
        if is_user {
            return Some(name.to_owned());
        }

        // A token is valid for both mechanisms.
        match self.accounts.find(ScramMechanism::Sha256, ScramName::Token(name))? {
            ScramAccount::Token { owner, .. } => Some(owner),
            ScramAccount::User(_) => None,
        }
    }

    fn evaluate(&self, exchange: &mut ServerExchange, message: &[u8]) -> Result<Step, SaslError> {
        let invalid = SaslError::Credentials(exchange.mechanism);
        if exchange.revocation.as_ref().is_some_and(Revocation::has_happened) {
            return Err(invalid);
        }

        let text = || str::from_utf8(message).map_err(|_| invalid.clone());
        let (token, user) = match (exchange.mechanism, exchange.challenge.take()) {
            (Mechanism::Plain, _) => {
                (Vec::new(), Some(self.check_plain(&mut exchange.claimed_name, text()?)?.to_owned()))
            }
            (Mechanism::OAuthBearer, _) => return self.check_token(exchange, text()?),
            (Mechanism::Gssapi, _) => self.acceptor.as_ref().ok_or(invalid)?.step(&mut exchange.kerberos, message)?,
            (Mechanism::Scram(_), _) if message.len() > MAX_SCRAM_BYTES => return Err(invalid),
            (Mechanism::Scram(scram), Some(sent)) => {
                (sent.verify(scram, text()?).ok_or(invalid)?.into(), Some(sent.user))
            }
            (Mechanism::Scram(scram), None) => (self.challenge(exchange, scram, text()?)?.into(), None),
        };
        let Some(user) = user else { return Ok(Step::Continue(token)) };
        let remaining = exchange.token_expiry.map(|at| at.saturating_duration_since(Instant::now()));
        Ok(Step::Done { token, user, lifetime: exchange.lifetime.into_iter().chain(remaining).min() })
    }

    /// Reads the keytab, and fetches the keys for OAUTHBEARER if that is due. It blocks.
    pub(crate) fn refresh_keys(&self) -> Result<(), SecurityError> {
        self.acceptor.as_ref().map_or(Ok(()), Acceptor::refresh)?;
        self.validator.as_ref().map_or(Ok(()), |validator| validator.jwks.refresh())
    }

    pub(crate) fn wait_for_keys(&self, limit: Duration) -> Result<(), SecurityError> {
        self.validator.as_ref().map_or(Ok(()), |validator| validator.jwks.wait(limit))
    }

    fn check_token(&self, exchange: &mut ServerExchange, message: &str) -> Result<Step, SaslError> {
        exchange.rejection.clone().map_or(Ok(()), Err)?;
        let invalid = || SaslError::Credentials(Mechanism::OAuthBearer);
        let (acts_as, token) = oauth::parse_message(message).ok_or_else(invalid)?;
        match self.validate_token(token) {
            Ok((user, _)) if !acts_as.is_empty() && unescape(acts_as).as_ref() != Some(&user) => {
                Err(SaslError::AuthorizationId)
            }
            Ok((user, remaining)) => {
                let lifetime = Some(exchange.lifetime.map_or(remaining, |limit| limit.min(remaining)));
                Ok(Step::Done { token: Vec::new(), user, lifetime })
            }
            Err(SaslError::Token(part)) => {
                exchange.rejection = Some(SaslError::Token(part));
                let status = if part == "scope" { "insufficient_scope" } else { "invalid_token" };
                Ok(Step::Continue(format!(r#"{{"status":"{status}"}}"#).into()))
            }
            Err(error) => Err(error),
        }
    }

    /// The user of an OAuth token, and the time until it expires.
    ///
    /// # Errors
    /// When the token is invalid, the keys are missing, or OAUTHBEARER is not enabled.
    pub fn validate_token(&self, token: &str) -> Result<(String, Duration), SaslError> {
        match (&self.validator, &self.unsecured) {
            (Some(validator), _) if validator.jwks.count().is_none() => Err(SaslError::NoKeys),
            (Some(validator), _) => validator.validate(token).map_err(SaslError::Token),
            (None, Some(unsecured)) => unsecured.validate(token).map_err(SaslError::Token),
            (None, None) => Err(SaslError::Credentials(Mechanism::OAuthBearer)),
        }
    }

    fn check_plain<'a>(&self, claimed_name: &mut String, message: &'a str) -> Result<&'a str, SaslError> {
        let parts: Vec<_> = message.splitn(4, '\0').collect();
        // With an empty last part, the second one may be the password.
        if let [_, user, password] = parts[..]
            && !password.is_empty()
        {
            *claimed_name = user.to_owned();
        }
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

    fn challenge(
        &self,
        exchange: &mut ServerExchange,
        scram: ScramMechanism,
        message: &str,
    ) -> Result<String, SaslError> {
        let invalid = || SaslError::Credentials(Mechanism::Scram(scram));
        let (acts_as, bare) = message.strip_prefix("n,").and_then(|rest| rest.split_once(',')).ok_or_else(invalid)?;
        let [name, client_nonce] = attributes(bare, ["n=", "r="]).ok_or_else(invalid)?;
        // With this extension, the name is that of a delegation token.
        let is_token = bare.split(',').any(|part| part.eq_ignore_ascii_case("tokenauth=true"));
        let id = unescape(name).ok_or_else(invalid)?;
        exchange.claimed_name.clone_from(&id);

        let account_name = if is_token { ScramName::Token(&id) } else { ScramName::User(&id) };
        let (account, revocation) = self.accounts.watch(scram, account_name).ok_or_else(invalid)?;
        exchange.revocation = (is_token || self.own_user.as_ref() != Some(&id)).then_some(revocation);

        let (user, keys, salt, iterations) = match account {
            ScramAccount::User(ScramCredential { salt, stored_key, server_key, iterations }) => {
                (id, delegation::lazy(|| (stored_key, server_key)), salt, iterations)
            }
            ScramAccount::Token { owner, hmac, remaining } => {
                exchange.token_expiry = Some(Instant::now().checked_add(remaining).ok_or_else(invalid)?);
                // With the same salt on all brokers, a client hashes the password once.
                let salt = id.into_bytes();
                (
                    owner,
                    self.token_keys.get(scram, &hmac, salt.clone()),
                    salt,
                    delegation::ITERATIONS.get().cast_signed(),
                )
            }
        };
        if !acts_as.is_empty() && acts_as.strip_prefix("a=") != Some(name) {
            return Err(SaslError::AuthorizationId);
        }
        let nonce = format!("{client_nonce}{}", ScramMechanism::random_text());
        let token = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let (binding, transcript) = (STANDARD.encode(format!("n,{acts_as},")), format!("{bare},{token}"));
        exchange.challenge =
            Some(Challenge { user, keys, binding, client_nonce: client_nonce.to_owned(), nonce, transcript });
        Ok(token)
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
        let (transcript, (stored_key, server_key)) = (format!("{},{signed}", self.transcript), &**self.keys);
        let client_key = scram.mask(&STANDARD.decode(proof).ok()?, stored_key, &transcript)?;
        let is_proved = bool::from(scram.hash(&client_key).ct_eq(stored_key));
        (is_fresh && is_bound && is_proved).then(|| scram.verifier(server_key, &transcript))
    }
}

fn hash(password: &str) -> Vec<u8> {
    ScramMechanism::Sha256.hash(password.as_bytes())
}

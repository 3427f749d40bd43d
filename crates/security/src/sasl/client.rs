//! The client's side of SASL.

use std::num::NonZeroU32;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::kerberos::{Initiated, Initiator, KerberosError};
use super::oauth::{
    AWS_MECHANISM, BearerToken, MSK_SETTINGS, MskLogin, SEPARATOR, TokenSource, UnsecuredLogin, client_message,
};
use super::scram::{ScramMechanism, attributes, escape};
use super::{CLIENT_HANDLER, Mechanism, SaslError, TokenError, jaas, unusable_default};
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
    Bearer(BearerToken),
    Unsecured(Box<UnsecuredLogin>),
    Msk(MskLogin),
    Kerberos(Arc<Initiator>),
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
    Kerberos(Initiated),
}

impl Login {
    /// The login with the mechanism in the setting `key`: a client's, or that of a node at its peers' `listener`.
    pub(crate) fn new(properties: &Properties, key: &str, listener: Option<&str>) -> Result<Self, SecurityError> {
        match properties.get(key) {
            Some(AWS_MECHANISM) if listener.is_none() => {
                Err(properties.error(key, format!("{AWS_MECHANISM:?} is not supported. {MSK_SETTINGS}")))
            }
            Some(name) => Self::load(properties, Mechanism::parse(properties, key, name)?, listener),
            None => Self::load(properties, Mechanism::Gssapi, listener)
                .map_err(|cause| unusable_default(properties, key, &cause)),
        }
    }

    pub(crate) fn with_token(token: BearerToken) -> Self {
        Self { mechanism: Mechanism::OAuthBearer, secret: Secret::Bearer(token) }
    }

    fn load(properties: &Properties, mechanism: Mechanism, listener: Option<&str>) -> Result<Self, SecurityError> {
        let scoped = properties.scoped(mechanism.name());
        // Never between nodes: a request can change a listener's settings, and must not get at the node's AWS identity.
        if mechanism == Mechanism::OAuthBearer && listener.is_none() && MskLogin::is_selected(&scoped) {
            return Ok(Self { mechanism, secret: Secret::Msk(MskLogin::new(&scoped)?) });
        }

        let handlers = ["authenticator.SaslClientCallbackHandler", "kerberos.KerberosClientCallbackHandler"];
        scoped.check_class(CLIENT_HANDLER, &handlers)?;
        let jaas::Context { source, modules } = jaas::load(&scoped, listener, mechanism)?;
        let options = &modules[0].options;
        let secret = match mechanism {
            Mechanism::Gssapi => Secret::Kerberos(Initiator::new(&scoped, source, &options.iter().collect())?),
            Mechanism::OAuthBearer if UnsecuredLogin::is_selected(&scoped, options) => {
                Secret::Unsecured(UnsecuredLogin::new(&scoped, options)?.into())
            }
            Mechanism::OAuthBearer => Secret::Token(TokenSource::new(&scoped, options)?.into()),
            Mechanism::Plain | Mechanism::Scram(_) => {
                let missing = || scoped.error(source, "a login needs the options username and password");
                Secret::Password(modules.into_iter().find_map(Account::new).ok_or_else(missing)?.into())
            }
        };
        Ok(Self { mechanism, secret })
    }

    /// The user name and the password of a PLAIN or SCRAM login.
    pub fn user_and_password(&self) -> Option<(&str, &str)> {
        let Secret::Password(account) = &self.secret else { return None };
        Some((&account.user, &account.password))
    }

    /// Whether an identity provider has yet to grant a token, so that [`begin`](Self::begin) may take long.
    pub fn needs_first_token(&self) -> bool {
        matches!(&self.secret, Secret::Token(source) if source.needs_first_token())
    }

    /// Whether renewed credentials can have another principal, which a broker rejects on an open connection. The
    /// principal of an AWS role includes a session name, which EKS Pod Identity changes.
    pub fn may_change_principal(&self) -> bool {
        matches!(self.secret, Secret::Msk(_))
    }

    /// Begins an exchange with `host`, and returns the first message. With OAUTHBEARER and GSSAPI it blocks.
    ///
    /// # Errors
    /// When OAUTHBEARER gets no token, or GSSAPI no ticket.
    pub fn begin(&self, host: &str) -> Result<(ClientExchange, Vec<u8>), TokenError> {
        let (message, expected) = match (&self.secret, self.mechanism) {
            (Secret::Kerberos(initiator), _) => {
                let (exchange, token) = initiator.begin(host).map_err(|error| TokenError {
                    is_retriable: matches!(error, KerberosError::Unavailable(_)),
                    origin: "Kerberos",
                    source: std::io::Error::other(error),
                })?;
                return Ok((ClientExchange(Expected::Kerberos(exchange)), token));
            }
            (Secret::Unsecured(login), _) => (login.message(), Expected::TokenStatus),
            (Secret::Msk(login), _) => (login.message(host)?, Expected::TokenStatus),
            (Secret::Bearer(token), _) => (client_message(&token.get(), ""), Expected::TokenStatus),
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
        match &mut self.0 {
            Expected::Kerberos(exchange) => {
                let (message, is_last) = exchange.step(token).ok_or(SaslError::ServiceKey)?;
                if is_last {
                    self.0 = Expected::Anything;
                }
                Ok(Some(message))
            }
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
    fn new(jaas::Module { mut options, .. }: jaas::Module) -> Option<Self> {
        let is_delegation_token = options.get("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let (user, password) = (options.remove("username")?, options.remove("password")?);
        Some(Self { user, password, is_delegation_token, last_hashed: Mutex::default() })
    }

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

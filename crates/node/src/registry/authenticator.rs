//! Authenticates HTTP requests with the accounts of the broker's listeners. Nothing is tied to a connection, so a changed
//! password or an expired token takes effect with the next request.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_api::Principal;
use milena_api::clients::{Clients, FailedLogin, Identity, cut};
use milena_audit::Actor;
use milena_http::{Connection, Peer, Request, header};
use milena_protocol::ErrorCode;
use milena_registry::ApiError;
use milena_runtime::{Env, ThreadPool};
use milena_security::sasl::{SaslError, SaslServer};
use milena_security::{NodeSecurity, Target};
use tokio::time::{Instant, sleep_until};

use super::RegistryAccess;

const UNAUTHORIZED: u32 = 40101;
const UNAVAILABLE: u32 = 503;

pub(super) struct Authenticator {
    access: RegistryAccess,
    security: Arc<NodeSecurity>,
    clients: Arc<Clients>,
    /// Hashes SCRAM passwords, so that wrong ones do not delay the clients that are already known.
    hasher: ThreadPool,
}

/// The authentication of the broker's current listeners, which can change while it runs.
#[derive(Default)]
struct Methods {
    is_required: bool,
    passwords: Vec<Arc<SaslServer>>,
    tokens: Vec<Arc<SaslServer>>,
}

impl Authenticator {
    pub(super) fn new(access: RegistryAccess, clients: Arc<Clients>, env: &Env) -> Self {
        Self { access, security: Arc::clone(env.security()), clients, hasher: env.pool("registry-login", 1) }
    }

    pub(super) async fn principal(&self, request: &Request, actor: Option<&Actor>) -> Result<Principal, ApiError> {
        let methods = self.methods();
        if !methods.is_required {
            return Ok(Principal::ANONYMOUS);
        }
        let delay = methods.passwords.iter().map(|sasl| sasl.failure_delay).max();
        let Some(((scheme, credentials), delay)) = authorization(request).zip(delay) else {
            return self
                .certificate_user(request)
                .map(Principal::user)
                .inspect_err(|error| audit_failure(request, actor, error));
        };
        // The delay includes the hashing, so that it does not show whether a user exists.
        let started = Instant::now();
        let user = if scheme.eq_ignore_ascii_case("Basic") {
            let user = self.password_user(methods.passwords.clone(), credentials).await;
            user.ok_or_else(|| unauthorized("invalid user name or password"))
        } else if scheme.eq_ignore_ascii_case("Bearer") {
            token_user(&methods.tokens, credentials)
        } else {
            Err(unauthorized("the Authorization header must be Basic or Bearer"))
        };
        if let Err(error) = &user {
            // Before the delay, during which the client may leave.
            audit_failure(request, actor, error);
            self.list_failure(request, &methods.passwords, error);
            sleep_until(started + delay).await;
        }
        user.map(Principal::user)
    }

    /// Records rejected credentials in the node's log and in the list of clients.
    fn list_failure(&self, request: &Request, servers: &[Arc<SaslServer>], error: &ApiError) {
        let (name, mechanism) = claimed_name_and_scheme(request);
        let user = servers.iter().find_map(|sasl| sasl.known_user(&name)).unwrap_or_default();
        let peer = request.extensions().get::<Peer>().expect("the server adds the peer to every request");
        let identity = Identity {
            user: cut(&user).into(),
            client_id: "".into(),
            host: peer.address.ip().to_canonical(),
            software: "".into(),
            listener: "registry".into(),
        };

        let code = ErrorCode::SASL_AUTHENTICATION_FAILED;
        self.clients.login_failed(&FailedLogin { identity, mechanism, error: code, reason: &error.message });
    }

    fn methods(&self) -> Methods {
        let config = &self.access.config;
        let mut methods = Methods { is_required: self.access.needs_login(), ..Methods::default() };
        for spec in self.security.specs().filter(|spec| !config.is_controller_listener(&spec.name)) {
            let Ok(Some(listener)) = self.security.listener(&spec.name) else { continue };
            methods.is_required |= spec.protocol.sasl || listener.tls().is_some_and(|tls| tls.is_mutual);
            let Some(sasl) = listener.sasl() else { continue };
            methods.passwords.push(Arc::clone(sasl));
            // Anyone can forge an unsigned token, and only the network protects a listener for the brokers.
            let is_internal = spec.target == Some(Target::Broker) && config.broker_listeners().count() > 1;
            if !(is_internal && sasl.accepts_unsigned_tokens()) {
                methods.tokens.push(Arc::clone(sasl));
            }
        }
        methods
    }

    fn certificate_user(&self, request: &Request) -> Result<String, ApiError> {
        let chain = request.extensions().get::<Arc<Connection>>().map(|connection| &connection.certificates[..]);
        match self.access.https.as_ref().map(|https| https.current().user(chain)) {
            Some(Ok(Some(user))) => Ok(user),
            Some(Err(error)) => Err(unauthorized(&error.to_string())),
            _ => Err(unauthorized("the schema registry needs the password, token or certificate of a Kafka user")),
        }
    }

    async fn password_user(&self, servers: Vec<Arc<SaslServer>>, credentials: &str) -> Option<String> {
        let (name, password) = name_and_password(credentials)?;
        if let Some(user) = servers.iter().find_map(|sasl| sasl.recognize_password(&name, &password)) {
            return Some(user);
        }
        self.hasher.call(move || servers.iter().find_map(|sasl| sasl.verify_password(&name, &password))).await?
    }
}

/// The scheme and the credentials. Both are empty if the header is malformed.
fn authorization(request: &Request) -> Option<(&str, &str)> {
    let header = request.headers().get(header::AUTHORIZATION)?;
    let (scheme, credentials) = header.to_str().ok().and_then(|it| it.split_once(' ')).unwrap_or_default();
    Some((scheme, credentials.trim()))
}

fn name_and_password(credentials: &str) -> Option<(String, String)> {
    let decoded = String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

fn audit_failure(request: &Request, actor: Option<&Actor>, error: &ApiError) {
    let Some(actor) = actor else { return };
    let (name, scheme) = claimed_name_and_scheme(request);
    actor.login_failed(&name, scheme, &error.message);
}

/// The name is empty unless the scheme is Basic.
fn claimed_name_and_scheme(request: &Request) -> (String, Option<&'static str>) {
    let (scheme, credentials) = authorization(request).unwrap_or_default();
    let scheme = ["Basic", "Bearer"].into_iter().find(|known| known.eq_ignore_ascii_case(scheme));
    let (name, _) = name_and_password(credentials).filter(|_| scheme == Some("Basic")).unwrap_or_default();
    (name, scheme)
}

fn token_user(servers: &[Arc<SaslServer>], token: &str) -> Result<String, ApiError> {
    let mut rejection = unauthorized("no listener for clients has OAUTHBEARER");
    for sasl in servers {
        match sasl.validate_token(token) {
            Ok((user, _)) => return Ok(user),
            Err(error @ SaslError::NoKeys) => rejection = ApiError::new(UNAVAILABLE, error.to_string()),
            Err(SaslError::Token(part)) if rejection.code == UNAUTHORIZED => {
                rejection = unauthorized(&format!("invalid token ({part})"));
            }
            Err(_) => {}
        }
    }
    Err(rejection)
}

fn unauthorized(reason: &str) -> ApiError {
    ApiError::new(UNAUTHORIZED, format!("Unauthorized: {reason}"))
}
